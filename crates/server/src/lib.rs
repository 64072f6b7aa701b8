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
//! The parts of the engine's API that programs use with a node are re-exported here.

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
pub use tidegate_cluster::format::PROTOCOL_MIN;
pub use tidegate_cluster::grpc_methods;
pub use tidegate_engine::export::export;
pub use tidegate_engine::privacy::require_complete;
pub use tidegate_engine::{
    ApplyOptions, BatchObserver, BatchPhase, BatchProgress, CatalogStatus, ConflictCounts,
    ErasureSearch, FileFormat, FileSelection, HistoryLine, IcebergStatus, KeyRangeInfo, Lake,
    Limits, LocalFile, LocalInput, OpenOptions, Optimized, OwnerChoice, ProducerSequence, Reader,
    RecoveredTable, RefreshMetrics, RemoteStores, Restored, SourceArgument, StopNotes,
    StorageMeter, TableCheck, TableCondition, TableDescription, TableEngine, TableListing,
    VacuumReport, VerifyOptions, iceberg_name, lineage, local_files, memory, open_ticket, stores,
    with_column_change,
};
