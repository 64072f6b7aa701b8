//! The table format: Delta Lake tables on an object store, as Tidegate writes and reads them.
//!
//! - [`store`]: the object store for local directories, durable and with faults on demand.
//! - [`TableRoot`]: where a table lies; everything below takes it.
//! - [`actions`], [`log`]: commits, snapshots, checkpoints, history.
//! - [`TableDefinition`], [`TableSchema`]: what a table declares of itself.
//! - [`data`], [`dv`], [`cdc`]: data files, deletion vectors, change data files.
//! - [`Upload`]: writes an object of any size.
//! - [`diff`]: the rows that commits removed and added.
//! - [`feed`]: the changes of a range of versions.
//! - [`stored`]: the domains and side paths, and what each operation does with them.
//! - [`names`], [`path`]: names of files, escaping of paths.
//!
//! Nothing else does I/O on tables. Every published version is readable by other Delta readers; hidden
//! columns never show. Spec: the table format document and the Delta protocol.

#![deny(clippy::as_conversions)]

pub mod actions;
pub mod cdc;
pub mod data;
mod definition;
pub mod diff;
pub mod dv;
pub mod error;
pub mod feed;
pub mod log;
pub mod names;
pub mod path;
pub mod schema;
pub mod store;
pub mod stored;
mod table;
mod upload;

pub use definition::{TableDefinition, properties, statistics_columns};
pub use log::{CreateOutcome, DeltaLog, TableSnapshot};
pub use schema::{PartitionValues, TableSchema, split_by_partition};
pub use stored::{Domain, SidePath};
pub use table::TableRoot;
pub use tidegate_change::{Error, Result};
pub use upload::{CONCURRENT_WRITES, Upload, write_concurrently};
