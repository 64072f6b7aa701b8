//! Batches that are already committed: their status, and the response to a retry.

use std::ops::Range;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use tidegate_change::{BatchId, BatchResult, Digest, Error, Kind, Result, TableVersion};
use tidegate_delta::actions::CommitInfo;
use tidegate_delta::{DeltaLog, names};

use crate::coordinator::Coordinator;
use crate::coordinator::log::answer::stored_answer;
use crate::coordinator::log::restores::Restores;
use crate::coordinator::log::{emptied, presence};
use crate::metadata::{BatchKey, Standing, TableId, TableState};

/// Commits that are read concurrently.
const CONCURRENT_READS: usize = 16;
/// Commits in one page of a search through the history.
const HISTORY_PAGE: usize = 256;
/// The id of every SQL statement starts with this.
pub(super) const STATEMENT_PREFIX: &str = "sql-";

/// A batch as its commit records it.
#[derive(Clone, Debug, Deserialize)]
pub struct CommittedBatch {
    /// The id.
    pub id: BatchId,
    /// Digest of the names and contents of its sources.
    pub digest: Digest,
    /// Names of its sources; empty if they were not recorded.
    #[serde(default)]
    pub sources: Vec<String>,
    /// The version that holds it.
    #[serde(skip)]
    pub version: TableVersion,
}

impl CommittedBatch {
    /// Whether it is a SQL statement, and not a batch of files.
    pub(super) fn is_statement(&self) -> bool {
        self.id.0.starts_with(STATEMENT_PREFIX) && self.sources.is_empty()
    }
}

impl Coordinator {
    /// The stored result of a committed batch; None for a new batch.
    ///
    /// # Errors
    /// As [`Self::submit`], for a batch that can no longer be accepted.
    pub fn answer_to<'a>(
        &'a self,
        table: &'a str,
        key: &'a BatchKey,
    ) -> BoxFuture<'a, Result<Option<BatchResult>>> {
        Box::pin(async move { self.looked_up(table, key).await.map(|(answer, _)| answer) })
    }

    /// The same, with this member's state of the table.
    ///
    /// # Errors
    /// As [`Self::answer_to`].
    pub fn looked_up<'a>(
        &'a self,
        table: &'a str,
        key: &'a BatchKey,
    ) -> BoxFuture<'a, Result<(Option<BatchResult>, Arc<TableState>)>> {
        Box::pin(async move {
            let (id, mut table) = self.cluster.known_table_named(table).await?;
            if self.standing(&id, &table, key).await? == Standing::New {
                return Ok((None, table));
            }
            table = self.refreshed(&id, table).await?;
            Ok((self.replayed(&id, &table, key).await?, table))
        })
    }

    /// A committed batch by its id, as long as its commit is in the log.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage error.
    pub fn committed_batch<'a>(
        &'a self,
        table: &'a str,
        batch: &'a BatchId,
    ) -> BoxFuture<'a, Result<Option<CommittedBatch>>> {
        Box::pin(async move {
            let (id, table) = self.cluster.known_table_named(table).await?;
            let Some(mark) = table.marks.iter().rev().find(|mark| mark.id == *batch) else {
                return Box::pin(self.batch_ids.archived_batch(&id, &table, batch)).await;
            };
            let batches = committed_in(self.cluster.log(&table)?, mark.version).await?;
            Ok(batches.into_iter().find(|found| found.id == *batch))
        })
    }

    /// The result of a batch by its id alone; None if it is not in the table, or a restore or an emptying undid it.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage error.
    pub fn result_of<'a>(
        &'a self,
        table: &'a str,
        batch: &'a BatchId,
    ) -> BoxFuture<'a, Result<Option<BatchResult>>> {
        Box::pin(async move {
            let (id, table) = self.cluster.table_named(table).await?;
            let table = self.refreshed(&id, table).await?;
            let log = self.cluster.log(&table)?;
            let version = match table.marks.iter().rev().find(|mark| mark.id == *batch) {
                Some(mark) => Some(mark.version),
                None => Box::pin(self.batch_ids.archived_batch(&id, &table, batch))
                    .await?
                    .map(|found| found.version),
            };
            if let Some(version) = version {
                return stored_answer(&log, &table.name, batch, version)
                    .await
                    .map(Some);
            }
            // The archive lacks batches with sequence numbers.
            if table
                .producers
                .values()
                .all(|producer| producer.forgotten.is_none())
            {
                return Ok(None);
            }
            let head = self.cluster.head_snapshot(&id, &table).await?;
            let restores = Restores::of(&head)?;
            let last_emptied = emptied::version_of(&head)?;
            let mut below = table.marks.front().map(|mark| mark.version);
            while below.is_some() {
                let entries = log.history_below(below, Some(HISTORY_PAGE)).await?;
                below = entries.last().map(|entry| entry.version);
                for entry in entries {
                    let version = entry.version;
                    if version < last_emptied {
                        return Ok(None);
                    }
                    let result = entry.info.batch_result();
                    let result = result.map_err(|e| e.context(format!("version {version}")))?;
                    if let Some(result) = result
                        .filter(|result| result.batch_id == *batch && !restores.has_undone(version))
                    {
                        return Ok(Some(BatchResult { version, ..result }));
                    }
                }
            }
            Ok(None)
        })
    }

    /// The stored result of a batch according to `table`; an error if its id cannot be used.
    pub(crate) async fn replayed(
        &self,
        id: &TableId,
        table: &TableState,
        key: &BatchKey,
    ) -> Result<Option<BatchResult>> {
        match self.standing(id, table, key).await? {
            Standing::Final { version } => {
                stored_answer(&self.cluster.log(table)?, &table.name, &key.id, version)
                    .await
                    .map(|result| Some(result.into_repeated()))
            }
            other => other
                .require_new()
                .map(|()| None)
                .map_err(|refusal| refusal.into_error(&table.name)),
        }
    }

    async fn standing(&self, id: &TableId, table: &TableState, key: &BatchKey) -> Result<Standing> {
        let standing = table.standing(key);
        if !matches!(standing, Standing::New | Standing::Expired) {
            return Ok(standing);
        }
        Ok(
            match Box::pin(self.batch_ids.archived_batch(id, table, &key.id)).await? {
                None => standing,
                Some(found) if found.digest == key.input_digest => Standing::Final {
                    version: found.version,
                },
                Some(found) => Standing::Mismatch {
                    known: found.digest,
                    version: found.version,
                },
            },
        )
    }

    /// Whether the Delta log has commits that `table` lacks. They may add batches or undo them.
    pub(crate) async fn is_behind(&self, table: &TableState) -> Result<bool> {
        if table.pending.is_some() || table.require_active().is_err() {
            return Ok(false);
        }
        presence::is_there(
            &self.cluster.log(table)?,
            &names::commit(table.next_version()),
        )
        .await
    }

    /// The state of a table after following such commits.
    async fn refreshed(&self, id: &TableId, table: Arc<TableState>) -> Result<Arc<TableState>> {
        if !self.is_behind(&table).await? {
            return Ok(table);
        }
        // A concurrent batch is the usual reason, and needs no lock.
        let current = self.cluster.table(id).await?;
        if current.head != table.head || current.pending.is_some() {
            return Ok(current);
        }
        let lock = self.writers.locks.of(id);
        let _working = lock.lock().await;
        match Box::pin(self.reconciler.follow_log(id)).await {
            Err(error) if error.kind() == Kind::Conflict => self.cluster.table(id).await,
            followed => followed,
        }
    }
}

/// The batches of a version; none if its commit has expired.
pub(crate) async fn committed_in(
    log: DeltaLog,
    version: TableVersion,
) -> Result<Vec<CommittedBatch>> {
    let commit = log.read_commit_if_there(version).await?;
    let stored = commit.as_ref().and_then(|commit| {
        commit
            .info()?
            .other
            .get(CommitInfo::OWN_FIELD)?
            .get("batches")
    });
    let batches = stored.map(Vec::<CommittedBatch>::deserialize).transpose();
    let batches = batches.map_err(|e| {
        Error::corrupt(format!("version {version}: invalid list of batches")).with_source(e)
    })?;
    Ok(batches
        .into_iter()
        .flatten()
        .map(|batch| CommittedBatch { version, ..batch })
        .collect())
}

/// Visits the batches of a range of versions.
pub(crate) async fn committed_between(
    log: &DeltaLog,
    versions: Range<TableVersion>,
    mut visit: impl FnMut(CommittedBatch),
) -> Result<()> {
    if versions.is_empty() {
        return Ok(());
    }
    let Some((first, _)) = log.commit_range().await? else {
        return Ok(());
    };
    let reads = (versions.start.max(first).0..versions.end.0)
        .map(|version| committed_in(log.clone(), TableVersion(version)));
    let mut reads = stream::iter(reads).buffered(CONCURRENT_READS);
    while let Some(batches) = reads.try_next().await? {
        batches.into_iter().for_each(&mut visit);
    }
    Ok(())
}
