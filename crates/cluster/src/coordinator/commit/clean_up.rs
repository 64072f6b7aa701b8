//! Files of attempts that came to nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::TryStreamExt;
use futures::future::BoxFuture;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use tidegate_change::Result;
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_delta::{DeltaLog, names};

use super::attempt::OpenTry;
use crate::coordinator::ClusterAccess;
use crate::coordinator::log::presence::is_replaced;
use crate::metadata::{Collected, Entry, TableId, TableState, TableStatus};

/// Retained versions up to which the files of an aborted attempt are deleted at once.
const LISTED_VERSIONS_MAX: u64 = 10_000;

/// Whether a table has so many files that batches must not wait for a listing of them.
pub(crate) fn is_left_to_vacuum(table: &TableState) -> bool {
    table
        .head
        .is_some_and(|head| head.0.saturating_sub(table.oldest_kept.0) > LISTED_VERSIONS_MAX)
}

/// Deletes the files of aborted attempts.
#[derive(Debug)]
pub struct FileCollector {
    pub(crate) cluster: Arc<ClusterAccess>,
}

impl FileCollector {
    /// Deletes the files of aborted attempts, unless that is left to vacuum; returns how many.
    ///
    /// # Errors
    /// A storage error; what is left is tried again.
    pub fn clean_up<'a>(&'a self, id: &'a TableId) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            let table = self.cluster.table(id).await?;
            self.clean_up_table(id, &table).await
        })
    }

    async fn clean_up_table(&self, id: &TableId, table: &TableState) -> Result<u64> {
        if is_left_to_vacuum(table) {
            return Ok(0);
        }
        self.collect_aborted(id, table).await
    }

    /// Like [`Self::clean_up`], for an attempt whose table another node may have dropped. A drop forgets the open
    /// attempts, and misses the files that they write after its listing.
    pub(crate) async fn clean_up_after(&self, open: &OpenTry<'_>) -> Result<u64> {
        let is_deleted = match self.cluster.consensus.table(open.id).await? {
            Some(table) if matches!(table.status, TableStatus::Dropping { keep_files: false }) => {
                true
            }
            Some(table) => return self.clean_up_table(open.id, &table).await,
            // The log of a table whose files were kept may have this attempt's commit.
            None => {
                open.log.latest_version().await?.is_none() || is_replaced(open.id, open.log).await?
            }
        };
        if !is_deleted {
            return Ok(0);
        }
        self.delete_files(open.log, &BTreeSet::from([open.attempt]))
            .await
    }

    /// Deletes what this cluster wrote to a location after its table was dropped, unless a table is at or below it.
    pub(crate) async fn delete_late_files(&self, location: &str, log: &DeltaLog) -> Result<()> {
        let keys = self.files_of(log, |_| true).await?;
        // ORDER: a table is registered before it has files, so none of the listed ones belongs to a later table.
        let state = self.cluster.state().await?;
        let nearest = state.locations.iter_from(location).next();
        if !nearest.is_some_and(|(taken, _)| taken.starts_with(location)) {
            delete_objects(log, &keys).await?;
        }
        Ok(())
    }

    /// Deletes the files of attempts that the log has closed without a version; returns how many.
    ///
    /// Closed comes first: a closed attempt can never be prepared, so no version will ever name its files.
    /// Files of open and prepared attempts, whose outcome is unknown, and of finished ones are not touched.
    /// Neither is a quarantined table, or anything that the Delta log references: the metadata may be stale.
    pub(crate) async fn collect_aborted(&self, id: &TableId, table: &TableState) -> Result<u64> {
        let mut closed = table.uncollected.clone();
        if is_on(Mutant::CollectsOpenAttempts) {
            closed.extend(table.attempts.keys());
            closed.extend(table.pending.iter().map(|pending| pending.opened.index));
        }
        if closed.is_empty() || table.is_quarantined() {
            return Ok(0);
        }
        let log = self.cluster.log(table)?;
        let collected = Entry::Collected(Collected {
            table: id.clone(),
            attempts: closed.iter().copied().collect(),
        });
        Box::pin(self.retain_unreferenced(id, table, &log, &mut closed)).await?;
        if is_on(Mutant::NotedBeforeDeleted) {
            self.cluster.propose(collected).await?;
            return self.delete_files(&log, &closed).await;
        }
        let deleted = self.delete_files(&log, &closed).await?;
        self.cluster.propose(collected).await?;
        Ok(deleted)
    }

    /// Deletes the files of attempts; returns how many.
    pub(crate) async fn delete_files(
        &self,
        log: &DeltaLog,
        attempts: &BTreeSet<u64>,
    ) -> Result<u64> {
        let keys = self
            .files_of(log, |attempt| attempts.contains(&attempt))
            .await?;
        delete_objects(log, &keys).await?;
        Ok(keys.len() as u64)
    }

    /// Lists the files whose names show one of this cluster's selected attempts.
    async fn files_of(
        &self,
        log: &DeltaLog,
        is_selected: impl Fn(u64) -> bool + Send + Sync,
    ) -> Result<Vec<Path>> {
        let store = log.root().store();
        let root = log.root().path();
        let writer = self.cluster.consensus.writer();
        let closed = |key: &Path| {
            let below = key.as_ref().strip_prefix(root.as_ref()).unwrap_or_default();
            names::attempt_of(below.trim_start_matches('/')).is_some_and(|attempt| {
                let is_own = attempt.writer == writer || is_on(Mutant::CleansByNumber);
                is_own && is_selected(attempt.index)
            })
        };
        let listed: Vec<_> = store
            .list(Some(root))
            .try_filter_map(|object| {
                std::future::ready(Ok(closed(&object.location).then_some(object.location)))
            })
            .try_collect()
            .await
            .map_err(|e| tidegate_delta::error::failed(format!("failed to list {root}"), e))?;
        Ok(listed)
    }
}

async fn delete_objects(log: &DeltaLog, keys: &[Path]) -> Result<()> {
    for key in keys {
        match log.root().store().delete(key).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
            Err(e) => {
                return Err(tidegate_delta::error::failed(
                    format!("failed to delete {key}"),
                    e,
                ));
            }
        }
    }
    Ok(())
}
