//! A node: the tables of [`tidegate_engine`] behind gRPC, Arrow Flight and HTTP. [`Config`] configures a [`Node`].
//!
//! Each folder imports only those before it:
//!
//! - [`config`]: the settings; `transport`: the listener, TLS and deadlines; `health`: readiness;
//! - [`access`] authenticates clients, and has the rule of each RPC and route;
//! - `group` joins nodes into a cluster, and runs the worker;
//! - `serving` is the state that all services share; `batches` runs what clients submit;
//! - `jobs` runs durable jobs; [`extension`] lets pipelines and SQL add services and tasks;
//! - `services`, `flight` and `http` handle requests;
//! - `node` starts and stops all of these.
//!
//! The engine's API is re-exported here, for programs that use both.

pub mod access;
mod batches;
pub mod config;
pub mod extension;
mod flight;
mod group;
mod health;
mod http;
mod jobs;
mod node;
mod services;
mod serving;
mod transport;

pub use config::Config;
pub use node::{HostedAccess, HostedNode, LocalSocket, Node, NodeEnd};
pub use tidegate_cluster::grpc_methods;
pub use tidegate_engine::export::{Exported, export};
pub use tidegate_engine::privacy::{ErasedValues, require_reached};
pub use tidegate_engine::{
    ApplyOptions, BatchObserver, BatchPhase, BatchProgress, CatalogKind, CatalogStatus,
    ConflictCounts, Embedded, ErasureSearch, Error, FileFormat, HistoryLine, IcebergStatus,
    KeyRangeInfo, Lake, Limits, LocalFile, LocalInput, LocalStream, OpenOptions, Opened, Optimized,
    ProducerSequence, RangeReader, Reader, RecoveredTable, RemoteStores, Restored, Result, Sink,
    SourceArgument, StagedRange, TableBatch, TableCheck, TableCondition, TableDescription,
    TableListing, VacuumReport, VerifyOptions, iceberg_name, lineage, local_files, memory,
    open_ticket, redacted_message, statements, stores, view_state, with_column_change,
};
