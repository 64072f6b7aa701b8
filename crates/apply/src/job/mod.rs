//! Runs a job as phases of small tasks, in this process or on the workers of a [`Pool`].
//!
//! - `task`: what is asked and answered, as data; `pool`: how workers are reached;
//! - `queue` decides which worker runs which task, `retries` what follows a failure, and `scheduler` makes the calls;
//! - `activity` collects what operators see of a job;
//! - `runner` executes tasks and holds their results, on a worker or in this process;
//! - `batch`, `compact`, `reshape`, `erase`, `index`, `export`, `hash` and `copy` plan the tasks of each kind of job and combine their results.
//!
//! A task may run more than once, because its worker failed, was lost or was slow. Every try writes files with numbers of its own,
//! and only the first complete result counts. Without a pool a phase has one task, which uses all threads.

mod activity;
pub(crate) mod batch;
mod board;
mod compact;
mod copy;
mod erase;
mod export;
mod hash;
mod index;
mod pool;
mod queue;
mod reshape;
mod retries;
mod runner;
mod scheduler;
mod task;

pub use activity::{Activity, ActivityReport, Retry};
pub use compact::{CompactionWork, compact};
pub use copy::{Copied, CopyTask, copy};
pub use erase::erase;
pub use export::export;
pub use hash::{HashInput, hash};
pub use pool::{CallError, Called, Capacity, Peer, Pool, Rows, Watcher};
pub use reshape::reshape;
pub use runner::{HeldBudget, Host, Runner};
pub use task::{Fetched, Order, Reply, TableAt, Task};

pub use crate::maintenance::export::export_schema;
