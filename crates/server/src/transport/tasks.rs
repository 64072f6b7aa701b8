//! Background tasks that live as long as their node.

use tidegate_change::{Error, Result};
use tokio::task::JoinSet;

/// A set of tasks. Dropping it aborts them.
#[derive(Debug, Default)]
pub(crate) struct Tasks(JoinSet<Result<()>>);

impl Tasks {
    pub(crate) fn spawn(&mut self, task: impl Future<Output = Result<()>> + Send + 'static) {
        self.0.spawn(task);
    }

    /// Waits until all tasks have finished, or one has failed.
    pub(crate) async fn finished(&mut self) -> Result<()> {
        while let Some(ended) = self.0.join_next().await {
            ended.map_err(|e| Error::internal("a background task panicked").with_source(e))??;
        }
        Ok(())
    }

    /// Waits until a task fails.
    pub(crate) async fn failed(&mut self) -> Error {
        match self.finished().await {
            Ok(()) => std::future::pending().await,
            Err(error) => error,
        }
    }

    /// Aborts the tasks, and waits until they have released what they hold.
    pub(crate) async fn abort(&mut self) {
        self.0.shutdown().await;
    }
}
