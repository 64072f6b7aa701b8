//! The order of events in sources that have a log (R-T6).
//!
//! A position alone cannot order transactions that are open during a snapshot, changes that share a position, or a
//! log that restarts. So readers assign sequences by [`OrderRules`] and collect [`Observed`] facts, from which
//! [`SourceState::advance`] derives the next rules. A batch that changes the rules is read again.

mod deliveries;
mod document_copies;
mod entry;
mod epochs;
mod loads;
mod overtaking;
mod owned_position;
mod partitions;
mod position;
mod snapshots;
mod state;
mod tombstones;
mod tracker;

pub(crate) use deliveries::Digests;
pub(crate) use entry::{LastCommit, LogEntry, Offset, Role, binlog_number};
pub(crate) use partitions::{Orphan, PartitionRun, Partitions};
pub(crate) use position::{Member, OtherKind, Position, PositionKind, Positions, is_upgrade};
pub use position::{append_identity, without_unused_members};
pub use state::{Advance, OrderBasis, OrderRules, SourceState};
pub use tracker::Observed;
pub(crate) use tracker::{StreamFile, Tracker};
