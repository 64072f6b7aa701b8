//! Where plans run: threads of their own, a memory pool and a deadline.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, stream};
use tidegate_change::{Code, Error, Result};
use tidegate_query::Rows;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::Instrument;

/// Planning recurses over the statement. Only the touched part of a stack uses memory.
const STACK_BYTES: usize = 128 << 20;

/// Separate threads keep a busy query from delaying the node's heartbeats.
static THREADS: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .thread_name("tidegate-sql")
        .thread_stack_size(STACK_BYTES)
        .enable_all()
        .build()
});

fn threads() -> Result<&'static Handle> {
    let failed = |e| {
        Error::new(
            Code::ResourceExhausted,
            format!("failed to start the SQL threads: {e}"),
        )
    };
    THREADS.as_ref().map(Runtime::handle).map_err(failed)
}

/// Starts work on the SQL threads. Dropping the returned future cancels it.
pub(crate) fn spawn<T: Send + 'static>(
    work: BoxFuture<'static, Result<T>>,
) -> BoxFuture<'static, Result<T>> {
    let mut task = JoinSet::new();
    let started = threads().map(|threads| task.spawn_on(work.in_current_span(), threads));
    Box::pin(async move {
        started?;
        let ended = task
            .join_next()
            .await
            .ok_or_else(|| Error::internal("the statement did not start"))?;
        ended.map_err(|e| Error::internal("failed to run the statement").with_source(e))?
    })
}

/// When a statement must end.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deadline(Option<Instant>);

impl Deadline {
    pub(crate) fn after(timeout: Option<Duration>) -> Self {
        Self(timeout.and_then(|timeout| Instant::now().checked_add(timeout)))
    }

    pub(crate) fn remaining(self) -> Option<Duration> {
        self.0
            .map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    pub(crate) async fn bound<T>(self, work: BoxFuture<'_, Result<T>>) -> Result<T> {
        let Some(deadline) = self.0 else {
            return work.await;
        };
        tokio::time::timeout_at(deadline, work).await.map_err(|_| {
            Error::new(Code::TimedOut, "the statement exceeded its deadline")
                .with_hint("raise limits.query_timeout or the client's timeout")
        })?
    }

    /// Computes rows on the SQL threads. The deadline frees their memory even if the client stops reading.
    pub(crate) fn stream(self, mut rows: Rows) -> Rows {
        let schema = Arc::clone(rows.schema());
        let (sender, receiver) = mpsc::channel(1);
        let forward = async move {
            while let Some(batch) = rows.next_batch().await? {
                if sender.send(batch).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        let task = spawn(self.bound(forward.boxed()).boxed());
        let batches = stream::try_unfold((receiver, task), |(mut receiver, task)| async move {
            match receiver.recv().await {
                Some(batch) => Ok(Some((batch, (receiver, task)))),
                None => task.await.map(|()| None),
            }
        });
        Rows::new(schema, batches)
    }
}
