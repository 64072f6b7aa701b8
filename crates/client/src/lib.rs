//! A typed client of a cluster.
//!
//! - [`Client`]: the connection, and what happens when it fails: calls that may be repeated are, with pauses
//!   that grow; a node that does not lead says who does, and the call goes there.
//! - `tables`, `batches`, `jobs`, `maintenance`, `cluster`: calls by service; `put`: local files sent up; `rows`: rows and changes as
//!   Arrow batches.
//!
//! A batch may always be submitted again: its id makes it the same batch.

mod batches;
mod client;
mod cluster;
mod connection;
mod diagnostics;
mod handshake;
mod jobs;
mod keys;
mod maintenance;
mod options;
mod pause;
mod pipelines;
mod put;
mod repair;
mod repeat;
mod rows;
mod services;
mod sources;
mod sql;
mod tables;
#[cfg(test)]
mod tests;
mod token;
mod verification;
mod warnings;

/// The version of Arrow whose types [`BatchStream`] has.
pub use arrow;
pub use batches::{BatchPage, SubmitOptions};
pub use client::Client;
pub use keys::{GetRowsOptions, KeyRows};
pub use options::{ClientOptions, TlsOptions};
pub use put::{SentFile, SentInput};
pub use rows::BatchStream;
pub use sql::SqlOutput;
pub use tables::{TablePage, VersionPage};
pub use tidegate_change::{ReadConsistency, StopRemedy, WarningCode};
pub use tidegate_rpc::batch::{Snapshot, json_from, result_from, version_from};
pub use tidegate_rpc::flight;
pub use tidegate_rpc::job::{
    activity_json as job_activity_json, batch_of_job_id, state_word as job_state_word,
};
pub use tidegate_rpc::sql::{SqlTicket, write_job_id};
pub use tidegate_rpc::time::timestamp_ms;
pub use tidegate_rpc::v1;
pub use tidegate_rpc::warning::convert_warnings;
pub use token::Token;
