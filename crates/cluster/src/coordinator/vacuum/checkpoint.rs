//! Checkpoints that cannot end up in the log of another table at the same location.
//!
//! A checkpoint is staged, the table is confirmed to exist, and the staged files are moved into the log. A
//! drop decided after the confirmation deletes the staged files first, so the move fails however long this
//! node was paused. A checkpoint that is too large for one move is uploaded, and withdrawn if it came too late.

use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_delta::log::CheckpointBudget;
use tidegate_delta::{TableSnapshot, names};

use super::Retention;
use crate::metadata::{Abort, Collected, CommitKind, Entry};

impl Retention {
    /// Writes a checkpoint of a table's latest version and returns that version.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, or a storage error.
    pub fn checkpoint<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<TableSnapshot>>> {
        Box::pin(async move { self.checkpoint_at(name, None).await })
    }

    /// A quarter of a rewrite's memory, so that two concurrent checkpoints fit in the reserve of the process.
    fn checkpoint_budget(&self) -> CheckpointBudget {
        let limits = &self.cluster.options.limits;
        let share = usize::try_from(limits.memory_bytes / 4).unwrap_or(usize::MAX);
        CheckpointBudget {
            memory_bytes: share.max(CheckpointBudget::default().memory_bytes),
            spill_directory: limits.spill_directory.clone(),
        }
    }

    pub(crate) async fn checkpoint_at(
        &self,
        name: &str,
        version: Option<tidegate_change::TableVersion>,
    ) -> Result<Arc<TableSnapshot>> {
        let _place = self.writers.keep_place(name).await?;
        let (id, table) = self.cluster.table_named(name).await?;
        let log = self.cluster.log(&table)?;
        let snapshot = match version {
            Some(_) => Arc::new(Box::pin(log.snapshot(version)).await?),
            None => self.cluster.head_snapshot(&id, &table).await?,
        };
        let erased_ms = tidegate_apply::erasure::Erasures::of(&snapshot)?
            .last_start()
            .map(|start| start.time_ms);
        // The attempt never commits. It lets recovery delete the staged files after a crash.
        let attempt = self
            .committer
            .open_plain(&id, &table, CommitKind::Maintenance)
            .await?;
        let _open = self.writers.background.open(attempt);
        let staged = log.staged_checkpoint(self.cluster.attempt_id(attempt));
        let written = async {
            let budget = self.checkpoint_budget();
            let bytes = staged
                .write(&snapshot, self.cluster.clock.now_ms(), erased_ms, &budget)
                .await?;
            let confirmed = self.cluster.table(&id).await?.require_active();
            confirmed.map_err(|refusal| refusal.into_error(name))?;
            staged.publish(snapshot.version, bytes).await
        }
        .await;
        self.cluster
            .propose(Entry::Abort(Abort {
                table: id.clone(),
                attempt,
                evidence: None,
            }))
            .await?;
        self.publisher
            .delete_if_erased(&id, snapshot.version, &names::checkpoint(snapshot.version))
            .await;
        if written.is_err() {
            staged.discard().await?;
        }
        self.cluster
            .propose(Entry::Collected(Collected {
                table: id,
                attempts: vec![attempt],
            }))
            .await?;
        written.map(|()| snapshot)
    }
}
