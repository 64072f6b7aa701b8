//! Where to resume the binlog, and the checks that a server's binlog continues from there.

use serde::{Deserialize, Serialize};
use tidegate_capture::Lsn;
use tidegate_change::{Code, Error, Result};

use super::files::{self, FIRST_OFFSET, is_in_file};
use super::gtid::GtidSet;
use crate::wire::{Connection, cell, malformed};

/// A boundary between transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    /// The transactions before it.
    pub(super) executed: GtidSet,
    /// Those of them that prepared an XA transaction which is still undecided. They are read again.
    pub(super) prepared: GtidSet,
    /// The last of them, and when it committed. It is read again, because a restored server reuses GTIDs.
    pub(super) last: Option<(GtidSet, i64)>,
    /// If the sets have [positions in files](files) instead of GTIDs: the name of those, without their number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) files: Option<String>,
    /// Until there is a `last`: the number of its file, and when that was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    created: Option<(u64, u64)>,
}

/// The transactions that a server has committed, and those that are no longer in its binlog.
#[derive(Clone, Debug)]
pub struct History {
    executed: GtidSet,
    purged: GtidSet,
    files: Option<String>,
}

fn position(executed: &GtidSet) -> Lsn {
    Lsn(executed.count().saturating_add(1))
}

pub(super) fn diverged() -> Error {
    let message = "the server's binlog lacks changes that were already read: it was replaced, restored, reset or failed over";
    Error::new(Code::SourceReset, message)
}

/// Whether positions are in files: as one that was `reached` is, or else unless the server has MySQL's GTIDs.
async fn uses_files(connection: &mut Connection, reached: Option<Lsn>) -> Result<bool> {
    Ok(match reached {
        _ if connection.server.is_mariadb => true,
        Some(position) => is_in_file(position),
        None => cell::<String>(&connection.row("SELECT @@global.gtid_mode").await?, 0)? != "ON",
    })
}

/// The end of the binlog, as the same kind of position as one that was `reached`. No query has seen a later transaction.
///
/// # Errors
/// Those of the connection.
pub async fn executed(connection: &mut Connection, reached: Option<Lsn>) -> Result<Lsn> {
    match uses_files(connection, reached).await? {
        true => Ok(files::end(connection).await?.1),
        false => Ok(History::of_gtids(connection).await?.end()),
    }
}

impl Bookmark {
    /// The position of the next transaction.
    #[must_use]
    pub fn position(&self) -> Lsn {
        position(&self.executed)
    }

    /// The transactions before it as MySQL prints a GTID set, or else `FILE:OFFSET`.
    #[must_use]
    pub fn text(&self) -> String {
        match self.in_file(self.position()) {
            Some((file, offset)) => format!("{file}:{offset}"),
            None => self.executed.to_string(),
        }
    }

    /// The file and the offset of a position; none with GTIDs.
    pub(super) fn in_file(&self, position: Lsn) -> Option<(String, u64)> {
        let (number, offset) = files::parts(position);
        Some((format!("{}.{number:06}", self.files.as_ref()?), offset))
    }

    /// Notes when the file of a position was created. Fails if that is another file than before.
    pub(super) fn enter_file(&mut self, position: Lsn, time: u64) -> Result<()> {
        let (number, _) = files::parts(position);
        match self.created {
            _ if self.last.is_some() => {}
            Some((known, created)) if known == number && created != time => return Err(diverged()),
            _ => self.created = Some((number, time)),
        }
        Ok(())
    }

    /// The transactions that the server need not send.
    pub(super) fn skipped(&self, history: &History) -> GtidSet {
        let skipped = self.executed.without(&self.prepared);
        match &self.last {
            Some((last, _)) => skipped.without(&last.without(&history.purged)),
            None => skipped,
        }
    }
}

impl History {
    /// Reads it, with the same kind of positions as one that was `reached`.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn read(connection: &mut Connection, reached: Option<Lsn>) -> Result<Self> {
        if !uses_files(connection, reached).await? {
            return Self::of_gtids(connection).await;
        }
        let sql = match connection.server.is_mariadb {
            true => "SELECT hex(@@server_id)",
            false => "SELECT replace(@@server_uuid, '-', '')",
        };
        let id = u128::from_str_radix(&cell::<String>(&connection.row(sql).await?, 0)?, 16);
        let origin = (id.map_err(|_| malformed("server id"))?, String::new());
        let (base, end) = files::end(connection).await?;
        let kept = connection.query("SHOW BINARY LOGS").await?;
        let first: String = cell(kept.first().ok_or_else(|| malformed("query result"))?, 0)?;
        Ok(Self {
            executed: GtidSet::before(&origin, end.0),
            purged: GtidSet::before(&origin, files::locate(&first, FIRST_OFFSET)?.1.0),
            files: Some(base),
        })
    }

    async fn of_gtids(connection: &mut Connection) -> Result<Self> {
        let row = connection
            .row("SELECT @@global.gtid_executed, @@global.gtid_purged")
            .await?;
        Ok(Self {
            executed: cell::<String>(&row, 0)?.try_into()?,
            purged: cell::<String>(&row, 1)?.try_into()?,
            files: None,
        })
    }

    /// The end of the binlog.
    #[must_use]
    pub fn end(&self) -> Lsn {
        position(&self.executed)
    }

    /// A bookmark at the end of the binlog.
    #[must_use]
    pub fn bookmark(&self) -> Bookmark {
        Bookmark {
            executed: self.executed.clone(),
            files: self.files.clone(),
            ..Bookmark::default()
        }
    }

    /// Checks that the server has committed everything before a bookmark.
    ///
    /// # Errors
    /// `SOURCE_RESET`.
    pub fn check_contains(&self, bookmark: &Bookmark) -> Result<()> {
        (bookmark.files == self.files && bookmark.executed.is_subset(&self.executed))
            .then_some(())
            .ok_or_else(diverged)
    }

    /// Checks that the binlog has everything after a bookmark.
    ///
    /// # Errors
    /// `EXPIRED`.
    pub fn check_retains(&self, bookmark: &Bookmark) -> Result<()> {
        match self.purged.without(&bookmark.skipped(self)).count() {
            0 => Ok(()),
            _ if self.files.is_some() => {
                let message = format!(
                    "the binlog was purged of {}, which was not mirrored to its end",
                    bookmark.text()
                );
                Err(Error::new(Code::Expired, message))
            }
            count => {
                let message = format!(
                    "the binlog was purged of {count} transactions that were not mirrored yet"
                );
                Err(Error::new(Code::Expired, message))
            }
        }
    }
}
