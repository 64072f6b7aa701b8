//! Files of attempts that came to nothing.

use std::collections::BTreeSet;

use futures::TryStreamExt;
use futures::future::BoxFuture;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::{DeltaLog, names};

use super::Coordinator;
use crate::metadata::{Collected, Entry, TableId, TableState};

/// Retained versions up to which the files of an aborted attempt are deleted at once.
const LISTED_VERSIONS_MAX: u64 = 10_000;

/// Whether a table has so many files that batches must not wait for a listing of them.
pub(super) fn is_left_to_vacuum(table: &TableState) -> bool {
    table
        .head
        .is_some_and(|head| head.0.saturating_sub(table.oldest_kept.0) > LISTED_VERSIONS_MAX)
}

impl Coordinator {
    /// Deletes the files of aborted attempts, unless that is left to vacuum; returns how many.
    ///
    /// # Errors
    /// A storage error; what is left is tried again.
    pub fn clean_up<'a>(&'a self, id: &'a TableId) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            let table = self.table(id).await?;
            match is_left_to_vacuum(&table) {
                true => Ok(0),
                false => self.collect_aborted(id, &table).await,
            }
        })
    }

    /// Deletes the files of attempts that the log has closed without a version; returns how many.
    ///
    /// Closed comes first: a closed attempt can never be prepared, so no version will ever name its files.
    /// Files of open and prepared attempts, whose outcome is unknown, and of finished ones are not touched.
    /// Neither is a quarantined table, or anything that the Delta log references: the metadata may be stale.
    pub(super) async fn collect_aborted(&self, id: &TableId, table: &TableState) -> Result<u64> {
        let mut closed = table.uncollected.clone();
        if is_on(Mutant::CollectsOpenAttempts) {
            closed.extend(table.attempts.keys());
            closed.extend(table.pending.iter().map(|pending| pending.opened.index));
        }
        if closed.is_empty() || table.is_quarantined() {
            return Ok(0);
        }
        let log = self.log(table)?;
        let collected = Entry::Collected(Collected {
            table: id.clone(),
            attempts: closed.iter().copied().collect(),
        });
        Box::pin(self.retain_unreferenced(id, table, &log, &mut closed)).await?;
        if is_on(Mutant::NotedBeforeDeleted) {
            self.propose(collected).await?;
            return self.delete_files(&log, &closed).await;
        }
        let deleted = self.delete_files(&log, &closed).await?;
        self.propose(collected).await?;
        Ok(deleted)
    }

    /// Deletes the files of attempts; returns how many.
    pub(super) async fn delete_files(
        &self,
        log: &DeltaLog,
        attempts: &BTreeSet<u64>,
    ) -> Result<u64> {
        let root = log.root();
        let keys = self
            .files_of(root.store().as_ref(), root.path(), attempts)
            .await?;
        for key in &keys {
            match root.store().delete(key).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(e) => {
                    return Err(
                        Error::new(Code::Io, format!("failed to delete {key}")).with_source(e)
                    );
                }
            }
        }
        Ok(keys.len() as u64)
    }

    /// The explicit list of what carries the name of one of the attempts.
    async fn files_of(
        &self,
        store: &dyn ObjectStore,
        root: &Path,
        attempts: &BTreeSet<u64>,
    ) -> Result<Vec<Path>> {
        let writer = self.parts.consensus.writer();
        let closed = |key: &Path| {
            let below = key.as_ref().strip_prefix(root.as_ref()).unwrap_or_default();
            names::attempt_of(below.trim_start_matches('/')).is_some_and(|attempt| {
                let is_own = attempt.writer == writer || is_on(Mutant::CleansByNumber);
                is_own && attempts.contains(&attempt.index)
            })
        };
        let listed: Vec<_> = store
            .list(Some(root))
            .try_filter_map(|object| {
                std::future::ready(Ok(closed(&object.location).then_some(object.location)))
            })
            .try_collect()
            .await
            .map_err(|e| Error::new(Code::Io, format!("failed to list {root}")).with_source(e))?;
        Ok(listed)
    }
}
