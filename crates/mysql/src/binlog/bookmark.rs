//! Where to resume the binlog, and the checks that a server's binlog continues from there.

use serde::{Deserialize, Serialize};
use tidegate_capture::Lsn;
use tidegate_change::{Code, Error, Result};

use super::gtid::GtidSet;
use crate::wire::{Connection, cell};

/// A boundary between transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    /// The transactions before it.
    pub(super) executed: GtidSet,
    /// Those of them that prepared an XA transaction which is still undecided. They are read again.
    pub(super) prepared: GtidSet,
    /// The last of them, and when it committed. It is read again, because a restored server reuses GTIDs.
    pub(super) last: Option<(GtidSet, i64)>,
}

/// The transactions that a server has committed, and those that are no longer in its binlog.
#[derive(Clone, Debug)]
pub struct History {
    executed: GtidSet,
    purged: GtidSet,
}

fn position(executed: &GtidSet) -> Lsn {
    Lsn(executed.count().saturating_add(1))
}

pub(super) fn diverged() -> Error {
    let message = "the server's binlog lacks changes that were already read: it was replaced, restored, reset or failed over";
    Error::new(Code::SourceReset, message)
}

/// The end of the binlog. Queries see every transaction before it.
///
/// # Errors
/// Those of the connection.
pub async fn executed(connection: &mut Connection) -> Result<Lsn> {
    Ok(History::read(connection).await?.end())
}

impl Bookmark {
    /// The position of the next transaction.
    #[must_use]
    pub fn position(&self) -> Lsn {
        position(&self.executed)
    }

    /// The transactions before it, as MySQL prints a GTID set.
    #[must_use]
    pub fn gtids(&self) -> String {
        self.executed.to_string()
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
    /// Reads the server's GTID sets.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn read(connection: &mut Connection) -> Result<Self> {
        let row = connection
            .row("SELECT @@global.gtid_executed, @@global.gtid_purged")
            .await?;
        Ok(Self {
            executed: cell::<String>(&row, 0)?.try_into()?,
            purged: cell::<String>(&row, 1)?.try_into()?,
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
            ..Bookmark::default()
        }
    }

    /// Checks that the server has committed everything before a bookmark.
    ///
    /// # Errors
    /// `SOURCE_RESET`.
    pub fn check_contains(&self, bookmark: &Bookmark) -> Result<()> {
        bookmark
            .executed
            .is_subset(&self.executed)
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
            count => {
                let message = format!(
                    "the binlog was purged of {count} transactions that were not mirrored yet"
                );
                Err(Error::new(Code::Expired, message))
            }
        }
    }
}
