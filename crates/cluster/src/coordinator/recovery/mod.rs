//! What coordinators that are gone left behind.

pub(super) mod take_over;

use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_delta::names;

use super::commit::clean_up;
use super::{ClusterAccess, FileCollector, Publisher, Reconciler, TableDefinitions, WriterQueue};
use crate::metadata::{Abort, Entry, Finalize, Job, Refusal, TableId, TableState, TableStatus};

/// Finishes or aborts the work of dead coordinators.
#[derive(Debug)]
pub struct Recovery {
    pub(super) cluster: Arc<ClusterAccess>,
    pub(super) publisher: Arc<Publisher>,
    pub(super) collector: Arc<FileCollector>,
    pub(super) writers: Arc<WriterQueue>,
    pub(super) reconciler: Arc<Reconciler>,
    pub(super) definitions: Arc<TableDefinitions>,
}

impl Recovery {
    /// Ends what dead coordinators began: publishes what they prepared, closes what they had open, finishes
    /// drops, forgets tables that never got a version, and collects files of closed attempts.
    ///
    /// A table that cannot be recovered now does not keep others from it; work on it tries again.
    ///
    /// # Errors
    /// When the log cannot be read or written.
    pub fn recover(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut state = self.cluster.state().await?;
            if !state.tables.values().all(|table| is_settled(table)) {
                // Until this coordinator has an epoch, that of its predecessor on this node counts as alive.
                self.cluster.epoch().await?;
                state = self.cluster.state().await?;
            }
            for (id, table) in &state.tables {
                let recovered = match is_settled(table) {
                    true => self.sweep_log(table),
                    false => self.recover_table(id, table).await,
                };
                if let Err(error) = recovered {
                    tracing::warn!(table = table.name, %error, "failed to recover a table");
                }
            }
            Ok(())
        })
    }

    /// A checkpoint belongs to no attempt: what one left half written is found only here.
    fn sweep_log(&self, table: &TableState) -> Result<()> {
        if table.is_quarantined() {
            return Ok(());
        }
        let log = format!("{}/{}", table.location, names::LOG_DIRECTORY);
        self.cluster.stores.remove_temporaries(&log)?;
        Ok(())
    }

    /// Ends what dead coordinators began on a table; what a live one works on stays.
    pub(crate) async fn recover_table(&self, id: &TableId, table: &TableState) -> Result<()> {
        let state = self.cluster.state().await?;
        for (attempt, open) in &table.attempts {
            if !state.is_current(&open.epoch) {
                let entry = Abort {
                    table: id.clone(),
                    attempt: *attempt,
                    evidence: None,
                };
                self.cluster.propose(Entry::Abort(entry)).await?;
            }
        }
        if let Some(pending) = table
            .pending
            .as_ref()
            .filter(|_| is_on(Mutant::RecoveryFinalizes))
        {
            let entry = Finalize {
                table: id.clone(),
                version: pending.version,
                attempt: pending.opened.index,
            };
            self.cluster.propose(Entry::Finalize(entry)).await?;
        }
        self.publisher.resolve(id).await?;
        let now = self.cluster.table(id).await?;
        if now.is_quarantined() {
            return Ok(());
        }
        self.cluster.stores.remove_temporaries(&table.location)?;
        let is_owned = now.owner.is_some_and(|owner| state.is_current(&owner));
        if let TableStatus::Dropping { keep_files } = now.status {
            if is_owned {
                return Ok(());
            }
            self.definitions
                .begin_drop(id, &now.name, keep_files)
                .await?;
            return self.definitions.finish_drop(id, &now, keep_files).await;
        }
        if now.pending.is_none() && Box::pin(self.reconciler.catch_up(id, &now)).await? {
            return Ok(());
        }
        if now.head.is_none() && now.attempts.is_empty() {
            return match is_owned {
                true => Ok(()),
                false => self.definitions.forget_unborn(id, &now).await,
            };
        }
        self.collector.clean_up(id).await?;
        Ok(())
    }

    /// Publishes the commit that an earlier run may have prepared.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND` if the job's table was dropped, or a failure of the store or the log.
    pub fn resume_job<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (id, table) = self
                .cluster
                .known_table_named(&job.request.table_name)
                .await?;
            if id != job.request.table {
                return Err(Refusal::TableUnknown
                    .into_error(&table.name)
                    .with_hint("the table was dropped and recreated while the job was queued"));
            }
            if table
                .pending
                .as_ref()
                .is_some_and(|pending| pending.opened.attempt.job == Some(job.number))
            {
                let lock = self.writers.locks.of(&id);
                let _working = lock.lock().await;
                self.publisher.resolve(&id).await?;
            }
            Ok(())
        })
    }
}

/// Whether nobody works on a table, and nothing is left of work that ended.
pub(crate) fn is_settled(table: &TableState) -> bool {
    table.pending.is_none()
        && table.attempts.is_empty()
        && (table.uncollected.is_empty()
            || table.is_quarantined()
            || clean_up::is_left_to_vacuum(table))
        && table.head.is_some()
        && !matches!(table.status, TableStatus::Dropping { .. })
}
