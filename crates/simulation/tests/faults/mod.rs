//! Faults at every durable step of a batch, a compaction, a vacuum and an Iceberg publication: kills, full disks and
//! read-only directories.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "helpers of tests fail by panicking"
)]

mod compaction;
mod crashes;
mod disks;
mod iceberg;
mod lost_index;
mod ranges;
mod table;
mod vacuum;
