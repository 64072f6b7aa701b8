//! Drives batches and schema changes through the commit protocol.
//!
//! Each part imports only the parts before it. A test of the workspace reads this list, and checks that.
//!
//! - `log`: what a commit records in the Delta log, and how to read that back.
//! - `access`: the metadata, the epoch and the cached snapshots.
//! - `jobs`: long work that another coordinator can take over.
//! - `writers`: the locks, turns and places by which one writer at a time gets a table.
//! - `commit`: the steps that all commits share, from an open attempt to its publication or cleanup.
//! - `reconcile`: commits of other engines, stale metadata and quarantine.
//! - `notes`: warnings and sources.
//! - `restore`: back to an earlier version.
//! - `batch`: a batch from its key to its result.
//! - `schema`: create, alter and drop.
//! - `recovery`: what dead coordinators left.
//! - `privacy`: erasures and hidden columns.
//! - `compaction`: merging files.
//! - `passing`: small batches that commit before a job.
//! - `vacuum`: checkpoints, and deleting what no version needs.
//! - `assembly`: connects the parts.
//!
//! One cycle remains, because three later parts add steps to a batch, as methods of [`Coordinator`]. `batch` calls
//! `schema` to change columns, `privacy` to hide them, and `passing` to ask whether it may commit before a job.
//!
//! A coordinator holds no state that a decision needs: another one on the same log can continue at any
//! point. Its locks only keep its own tasks from working against each other on one table.

mod access;
mod assembly;
mod batch;
mod commit;
mod compaction;
mod jobs;
mod log;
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

use std::sync::Arc;

use tidegate_apply::Limits;
use tidegate_change::clock::{Clock, Random};

use self::batch::batch_ids::BatchIdArchive;
use self::commit::attempt::Committer;
use crate::metadata::NodeId;
use crate::metadata::consensus::Consensus;
use crate::metadata::limits::INLINE_COMMIT_BYTES_MAX;
use crate::workers::{Stores, Workers};

pub use access::ClusterAccess;
pub(crate) use access::read_versions::ReadVersions;
pub(crate) use access::snapshots::SnapshotCache;
pub use batch::replacement::{Replacement, changes_key};
pub use batch::replay::CommittedBatch;
pub use batch::submit::BatchRequest;
pub use batch::view_counts::{CommitExtension, ViewCounts};
pub use commit::clean_up::FileCollector;
pub use commit::conflicts::ConflictCounts;
pub use commit::observer::CommitObserver;
pub use commit::publish::Publisher;
pub use compaction::{Compacted, CompactionJob, Compactor};
pub use jobs::{JobRegistry, JobRun};
pub use log::answer;
pub use log::emptied::RowRemovals;
pub use log::references::files_of_version;
pub use log::refresh_metrics::RefreshMetrics;
pub use log::restores::{is_undone, restore_versions};
pub use notes::TableNotes;
pub use notes::sources::sources_of;
pub use notes::stops::{TableAcknowledgement, stop_record};
pub use passing::PASSING_BYTES_MAX;
pub use privacy::PrivacyCommits;
pub use reconcile::Reconciler;
pub use recovery::Recovery;
pub use recovery::take_over::Watch;
pub use restore::Restored;
pub use schema::{DeriveSpec, STATE_PREFIX, TableDefinitions, UnbornTable};
pub use vacuum::{KeptVersions, Retention, UNREAD_DAYS_MAX, VacuumReport};
pub use writers::WriterQueue;
pub use writers::context::WriterContext;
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

/// Applies batches, and holds the parts that do all other work. It writes with one [`WriterContext`].
#[derive(Clone, Debug)]
pub struct Coordinator {
    /// Reads the metadata and the tables, and proposes entries under the coordinator's epoch.
    pub cluster: Arc<ClusterAccess>,
    /// Records jobs and their owners in the metadata log.
    pub jobs: Arc<JobRegistry>,
    /// Publishes prepared commits in the Delta log.
    pub publisher: Arc<Publisher>,
    /// Deletes the files of aborted attempts.
    pub collector: Arc<FileCollector>,
    batch_ids: Arc<BatchIdArchive>,
    /// Orders the writers of each table.
    pub writers: Arc<WriterQueue>,
    committer: Arc<Committer>,
    /// Follows the commits of other engines, and adopts, releases and restores tables.
    pub reconciler: Arc<Reconciler>,
    /// Creates, alters and drops tables.
    pub definitions: Arc<TableDefinitions>,
    /// Finishes or aborts the work of dead coordinators.
    pub recovery: Arc<Recovery>,
    /// Merges files while batches continue.
    pub compactor: Arc<Compactor>,
    /// Writes checkpoints, and deletes what no retained version needs.
    pub retention: Arc<Retention>,
    /// Edits a table's lasting warnings and its list of sources.
    pub notes: Arc<TableNotes>,
    /// Commits the steps that erase keys and hide columns.
    pub privacy: Arc<PrivacyCommits>,
}
