//! Drives batches and schema changes through the commit protocol.
//!
//! - `submit`: one batch, from its key to its answer; `execution`: one try of it.
//! - `attempt`: the steps that all commits share.
//! - `schema`: create, alter, drop; `replacement`: a batch that also defines its table.
//! - `draft`: the exact bytes of a commit; `marks`: the batch marks in it; `answer`: the result in it.
//! - `publish`: what a prepared commit becomes; `foreign`: commits of others; `integration`: what they did to
//!   rows, taken in.
//! - `compaction`: files merged while batches go on; `background`: which of them each compaction has;
//!   `fairness`: its turns among large batches.
//! - `right`: the epoch under which it works, and proposals whose answer was lost.
//! - `recover`, `take_over`, `clean_up`: what dead coordinators left; `removal`: the files of a dropped table;
//!   `hold`: whether a place is still the table's.
//! - `writer`: the locks and the turn by which one coordinator at a time writes a table; `arrival`: its place among jobs.
//! - `jobs`: long work that another coordinator can take over; `passing`: small batches that commit before it.
//! - `vacuum`: what no version inside retention needs; `erasure`: the commits that erase keys.
//! - `adopt`: the state of a table from its log alone; `catch_up`: the same for stale metadata.
//! - `submit_all`: batches of several tables, decided together; `watermark`: a check of every batch.
//! - `replay`, `batch_ids`: retries of committed batches; `sources`: the sources of numbered batches.
//! - `restore`: back to an earlier version; `remedy`: the ways out of quarantine.
//! - `warnings`: the warnings that a table keeps until they are acknowledged; `old_files`: two of them.
//! - `checkpoint`: checkpoints fenced against drops; `references`: files that the Delta log needs.
//!
//! A coordinator holds no state that a decision needs: another one on the same log can continue at any
//! point. Its locks only keep its own tasks from working against each other on one table.

mod access;
mod batch;
mod commit;
mod compaction;
mod jobs;
mod notes;
mod passing;
mod privacy;
mod reconcile;
mod recovery;
mod restore;
mod schema;
#[cfg(test)]
mod tests;
mod vacuum;
mod writers;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::BoxFuture;
use tidegate_apply::{Limits, OpenIndexes};
use tidegate_change::clock::{Clock, Random};
use tidegate_change::{AttemptId, Result};
use tidegate_delta::{DeltaLog, TableSnapshot};

use crate::metadata::consensus::{Applied, Consensus};
use crate::metadata::limits::INLINE_COMMIT_BYTES_MAX;
use crate::metadata::{
    BatchKey, CommitKind, Entry, NodeId, OpenAttempt, Outcome, Refusal, State, TableId, TableState,
};
use crate::workers::{Stores, Workers};

pub(crate) use access::snapshots::SnapshotCache;
pub use batch::replacement::{Replacement, changes_key};
pub use batch::replay::CommittedBatch;
pub use batch::submit::BatchRequest;
pub use batch::view_counts::ViewCounts;
pub use commit::answer;
pub use commit::observer::CommitObserver;
pub use compaction::{Compacted, CompactionJob};
pub use jobs::JobRun;
pub use notes::sources::sources_of;
pub use passing::PASSING_BYTES_MAX;
pub use reconcile::integration::ConflictCounts;
pub use recovery::take_over::Watch;
pub use restore::{Restored, is_undone, restore_versions};
pub use schema::{DeriveSpec, STATE_PREFIX};
pub use vacuum::VacuumReport;
pub use writers::writer::MemoryShare;

/// What a coordinator works with.
#[derive(Clone, Debug)]
pub struct CoordinatorParts {
    /// The log.
    pub consensus: Arc<dyn Consensus>,
    /// Who executes.
    pub workers: Arc<dyn Workers>,
    /// Where tables lie.
    pub stores: Arc<dyn Stores>,
    /// The time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub random: Arc<dyn Random>,
    /// The node.
    pub node: NodeId,
}

/// What a coordinator is set up with.
#[derive(Clone, Debug)]
pub struct CoordinatorOptions {
    /// Commits of at most that many bytes ride in the log instead of in a staged file.
    pub inline_bytes_max: usize,
    /// Memory and temporary space of a batch, for workers in this process.
    pub limits: Limits,
    /// Whether a vacuum pauses while its table takes commits, because both use one file system.
    pub paces_vacuum: bool,
    /// The least target number of keys in a key range, if not the default.
    pub keys_per_range: Option<u64>,
    /// Sees each commit.
    pub observer: Option<Arc<dyn CommitObserver>>,
}

impl Default for CoordinatorOptions {
    fn default() -> Self {
        Self {
            inline_bytes_max: INLINE_COMMIT_BYTES_MAX,
            limits: Limits::default(),
            paces_vacuum: false,
            keys_per_range: None,
            observer: None,
        }
    }
}

/// Drives commits with a granted epoch.
#[derive(Debug)]
pub struct Coordinator {
    parts: CoordinatorParts,
    options: CoordinatorOptions,
    right: access::right::Right,
    snapshots: SnapshotCache,
    batch_ids: batch::batch_ids::ArchiveCache,
    indexes: OpenIndexes,
    conflicts: reconcile::integration::Conflicts,
    background: writers::background::Background,
    locks: TableLocks,
    /// Held by a batch job, which releases the other lock while it works on a branch.
    job_locks: TableLocks,
    tickets: writers::writer::Tickets,
}

/// A lock for each table.
#[derive(Debug, Default)]
struct TableLocks(Mutex<BTreeMap<TableId, Arc<tokio::sync::Mutex<()>>>>);

impl TableLocks {
    fn of(&self, id: &TableId) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // One that nobody holds is made anew when it is needed: tables come and go.
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(id.clone()).or_default())
    }
}

impl Coordinator {
    /// A coordinator with a new epoch, which kills an older one of the same node.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub fn start(
        parts: CoordinatorParts,
        options: CoordinatorOptions,
    ) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            let coordinator = Self::new(parts, options);
            coordinator.epoch().await?;
            Ok(coordinator)
        })
    }

    /// A coordinator that asks for its epoch when it first needs one: the log need not have a leader yet.
    #[must_use]
    pub fn new(parts: CoordinatorParts, options: CoordinatorOptions) -> Self {
        Self {
            parts,
            options,
            right: access::right::Right::default(),
            snapshots: SnapshotCache::default(),
            batch_ids: batch::batch_ids::ArchiveCache::default(),
            indexes: OpenIndexes::default(),
            conflicts: reconcile::integration::Conflicts::default(),
            background: writers::background::Background::default(),
            locks: TableLocks::default(),
            job_locks: TableLocks::default(),
            tickets: writers::writer::Tickets::default(),
        }
    }

    /// The replicated state.
    ///
    /// # Errors
    /// When this member cannot tell.
    pub fn state(&self) -> BoxFuture<'_, Result<Arc<State>>> {
        Box::pin(async move { self.parts.consensus.read().await })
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
            let found = self.parts.consensus.table_named(name).await?;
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
            match self.parts.consensus.known_table_named(name).await? {
                Some(known) => Ok(known),
                None => self.table_named(name).await,
            }
        })
    }

    /// A table as this member knows it: what a batch needs, whose entries are checked when they are applied.
    async fn known_table(&self, id: &TableId) -> Result<Arc<TableState>> {
        match self.parts.consensus.known_table(id).await? {
            Some(table) => Ok(table),
            None => self.table(id).await,
        }
    }

    async fn table(&self, id: &TableId) -> Result<Arc<TableState>> {
        let table = self.parts.consensus.table(id).await?;
        table.ok_or_else(|| Refusal::TableUnknown.into_error(&id.0))
    }

    fn log(&self, table: &TableState) -> Result<DeltaLog> {
        Ok(DeltaLog::new(self.parts.stores.open(&table.location)?))
    }

    /// The table at its head.
    async fn head_snapshot(&self, id: &TableId, table: &TableState) -> Result<Arc<TableSnapshot>> {
        let head = table
            .head
            .ok_or_else(|| Refusal::TableUnknown.into_error(&table.name))?;
        let log = self.log(table)?;
        Box::pin(self.snapshots.at(id, &log, (head, table.head_digest))).await
    }

    /// The entry that opens an attempt.
    async fn opening(
        &self,
        id: &TableId,
        kind: CommitKind,
        batches: Vec<BatchKey>,
    ) -> Result<Entry> {
        let epoch = self.epoch().await?;
        let proposed_ms = self.parts.clock.now_ms();
        Ok(Entry::OpenAttempt(OpenAttempt {
            table: id.clone(),
            epoch,
            kind,
            batches,
            proposed_ms,
            job: JobRun::current().map(|run| run.job),
            number_min: u64::try_from(proposed_ms).unwrap_or_default(),
        }))
    }

    fn attempt_id(&self, index: u64) -> AttemptId {
        AttemptId {
            writer: self.parts.consensus.writer(),
            index,
        }
    }

    async fn propose(&self, entry: Entry) -> Result<Applied> {
        self.parts.consensus.propose(entry).await
    }

    /// Proposes an entry whose refusal is an error.
    async fn require(&self, name: &str, entry: Entry) -> Result<Outcome> {
        match self.propose(entry).await?.outcome {
            Outcome::Refused(refusal) => Err(refusal.into_error(name)),
            outcome => Ok(outcome),
        }
    }
}
