//! The processes of Tidegate: a directory held by one process, and a node that serves it to others.
//!
//! - [`Embedded`]: the writer; holds the directory while it lives.
//! - [`Reader`]: finds tables by the catalog file, takes no lock.
//! - [`SourceArgument`], [`ApplyOptions`]: what a batch is made of.
//! - [`Node`]: the same behind gRPC and Arrow Flight; [`config`] sets it up.
//!
//! Embedded mode and a node are the same coordinator and log. Inside a node, `services` and `flight` take
//! calls, `batches` runs what they bring, `reads` opens what they ask for, `upkeep` does what
//! batches leave to be done; `group` makes several nodes one cluster, `work` does parts of its batches.
//!
//! Layout of a directory: `lake/` the tables, `raft/` log, lock and catalog, `spool/` input that came by
//! stream, `spill/` and `work-spill/` what the memory of batches does not hold; they are empty between
//! batches.

pub mod access;
mod addresses;
mod batches;
mod columns;
pub mod config;
mod embedded;
mod erasure;
mod export;
pub mod extension;
mod flight;
mod group;
mod http;
mod jobs;
mod lake;
pub mod memory;
mod monitoring;
mod node;
mod reads;
mod services;
mod spool;
pub mod stores;
mod threads;
mod tls;
mod upkeep;
mod work;

use embedded::reader;

pub use columns::with_column_change;
pub use config::Config;
pub use embedded::apply::ApplyOptions;
pub use embedded::description::{HistoryLine, TableCondition, TableDescription, TableListing};
pub use embedded::reader::Reader;
pub use embedded::recovery::RecoveredTable;
pub use embedded::sink::{Sink, TableBatch};
pub use embedded::source::{LocalFile, LocalInput, LocalStream, SourceArgument, local_files};
pub use embedded::{Embedded, OpenOptions, statements};
pub use erasure::redaction::redacted_message;
pub use export::{Exported, export};
pub use lake::Lake;
pub use node::{HostedAccess, HostedNode, LocalSocket, Node, NodeEnd};
pub use reads::{Opened, open as open_ticket};
pub use spool::copies::{RangeReader, StagedRange};
pub use stores::RemoteStores;
pub use tidegate_apply::erasure::Search as ErasureSearch;
pub use tidegate_apply::{BatchObserver, BatchPhase, BatchProgress, Limits, TableCheck};
pub use tidegate_change::{Error, Result};
pub use tidegate_cluster::metadata::ProducerSequence;
pub use tidegate_cluster::{ConflictCounts, Restored, VacuumReport};
pub use tidegate_decode::FileFormat;
pub use tidegate_iceberg::{
    CatalogKind, CatalogStatus, Status as IcebergStatus, rest::split as iceberg_name,
};
pub use upkeep::VerifyOptions;
pub use upkeep::optimize::Optimized;
