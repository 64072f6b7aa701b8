//! How workers are reached, in this process or on other machines.

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::RecordBatch;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tidegate_apply::job::{CallError, Called, Capacity, Fetched, Order, Reply, Rows, Watcher};

use crate::links::LinkRecord;
use crate::placement::Seat;
use crate::workers::LookupOrder;

/// The right to work on a job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct WorkToken {
    /// Random bits that identify the job. Only its coordinator and its workers know them.
    pub secret: u64,
    /// The epoch of the placement by which the work was given.
    pub epoch: u64,
}

impl Debug for WorkToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "WorkToken(epoch {})", self.epoch)
    }
}

/// The ticket of a Flight `DoGet` between nodes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// The secret of the job.
    pub secret: u64,
    /// What is fetched.
    pub what: Fetched,
}

impl Debug for Fetch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Fetch").finish_non_exhaustive()
    }
}

/// A worker. Dropping a call cancels it.
#[async_trait]
pub trait WorkerLink: Debug + Send + Sync {
    /// Runs a task once a slot is free. Background tasks have slots of their own.
    async fn run(
        &self,
        token: WorkToken,
        order: &Order,
        is_background: bool,
        watcher: Watcher,
    ) -> Called<(Reply, Capacity)>;

    /// Rows that the worker holds. They come as fast as they are taken.
    async fn fetch(&self, fetch: Fetch) -> Called<Rows>;

    /// Keeps what is held for a job, whose coordinator may make no other call for a long time.
    async fn keep(&self, token: WorkToken) -> Called<()>;

    /// Drops all that is held for a job.
    async fn end(&self, token: WorkToken) -> Called<()>;

    /// Looks up keys. That takes no slot, so it never waits for a task.
    async fn look_up(&self, _order: &LookupOrder, _keys: &RecordBatch) -> Called<RecordBatch> {
        Err(CallError::not_held("the keys"))
    }
}

/// Reaches workers.
pub trait WorkerLinks: Debug + Send + Sync {
    /// The worker at a seat.
    ///
    /// # Errors
    /// `CallError::Lost` for an invalid endpoint.
    fn link(&self, seat: &Seat) -> Called<Arc<dyn WorkerLink>>;

    /// The record that says which workers to avoid, if these links are checked.
    fn record(&self) -> Option<&LinkRecord> {
        None
    }
}
