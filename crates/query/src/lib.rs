//! Reading tables and their feeds, as streams of batches with visible columns only.
//!
//! - [`read`]: a version of a table, with chosen columns, a condition, key order and a limit.
//! - [`Scan`]: the pruned, parallel scan behind it and behind SQL.
//! - [`keyed`]: rows by their primary key.
//! - [`changes`], [`stream_changes`]: the feed over a range of versions, and as a stream reader sees it
//!   (R-F1 to R-F11).
//! - [`rejects`]: quarantined events.
//! - [`batches`]: the results of batches.
//! - [`multiset`]: differences between rows in memory.
//! - [`output`]: rows as aligned text, JSON, CSV or Parquet.
//!
//! Nothing here holds a table in memory: batches are handed on as they are read, and sorting spills to
//! temporary files beyond its share of the [`QueryMemory`].

mod batches;
mod changes;
mod columns;
pub mod compare;
mod expiry;
#[cfg(test)]
mod fixture;
pub mod keyed;
mod large_rows;
mod memory;
pub mod multiset;
mod order;
pub mod output;
mod read;
mod rejects;
pub mod replayable;
mod rows;
mod scan;
mod sort_pool;

pub use batches::{LoggedBatch, batches};
pub use changes::{ChangesStart, StreamedChanges, changes, stream_changes};
pub use expiry::require_unexpired;
pub use memory::QueryMemory;
pub use read::{ReadOptions, RowFilter, Share, read, read_scan, read_share};
pub use rejects::{RejectCounter, latest_rejects, rejects, rejects_at};
pub use rows::Rows;
pub use scan::pruning::{matching as files_matching, may_hold_keys};
pub use scan::{Scan, ScanPlan, ScanUnit, Search};
pub use tidegate_delta::feed::FeedBounds;
