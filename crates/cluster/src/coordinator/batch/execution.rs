//! One try of a batch: it is executed under a new attempt, and published once it is prepared.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use tidegate_apply::{
    BatchPhase, BatchProgress, BatchRole, CacheFit, Manifest, Reshape, TableRanges, Work,
};
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::outcome::CommitOverhead;
use tidegate_change::source::InputOrder;
use tidegate_change::{BatchResult, Code, Error, ExpectationCounts, Result, Warning};
use tidegate_delta::actions::Action;
use tidegate_delta::{DeltaLog, TableSnapshot};

use super::replacement::StartingVersion;
use super::submit::{BatchRequest, Submitted, Try};
use super::watermark;
use crate::coordinator::Coordinator;
use crate::coordinator::commit::attempt::{OpenTry, Progress};
use crate::coordinator::log::answer::stored_answer;
use crate::coordinator::log::draft::{CommitDraft, Draft};
use crate::coordinator::log::emptied;
use crate::coordinator::log::resolved_spec;
use crate::coordinator::notes::{stops, warnings};
use crate::coordinator::passing::Clearance;
use crate::coordinator::writers::writer::Writer;
use crate::format::Feature;
use crate::metadata::{
    CommitKind, LogProgress, OffsetRange, Outcome, PreparePart, Refusal, Standing, TableState,
    Watermark,
};

/// Counts the files that a ledger has left out of a batch, among the records that are no row events.
const SKIPPED_FILES: &str = "applied_file";

/// The first half of a try.
pub(crate) enum Executed {
    /// Its files are written, and it waits for `Prepare`.
    Ready(Box<ReadyBatch>),
    /// There is nothing to commit.
    Ended(Try),
}

/// An open attempt with its commit.
pub(crate) struct ReadyBatch {
    table: Arc<TableState>,
    log: DeltaLog,
    pub(crate) draft: Arc<CommitDraft>,
    pub(crate) part: PreparePart,
    result: BatchResult,
}

impl ReadyBatch {
    pub(crate) fn open(&self) -> OpenTry<'_> {
        OpenTry {
            id: &self.part.table,
            table: &self.table,
            log: &self.log,
            attempt: self.part.attempt,
        }
    }
}

impl Submitted<'_> {
    fn result(&self, table: &TableState, manifest: &Manifest, seconds: f64) -> BatchResult {
        let mut expectations = self.request.view_counts.report();
        ExpectationCounts::add_all(&mut expectations, &manifest.expectations);
        BatchResult {
            table: table.name.clone(),
            batch_id: self.request.key.id.clone(),
            version: table.next_version(),
            repeated: false,
            watermark: manifest.watermark.clone(),
            offsets: next_offsets(&manifest.offsets, &self.request.offsets),
            counters: manifest.counters,
            other: manifest.other.clone(),
            expectations,
            warnings: self.with_column_warnings(&manifest.warnings),
            seconds,
            overhead: CommitOverhead::default(),
        }
    }
}

/// Measures a commit whose attempt wrote a number of files before its log entry.
fn commit_overhead(draft: &CommitDraft, files: usize) -> CommitOverhead {
    let vectors = draft.actions.iter().filter_map(|action| match action {
        Action::Add(file) => file.deletion_vector.as_ref(),
        _ => None,
    });
    let vector_bytes: u64 = vectors
        .map(|vector| u64::from(vector.size_in_bytes.unsigned_abs()))
        .sum();
    CommitOverhead::new(vector_bytes + draft.bytes.len() as u64, files as u64 + 1)
}

impl Coordinator {
    /// Opens an attempt and executes the batch, unless it is already committed. A job pauses `writer` while it works.
    pub(crate) async fn begin_try(
        &self,
        batch: &Submitted<'_>,
        writer: Option<&mut Writer<'_>>,
    ) -> Result<Executed> {
        let (id, key) = (&batch.id, &batch.request.key);
        self.publisher.resolve(id).await?;
        let mut table = self.cluster.known_table(id).await?;
        let is_new = table.standing(key) == Standing::New;
        if (is_new && table.require_active().is_ok()) || self.is_behind(&table).await? {
            self.committer.close_leftovers(id, &table).await?;
            table = self.reconciler.follow_log(id).await?;
        }
        // `Prepare` expects the head of this lookup, so no commit can come between the two.
        if batch.tries_count == 0 || !is_on(Mutant::NoDedup) {
            match self.replayed(id, &table, key).await {
                Ok(Some(mut result)) => {
                    // A try whose response was lost may have made that commit.
                    result.repeated = batch.losses_count == 0;
                    return Ok(Executed::Ended(Try::Answered(Box::new(result))));
                }
                Ok(None) => {}
                // The stored digest may have been keyed while this retry waited.
                Err(error) if error.code() == Code::BatchContentMismatch => {
                    let keyed = Box::pin(self.key_request(batch, &table)).await?;
                    return keyed.map(Executed::Ended).ok_or(error);
                }
                Err(error) => return Err(error),
            }
        }
        table
            .require_active()
            .map_err(|refusal| refusal.into_error(&table.name))?;
        if let Clearance::Blocked(place) = self.clearance(batch, &table).await? {
            return Ok(Executed::Ended(Try::Blocked(Box::new(place))));
        }
        if let Some(keyed) = Box::pin(self.key_request(batch, &table)).await? {
            return Ok(Executed::Ended(keyed));
        }
        let log = self.cluster.log(&table)?;
        let entry = self
            .committer
            .opening(id, CommitKind::Batch, vec![key.clone()])
            .await?;
        let attempt = match self.cluster.propose(entry).await?.outcome {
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
        match Box::pin(self.run_attempt(&open, &table, batch, writer)).await {
            Ok(Executed::Ready(ready)) => Ok(Executed::Ready(ready)),
            ended => open.ended(ended, self.committer.give_up(&open).await),
        }
    }

    async fn run_attempt(
        &self,
        open: &OpenTry<'_>,
        table: &Arc<TableState>,
        batch: &Submitted<'_>,
        writer: Option<&mut Writer<'_>>,
    ) -> Result<Executed> {
        let started_ns = self.cluster.clock.monotonic_ns();
        // Only now does this node know every job whose branch began before the attempt.
        let passing_key = match self.clearance(batch, table).await? {
            Clearance::Free => None,
            Clearance::Passing(key) => Some(key),
            Clearance::Blocked(place) => return Ok(Executed::Ended(Try::Blocked(Box::new(place)))),
        };
        let base = Box::pin(self.base_of(open, batch.request)).await?;
        let job = self.passable_job(&open.table.name, &base.snapshot)?;
        if let Some((job, writer)) = job.as_ref().zip(writer)
            && !batch.cannot_pass
        {
            return self
                .run_on_branch(open, batch, job, base.snapshot, writer)
                .await;
        }
        let mut work = self
            .work_of(open, Arc::clone(&base.snapshot), batch)
            .await?;
        if passing_key.is_some() {
            work.role = BatchRole::Passing;
        }
        let reordering = job.and_then(|job| job.reorder(&mut work));
        let now_ms = work.now_ms;
        let mut manifest = self.execute(work, batch.request).await?;
        if manifest.must_wait {
            return Ok(Executed::Ended(Try::NeedsTable));
        }
        if Box::pin(
            self.definitions
                .reshape_first(open, &base.snapshot, batch, &mut manifest),
        )
        .await?
        {
            return Ok(Executed::Ended(Try::Lost));
        }
        let definitions = &self.definitions;
        let resolved = || resolved_spec(&table.name, &base.snapshot);
        let rewrite = Reshape::before_vectors(&base.snapshot, resolved, &manifest.actions)?;
        if let Some(rewrite) = rewrite.filter(|_| !batch.request.dry_run) {
            if passing_key.is_some() {
                return Ok(Executed::Ended(Try::NeedsTable));
            }
            let head = (open.id, open.table, &*base.snapshot);
            Box::pin(definitions.commit_reshape(head, &rewrite, &mut Vec::new())).await?;
            return Ok(Executed::Ended(Try::Lost));
        }
        if let Some(key) = passing_key {
            let note = self.leave_note(open, batch, &manifest, key, now_ms).await?;
            manifest.actions.push(note);
        }
        if let Some(reordering) = reordering {
            reordering.check(&table.name, &mut manifest)?;
        }
        if !batch.request.dry_run {
            Box::pin(self.add_replacement_feed(open, &base, &mut manifest)).await?;
        }
        self.draft_batch(open, table, batch, base, manifest, started_ns)
            .await
    }

    /// Stages the commit of an executed batch.
    pub(crate) async fn draft_batch(
        &self,
        open: &OpenTry<'_>,
        table: &Arc<TableState>,
        batch: &Submitted<'_>,
        mut base: StartingVersion,
        mut manifest: Manifest,
        started_ns: u64,
    ) -> Result<Executed> {
        let request = batch.request;
        let snapshot = Arc::clone(&base.snapshot);
        let rewound = base.rewound.take();
        let open = &OpenTry {
            table: rewound.as_deref().unwrap_or(open.table),
            ..*open
        };
        manifest.counters.deleted += base.removed_rows;
        manifest.counters.events += base.removed_rows;
        watermark::check(&table.name, &snapshot, &manifest.actions)?;
        let elapsed = seconds(self.cluster.clock.monotonic_ns().saturating_sub(started_ns));
        manifest.warnings.extend(request.view_counts.warnings());
        let small_cache = self.cache_warning(open, &snapshot, manifest.downloaded_bytes)?;
        manifest.warnings.extend(small_cache);
        if let skipped @ 1.. = request.view_counts.skipped_files() {
            manifest.other.insert(SKIPPED_FILES.to_owned(), skipped);
        }
        let mut result = batch.result(table, &manifest, elapsed);
        if request.dry_run {
            return Ok(Executed::Ended(Try::Answered(Box::new(result))));
        }
        tell_committing(request, &manifest);
        let archived = Box::pin(self.batch_ids.archive_ids(open)).await?;
        manifest.actions.extend(archived);
        let boundaries = self
            .compactor
            .free_boundaries(open, &snapshot, &manifest.actions)?;
        manifest.actions.extend(boundaries);
        let time_ms = self.committer.commit_time(open.table);
        let warnings =
            warnings::of_batch(&snapshot, &manifest.warnings, &manifest.actions, time_ms)?;
        manifest.actions.extend(warnings);
        manifest
            .actions
            .extend(stops::of_batch(&snapshot, request)?);
        let domains = request.view_counts.domain_actions(&snapshot)?;
        manifest.actions.extend(domains);
        let (root, attempt) = (open.log.root(), self.cluster.attempt_id(open.attempt));
        if let Some(extension) = request.view_counts.extension() {
            let domains = extension.domains(root, &snapshot, attempt).await?;
            manifest
                .actions
                .extend(domains.into_iter().map(Action::Domain));
        }
        if request.editor.is_some() && manifest.counters.deleted > 0 {
            manifest
                .actions
                .extend(emptied::record_deletion(&snapshot)?);
        }
        let offsets = risen(open.table, &result.offsets);
        let draft = Draft {
            id: open.id,
            table: open.table,
            attempt,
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
        result.overhead = commit_overhead(&draft, manifest.written.len());
        result.overhead.downloaded_bytes = manifest.downloaded_bytes;
        let progress = Progress {
            offsets: ranges(&offsets, &request.offsets),
            watermark: watermark(&manifest.watermark),
            rewind: rewound
                .as_ref()
                .map(|table| Box::new(LogProgress::without_sources(table, &[]))),
        };
        request.cancellation.check()?;
        let part = self
            .committer
            .part_of(open, &draft, time_ms, progress)
            .await?;
        Ok(Executed::Ready(Box::new(ReadyBatch {
            table: Arc::clone(table),
            log: open.log.clone(),
            draft,
            part,
            result,
        })))
    }

    /// The warning for a batch that downloaded so many bytes of stored rows, if larger caches would have spared that.
    fn cache_warning(
        &self,
        open: &OpenTry<'_>,
        snapshot: &TableSnapshot,
        downloaded_bytes: u64,
    ) -> Result<Option<Warning>> {
        if downloaded_bytes == 0 {
            return Ok(None);
        }
        let name = &open.table.name;
        let spec = resolved_spec(name, snapshot)?.spec;
        let Some(fit) = CacheFit::of(snapshot, &spec, open.log.root().cache_bytes()) else {
            return Ok(None);
        };
        let ranges = TableRanges::from_snapshot(snapshot);
        let owners = self.cluster.workers.range_workers(name).len();
        let nodes = match fit.divisible_bytes(&ranges, owners)? {
            0 => 1,
            _ => owners.min(ranges.count()),
        };
        Ok(fit.warning(downloaded_bytes, nodes))
    }

    /// Publishes a batch if it was prepared after `seen_ns`, and closes its attempt otherwise.
    pub(crate) async fn end_try(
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
            _ => open.ended(tried, self.committer.give_up(&open).await),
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
        let resolved = self.publisher.resolve_seen(open.id, seen_ns).await;
        resolved.map_err(|e| open.undecided(e))?;
        let table = self.cluster.known_table(open.id).await?;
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

    /// The work of a batch on a version, once the batch has its memory.
    pub(crate) async fn work_of(
        &self,
        open: &OpenTry<'_>,
        snapshot: Arc<TableSnapshot>,
        batch: &Submitted<'_>,
    ) -> Result<Work> {
        let request = batch.request;
        let mut limits = self.cluster.options.limits.clone();
        limits.memory_bytes = batch.acquire_memory().await?;
        let protocol = self.cluster.known_state().protocol;
        let stops = stops::stop_record(&snapshot, protocol)?;
        let keeps_order = Feature::RERUNS.is_in(protocol);
        Ok(Work {
            role: BatchRole::Ordinary,
            accepted: stops.accepted_for(&request.owner()),
            input_order: match request.input_order {
                InputOrder::Numbered if !keeps_order => InputOrder::Unordered,
                order => order,
            },
            keeps_order,
            ancestors: self.cluster.snapshots.ancestors(open.id, &snapshot),
            source_snapshot: request.snapshot.clone(),
            root: open.log.root().clone(),
            location: open.table.location.clone(),
            resolved: resolved_spec(&open.table.name, &snapshot)?,
            snapshot,
            attempt: self.cluster.attempt_id(open.attempt),
            now_ms: self.cluster.clock.now_ms(),
            sources: request.sources.clone(),
            rebuild_index: batch.rebuild_index,
            limits,
            indexes: self.cluster.indexes.clone(),
            observer: request.observer.clone(),
        })
    }

    async fn execute(&self, work: Work, request: &BatchRequest) -> Result<Manifest> {
        if request.replacement.is_some() {
            // Workers would load the committed version.
            return tidegate_apply::execute(&work, None).await;
        }
        if let Some(editor) = &request.editor {
            return Box::pin(tidegate_apply::edit::edit(&work, editor.as_ref())).await;
        }
        let manifest = self.cluster.workers.execute(work);
        request.cancellation.guard(manifest).await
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
