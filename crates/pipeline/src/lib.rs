//! Pipelines: continuous ingestion from Kafka, PostgreSQL, MySQL, directories and Delta tables into many tables.
//!
//! This crate lists the sources, and runs them on the core, [`tidegate_stream`]. A module imports only those above it in
//! this list:
//!
//! - `spec` is the pipeline file with the list of sources.
//! - `saved` reads the status, the file and the versions that a pipeline has saved.
//! - `commands` runs, stores, moves and drops pipelines.
//! - `node` places and runs stored pipelines on a cluster.

mod commands;
pub mod derived;
#[cfg(test)]
mod kafka_tests;
mod node;
mod saved;
mod spec;

use std::path::PathBuf;

use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_engine::RangeWriter;

pub use commands::clean::clean;
pub use commands::discover::{discover, discover_with_plan, sample_with_plan};
pub use commands::manage::{create, create_caught_up, names, remove, stored_names};
pub use commands::notify::send_test_alert;
pub use commands::run::{run, run_once, run_unverified};
pub use commands::seek::seek;
pub use commands::verification::record_equal;
pub use commands::warnings::{acknowledge, add_table_warnings};
pub use node::install;
pub use saved::local::{local_definition, local_events, local_pipelines, local_stops};
pub use saved::mirror::probe_mirror;
pub use saved::retention::measure_local_retention;
pub use saved::versions::{local_versions, wait_for_local};
pub use saved::{table_inputs, table_stop};
pub use spec::{MirrorFile, MirrorOptions, PipelineSpec};
pub use tidegate_source_database::{Mirrored, RECOPY, Verified, Verifier};
pub use tidegate_source_delta::ExternalTable;
pub use tidegate_stream::host::{Host, TransformInput, Transformer};
pub use tidegate_stream::run::{
    Activity, Event, Failure, Observer, Report, RunOptions, TableReport,
};
pub use tidegate_stream::spec::{Relocated, resolve_path};

/// Reads a range of a database on a worker, as a [`tidegate_engine::RangeReader`].
pub fn read_range(
    request: String,
    directory: PathBuf,
    output: &mut RangeWriter,
) -> BoxFuture<'_, Result<String>> {
    tidegate_source_database::read_range(request, directory, output, spec::parse)
}
pub use saved::add_storage;
