//! Jobs on one table: batches, from source files to the actions of a commit, and maintenance.
//!
//! Each folder imports only those before it:
//!
//! - `resources`: memory, temporary files and progress; `table`: a version as a job sees it; `events`: buffered events;
//! - `read` decodes and classifies sources, and settles the columns;
//! - `merge` resolves events against stored rows, slice by slice, and writes the result;
//! - `compose` combines the results of all tasks into the actions of one commit;
//! - `maintenance` compacts, rewrites columns, erases keys, builds the index, verifies, and reconciles other writers' commits;
//! - [`passing`] holds the uncommitted version of a job that later batches pass, and their input;
//! - [`job`] divides this work into tasks, and runs them in this process or on workers.
//!
//! Privacy has two folders, because batches and rewrites are different layers: `read/privacy` and `maintenance/privacy`.
//!
//! Decisions are those of the `merge` and `privacy` crates; this one moves data. Every file carries the attempt's name and
//! nothing is visible before the commit. Memory is bounded by [`Limits`], whatever the batch (invariant 7).

pub mod edit;
pub mod job;
pub mod passing;
pub mod work;

mod compose;
mod events;
mod maintenance;
mod merge;
mod read;
mod remote_object;
mod resources;
mod table;

/// What a table stores about its progress and its hidden files.
pub mod progress {
    pub use crate::maintenance::references::hidden_files;
    pub use crate::merge::key_changes::{KeyChanges, ended_warning};
    pub use crate::table::progress::*;
}

pub use events::reject::reject_schema;
pub use job::batch::{check_supported, execute, execute_with};
pub use job::cache_fit::CacheFit;
pub use job::verify;
pub use maintenance::compaction;
pub use maintenance::foreign::{ForeignCounts, ForeignWork, Integration, integrate};
pub use maintenance::key_state::{KeyState, has_rows, key_state};
pub use maintenance::privacy::erasure;
pub use maintenance::privacy::hiding::HidePlan;
pub use maintenance::reshape::Reshape;
pub use maintenance::verify::{TableCheck, VerifyWork};
pub use read::constraints::{ENFORCED_KEY, enforces_key, is_not_null, not_null_property};
pub use read::deliveries::changed_file;
pub use read::deliveries::identity::keep_record_identity;
pub use read::deliveries::tags::stored_tags;
pub use read::empty_partitions::with_stored_partitions;
pub use read::privacy::ledger::inherited::{InheritedKeys, KeyLookup};
pub use read::privacy::masks::{MASK_DOMAIN, check_mask_secret, load_masks};
pub use remote_object::{ObjectVersion, RemoteObject};
pub use resources::limits::Limits;
pub use resources::observer::{BatchObserver, BatchPhase, BatchProgress};
pub use resources::{limits, observer};
pub use table::context::JobTable;
pub use table::ranges::{DOMAIN as RANGES_DOMAIN, RangeSize, RangeTarget, TableRanges};
pub use table::state_files::{CLUSTERING_COLUMNS, STATISTICS_COLUMNS};
pub use tidegate_index::{
    KeyRank, LARGE_ENTRIES as LARGE_RUN_ENTRIES, OpenIndexes, is_damage as is_index_damage,
};
pub use tidegate_privacy::guard::Guard;
pub use tidegate_privacy::hashes::NameKey;
pub use tidegate_privacy::hiding::HideStep;
pub use tidegate_privacy::masks::Masks;
pub use work::{BatchRole, FileAdmission, FileStamp, Manifest, SourceFile, SourceInput, Work};
