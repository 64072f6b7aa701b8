//! One batch, from its key to its answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use tidegate_apply::job::Activity;
use tidegate_apply::work::SourceFile;
use tidegate_apply::{BatchObserver, is_index_damage};
use tidegate_change::{BatchResult, Code, Digest, Error, Kind, Result, TableSpec, Warning};

use super::execution::Executed;
use crate::cancellation::Cancellation;
use crate::coordinator::access::right::LOSSES_MAX;
use crate::coordinator::commit::attempt::contended;
use crate::coordinator::passing::Clearance;
use crate::coordinator::writers::TRIES_MAX;
use crate::coordinator::writers::writer::{MemoryShare, Stake, Writer};
use crate::coordinator::{Coordinator, Replacement, ViewCounts};
use crate::metadata::limits::ATTEMPT_AGE_MS_MAX;
use crate::metadata::{Arrival, BatchKey, OffsetRange, Refusal, Standing, TableId, WriterPlace};

/// The most input of a batch that starts without a turn.
const SHORT_BATCH_BYTES: u64 = 1 << 20;

/// Keys the digests in a request, given its table's spec and the secret of the metadata.
type Keying = fn(&mut BatchRequest, &TableSpec, Digest);

/// A batch as it is submitted.
#[derive(Clone, Debug)]
pub struct BatchRequest {
    /// Name of the table.
    pub table: String,
    /// The table that the name meant when the batch was taken; without it whichever has the name.
    pub table_id: Option<TableId>,
    /// The log index at which its node received it, which orders it among jobs. None is the time of the call.
    pub arrival: Option<u64>,
    /// Id and content of the batch.
    pub key: BatchKey,
    /// Set while the request has plain digests of its input. It runs if the table hides a column before the batch commits.
    pub keying: Option<Keying>,
    /// The sources.
    pub sources: Vec<SourceFile>,
    /// Set if the sources are a complete snapshot.
    pub snapshot: Option<tidegate_change::Snapshot>,
    /// Offsets that the submitter sends; they must begin where the table's end.
    pub offsets: BTreeMap<String, OffsetRange>,
    /// Execute and count, but commit nothing.
    pub dry_run: bool,
    /// Ends the batch with `CANCELLED`, unless it is prepared.
    pub cancellation: Cancellation,
    /// Computes row edits that take the place of the sources. Edits always run on this node.
    pub editor: Option<Arc<dyn tidegate_apply::edit::RowEditor>>,
    /// The table's new definition, if the batch replaces that and all rows. It then runs on this node.
    pub replacement: Option<Box<Replacement>>,
    /// What the expectations of views found in the batch's input. The result includes it.
    pub view_counts: ViewCounts,
    /// Who sees how far the batch is.
    pub observer: Option<Arc<dyn BatchObserver>>,
}

/// What one try came to.
pub(crate) enum Try {
    /// The batch is in the table.
    Answered(Box<BatchResult>),
    /// Another commit was first.
    Lost,
    /// It must wait for a job, from this place.
    Blocked(Box<WriterPlace>),
    /// It can neither pass a job nor be passed.
    NeedsTable,
    /// The table now hides a column, so the batch continues as this request.
    Keyed(Box<BatchRequest>),
}

/// One batch over all its tries.
pub(crate) struct Submitted<'a> {
    pub(crate) id: TableId,
    pub(crate) request: &'a BatchRequest,
    /// Memory that an execution may use.
    pub(crate) memory_bytes: u64,
    /// The warnings of the commit that changed the table's columns for this batch.
    pub(crate) column_warnings: OnceLock<Vec<Warning>>,
    pub(crate) rebuild_index: bool,
    pub(crate) arrival: Arrival,
    /// Set after [`Try::NeedsTable`].
    pub(crate) cannot_pass: bool,
    /// Set if the next try must wait for a job.
    pub(crate) blocked: Option<Box<WriterPlace>>,
    pub(crate) tries_count: u32,
    losses_count: u32,
    /// When the current try started, on the monotonic clock.
    started_ns: Option<u64>,
}

impl Submitted<'_> {
    /// What it would cost the next try to lose a race.
    pub(crate) fn stake(&self) -> Stake {
        let request = self.request;
        let sizes = request.sources.iter().filter_map(|file| file.input.bytes());
        let scans_table = self.rebuild_index
            || request.snapshot.is_some()
            || request.editor.is_some()
            || request.replacement.is_some();
        if request.dry_run {
            Stake::None
        } else if self.tries_count > 0 || scans_table || sizes.sum::<u64>() > SHORT_BATCH_BYTES {
            Stake::High
        } else {
            Stake::Low
        }
    }

    pub(crate) fn start_try(&mut self, memory_bytes: u64, now_ns: u64) {
        self.memory_bytes = memory_bytes;
        self.started_ns = Some(now_ns);
    }
}

impl Coordinator {
    /// Applies a batch, once: the same batch again gets the same answer.
    ///
    /// # Errors
    /// `BATCH_CONTENT_MISMATCH` for an id that was used with other content, what refuses the batch, or what
    /// keeps its outcome from being known; then the same batch may be submitted again.
    pub fn submit<'a>(&'a self, request: &'a BatchRequest) -> BoxFuture<'a, Result<BatchResult>> {
        self.submit_within(request, &self.cluster.options.limits.memory_bytes)
    }

    /// Like [`Self::submit`], with a share of memory other than the configured one.
    ///
    /// # Errors
    /// Those of [`Self::submit`].
    pub fn submit_within<'a>(
        &'a self,
        request: &'a BatchRequest,
        memory: &'a dyn MemoryShare,
    ) -> BoxFuture<'a, Result<BatchResult>> {
        Box::pin(async move {
            let keyed_request = OnceLock::new();
            let mut batch = self
                .accept(request, self.writers.arrival(request.arrival))
                .await?;
            let tables = BTreeSet::from([batch.id.clone()]);
            let mut writer = Writer::new(&self.writers, memory);
            let _job = match self.writers.context.run() {
                Some(_) => Some(self.writers.job_locks.of(&batch.id).lock_owned().await),
                None => None,
            };
            writer.add_table(&batch.id);
            let result = loop {
                let begun = async {
                    if let Some(place) = batch.blocked.take() {
                        writer.wait_for_jobs(&place).await?;
                    }
                    writer.begin_try(&tables, batch.stake()).await
                };
                let tried = match request.cancellation.guard(begun).await {
                    Ok(memory_bytes) => {
                        batch.start_try(memory_bytes, self.cluster.clock.monotonic_ns());
                        self.try_batch(&batch, &mut writer).await
                    }
                    Err(error) => Err(error),
                };
                if let Ok(Try::Keyed(keyed)) = &tried {
                    batch.request = &**keyed_request.get_or_init(|| keyed.clone());
                }
                if let Some(result) = self.conclude(&mut batch, tried).await {
                    break result;
                }
            };
            writer.finish().await;
            result
        })
    }

    pub(crate) async fn accept<'a>(
        &self,
        request: &'a BatchRequest,
        arrival: Arrival,
    ) -> Result<Submitted<'a>> {
        let (id, table) = self.cluster.known_table_named(&request.table).await?;
        if request.table_id.as_ref().is_some_and(|meant| *meant != id) {
            // Its offsets and ids are those of the one that was dropped.
            return Err(Refusal::TableUnknown
                .into_error(&request.table)
                .with_hint("the table was dropped and recreated while the batch was queued"));
        }
        let mut batch = Submitted {
            rebuild_index: self.writers.background.take_damaged(&id),
            id,
            request,
            memory_bytes: self.cluster.options.limits.memory_bytes,
            column_warnings: OnceLock::new(),
            arrival,
            cannot_pass: false,
            blocked: None,
            tries_count: 0,
            losses_count: 0,
            started_ns: None,
        };
        // A job may hold the table, so a batch takes its place before it waits for the lock.
        if table.require_active().is_ok()
            && table.standing(&request.key) == Standing::New
            && let Clearance::Blocked(place) = self.clearance(&batch, &table).await?
        {
            batch.blocked = Some(Box::new(place));
        }
        Ok(batch)
    }

    /// The final result of a batch after a try; None if it is to be tried again.
    pub(crate) async fn conclude(
        &self,
        batch: &mut Submitted<'_>,
        tried: Result<Try>,
    ) -> Option<Result<BatchResult>> {
        let table = &batch.request.table;
        let now_ns = self.cluster.clock.monotonic_ns();
        let started_ns = batch.started_ns.take().unwrap_or(now_ns);
        let elapsed_ms = now_ns.saturating_sub(started_ns) / 1_000_000;
        match &tried {
            Ok(Try::Answered(_) | Try::Blocked(_) | Try::NeedsTable | Try::Keyed(_)) => {}
            Ok(Try::Lost) => tracing::debug!(table, "retrying a batch on a later version"),
            Err(error) => tracing::debug!(table, %error, "a try of a batch failed"),
        }
        match tried {
            Ok(Try::Answered(result)) => return Some(Ok(*result)),
            Ok(Try::Blocked(place)) => {
                batch.blocked = Some(place);
                return None;
            }
            Ok(Try::NeedsTable) => batch.cannot_pass = true,
            Ok(Try::Keyed(_)) => {}
            Ok(Try::Lost) => {
                let message = "another commit changed the table first";
                Activity::note_retry(None, &Error::new(Code::CommitConflict, message));
            }
            Err(error) if error.kind() == Kind::Conflict => Activity::note_retry(None, &error),
            // Another try would take as long, and be refused for its age again.
            Err(error)
                if error.code() == Code::Fenced
                    && elapsed_ms > ATTEMPT_AGE_MS_MAX.unsigned_abs() =>
            {
                let hint = "a batch must commit within 24 hours; split it, or add workers";
                return Some(Err(error.with_hint(hint)));
            }
            // A new attempt, so that what this one wrote is collected as any other's.
            Err(error) if !batch.rebuild_index && is_index_damage(&error) => {
                tracing::warn!(table, %error, "the key index is rebuilt from the table");
                if let Some(observer) = &batch.request.observer {
                    observer.warn(&format!(
                        "table {table}: the key index is rebuilt from the table: {error}"
                    ));
                }
                Activity::note_retry(None, &error);
                batch.rebuild_index = true;
            }
            Err(error) => {
                batch.losses_count += 1;
                if batch.losses_count > LOSSES_MAX
                    || !self.committer.may_go_on(&batch.id, &error).await
                {
                    return Some(Err(error));
                }
                // A new epoch helps a fenced coordinator, but not a fenced pipeline.
                if error.code() == Code::Fenced
                    && let Some(sequence) = &batch.request.key.sequence
                    && self.cluster.known_state().has_fenced_pipeline(sequence)
                {
                    return Some(Err(error));
                }
                Activity::note_retry(None, &error);
            }
        }
        batch.tries_count += 1;
        (batch.tries_count >= TRIES_MAX).then(|| Err(contended(table)))
    }

    async fn try_batch(&self, batch: &Submitted<'_>, writer: &mut Writer<'_>) -> Result<Try> {
        let executed = Box::pin(self.begin_try(batch, Some(writer))).await;
        // A job that failed on a branch has no lock, which the cleanup before its next try needs.
        writer.relock().await?;
        let ready = match executed? {
            Executed::Ready(ready) => ready,
            Executed::Ended(tried) => return Ok(tried),
        };
        let seen_ns = self.cluster.clock.monotonic_ns();
        let prepared = self
            .committer
            .prepare(&ready.open(), &ready.draft, ready.part.clone())
            .await;
        Box::pin(self.end_try(batch, &ready, prepared, seen_ns)).await
    }
}
