//! Runs one batch to its final result, and retries it until it commits or fails permanently.
//!
//! A try can end without a commit for reasons that are not the submitter's fault: another writer commits first, an
//! earlier job is still running, a Raft response is lost, or the key index is corrupt. `Coordinator::submit_within`
//! therefore loops. In each round, it waits for the right to write the table (`writers`), runs one try (`execution`),
//! and lets `conclude` decide whether to return a result or to try again.
//!
//! For example, two coordinators each receive a small batch for a table at version 7:
//!
//! ```text
//! try 1   The stake is low, so the batch takes no turn. It writes files for version 8.
//!         The other coordinator commits version 8 first, so Raft rejects this Prepare.
//! try 2   The stake is now high, so the batch takes a turn, which keeps other writers out.
//!         It runs again on version 8, and commits version 9.
//! ```
//!
//! Invariant: a batch is committed in at most one version, however often it is tried or submitted. Each try looks up
//! the batch id in the table's latest version, and returns the stored result if it finds one. `Prepare` succeeds only
//! if that version is still the latest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use tidegate_apply::job::Activity;
use tidegate_apply::work::SourceFile;
use tidegate_apply::{BatchObserver, is_index_damage};
use tidegate_change::source::InputOrder;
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

/// The largest input with which a batch starts without a turn. Repeating such a batch after a lost race is cheap.
const SHORT_BATCH_BYTES: u64 = 1 << 20;

/// Replaces the plain digests in a request with keyed ones, given the table's spec and the secret of the metadata.
type Keying = fn(&mut BatchRequest, &TableSpec, Digest);

/// A batch as it is submitted.
#[derive(Clone, Debug)]
pub struct BatchRequest {
    /// Name of the table.
    pub table: String,
    /// The id of the table that had the name when the batch was received. If it is `None`, any table with the name
    /// matches.
    pub table_id: Option<TableId>,
    /// The Raft log index at which a node received the batch, which orders it among jobs. `None` means the index at the
    /// time of the call.
    pub arrival: Option<u64>,
    /// The id of the batch and the digest of its content, by which a repeated submission is recognized.
    pub key: BatchKey,
    /// Set while the request has plain digests of its input. The function runs if the table hides a column before the
    /// batch commits.
    pub keying: Option<Keying>,
    /// The input files.
    pub sources: Vec<SourceFile>,
    /// What the order of their events means.
    pub input_order: InputOrder,
    /// Set if the sources are a complete snapshot.
    pub snapshot: Option<tidegate_change::Snapshot>,
    /// The offset ranges that the batch covers. Each must begin at the offset that the table has stored.
    pub offsets: BTreeMap<String, OffsetRange>,
    /// Whether the batch is only executed and counted, without a commit.
    pub dry_run: bool,
    /// Ends the batch with `CANCELLED`, unless its commit is already prepared.
    pub cancellation: Cancellation,
    /// Computes row edits that take the place of the sources. Edits always run on this node.
    pub editor: Option<Arc<dyn tidegate_apply::edit::RowEditor>>,
    /// The table's new definition, if the batch replaces that and all rows. It then runs on this node.
    pub replacement: Option<Box<Replacement>>,
    /// What the expectations of views found in the batch's input. The result includes it.
    pub view_counts: ViewCounts,
    /// Receives the progress and the warnings of the batch.
    pub observer: Option<Arc<dyn BatchObserver>>,
}

impl BatchRequest {
    /// Whether it is a statement that empties its table.
    pub(super) fn empties_table(&self) -> bool {
        self.editor
            .as_ref()
            .is_some_and(|editor| editor.empties_table())
    }
}

/// The outcome of one try of a batch.
pub(crate) enum Try {
    /// The batch has its final result: from this try, which may be a dry run, or from an earlier commit of the same
    /// batch.
    Answered(Box<BatchResult>),
    /// Another commit changed the table first, so the batch must run again on the later version.
    Lost,
    /// The batch must wait for a job, at this position in the order of the table's writers.
    Blocked(Box<WriterPlace>),
    /// The next try needs the table to itself. Either the batch cannot pass a job, because it truncates the table or
    /// changes columns, or it is a job that must rewrite the table's columns, or that failed to replay the batches that
    /// passed it.
    NeedsTable,
    /// The table now hides a column, so the batch continues as this request.
    Keyed(Box<BatchRequest>),
}

/// The state of one batch that lasts across all its tries.
pub(crate) struct Submitted<'a> {
    pub(crate) id: TableId,
    pub(crate) request: &'a BatchRequest,
    /// The memory of its commit, and the number of executions that share it.
    memory: &'a dyn MemoryShare,
    sharers_count: u64,
    /// The warnings of the commit that changed the table's columns for this batch.
    pub(crate) column_warnings: OnceLock<Vec<Warning>>,
    /// Whether the next try rebuilds the key index, because the index was found to be corrupt.
    pub(crate) rebuild_index: bool,
    /// The position of the batch in the order of submission. Retries keep it.
    pub(crate) arrival: Arrival,
    /// Set after [`Try::NeedsTable`]. The batch then neither passes a job nor lets other batches pass it.
    pub(crate) cannot_pass: bool,
    /// Set if the next try must wait for a job.
    pub(crate) blocked: Option<Box<WriterPlace>>,
    /// The number of tries that ended without a result, excluding those that were blocked by a job.
    pub(crate) tries_count: u32,
    /// The number of tries that failed in another way than a conflict, such as a lost Raft response or a lost epoch.
    pub(super) losses_count: u32,
    /// When the current try started, on the monotonic clock.
    started_ns: Option<u64>,
}

impl Submitted<'_> {
    /// Estimates how much work the next try would waste if another writer committed first.
    ///
    /// Every retry has a high stake, so that a small batch takes a turn instead of losing repeatedly.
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

    pub(crate) fn start_try(&mut self, sharers_count: u64, now_ns: u64) {
        self.sharers_count = sharers_count;
        self.started_ns = Some(now_ns);
    }

    /// Waits for the memory that an execution may use, unless the batch holds it, and returns its size.
    pub(crate) async fn acquire_memory(&self) -> Result<u64> {
        let acquired = self.request.cancellation.guard(self.memory.acquire());
        Ok(acquired.await? / self.sharers_count)
    }
}

impl Coordinator {
    /// Applies a batch exactly once. Submitting the same batch again returns the same result.
    ///
    /// # Errors
    /// `BATCH_CONTENT_MISMATCH` if the id was used with other content, any error that rejects the batch, or an error
    /// that leaves its outcome unknown. In the last case, the same batch may be submitted again.
    pub fn submit<'a>(&'a self, request: &'a BatchRequest) -> BoxFuture<'a, Result<BatchResult>> {
        self.submit_within(request, &self.cluster.options.limits.memory_bytes)
    }

    /// Applies a batch like [`Self::submit`], but with the given share of memory instead of the configured one.
    ///
    /// # Errors
    /// The same as [`Self::submit`].
    pub fn submit_within<'a>(
        &'a self,
        request: &'a BatchRequest,
        memory: &'a dyn MemoryShare,
    ) -> BoxFuture<'a, Result<BatchResult>> {
        Box::pin(async move {
            let keyed_request = OnceLock::new();
            let mut batch = self
                .accept(request, self.writers.arrival(request.arrival), memory)
                .await?;

            let tables = BTreeSet::from([batch.id.clone()]);
            let mut writer = Writer::new(&self.writers, memory);
            let job_lock = writer.job_lock(&batch.id);
            let _job = request.cancellation.guard(job_lock).await?;
            writer.add_table(&batch.id);

            let result = loop {
                // The try waits for the jobs that block it, and then for the lock and a turn if needed. It acquires
                // its memory later, so that a job can first release its table to the batches that may pass it.
                let begun = async {
                    if let Some(place) = batch.blocked.take() {
                        writer.wait_for_jobs(&place).await?;
                    }
                    writer.take_tables(&tables, batch.stake()).await
                };
                let tried = match request.cancellation.guard(begun).await {
                    Ok(()) => {
                        batch.start_try(1, self.cluster.clock.monotonic_ns());
                        self.try_batch(&batch, &mut writer).await
                    }
                    Err(error) => Err(error),
                };

                // A request is keyed at most once, and all later tries use the keyed request.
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

    /// Resolves the table of a request, and creates the state for its tries.
    pub(crate) async fn accept<'a>(
        &self,
        request: &'a BatchRequest,
        arrival: Arrival,
        memory: &'a dyn MemoryShare,
    ) -> Result<Submitted<'a>> {
        let (id, table) = self.cluster.known_table_named(&request.table).await?;
        if request.table_id.as_ref().is_some_and(|meant| *meant != id) {
            // The offsets and ids of the batch refer to the dropped table, so they must not be applied to the new one.
            return Err(Refusal::TableUnknown
                .into_error(&request.table)
                .with_hint("the table was dropped and recreated while the batch was queued"));
        }

        let mut batch = Submitted {
            rebuild_index: self.writers.background.take_damaged(&id),
            id,
            request,
            memory,
            sharers_count: 1,
            column_warnings: OnceLock::new(),
            arrival,
            cannot_pass: false,
            blocked: None,
            tries_count: 0,
            losses_count: 0,
            started_ns: None,
        };

        // A job may hold the table's lock for long, so a blocked batch reserves its position before it waits for the
        // lock.
        if table.require_active().is_ok()
            && table.standing(&request.key) == Standing::New
            && let Clearance::Blocked(place) = self.clearance(&batch, &table).await?
        {
            batch.blocked = Some(Box::new(place));
        }
        Ok(batch)
    }

    /// Returns the final result of a batch after a try, or `None` after it has prepared the batch for another try.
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
                // Waiting for a job is not a failure, so it does not count towards `TRIES_MAX`.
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
            // The attempt exceeded its maximum age. Another try would take as long, and be rejected for the same
            // reason.
            Err(error)
                if error.code() == Code::Fenced
                    && elapsed_ms > ATTEMPT_AGE_MS_MAX.unsigned_abs() =>
            {
                let hint = "a batch must commit within 24 hours; split it, or add workers";
                return Some(Err(error.with_hint(hint)));
            }
            // The index is rebuilt in a new attempt, so that the files of this attempt are cleaned up in the usual way.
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
            // Any other error is final, unless it only means that a Raft response or the epoch was lost.
            Err(error) => {
                batch.losses_count += 1;
                if batch.losses_count > LOSSES_MAX
                    || !self.committer.may_go_on(&batch.id, &error).await
                {
                    return Some(Err(error));
                }

                // A fenced coordinator can continue under a new epoch, but a fenced pipeline has lost its ownership.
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

    /// Runs one try: it executes the batch, prepares its commit in Raft, and publishes the commit.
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
