//! Runs a job as phases of small tasks, in this process or on the workers of a [`Pool`].
//!
//! - `task`: what is asked and answered, as data; `pool`: how workers are reached;
//! - `scheduler` assigns tasks to workers, makes the calls and repeats what fails;
//! - `activity` collects what operators see of a job;
//! - `runner` executes tasks and holds their results, on a worker or in this process;
//! - `batch`, `compact`, `reshape`, `erase`, `index`, `export`, `verify`, `hash` and `copy` plan the tasks of each kind of job and
//!   combine their results; `scans` sizes the tasks that read whole files.
//!
//! A task may run more than once, because its worker failed, was lost or was slow. Every try writes files with numbers of its own,
//! and only the first complete result counts. Without a pool a phase has one task, which uses all threads.

mod activity;
pub(crate) mod batch;
pub(crate) mod cache_fit;
mod compact;
mod copy;
mod erase;
mod export;
mod hash;
mod index;
mod pool;
mod reshape;
mod runner;
mod scans;
mod scheduler;
mod task;
mod verify;

pub use activity::{Activity, ActivityReport, Retry, WaitCause};
pub use compact::{CompactionWork, compact};
pub use copy::{Copied, CopyTask, copy};
pub use erase::{Removal, erase, estimate_erasure, search_erased};
pub use export::{ExportPiece, ExportWork, export};
pub use hash::{HashInput, hash};
pub use pool::{CallError, Called, Capacity, Peer, Pool, Routing, Rows, ScanPools, Watcher};
pub use reshape::reshape;
pub use runner::{HeldBudget, Host, Runner};
pub use task::{Fetched, Order, Reply, TableAt, Task};
pub use verify::{verify, verify_on};

pub use crate::maintenance::export::{
    EXPORT_MARKER, ExportStaging, StagedFile, export_file_name, export_schema,
};
