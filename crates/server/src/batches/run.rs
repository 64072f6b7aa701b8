//! Accepts the batches of clients, and runs them whether or not the client waits.

use std::sync::Arc;

use tidegate_apply::BatchObserver;
use tidegate_change::{BatchResult, Code, Error, Kind, Result};
use tidegate_cluster::WriterContext;
use tidegate_cluster::metadata::{BatchKey, Standing};
use tidegate_engine::batches::{BatchRecord, BatchStatus, Runner, Taken, unknown};
use tidegate_engine::embedded::{IdentifiedBatch, Submission};

use super::joined;
use crate::serving::Serving;

/// How many batches a node holds, queued or running.
pub(crate) fn queued_max(serving: &Serving) -> usize {
    let limits = &serving.config.limits;
    limits.batches_queued.saturating_add(limits.batches)
}

/// Starts a batch, joins the same one that runs here or at another node, or returns the result that the table holds.
///
/// # Errors
/// `BATCH_CONTENT_MISMATCH`, `RESOURCE_EXHAUSTED` when too many wait, `UNAVAILABLE` when the node stops, or
/// what is wrong with the batch's options.
pub(crate) async fn submit(serving: &Serving, submission: Submission) -> Result<Arc<BatchRecord>> {
    let batch = serving.embedded.identify(submission).await?;
    let request = &batch.request;
    let coordinator = &serving.embedded.coordinator;
    let record = BatchRecord::of(request, batch.table_id.clone(), coordinator.context().run());
    let (answer, table) = coordinator.looked_up(&request.table, &request.key).await?;
    if let Some(mut answer) = answer {
        answer.warnings.extend(batch.warning.clone());
        record.set(BatchStatus::Succeeded(Arc::new(answer)));
        return Ok(Arc::new(record));
    }
    serving.embedded.entrance.require_open()?;
    let mut limit = queued_max(serving);
    let mut joins = false;
    if record.job.is_some() {
        // A job was admitted at its submission, and an attempt on another node is that of its earlier owner.
        limit = usize::MAX;
    } else if let Some(runner) = joined::other_runner(serving, &batch, &table).await {
        runner.check_content(request)?;
        joins = true;
    }
    match serving.records().take(record, limit)? {
        Taken::Running(record) => Ok(record),
        Taken::New(record) => {
            start(serving.clone(), Arc::clone(&record), batch, joins);
            Ok(record)
        }
    }
}

/// Executes and counts a batch, and commits nothing.
///
/// # Errors
/// What rejects the batch.
pub(crate) async fn dry_run(serving: &Serving, submission: Submission) -> Result<BatchResult> {
    let embedded = Arc::clone(&serving.embedded);
    let batch = embedded.identify(submission).await?;
    embedded.entrance.require_open()?;
    let work = async move { embedded.run(&batch).await };
    serving.threads.run(work).await
}

fn start(serving: Serving, record: Arc<BatchRecord>, batch: IdentifiedBatch, joins: bool) {
    let key = batch.request.key.clone();
    let threads = Arc::clone(&serving.threads);
    // The work has a task of its own, so that its record also ends if it panics.
    let running = threads.spawn(execute(serving.clone(), Arc::clone(&record), batch, joins));
    drop(threads.spawn(async move {
        let dropped = |e| Err(Error::internal("the work of a batch was dropped").with_source(e));
        let outcome = match running.await.unwrap_or_else(dropped) {
            Err(error) => {
                // The outcome is needed even if this node has lost the job.
                let serving = serving.with_context(WriterContext::default());
                settle(&serving, &record, &key, error).await
            }
            known => known,
        };
        if let Err(error) = &outcome {
            tracing::info!(
                table = record.table,
                batch = %record.batch_id,
                code = %error.code(),
                "a batch ended without a version"
            );
        }
        let now_ms = serving.embedded.options.clock.now_ms();
        record.set(BatchStatus::of(outcome, now_ms));
        serving.records().end(&record);
        Ok(())
    }));
}

async fn execute(
    serving: Serving,
    record: Arc<BatchRecord>,
    mut batch: IdentifiedBatch,
    joins: bool,
) -> Result<BatchResult> {
    if joins {
        let answer = joined::answer(&serving, &batch);
        if let Some(answer) = record.cancellation.guard(answer).await? {
            return Ok(answer);
        }
    }
    batch.request.observer = Some(Arc::clone(&record) as Arc<dyn BatchObserver>);
    let run = serving.embedded.run(&batch);
    match &record.job {
        Some(job) => Arc::clone(&job.activity).scope(run).await,
        None => Arc::clone(&record.activity).scope(run).await,
    }
}

/// The outcome of a batch whose work failed here: once it was prepared, another node may commit it.
pub(crate) async fn settle(
    serving: &Serving,
    record: &BatchRecord,
    key: &BatchKey,
    error: Error,
) -> Result<BatchResult> {
    let coordinator = &serving.embedded.coordinator;
    let table = match coordinator.cluster.table_named(&record.table).await {
        Ok((id, table)) if id == record.table_id => table,
        Err(unread) if unread.code() != Code::TableNotFound && !is_before_commit(&error) => {
            return Err(unknown(error));
        }
        _ => return Err(error),
    };
    if let Standing::Final { .. } = table.standing(key) {
        let answer = coordinator.answer_to(&record.table, key).await;
        let mut result = answer.ok().flatten().ok_or_else(|| unknown(error))?;
        // The commit is the one that this submission prepared.
        result.repeated = false;
        return Ok(result);
    }
    let runner = Runner::of(&table, &record.batch_id, serving.embedded.member().node());
    let is_prepared = runner.is_some_and(|runner| runner.is_prepared);
    Err(if is_prepared { unknown(error) } else { error })
}

/// Whether an error ends a batch before it is prepared, as what refuses its events does; the store may also refuse
/// the commit itself.
fn is_before_commit(error: &Error) -> bool {
    match error.code() {
        Code::Cancelled => true,
        Code::PermissionDenied | Code::NotFound => false,
        code => code.kind() == Kind::Invalid,
    }
}
