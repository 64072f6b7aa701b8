//! Has a worker read a key range of a source database. What it reads is up to the pipeline, which is a higher layer.

use serde::{Deserialize, Serialize};
use tidegate_change::{AttemptId, Result, WriterId};

use super::pool::{CallError, Pool};
use super::scheduler::unexpected;
use super::task::{Order, Outcome, Task};

/// A range to read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CopyTask {
    /// The pipeline's description of it. It names secrets, and does not contain them.
    pub request: String,
    /// The key of the staged file to write.
    pub key: String,
}

/// A range that was read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Copied {
    /// The size of the staged file; none without events.
    pub bytes: Option<u64>,
    /// What the pipeline says about it.
    pub reply: String,
}

/// Runs the task once, on the worker whose turn it is. A second try would exceed the source's connections.
///
/// # Errors
/// Those of the task, or `UNAVAILABLE` if the worker is lost.
pub async fn copy(pool: &dyn Pool, turn: usize, task: CopyTask) -> Result<Copied> {
    let workers = pool.workers()?;
    let (worker, _) = workers
        .get(turn % workers.len().max(1))
        .ok_or_else(unexpected)?;
    let order = Order {
        number: 0,
        writer: 0,
        // It writes no file of a table.
        attempt: AttemptId {
            writer: WriterId(0),
            index: 0,
        },
        table: None,
        is_urgent: false,
        task: Task::Copy(task),
    };
    let reply = pool.run(worker, &order, None).await;
    match reply.map_err(CallError::into_error)?.outcome {
        Outcome::Copy(copied) => Ok(copied),
        _ => Err(unexpected()),
    }
}
