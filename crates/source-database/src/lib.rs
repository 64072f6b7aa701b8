//! PostgreSQL and MySQL as a source of a pipeline: each table is copied while one replication stream keeps all of them
//! current. The loop is [`tidegate_capture::mirror`].
//!
//! A module imports only those above it in this list:
//!
//! - `spec` is the source's section of the pipeline file, and `progress` its part of the checkpoint.
//! - `warnings` raises the warnings that do not return after an acknowledgement.
//! - `privacy` follows source tables and columns through renames, so that hidden ones stay hidden. `mirrors` and
//!   `polling` each act on that in a folder of the same name.
//! - `rows` reads, filters, transforms and compares rows.
//! - `target` gives a table the columns of its source.
//! - `mirrors` makes a session the target of the loop, and `databases` gives the loop PostgreSQL and MySQL.
//! - `polling` reads tables without the log, and `verify` compares tables with the database.
//! - `source` joins them.

mod databases;
mod mirrors;
mod polling;
mod privacy;
mod progress;
mod rows;
mod source;
mod spec;
mod target;
mod verify;
mod warnings;

pub use databases::divided::read_range;
pub use source::RECOPY;
pub use spec::{DatabaseSection, DatabaseSpec};
pub use verify::{Mirrored, Verified, Verifier};
