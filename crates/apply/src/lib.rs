//! One batch on one bucket set in one process: from source files to the actions of a commit.
//!
//! [`execute`] is the [`phases`] one after the other, in one process:
//!
//! - `read` decodes the sources in parallel, evaluates the spec's conditions (`classify`) and settles the
//!   columns; `events` buffers the result, spilling to disk beyond the memory budget (`spill`);
//! - `merging` resolves the events slice by slice against stored rows (`lookup`) and writes them (`writing`);
//! - `composing` combines the work of all owners into the actions of one commit.
//!
//! A sorted first load is merged while it is read (`load`).
//! Where the key index is lost, `index_rebuild` makes it anew before anything is merged. [`integrate`] takes in
//! what other engines committed (`foreign`), [`compaction`] merges files while batches go on. [`verify`] compares
//! a version with its files and its index.
//!
//! Decisions are those of the `merge` crate; this one moves data. Every file carries the attempt's name and
//! nothing is visible before the commit. Memory is bounded by [`Limits`], whatever the batch (invariant 7).
//! How the phases go to several machines: `docs/architecture.md`.

pub mod edit;
pub mod work;

mod compose;
mod engine;
mod events;
mod maintenance;
mod merge;
mod read;
mod remote_object;
mod resources;
mod table;

/// The phases of a batch, for nodes that share one.
///
/// A node reads some sources ([`read`](phases::read)), one settles what all readers found
/// ([`settle`](phases::settle)) and plans the merge ([`MergePlan`](phases::MergePlan)), owners of buckets
/// take the events of theirs and merge them ([`MergeIntake`](phases::MergeIntake)), one node composes the
/// commit of their parts ([`Composer`](phases::Composer)). What passes between them is data.
pub mod phases {
    pub use crate::compose::Composer;
    pub use crate::compose::part_stage::PartStage;
    pub use crate::events::bucket_set::BucketSet;
    pub use crate::events::ranges::splitters::{KeySample, Splitters};
    pub use crate::merge::MergeIntake;
    pub use crate::merge::part::{MergePart, PartBatch, PartKind, PartialManifest};
    pub use crate::merge::plan::{BatchContext, BatchTable, COMPOSER, MergePlan};
    pub use crate::merge::writing::attempt_output::OwnerFiles;
    pub use crate::merge::writing::feed_decision::{FeedDecision, FeedOutline, decide_feed};
    pub use crate::read::settle::{Settled, Settlement, settle};
    pub use crate::read::spec::{ReadCounts, ReadSpec};
    pub use crate::read::summary::{ReadSummary, RefusedEvent};
    pub use crate::read::{EventCursor, NumberedSource, ReadPart, read};
    pub use crate::work::PhaseMeans;
}

pub use engine::{check_supported, execute};
pub use events::reject::reject_schema;
pub use maintenance::compaction;
pub use maintenance::foreign::{ForeignCounts, ForeignWork, Integration, integrate};
pub use maintenance::reshape::{Reshape, ReshapeWork};
pub use maintenance::verify::{TableCheck, VerifyWork, verify};
pub use merge::lookup::key_state::{KeyState, key_state};
pub use read::deliveries::identity::keep_record_identity;
pub use remote_object::{ObjectVersion, RemoteObject};
pub use resources::limits::Limits;
pub use resources::observer::{BatchObserver, BatchPhase, BatchProgress};
pub use resources::{limits, observer};
pub use table::progress;
pub use table::state_files::{CLUSTERING_COLUMNS, STATISTICS_COLUMNS};
pub use tidegate_index::{
    LARGE_ENTRIES as LARGE_RUN_ENTRIES, OpenIndexes, is_damage as is_index_damage,
};
pub use work::{FileStamp, Manifest, SourceFile, SourceInput, Work};
