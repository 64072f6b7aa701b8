//! A table out of quarantine, once its reason is gone.

use futures::TryFutureExt;
use futures::future::BoxFuture;
use tidegate_change::{Result, TableVersion};

use super::Reconciler;
use crate::metadata::{Entry, Refusal, Release, State, TableId, TableStatus};

impl Reconciler {
    /// Lets a table in quarantine take writes again and returns its newest version; a table that is not in
    /// quarantine is looked at all the same.
    ///
    /// The log is followed from what is known, as before every batch: what others committed meanwhile is taken
    /// in, and a reason that is still there puts the table back into quarantine.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`; the reason, when it is still there; what the store says.
    pub fn release<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(name).await?;
            let one_try = || self.try_release(&id, name).map_ok(Some);
            self.committer.retry_beside_jobs(&id, name, one_try).await
        })
    }

    async fn try_release(&self, id: &TableId, name: &str) -> Result<TableVersion> {
        self.publisher.resolve(id).await?;
        let entry = Release { table: id.clone() };
        let is_released = |state: &State| {
            let table = state.tables.get(id);
            table.is_some_and(|table| !matches!(table.status, TableStatus::Quarantined { .. }))
        };
        self.cluster
            .insist(name, Entry::Release(entry), is_released)
            .await?;
        self.cluster
            .table(id)
            .await?
            .require_active()
            .map_err(|refusal| refusal.into_error(name))?;
        // What is remembered of the head is no evidence for what the store holds now.
        self.cluster.snapshots.forget(id);
        let table = self.follow_log(id).await?;
        table
            .head
            .ok_or_else(|| Refusal::TableUnknown.into_error(name))
    }
}
