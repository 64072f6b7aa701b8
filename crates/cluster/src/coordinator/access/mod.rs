//! The metadata log, the stores and the workers as a coordinator reaches them. Nothing here commits.

pub(super) mod hold;
pub(super) mod locks;
pub(super) mod read_versions;
mod reads;
pub(super) mod right;
pub(super) mod snapshots;

use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_apply::OpenIndexes;
use tidegate_change::clock::{Clock, Random};
use tidegate_change::{AttemptId, Result};
use tidegate_delta::{DeltaLog, TableSnapshot};

use self::read_versions::ReadVersions;
use self::right::Right;
use self::snapshots::SnapshotCache;
use super::{CoordinatorOptions, CoordinatorParts};
use crate::metadata::consensus::{Applied, Consensus};
use crate::metadata::{Entry, NodeId, Outcome, Refusal, State, TableId, TableState};
use crate::workers::{Stores, Workers};

/// Reads the metadata and the tables, and proposes entries under the coordinator's epoch.
#[derive(Debug)]
pub struct ClusterAccess {
    pub(super) consensus: Arc<dyn Consensus>,
    pub(super) workers: Arc<dyn Workers>,
    pub(super) stores: Arc<dyn Stores>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) random: Arc<dyn Random>,
    pub(super) node: NodeId,
    pub(super) options: CoordinatorOptions,
    pub(super) right: Right,
    pub(super) snapshots: SnapshotCache,
    pub(super) indexes: OpenIndexes,
    read_versions: ReadVersions,
}

impl ClusterAccess {
    /// Whether a batch of so many bytes of events would run on workers now, rather than in this process.
    #[must_use]
    pub fn sends_to_workers(&self, bytes: u64) -> bool {
        self.workers.takes_batch(bytes)
    }

    pub(super) fn new(parts: CoordinatorParts, options: CoordinatorOptions) -> Self {
        Self {
            consensus: parts.consensus,
            workers: parts.workers,
            stores: parts.stores,
            clock: parts.clock,
            random: parts.random,
            node: parts.node,
            options,
            right: Right::default(),
            snapshots: SnapshotCache::default(),
            indexes: OpenIndexes::default(),
            read_versions: ReadVersions::default(),
        }
    }

    /// The state as this member has it, which may lag behind the group's.
    pub(crate) fn known_state(&self) -> Arc<State> {
        self.consensus.known_state()
    }

    /// The replicated state.
    ///
    /// # Errors
    /// When this member cannot tell.
    pub fn state(&self) -> BoxFuture<'_, Result<Arc<State>>> {
        Box::pin(async move { self.consensus.read().await })
    }

    /// The id and state of a table.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`.
    pub fn table_named<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(TableId, Arc<TableState>)>> {
        Box::pin(async move {
            let found = self.consensus.table_named(name).await?;
            found.ok_or_else(|| Refusal::TableUnknown.into_error(name))
        })
    }

    /// The same as this member knows it, without a word of the group (`Consensus::known_table`). A name that it
    /// does not know may be new, so that the group is asked then.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`.
    pub fn known_table_named<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(TableId, Arc<TableState>)>> {
        Box::pin(async move {
            match self.consensus.known_table_named(name).await? {
                Some(known) => Ok(known),
                None => self.table_named(name).await,
            }
        })
    }

    /// A table as this member knows it: what a batch needs, whose entries are checked when they are applied.
    pub(crate) async fn known_table(&self, id: &TableId) -> Result<Arc<TableState>> {
        match self.consensus.known_table(id).await? {
            Some(table) => Ok(table),
            None => self.table(id).await,
        }
    }

    pub(crate) async fn table(&self, id: &TableId) -> Result<Arc<TableState>> {
        let table = self.consensus.table(id).await?;
        table.ok_or_else(|| Refusal::TableUnknown.into_error(&id.0))
    }

    pub(crate) fn log(&self, table: &TableState) -> Result<DeltaLog> {
        Ok(DeltaLog::new(self.stores.open(&table.location)?))
    }

    /// The table at its head.
    pub(crate) async fn head_snapshot(
        &self,
        id: &TableId,
        table: &TableState,
    ) -> Result<Arc<TableSnapshot>> {
        let head = table
            .head
            .ok_or_else(|| Refusal::TableUnknown.into_error(&table.name))?;
        let log = self.log(table)?;
        Box::pin(self.snapshots.at(id, &log, (head, table.head_digest))).await
    }

    pub(crate) fn attempt_id(&self, index: u64) -> AttemptId {
        AttemptId {
            writer: self.consensus.writer(),
            index,
        }
    }

    pub(crate) async fn propose(&self, entry: Entry) -> Result<Applied> {
        self.consensus.propose(entry).await
    }

    /// Proposes an entry whose refusal is an error.
    pub(crate) async fn require(&self, name: &str, entry: Entry) -> Result<Outcome> {
        match self.propose(entry).await?.outcome {
            Outcome::Refused(refusal) => Err(refusal.into_error(name)),
            outcome => Ok(outcome),
        }
    }
}
