//! Pipelines: continuous ingestion from Kafka, PostgreSQL, MySQL, directories and Delta tables into many tables.
//!
//! - `spec` parses the pipeline file, and `routing` finds the table of a record.
//! - `kafka`, `database`, `files` and `delta` are the sources. Each cuts batches and hands them to a `session`, which
//!   creates tables and commits rows together with source positions, under a fenced epoch.
//! - `log` drives sources that are ordered logs, such as `kafka`, and `seek` moves positions in them.
//! - `polling` reads a database without its log, and `verify` compares tables with it.
//! - `checkpoint` is the pipeline's own progress, and `history` its events. `status`, `report` and `local` present
//!   them.
//! - `parts` divides the checkpoint by table, and `versions` reads the versions of the last complete batch from it.
//! - `node` places and runs stored pipelines on a cluster, and `watch` measures their lag while they are paused.

mod activity;
mod checkpoint;
mod database;
mod definition;
mod delta;
mod discover;
mod files;
mod foreground;
mod history;
mod host;
mod kafka;
mod local;
mod log;
mod manage;
mod node;
mod parts;
mod polling;
mod report;
mod routing;
mod run;
mod seek;
mod session;
mod spec;
mod staging;
mod status;
mod verify;
mod versions;
mod warnings;
mod watch;

pub use activity::Activity;
pub use database::{RECOPY, read_range};
pub use delta::ExternalTable;
pub use discover::discover;
pub use host::{Host, ROW_NUMBER, TransformInput, Transformer};
pub use local::{local_definition, local_events, local_pipelines};
pub use manage::{create, create_caught_up, names, remove, stored_names};
pub use node::install;
pub use report::{Failure, Report, TableReport};
pub use run::{Event, Observer, RunOptions, run, run_once};
pub use seek::seek;
pub use spec::{MirrorFile, PipelineSpec, Relocated, resolve_path};
pub use verify::{Mirrored, Verified, Verifier};
pub use versions::{local_versions, wait_for_local};
pub use warnings::{acknowledge, add_table_warnings};
