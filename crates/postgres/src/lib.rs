//! Reads a PostgreSQL database: its catalog, its rows and its log. The `pipeline` crate commits what is read.
//!
//! - `wire` connects and runs queries.
//! - `catalog` describes tables, checks settings and grants, and decides how a schema change is followed.
//! - `replication` manages the slot and its publications, and spools `pgoutput` messages.
//! - `rows` turns copied rows and spooled changes into files of typed events.
//! - `polling` is what reading without the log needs.
//! - `visibility` decides when a copy may start, and which transactions it contains.

mod catalog;
mod polling;
mod replication;
mod rows;
#[cfg(test)]
mod samples;
mod source;
mod visibility;
mod wire;

pub use catalog::cache::Descriptions;
pub use catalog::ddl::{Former, Verdict, compare};
pub use catalog::generated::GeneratedColumn;
pub use catalog::partitions::{NewPartitions, UnloggedUpdates};
pub use catalog::preflight::{Preflight, table_problems, table_warnings};
pub use catalog::setup::Coverage;
pub use catalog::shape::{Identity, Shape};
pub use catalog::triggers::TriggerProblem;
pub use catalog::{Table, describe, is_awaited, list};
pub use polling::{clock_query, hides_replay_time, list_readable};
pub use replication::anchor::Anchor;
pub use replication::slot::{Retention, Slot};
pub use replication::stream::{Spool, Stream};
pub use rows::changes::{Moves, Relations, Route, translate};
pub use rows::copy::{Selection, TableCopy};
pub use rows::queries::{Queries, QueryRunner};
pub use visibility::{Barrier, Snapshot, await_visible, forget_visible, mark};
pub use wire::{Connection, Row, identifier, literal};
