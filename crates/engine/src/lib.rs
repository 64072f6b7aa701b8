//! The tables of a data directory, as a library. Embedded mode and a node both run this coordinator and log.
//!
//! - [`TableEngine`] is the writer, and locks the directory while it exists. Pipelines write through a [`Sink`].
//! - [`Reader`] finds tables in the catalog file, and takes no lock.
//! - [`SourceArgument`] and [`ApplyOptions`] describe a batch.
//!
//! Each folder imports only those before it:
//!
//! - [`runtime`]: threads and timers; [`config`]: settings; [`monitoring`]: metrics and the commit log;
//! - [`data_directory`] keeps other users out of the directory;
//! - [`access`]: callers, permissions and the audit log; [`memory`]: budgets and admission; [`batches`]: their status;
//! - [`stores`] opens object stores, and `lake` locates tables in them;
//! - [`spool`] holds uploads, [`input`] lists the files of a batch, and [`files`] decides which of them are applied;
//! - [`reader`] describes tables, and reads their rows and changes; [`views`] reads how current views are, and
//!   `storage` how much space tables take;
//! - [`embedded`] commits batches and statements, and runs the maintenance that follows them;
//! - [`lineage`] records what a derived table has read, and [`view_state`] names the private tables of views;
//! - [`privacy`] erases keys and hides columns, and [`export`](mod@export) copies whole tables.
//!
//! In a data directory, `lake/` has the tables, and `raft/` the log, the lock and the catalog. `spool/` has streamed input,
//! and `spill/` and `work-spill/` what does not fit in memory; those three are empty between batches.

pub mod access;
pub mod batches;
mod completeness;
pub mod config;
pub mod data_directory;
pub mod embedded;
pub mod export;
pub mod files;
pub mod input;
mod lake;
pub mod lineage;
pub mod memory;
pub mod monitoring;
pub mod privacy;
pub mod reader;
pub mod runtime;
pub mod spool;
mod storage;
pub mod stores;
pub mod upstream;
pub mod view_state;
pub mod views;

pub use embedded::apply::ApplyOptions;
pub use embedded::checkpoints::{CheckpointReader, FeedPosition, TableInputs};
pub use embedded::columns::with_column_change;
pub use embedded::host_node::HostNode;
pub use embedded::recovery::RecoveredTable;
pub use embedded::sink::{Sink, TableBatch};
pub use embedded::stops::{StopNotes, StopReader, TableProblems};
pub use embedded::upkeep::VerifyOptions;
pub use embedded::upkeep::optimize::Optimized;
pub use embedded::{OpenOptions, TableEngine, statements};
pub use export::{Exported, export};
pub use input::FileSelection;
pub use input::source::{LocalFile, LocalInput, LocalStream, SourceArgument, local_files};
pub use lake::Lake;
pub use lake::owner::{LakeOwner, OwnerChoice, OwnerFile};
pub use monitoring::redacted_message;
pub use reader::Reader;
pub use reader::description::{HistoryLine, TableCondition, TableDescription, TableListing};
pub use reader::key_ranges::KeyRangeInfo;
pub use reader::tickets::{Opened, open as open_ticket};
pub use spool::{RangeReader, RangeWriter, StagedRange};
pub use storage::StorageMeter;
pub use stores::{Presigning, RemoteStores};
pub use tidegate_apply::Guard;
pub use tidegate_apply::erasure::Search as ErasureSearch;
pub use tidegate_apply::{BatchObserver, BatchPhase, BatchProgress, Limits, TableCheck};
pub use tidegate_change::{Error, Result};
pub use tidegate_cluster::coordinator::RefreshMetrics;
pub use tidegate_cluster::metadata::ProducerSequence;
pub use tidegate_cluster::{ConflictCounts, Restored, VacuumReport};
pub use tidegate_decode::FileFormat;
pub use tidegate_iceberg::Glue;
pub use tidegate_iceberg::{
    CatalogKind, CatalogStatus, Status as IcebergStatus, downgrade_warning,
    rest::split as iceberg_name,
};
