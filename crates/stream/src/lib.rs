//! The part of a pipeline that is the same for Kafka, files, Delta tables and databases: its file, its progress and its commits.
//!
//! It knows tables and positions, but no source. Each `source-*` crate implements its [`source`] trait, and `pipeline` runs the
//! result. What only databases share, such as copies and logs, is in `capture`.
//!
//! A module imports only those above it in this list:
//!
//! - [`run`] has the options and the report of a run, and [`staging`] writes rows to temporary files.
//! - [`spec`] parses the pipeline file.
//! - [`host`] is the process that runs pipelines.
//! - [`checkpoint`] is the pipeline's own progress, with that of each source.
//! - [`status`] presents the checkpoint, and describes events for the pipeline's history.
//! - [`session`] creates tables and commits rows together with source positions, under a fenced epoch.
//! - [`source`] is the trait that a source implements.

#![expect(
    clippy::missing_errors_doc,
    reason = "sources pass the errors of the core on, and the crate `pipeline` documents those that a user sees"
)]

pub mod checkpoint;
pub mod host;
mod listing;
pub mod run;
pub mod session;
pub mod source;
pub mod spec;
pub mod staging;
pub mod status;
