//! One try of a task, in this process or on a worker.

use futures::TryStreamExt;
use tidegate_change::Result;

use super::{Done, Job};
use crate::job::pool::{CallError, Called, Peer, Pool, Watcher};
use crate::job::task::{Fetched, Order};
use crate::resources::stage::Stage;
use crate::work::PhaseMeans;

/// A try that is about to start.
#[derive(Debug)]
pub(super) struct Call {
    /// The position of its task in the phase.
    pub task: usize,
    pub order: Order,
    pub watcher: Watcher,
}

impl Call {
    pub(super) async fn run_here(self, job: &Job) -> Result<Done> {
        let means = PhaseMeans {
            limits: job.means.limits.clone(),
            observer: self.watcher,
        };
        let running = job.local.execute(&self.order, job.table.as_ref(), &means);
        let (outcome, rows) = running.await.map_err(CallError::into_error)?;
        Ok(Done {
            task: self.task,
            worker: None,
            number: self.order.number,
            outcome,
            rows,
        })
    }

    /// Runs it on a worker, and fetches all its rows.
    pub(super) async fn run_at(
        self,
        pool: &dyn Pool,
        worker: &Peer,
        mut rows: Stage,
    ) -> Called<Done> {
        let number = self.order.number;
        let reply = pool.run(worker, &self.order, self.watcher).await?;
        for kind in reply.kinds {
            let mut fetched = pool.fetch(worker, Fetched::Output(number, kind)).await?;
            while let Some(batch) = fetched.try_next().await? {
                rows.push(kind, batch)?;
            }
        }
        Ok(Done {
            task: self.task,
            worker: Some(worker.clone()),
            number,
            outcome: reply.outcome,
            rows,
        })
    }
}
