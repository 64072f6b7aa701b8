//! Metadata that is older than the lake, because it was restored from a backup.
//!
//! Every commit is prepared in the metadata log before it is published. A commit with this log's writer id
//! that is neither decided nor prepared therefore proves a rollback, and the Delta log is the authority.
//!
//! A copy of a data directory whose original still runs looks the same. Commands that delete files therefore never catch
//! up by themselves.

use futures::TryStreamExt;
use futures::future::BoxFuture;
use tidegate_change::{AttemptId, Code, Error, Result, TableVersion};
use tidegate_delta::error::storage;
use tidegate_delta::{DeltaLog, names};

use super::Reconciler;
use crate::coordinator::log::presence::is_replaced;
use crate::coordinator::log::references::attempt_of_commit;
use crate::coordinator::writers::writer::{NO_SHARE, Writer};
use crate::metadata::{CatchUp, Entry, TableId, TableState};

impl Reconciler {
    /// Brings a table's metadata up to date with its Delta log, as the next batch would, and returns its version.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED` or the cause of a new quarantine, or a storage error.
    pub fn synchronize<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            let (id, table) = self.cluster.table_named(name).await?;
            table
                .require_active()
                .map_err(|refusal| refusal.into_error(name))?;
            let mut writer = Writer::new(&self.writers, NO_SHARE);
            writer.lock(&id).await?;
            let follow = || async {
                self.publisher.resolve(&id).await?;
                self.follow_log(&id).await
            };
            Ok(writer.refresh(&id, follow).await?.head.unwrap_or_default())
        })
    }

    /// Fails if another installation has written the table since this one last did, so that its files are not deleted.
    ///
    /// # Errors
    /// `FOREIGN_REWRITE`, `TABLE_NOT_FOUND`, or a storage error.
    pub fn require_sole_writer<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (id, table) = self.cluster.table_named(name).await?;
            let log = self.cluster.log(&table)?;
            let last = async {
                match log.latest_version().await? {
                    Some(latest) => last_own_commit(&log, table.next_version(), latest).await,
                    None => Ok(None),
                }
            };
            let version = match last.await {
                Ok(Some((version, _))) => version,
                // A damaged log must not prevent a drop.
                Err(error) if error.code() != Code::Corrupt => return Err(error),
                Ok(None) | Err(_) => return Ok(()),
            };
            // ORDER: an own commit is prepared before it is in the log, so the metadata is read last.
            let current = self.cluster.table(&id).await?;
            let prepared = current.pending.as_ref().map(|pending| pending.version);
            // Nothing deletes the files of another table that has taken the location.
            if Some(version) <= current.head.max(prepared) || is_replaced(&id, &log).await? {
                return Ok(());
            }
            let message = format!(
                "table {name}: version {version} was written by another data directory or cluster, so its files are not deleted"
            );
            Err(Error::new(Code::ForeignRewrite, message).with_hint(format!(
                "run the command there, or forget the table here with `tidegate table drop {name} --keep-files`; if this \
                 installation was restored from a backup and replaces the other, run `tidegate table release {name}` first"
            )))
        })
    }

    /// Catches up with commits that this metadata log has lost, if there are any, and returns whether it did.
    ///
    /// # Errors
    /// `COMMIT_CONFLICT` if `table` is no longer current, or a storage error.
    pub(crate) async fn catch_up(&self, id: &TableId, table: &TableState) -> Result<bool> {
        let log = self.cluster.log(table)?;
        let latest = log.latest_version().await?;
        let Some(latest) = latest.filter(|latest| Some(*latest) > table.head) else {
            return Ok(false);
        };
        let writer = self.cluster.consensus.writer();
        let last = last_own_commit(&log, table.next_version(), latest).await?;
        let Some((version, _)) = last.filter(|(_, attempt)| attempt.writer == writer) else {
            return Ok(false);
        };
        let snapshot = log.snapshot(Some(version)).await?;
        if snapshot.metadata.id != id.0 {
            return Ok(false);
        }
        let found = self
            .read_table(&log, &snapshot, &table.name, &table.location)
            .await?;
        let entry = CatchUp {
            expected: table.head,
            found,
        };
        self.cluster
            .require(&table.name, Entry::CatchUp(Box::new(entry)))
            .await?;
        tracing::warn!(table = table.name, %version, "metadata was stale and caught up with the Delta log");
        Ok(true)
    }

    /// The highest attempt number of this metadata log in a table's file names and its last commit.
    pub(crate) async fn highest_attempt(&self, log: &DeltaLog, head: TableVersion) -> Result<u64> {
        let (root, writer) = (log.root(), self.cluster.consensus.writer());
        let number = |attempt: Option<AttemptId>| {
            attempt
                .filter(|attempt| attempt.writer == writer)
                .map_or(0, |attempt| attempt.index)
        };
        let last = last_own_commit(log, TableVersion(0), head).await?;
        let mut highest = number(last.map(|(_, attempt)| attempt));
        let mut objects = root.store().list(Some(root.path()));
        while let Some(object) = objects
            .try_next()
            .await
            .map_err(|e| storage(root.path(), e))?
        {
            let path = object.location.as_ref().strip_prefix(root.path().as_ref());
            highest = highest.max(number(
                path.and_then(|path| names::attempt_of(path.trim_start_matches('/'))),
            ));
        }
        Ok(highest)
    }

    /// Fails with `COMMIT_CONFLICT` unless `table` has the current head and nothing is prepared.
    pub(crate) async fn require_current(&self, id: &TableId, table: &TableState) -> Result<()> {
        let current = self.cluster.table(id).await?;
        if current.head == table.head && current.pending.is_none() {
            return Ok(());
        }
        Err(Error::new(
            Code::CommitConflict,
            format!("table {}: changed by a concurrent commit", table.name),
        ))
    }
}

/// The latest Tidegate commit in a range of versions.
pub(crate) async fn last_own_commit(
    log: &DeltaLog,
    first: TableVersion,
    last: TableVersion,
) -> Result<Option<(TableVersion, AttemptId)>> {
    for version in (first.0..=last.0).rev().map(TableVersion) {
        let Some(commit) = log.read_commit_if_there(version).await? else {
            break;
        };
        if let Some(attempt) = attempt_of_commit(&commit) {
            return Ok(Some((version, attempt)));
        }
    }
    Ok(None)
}
