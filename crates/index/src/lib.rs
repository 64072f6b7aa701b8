//! The key index: from the hash of a key to the file and row that hold its state.
//!
//! An index is a list of immutable **runs**, oldest first, named by the [`IndexManifest`] that each commit
//! carries in its `tidegate.state.1` domain: index and table are of one version by construction. A run maps
//! hashes to [`Entry`]s (live row, tombstone, gone); the newest run that knows a hash decides.
//!
//! - [`RunWriter`] collects the changes of a commit, [`Index::commit`] writes them and merges small runs in tiers;
//!   large ones are left to [`Index::merge_runs`]. [`Changes`] are those of a writer whose commit another node makes,
//!   `prepared` those that are written long before their commit, and a [`Mark`] the place that they take among newer
//!   ones.
//! - [`Index::locate`] finds many keys: a filter tells which runs may know one, its hash which block to read.
//!   [`OpenIndexes`] keeps directories and filters in memory from batch to batch.
//! - A large index has [`Boundaries`], which a [`Division`] chooses. Runs are then written and merged by key range, so
//!   that a worker reads only its part. Each task returns an [`IndexEdit`].
//! - [`rebuild`] makes an index from the table's rows, [`verify`] compares the two (invariant 4). A [`Checksum`] does
//!   that in parts, without naming the keys that differ.
//! - [`Index::purge_run`] removes erased keys from one run.
//! - `format` holds the bytes of a run, `sort` and `merge` the streams of entries behind all writing.
//!
//! Memory is bounded by what a [`Spill`] allows (without one by the batch), and by less than a byte a key for
//! directories and filters.
//! The index is derived: when a run is lost, corrupt or of another format ([`is_damage`]), [`rebuild`] makes a new
//! one from the table.
//!
//! Integer keys are told apart exactly: their hash is a permutation of 64 bits. Of the others the top 96 bits of
//! the 128 are stored: with a seed per table, ten billion keys collide with a probability below 1e-9 (design: key
//! index, "Index").

#![deny(clippy::as_conversions)]

mod boundaries;
mod changes;
mod checksum;
mod division;
mod edits;
mod entry;
mod error;
mod format;
mod hash_ranges;
mod jobs;
mod keys;
mod layers;
mod locate;
mod manifest;
mod mapping;
mod marks;
mod merge;
mod open_indexes;
mod placement;
mod prepared;
mod purge;
mod purged_entries;
mod rebuild;
mod run;
mod scattered;
mod sort;
mod tiers;
mod verify;
mod writer;

pub use boundaries::Boundaries;
pub use changes::{Change, Changes};
pub use checksum::Checksum;
pub use division::{Division, RangeSize, RangeSplit, RangeTarget};
pub use edits::{IndexEdit, MergePermits};
pub use entry::{Entry, FileKind, FileOrdinal, FileRef, Located, Location, Presence};
pub use error::{is_damage, is_said_twice};
pub use jobs::{IndexJob, RunGroup};
pub use keys::IndexKeys;
pub use locate::{Index, OpenRun};
pub use manifest::{IndexManifest, MergedRuns, RunDescriptor, RunNames};
pub use marks::Mark;
pub use open_indexes::OpenIndexes;
pub use prepared::DeadPlaces;
pub use purge::FileCopy;
pub use rebuild::{KeyRows, rebuild};
pub use sort::Spill;
pub use tidegate_change::key::{IndexHash, KeyRank, KeySpan};
pub use tidegate_change::{Error, Result};
pub use tiers::{LARGE_ENTRIES, RUNS_MAX};
pub use verify::{Difference, Position, VerifyReport, verify};
pub use writer::RunWriter;
