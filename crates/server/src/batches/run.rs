//! Accepts the batches of clients, and runs them whether or not the client waits.

use std::sync::Arc;

use tidegate_apply::BatchObserver;
use tidegate_change::{BatchId, BatchResult, Code, Error, Kind, Result};
use tidegate_cluster::metadata::{BatchKey, Standing, TableId, TableState};
use tidegate_engine::Embedded;
use tidegate_engine::batches::{BatchRecord, BatchStatus, Runner, Taken, require_room, unknown};
use tidegate_engine::embedded::{BackgroundUpkeep, IdentifiedBatch, Submission};
use tidegate_engine::runtime::WorkThreads;

use super::joined;
use crate::config::Limits;
use crate::group::Elsewhere;

/// The batches of a node. Clones are one and the same.
#[derive(Clone, Debug)]
pub(crate) struct Batches(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    embedded: Arc<Embedded>,
    elsewhere: Elsewhere,
    /// Keeps maintenance in the background while the node runs.
    _upkeep: Arc<BackgroundUpkeep>,
    threads: Arc<WorkThreads>,
    queued_max: usize,
}

impl Batches {
    pub(crate) fn new(
        embedded: Arc<Embedded>,
        elsewhere: Elsewhere,
        threads: Arc<WorkThreads>,
        limits: &Limits,
    ) -> Result<Self> {
        Ok(Self(Arc::new(Inner {
            _upkeep: BackgroundUpkeep::of(&embedded, || Ok(Arc::clone(&threads)))?,
            embedded,
            elsewhere,
            threads,
            queued_max: limits.batches_queued.saturating_add(limits.batches),
        })))
    }

    /// Takes a batch: starts it, joins the same one that runs, here or at another node, or answers with what
    /// the table holds.
    ///
    /// # Errors
    /// `BATCH_CONTENT_MISMATCH`, `RESOURCE_EXHAUSTED` when too many wait, `UNAVAILABLE` when the node stops, or
    /// what is wrong with the batch's options.
    pub(crate) async fn submit(&self, submission: Submission) -> Result<Arc<BatchRecord>> {
        let batch = self.0.embedded.identify(submission).await?;
        let request = &batch.request;
        let record = BatchRecord::of(request, batch.table_id.clone());
        let coordinator = &self.0.embedded.coordinator;
        let looked_up = coordinator.looked_up(&request.table, &request.key);
        let (answer, table) = looked_up.await?;
        if let Some(answer) = answer {
            record.set(BatchStatus::Succeeded(Arc::new(answer)));
            return Ok(Arc::new(record));
        }
        let entrance = &self.0.embedded.entrance;
        entrance.require_open()?;
        // A job was admitted at its submission, and an attempt on another node is that of its earlier owner.
        let joins = !record.is_job && self.0.joins(&batch, &table).await?;
        let queued_max = if record.is_job {
            usize::MAX
        } else {
            self.0.queued_max
        };
        match entrance.records.take(record, queued_max)? {
            Taken::Running(record) => Ok(record),
            Taken::New(record) => {
                self.start(Arc::clone(&record), batch, joins);
                Ok(record)
            }
        }
    }

    /// Rejects a batch behind so many others.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED`.
    pub(crate) fn require_room(&self, queued: usize) -> Result<()> {
        require_room(queued, self.0.queued_max)
    }

    /// Executes and counts a batch, and commits nothing.
    ///
    /// # Errors
    /// What refuses the batch.
    pub(crate) async fn dry_run(&self, submission: Submission) -> Result<BatchResult> {
        let batch = self.0.embedded.identify(submission).await?;
        let embedded = Arc::clone(&self.0.embedded);
        embedded.entrance.require_open()?;
        self.0
            .threads
            .run(async move { embedded.run(&batch).await })
            .await
    }

    /// What a batch that was taken came to when its work failed.
    #[cfg(test)]
    pub(crate) async fn settle(
        &self,
        record: &BatchRecord,
        key: &BatchKey,
        error: Error,
    ) -> Result<BatchResult> {
        self.0.settled(record, key, error).await
    }

    /// A batch that this node remembers.
    pub(crate) fn get(&self, table: &TableId, batch: &BatchId) -> Option<Arc<BatchRecord>> {
        self.0.embedded.entrance.records.get(table, batch)
    }

    /// All batches that this node remembers, in no order.
    pub(crate) fn all(&self) -> Vec<Arc<BatchRecord>> {
        self.0.embedded.entrance.records.all()
    }

    /// Takes no more batches and starts none that wait.
    pub(crate) fn close(&self) {
        self.0.embedded.entrance.close();
    }

    /// Asks all batches that run to stop before they are prepared.
    pub(crate) fn cancel_all(&self) {
        for record in self.all() {
            if !record.status().is_final() {
                record.cancellation.cancel();
            }
        }
    }

    fn start(&self, record: Arc<BatchRecord>, mut batch: IdentifiedBatch, joins: bool) {
        let inner = Arc::clone(&self.0);
        let key = batch.request.key.clone();
        batch.request.observer = Some(Arc::clone(&record) as Arc<dyn BatchObserver>);
        let (runs, job) = (Arc::clone(&inner), tidegate_cluster::JobRun::current());
        let running = self.0.threads.spawn(async move {
            if joins && let Some(answer) = runs.joined(&batch).await? {
                return Ok(answer);
            }
            let run = runs.embedded.run(&batch);
            match job {
                Some(job) => job.scope(run).await,
                None => run.await,
            }
        });
        // Not counted as work of its own: it only tells what the work came to.
        drop(self.0.threads.spawn(async move {
            let outcome = running.await.unwrap_or_else(|e| {
                Err(Error::internal("the work of a batch was dropped").with_source(e))
            });
            let outcome = match outcome {
                Err(error) => inner.settled(&record, &key, error).await,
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
            let now_ms = inner.embedded.options.clock.now_ms();
            record.set(BatchStatus::of(outcome, now_ms));
            inner.embedded.entrance.records.end(&record);
            Ok(())
        }));
    }
}

impl Inner {
    /// Whether another node runs the batch.
    async fn joins(&self, batch: &IdentifiedBatch, table: &TableState) -> Result<bool> {
        let (own, id) = (self.embedded.member().node(), &batch.request.key.id);
        let runner = Runner::of(table, id, own).filter(|runner| runner.node != own);
        match runner {
            Some(runner) if joined::runs(&self.elsewhere, &runner, batch).await => {
                runner.check_content(&batch.request).map(|()| true)
            }
            _ => Ok(false),
        }
    }

    /// The answer of a batch that another node brought in; none where it did not, and the batch is to be run
    /// here.
    async fn joined(&self, batch: &IdentifiedBatch) -> Result<Option<BatchResult>> {
        let answer = joined::answer(&self.embedded, &self.elsewhere, batch);
        batch.request.cancellation.guard(answer).await
    }

    /// What a batch came to whose work failed here: once it was prepared, others may bring it into the table.
    async fn settled(
        &self,
        record: &BatchRecord,
        key: &BatchKey,
        error: Error,
    ) -> Result<BatchResult> {
        let (own, coordinator) = (self.embedded.member().node(), &self.embedded.coordinator);
        let table = match coordinator.table_named(&record.table).await {
            Ok((id, table)) if id == record.table_id => table,
            Err(unheard) if unheard.code() != Code::TableNotFound => {
                return Err(match is_before_commit(&error) {
                    true => error,
                    false => unknown(error),
                });
            }
            _ => return Err(error),
        };
        if let Standing::Final { .. } = table.standing(key) {
            let answer = coordinator.answer_to(&record.table, key).await;
            return answer.ok().flatten().ok_or_else(|| unknown(error));
        }
        let runner = Runner::of(&table, &record.batch_id, own);
        Err(match runner.is_some_and(|runner| runner.is_prepared) {
            true => unknown(error),
            false => error,
        })
    }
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
