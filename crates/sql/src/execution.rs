//! Where plans run: threads of their own, a memory pool and a deadline.

use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::prelude::SessionConfig;
use futures::future::BoxFuture;
use futures::{FutureExt, stream};
use tidegate_change::{Code, Error, Result};
use tidegate_query::{QueryMemory, Rows};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::corrections::{DistinctPairs, SortedMapGroups, optimizer_rules};
use crate::error::from_datafusion;
use crate::subqueries::Decorrelation;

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
    let started = threads().map(|threads| task.spawn_on(work, threads));
    Box::pin(async move {
        started?;
        let ended = task
            .join_next()
            .await
            .ok_or_else(|| Error::internal("the statement did not start"))?;
        ended.map_err(|e| Error::internal("failed to run the statement").with_source(e))?
    })
}

/// An operator that spills still needs room for a few batches, so a pool below 256 MiB gets smaller ones.
const POOL_BYTES_PER_BATCH_ROW: usize = 32 << 10;

/// DataFusion's functions and rules, with one memory pool for all statements that use the result.
pub(crate) fn session_state(
    memory: impl Into<QueryMemory>,
    spill: Option<PathBuf>,
) -> Result<SessionState> {
    let memory: QueryMemory = memory.into();
    let mut runtime = RuntimeEnvBuilder::new().with_memory_pool(memory.pool());
    if let Some(spill) = spill {
        std::fs::create_dir_all(&spill).map_err(|e| Error::io(spill.display(), e))?;
        runtime = runtime.with_temp_file_path(spill);
    }
    let batch_rows = (memory.bytes() / POOL_BYTES_PER_BATCH_ROW).clamp(256, 8192);
    let mut config = SessionConfig::new().with_batch_size(batch_rows);
    let share = memory.bytes() / 8 / config.target_partitions().max(1);
    // Spark keeps a subquery's order under a projection, a filter or a limit.
    config
        .options_mut()
        .sql_parser
        .enable_subquery_sort_elimination = false;
    // No scan can use the keys of a join as a filter, and `spilling` runs a join more than once.
    config
        .options_mut()
        .optimizer
        .enable_join_dynamic_filter_pushdown = false;
    let execution = &mut config.options_mut().execution;
    execution.time_zone = Some("UTC".parse().map_err(from_datafusion)?);
    // Rewrites make columns nullable after the operators above them were built.
    execution.skip_physical_aggregate_schema_check = true;
    execution.sort_spill_reservation_bytes = execution.sort_spill_reservation_bytes.min(share);
    let runtime = runtime.build_arc().map_err(from_datafusion)?;
    Ok(SessionStateBuilder::new()
        .with_config(config)
        .with_runtime_env(runtime)
        .with_default_features()
        .with_analyzer_rule(Arc::new(SortedMapGroups))
        .with_analyzer_rule(Arc::new(DistinctPairs))
        .with_analyzer_rule(Arc::new(Decorrelation))
        .with_optimizer_rules(optimizer_rules())
        .build())
}

/// When a statement must end.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deadline(Option<Instant>);

impl Deadline {
    pub(crate) fn after(timeout: Option<Duration>) -> Self {
        Self(timeout.and_then(|timeout| Instant::now().checked_add(timeout)))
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
