//! One batch, from its key to its answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use serde_json::Value;
use tidegate_apply::work::SourceFile;
use tidegate_apply::{BatchObserver, BatchPhase, BatchProgress, Manifest, Work, is_index_damage};
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{BatchResult, Code, Error, ExpectationCounts, Kind, Result, Warning};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_delta::{DeltaLog, TableSnapshot};

use super::answer::stored_answer;
use super::draft::{CommitDraft, Draft};
use super::right::LOSSES_MAX;
use super::{Coordinator, ViewCounts};
use crate::cancellation::Cancellation;
use crate::metadata::{
    Abort, BatchKey, CommitKind, Entry, LogProgress, OffsetRange, Outcome, Prepare, PreparePart,
    Refusal, Standing, TableId, TableState, Watermark,
};

/// Executions of one batch before the caller is told that it always loses.
pub(super) const TRIES_MAX: u32 = 32;

/// A batch as it is submitted.
#[derive(Clone, Debug)]
pub struct BatchRequest {
    /// Name of the table.
    pub table: String,
    /// The table that the name meant when the batch was taken; without it whichever has the name.
    pub table_id: Option<TableId>,
    /// Id and content of the batch.
    pub key: BatchKey,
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
    /// What the expectations of views found in the batch's input. The result includes it.
    pub view_counts: ViewCounts,
    /// Who sees how far the batch is.
    pub observer: Option<Arc<dyn BatchObserver>>,
}

/// What one try came to.
pub(super) enum Try {
    /// The batch is in the table.
    Answered(Box<BatchResult>),
    /// Another commit was first.
    Lost,
}

/// One batch over all its tries.
pub(super) struct Submitted<'a> {
    pub(super) id: TableId,
    pub(super) request: &'a BatchRequest,
    /// Memory that an execution may use.
    pub(super) memory_bytes: u64,
    /// The warnings of the commit that changed the table's columns for this batch.
    pub(super) column_warnings: OnceLock<Vec<Warning>>,
    rebuild_index: bool,
    tries_count: u32,
    losses_count: u32,
}

impl Submitted<'_> {
    fn result(&self, table: &TableState, manifest: &Manifest, seconds: f64) -> BatchResult {
        let mut expectations = self.request.view_counts.report();
        ExpectationCounts::add_all(&mut expectations, &manifest.expectations);
        BatchResult {
            table: table.name.clone(),
            batch_id: self.request.key.id.clone(),
            version: table.next_version(),
            watermark: manifest.watermark.clone(),
            offsets: next_offsets(&manifest.offsets, &self.request.offsets),
            counters: manifest.counters,
            other: manifest.other.clone(),
            expectations,
            warnings: self.with_column_warnings(&manifest.warnings),
            seconds,
        }
    }
}

/// The first half of a try.
pub(super) enum Executed {
    /// Its files are written, and it waits for `Prepare`.
    Ready(Box<ReadyBatch>),
    /// There is nothing to commit.
    Ended(Try),
}

/// An open attempt with its commit.
pub(super) struct ReadyBatch {
    table: Arc<TableState>,
    log: DeltaLog,
    pub(super) draft: Arc<CommitDraft>,
    pub(super) part: PreparePart,
    result: BatchResult,
}

impl ReadyBatch {
    pub(super) fn open(&self) -> OpenTry<'_> {
        OpenTry {
            id: &self.part.table,
            table: &self.table,
            log: &self.log,
            attempt: self.part.attempt,
        }
    }
}

/// An open attempt on a version of a table.
#[derive(Debug)]
pub(super) struct OpenTry<'a> {
    pub(super) id: &'a TableId,
    pub(super) table: &'a TableState,
    pub(super) log: &'a DeltaLog,
    pub(super) attempt: u64,
}

impl OpenTry<'_> {
    /// A failure behind `Prepare`, after which only the slot decides.
    pub(super) fn undecided(&self, error: Error) -> Error {
        self.open_outcome(error).with_hint(
            "the commit is prepared, and the next write publishes it once storage is available; retry the same batch to get its result",
        )
    }

    /// A failure of `Prepare` itself, which may or may not be durable.
    pub(super) fn unknown(&self, error: Error) -> Error {
        self.open_outcome(error).with_hint(
            "the next write publishes the commit if it was prepared; retry the same batch",
        )
    }

    fn open_outcome(&self, error: Error) -> Error {
        let (table, version) = (&self.table.name, self.table.next_version());
        error.context(format!(
            "table {table}: the outcome of version {version} is unknown"
        ))
    }

    /// The end of a try whose attempt was closed: the failure that ended the try is the one to report.
    pub(super) fn ended<T>(&self, tried: Result<T>, closed: Result<()>) -> Result<T> {
        if let (Err(_), Err(error)) = (&tried, &closed) {
            tracing::warn!(table = self.table.name, %error, "failed to abort an attempt");
            return tried;
        }
        closed.and(tried)
    }
}

impl Coordinator {
    /// Applies a batch, once: the same batch again gets the same answer.
    ///
    /// # Errors
    /// `BATCH_CONTENT_MISMATCH` for an id that was used with other content, what refuses the batch, or what
    /// keeps its outcome from being known; then the same batch may be submitted again.
    pub async fn submit(&self, request: &BatchRequest) -> Result<BatchResult> {
        self.submit_within(request, self.options.limits.memory_bytes)
            .await
    }

    /// Like [`Self::submit`], with a share of memory other than the configured one.
    ///
    /// # Errors
    /// Those of [`Self::submit`].
    pub async fn submit_within(
        &self,
        request: &BatchRequest,
        memory_bytes: u64,
    ) -> Result<BatchResult> {
        let mut batch = self.accept(request).await?;
        batch.memory_bytes = memory_bytes;
        let lock = self.locks.of(&batch.id);
        let waiting = async { Ok(lock.lock().await) };
        let _working = request.cancellation.guard(waiting).await?;
        loop {
            let tried = self.try_batch(&batch).await;
            if let Some(result) = self.conclude(&mut batch, tried).await {
                return result;
            }
        }
    }

    pub(super) async fn accept<'a>(&self, request: &'a BatchRequest) -> Result<Submitted<'a>> {
        let (id, _) = self.known_table_named(&request.table).await?;
        if request.table_id.as_ref().is_some_and(|meant| *meant != id) {
            // Its offsets and ids are those of the one that was dropped.
            return Err(Refusal::TableUnknown
                .into_error(&request.table)
                .with_hint("the table was dropped and recreated while the batch was queued"));
        }
        Ok(Submitted {
            rebuild_index: self.background.take_damaged(&id),
            id,
            request,
            memory_bytes: self.options.limits.memory_bytes,
            column_warnings: OnceLock::new(),
            tries_count: 0,
            losses_count: 0,
        })
    }

    /// The final result of a batch after a try; None if it is to be tried again.
    pub(super) async fn conclude(
        &self,
        batch: &mut Submitted<'_>,
        tried: Result<Try>,
    ) -> Option<Result<BatchResult>> {
        let table = &batch.request.table;
        match tried {
            Ok(Try::Answered(result)) => return Some(Ok(*result)),
            Ok(Try::Lost) => {}
            Err(error) if error.kind() == Kind::Conflict => {
                tracing::debug!(table, %error, "retrying a batch after a conflict");
            }
            // A new attempt, so that what this one wrote is collected as any other's.
            Err(error) if !batch.rebuild_index && is_index_damage(&error) => {
                tracing::warn!(table, %error, "the key index is rebuilt from the table");
                if let Some(observer) = &batch.request.observer {
                    observer.warn(&format!(
                        "table {table}: the key index is rebuilt from the table: {error}"
                    ));
                }
                batch.rebuild_index = true;
            }
            Err(error) => {
                batch.losses_count += 1;
                if batch.losses_count > LOSSES_MAX || !self.may_go_on(&batch.id, &error).await {
                    return Some(Err(error));
                }
                tracing::debug!(table, %error, "retrying a batch");
            }
        }
        batch.tries_count += 1;
        (batch.tries_count >= TRIES_MAX).then(|| Err(contended(table)))
    }

    async fn try_batch(&self, batch: &Submitted<'_>) -> Result<Try> {
        let ready = match Box::pin(self.begin_try(batch)).await? {
            Executed::Ready(ready) => ready,
            Executed::Ended(tried) => return Ok(tried),
        };
        let seen_ns = self.parts.clock.monotonic_ns();
        let prepared = self
            .prepare(&ready.open(), &ready.draft, ready.part.clone())
            .await;
        Box::pin(self.end_try(batch, &ready, prepared, seen_ns)).await
    }

    /// Opens an attempt and executes the batch, unless it is already committed.
    pub(super) async fn begin_try(&self, batch: &Submitted<'_>) -> Result<Executed> {
        let (id, key) = (&batch.id, &batch.request.key);
        self.resolve(id).await?;
        let mut table = self.known_table(id).await?;
        let is_new = table.standing(key) == Standing::New;
        if (is_new && table.require_active().is_ok()) || self.is_behind(&table).await? {
            self.close_leftovers(id, &table).await?;
            table = self.follow_log(id).await?;
        }
        // `Prepare` expects the head of this lookup, so no commit can come between the two.
        if (batch.tries_count == 0 || !is_on(Mutant::NoDedup))
            && let Some(result) = self.replayed(id, &table, key).await?
        {
            return Ok(Executed::Ended(Try::Answered(Box::new(result))));
        }
        table
            .require_active()
            .map_err(|refusal| refusal.into_error(&table.name))?;
        let log = self.log(&table)?;
        let entry = self
            .opening(id, CommitKind::Batch, vec![key.clone()])
            .await?;
        let attempt = match self.propose(entry).await?.outcome {
            Outcome::AttemptOpened(attempt) => attempt.index,
            Outcome::Refused(Refusal::BatchFinal { .. }) => return Ok(Executed::Ended(Try::Lost)),
            Outcome::Refused(refusal) => return Err(refusal.into_error(&table.name)),
            _ => return Err(Error::internal("an attempt was not opened")),
        };
        let open = OpenTry {
            id,
            table: &table,
            log: &log,
            attempt,
        };
        match self.run_attempt(&open, &table, batch).await {
            Ok(Executed::Ready(ready)) => Ok(Executed::Ready(ready)),
            ended => open.ended(ended, self.give_up(&open).await),
        }
    }

    async fn run_attempt(
        &self,
        open: &OpenTry<'_>,
        table: &Arc<TableState>,
        batch: &Submitted<'_>,
    ) -> Result<Executed> {
        let request = batch.request;
        let started = self.parts.clock.monotonic_ns();
        let replacement = request.editor.as_ref().and_then(|own| own.replacement());
        let base = Box::pin(self.base_of(open, replacement)).await?;
        let snapshot = Arc::clone(&base.snapshot);
        let mut manifest = self.execute(open, Arc::clone(&snapshot), batch).await?;
        if Box::pin(self.reshape_first(open, &snapshot, batch, &mut manifest)).await? {
            return Ok(Executed::Ended(Try::Lost));
        }
        super::watermark::check(&table.name, &snapshot, &manifest.actions)?;
        let elapsed = seconds(self.parts.clock.monotonic_ns().saturating_sub(started));
        let result = batch.result(table, &manifest, elapsed);
        if request.dry_run {
            return Ok(Executed::Ended(Try::Answered(Box::new(result))));
        }
        tell_committing(request, &manifest);
        let archived = Box::pin(self.archive_ids(open)).await?;
        manifest.actions.extend(archived);
        let time_ms = self.commit_time(open.table);
        let warnings =
            super::warnings::of_batch(&snapshot, &manifest.warnings, &manifest.actions, time_ms)?;
        manifest.actions.extend(warnings);
        let offsets = risen(open.table, &result.offsets);
        let draft = Draft {
            id: open.id,
            table: open.table,
            attempt: self.attempt_id(open.attempt),
            kind: CommitKind::Batch,
            batches: std::slice::from_ref(&request.key),
            sources: &request.sources,
            operation: request.editor.as_ref().map_or("MERGE", |e| e.operation()),
            result: Some(&result),
            offsets: &offsets,
            actions: base.followed_by(manifest.actions),
            time_ms,
        }
        .build()?;
        let progress = Progress {
            offsets: ranges(&offsets, &request.offsets),
            watermark: watermark(&manifest.watermark),
            rewind: None,
        };
        request.cancellation.check()?;
        let part = self.part_of(open, &draft, time_ms, progress).await?;
        Ok(Executed::Ready(Box::new(ReadyBatch {
            table: Arc::clone(table),
            log: open.log.clone(),
            draft,
            part,
            result,
        })))
    }

    /// Publishes a batch if it was prepared after `seen_ns`, and closes its attempt otherwise.
    pub(super) async fn end_try(
        &self,
        batch: &Submitted<'_>,
        ready: &ReadyBatch,
        prepared: Result<bool>,
        seen_ns: u64,
    ) -> Result<Try> {
        let open = ready.open();
        let tried = match prepared {
            Ok(true) => {
                self.publish_batch(&open, batch.request, ready.result.clone(), seen_ns)
                    .await
            }
            other => other.map(|_| Try::Lost),
        };
        match tried {
            Ok(Try::Answered(_)) => tried,
            _ => open.ended(tried, self.give_up(&open).await),
        }
    }

    async fn publish_batch(
        &self,
        open: &OpenTry<'_>,
        request: &BatchRequest,
        result: BatchResult,
        seen_ns: u64,
    ) -> Result<Try> {
        let version = result.version;
        if is_on(Mutant::AnswersEarly) {
            return Ok(Try::Answered(Box::new(result)));
        }
        let resolved = self.resolve_seen(open.id, seen_ns).await;
        resolved.map_err(|e| open.undecided(e))?;
        let table = self.known_table(open.id).await?;
        match table.standing(&request.key) {
            Standing::Final { version: at } if at == version => Ok(Try::Answered(Box::new(result))),
            Standing::Final { version: at } => {
                let name = &open.table.name;
                let answer = stored_answer(open.log, name, &request.key.id, at).await?;
                Ok(Try::Answered(Box::new(answer)))
            }
            _ => Ok(Try::Lost),
        }
    }

    async fn execute(
        &self,
        open: &OpenTry<'_>,
        snapshot: Arc<TableSnapshot>,
        batch: &Submitted<'_>,
    ) -> Result<Manifest> {
        let request = batch.request;
        let mut limits = self.options.limits.clone();
        limits.memory_bytes = batch.memory_bytes;
        let work = Work {
            source_snapshot: request.snapshot.clone(),
            root: open.log.root().clone(),
            location: open.table.location.clone(),
            resolved: resolved_spec(&open.table.name, &snapshot)?,
            snapshot,
            attempt: self.attempt_id(open.attempt),
            now_ms: self.parts.clock.now_ms(),
            sources: request.sources.clone(),
            rebuild_index: batch.rebuild_index,
            limits,
            indexes: self.indexes.clone(),
            observer: request.observer.clone(),
        };
        if let Some(editor) = &request.editor {
            return Box::pin(tidegate_apply::edit::edit(&work, editor.as_ref())).await;
        }
        let manifest = self.parts.workers.execute(work);
        request.cancellation.guard(manifest).await
    }

    /// Stages a commit and describes it for `Prepare`.
    pub(super) async fn part_of(
        &self,
        open: &OpenTry<'_>,
        draft: &Arc<CommitDraft>,
        time_ms: i64,
        progress: Progress,
    ) -> Result<PreparePart> {
        let version = open.table.next_version();
        let bytes = self.stage(open.log, open.attempt, version, draft).await?;
        Ok(PreparePart {
            table: open.id.clone(),
            attempt: open.attempt,
            expected: open.table.head,
            commit_digest: draft.digest,
            bytes,
            offsets: progress.offsets,
            watermark: progress.watermark,
            rewind: progress.rewind,
            time_ms,
        })
    }

    /// Proposes `Prepare`; false when another commit was first.
    pub(super) async fn prepare(
        &self,
        open: &OpenTry<'_>,
        draft: &Arc<CommitDraft>,
        part: PreparePart,
    ) -> Result<bool> {
        let version = open.table.next_version();
        let entry = Prepare {
            parts: vec![part],
            proposed_ms: self.parts.clock.now_ms(),
        };
        self.snapshots.expect(open.id, version, draft);
        if is_on(Mutant::PublishesFirst) {
            let _ = open.log.create_commit(version, draft.bytes.clone()).await;
        }
        let proposed = self.propose(Entry::Prepare(entry)).await;
        match proposed.map_err(|e| open.unknown(e))?.outcome {
            Outcome::Prepared(_) => Ok(true),
            Outcome::Refused(
                Refusal::HeadMoved { .. }
                | Refusal::PendingExists { .. }
                | Refusal::BatchFinal { .. },
            ) => Ok(false),
            Outcome::Refused(refusal) => Err(refusal.into_error(&open.table.name)),
            _ => Err(Error::internal("a commit was not prepared")),
        }
    }

    /// Closes an attempt that got no version and collects its files; one that is prepared stays.
    pub(super) async fn give_up(&self, open: &OpenTry<'_>) -> Result<()> {
        if is_on(Mutant::CleansUnknown) {
            self.delete_files(open.log, &BTreeSet::from([open.attempt]))
                .await?;
        }
        let entry = Abort {
            table: open.id.clone(),
            attempt: open.attempt,
            evidence: None,
        };
        self.propose(Entry::Abort(entry)).await?;
        // Files that stay are found again at the next opening.
        if let Err(error) = self.clean_up(open.id).await {
            tracing::warn!(table = open.table.name, %error, "failed to delete the files of an aborted attempt");
        }
        Ok(())
    }

    /// The time of the next commit, which rises with every version whatever the clock does.
    pub(super) fn commit_time(&self, table: &TableState) -> i64 {
        let now = self.parts.clock.now_ms();
        if table.head.is_some() {
            now.max(table.head_time_ms + 1)
        } else {
            now
        }
    }
}

fn tell_committing(request: &BatchRequest, manifest: &Manifest) {
    if let Some(observer) = &request.observer {
        observer.observe(BatchProgress {
            phase: BatchPhase::Committing,
            events_read: manifest.counters.events,
            ..BatchProgress::default()
        });
    }
}

/// What a commit does to the table's progress.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) offsets: BTreeMap<String, OffsetRange>,
    pub(super) watermark: Option<Watermark>,
    pub(super) rewind: Option<Box<LogProgress>>,
}

/// The spec that a version of a table stores.
pub(super) fn resolved_spec(table: &str, snapshot: &TableSnapshot) -> Result<ResolvedSpec> {
    crate::format::check_table(table, snapshot)?;
    let text = snapshot.domains.get(SPEC_DOMAIN).ok_or_else(|| {
        Error::corrupt(format!(
            "table {table}: version {} holds no spec",
            snapshot.version
        ))
    })?;
    serde_json::from_str(text).map_err(|e| {
        Error::corrupt(format!("table {table}: failed to parse the stored spec")).with_source(e)
    })
}

/// The error of a commit that lost every race.
pub(super) fn contended(table: &str) -> Error {
    let message = format!(
        "table {table}: commit failed after {TRIES_MAX} attempts because of concurrent writes"
    );
    Error::new(Code::CommitConflict, message)
}

fn seconds(nanoseconds: u64) -> f64 {
    std::time::Duration::from_nanos(nanoseconds).as_secs_f64()
}

fn watermark(value: &Value) -> Option<Watermark> {
    (!value.is_null()).then(|| Watermark {
        json: value.to_string(),
    })
}

/// Next offsets of a batch: those that were sent, and those found in records.
fn next_offsets(
    found: &BTreeMap<String, i64>,
    sent: &BTreeMap<String, OffsetRange>,
) -> BTreeMap<String, i64> {
    let mut offsets = found.clone();
    offsets.extend(
        sent.iter()
            .map(|(partition, range)| (partition.clone(), range.to)),
    );
    offsets
}

/// The offsets that are above the table's: a replayed file never takes an offset back.
fn risen(table: &TableState, offsets: &BTreeMap<String, i64>) -> BTreeMap<String, i64> {
    let rises = |partition: &String, next: &i64| {
        table
            .offsets
            .get(partition)
            .is_none_or(|known| next > known)
    };
    offsets
        .iter()
        .filter(|(partition, next)| rises(partition, next))
        .map(|(partition, next)| (partition.clone(), *next))
        .collect()
}

fn ranges(
    risen: &BTreeMap<String, i64>,
    sent: &BTreeMap<String, OffsetRange>,
) -> BTreeMap<String, OffsetRange> {
    let found = risen.iter().map(|(partition, next)| {
        (
            partition.clone(),
            OffsetRange {
                from: None,
                to: *next,
            },
        )
    });
    let mut ranges: BTreeMap<_, _> = found.collect();
    ranges.extend(
        sent.iter()
            .map(|(partition, range)| (partition.clone(), *range)),
    );
    ranges
}
