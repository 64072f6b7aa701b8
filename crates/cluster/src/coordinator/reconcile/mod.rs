//! Keeps the metadata consistent with each table's Delta log, or else quarantines the table.

pub(super) mod adopt;
pub(super) mod catch_up;
pub(super) mod foreign;
mod integration;
mod release;
mod remedy;

use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::TableSnapshot;

use super::commit::attempt::Committer;
use super::{ClusterAccess, Publisher, WriterQueue};
use crate::metadata::{TableId, TableState};

/// Follows the commits of other engines, and adopts, releases and restores tables.
#[derive(Debug)]
pub struct Reconciler {
    pub(super) cluster: Arc<ClusterAccess>,
    pub(super) publisher: Arc<Publisher>,
    pub(super) writers: Arc<WriterQueue>,
    pub(super) committer: Arc<Committer>,
}

impl Reconciler {
    /// An active table and its latest version, including the commits of other writers.
    pub(crate) async fn writable_head(
        &self,
        id: &TableId,
        name: &str,
    ) -> Result<(Arc<TableState>, Arc<TableSnapshot>)> {
        self.publisher.resolve(id).await?;
        let status = self.cluster.table(id).await?.require_active();
        status.map_err(|refusal| refusal.into_error(name))?;
        let table = self.follow_log(id).await?;
        let snapshot = self.cluster.head_snapshot(id, &table).await?;
        Ok((table, snapshot))
    }
}
