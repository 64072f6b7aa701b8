//! One try of a batch job that later batches may pass.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use tidegate_apply::job::Activity;
use tidegate_apply::passing::{Branch, KeptInput};
use tidegate_apply::{Manifest, OpenIndexes, Reshape, Work, is_index_damage};
use tidegate_change::source::InputOrder;
use tidegate_change::spec::ScdType;
use tidegate_change::{Code, Digest, Error, Kind, Result, TableVersion, Warning, WarningCode};
use tidegate_delta::{DeltaLog, TableSnapshot};

use super::PASSING_BYTES_MAX;
use super::history::{BranchPlan, Change, PassingBatch, group_len};
use super::rules::{OrderEffect, allows_branch};
use crate::coordinator::batch::execution::Executed;
use crate::coordinator::batch::replacement::StartingVersion;
use crate::coordinator::batch::submit::{Submitted, Try};
use crate::coordinator::commit::attempt::OpenTry;
use crate::coordinator::log::branches;
use crate::coordinator::log::resolved_spec;
use crate::coordinator::schema::removal::CONCURRENT_READS;
use crate::coordinator::writers::writer::{Stake, Writer};
use crate::coordinator::{Coordinator, JobRun};
use crate::metadata::{Entry, JobChange, Refusal, TableState};

/// The versions since it was first passed from which even a small job takes too long to hold its table.
const HELD_VERSIONS_MAX: u64 = 16;
/// The memory of the last replay. It has no share, because it would hold the table while it waits for one.
const LAST_REPLAY_BYTES: u64 = 64 << 20;

/// The calling task's job, if later batches may pass it.
#[derive(Debug)]
pub(crate) struct PassableJob {
    run: JobRun,
    key: Digest,
    effect: OrderEffect,
    first_passed: Option<TableVersion>,
}

/// What may be wrong with a job that is applied after the batches that passed it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JobReordering {
    /// Whether the merge counts the job's ties with stored events, whose order is then unknown.
    counts_ties: bool,
    effect: OrderEffect,
}

impl PassableJob {
    /// Prepares the job's work for a version with the batches that passed it. None if their order cannot matter.
    pub(crate) fn reorder(&self, work: &mut Work) -> Option<JobReordering> {
        if self.first_passed.is_none() || self.effect == OrderEffect::None {
            return None;
        }
        let spec = &work.resolved.spec;
        let counts_ties = spec.sequence_by.is_some() && !spec.ties().is_by_value();
        if counts_ties {
            work.input_order = InputOrder::Overtaken;
        }
        Some(JobReordering {
            counts_ties,
            effect: self.effect,
        })
    }
}

impl JobReordering {
    /// Adds a warning to the job's result if more than ties depend on the order.
    ///
    /// # Errors
    /// `TABLE_WOULD_DIFFER` if the job has met a tie.
    pub(crate) fn check(self, table: &str, manifest: &mut Manifest) -> Result<()> {
        let cause = "a batch job failed to replay the batches that were submitted after it";
        if self.counts_ties && manifest.counters.ties > 0 {
            let message = format!("table {table}: {cause}, and its events tie with stored ones");
            return Err(Error::new(Code::TableWouldDiffer, message).with_hint(
                "nothing was committed; submit the job again with a new batch id, which lets it win those ties",
            ));
        }
        if !self.counts_ties || self.effect == OrderEffect::Events {
            let message = format!(
                "{cause}, and was applied after them; its events may be resolved differently"
            );
            let warning = Warning::new(WarningCode::Reordered, message);
            manifest.warnings.push(warning);
        }
        Ok(())
    }
}

/// A branch that catches up with its table.
struct CatchUp<'a> {
    coordinator: &'a Coordinator,
    log: &'a DeltaLog,
    job: &'a PassableJob,
    branch: Branch,
    base: TableVersion,
    /// The job's work, from which that of each replay is derived.
    work: Work,
    /// The last version of the table that was examined.
    examined: TableVersion,
    /// The batches up to that version that the branch lacks.
    backlog: Vec<PassingBatch>,
}

impl Coordinator {
    pub(crate) fn passable_job(
        &self,
        table: &str,
        snapshot: &TableSnapshot,
    ) -> Result<Option<PassableJob>> {
        let Some(run) = self.writers.context.run() else {
            return Ok(None);
        };
        let spec = resolved_spec(table, snapshot)?.spec;
        let state = self.cluster.known_state();
        let job = state.jobs.active(run.job).filter(|_| allows_branch(&spec));
        Ok(job.and_then(|job| {
            Some(PassableJob {
                run: run.clone(),
                key: job.request.passable.as_ref()?.key,
                effect: OrderEffect::of(&spec),
                first_passed: job.order.first_passed,
            })
        }))
    }

    /// Executes a job on a branch. A long job releases its table meanwhile, and has it again if its commit is ready.
    pub(crate) fn run_on_branch<'a>(
        &'a self,
        open: &'a OpenTry<'_>,
        batch: &'a Submitted<'_>,
        job: &'a PassableJob,
        head: Arc<TableSnapshot>,
        writer: &'a mut Writer<'_>,
    ) -> BoxFuture<'a, Result<Executed>> {
        Box::pin(async move {
            let started_ns = self.cluster.clock.monotonic_ns();
            let cancellation = &batch.request.cancellation;
            let _attempt = self.writers.background.open(open.attempt);
            let is_behind = |first: TableVersion| first.0 + HELD_VERSIONS_MAX <= head.version.0;
            let is_long = batch.stake() == Stake::High || job.first_passed.is_some_and(is_behind);
            if is_long {
                let entry = Entry::Job(JobChange::Branch {
                    job: job.run.job,
                    owner: job.run.owner,
                    attempt: open.attempt,
                });
                self.cluster.require(&open.table.name, entry).await?;
                writer.pause().await;
            }
            let started = self.start_branch(open, batch, job, head).boxed();
            let Some(mut catch_up) = cancellation.guard(started).await? else {
                return Ok(Executed::Ended(Try::NeedsTable));
            };
            let caught_up = async {
                if is_long {
                    catch_up.run(open, writer).await
                } else {
                    catch_up.replay_backlog().await?;
                    Ok(Arc::new(open.table.clone()))
                }
            };
            let table = match cancellation.guard(caught_up.boxed()).await {
                Err(error) if ends_branch(&error) => {
                    tracing::warn!(table = open.table.name, %error, "a job starts again, and holds its table");
                    Activity::note_retry(None, &error);
                    return Ok(Executed::Ended(Try::NeedsTable));
                }
                table => table?,
            };
            // An upload of the same batch may have passed the job.
            if table.head != open.table.head
                && let Some(result) = self.replayed(open.id, &table, &batch.request.key).await?
            {
                return Ok(Executed::Ended(Try::Answered(Box::new(result))));
            }
            let head = self.cluster.head_snapshot(open.id, &table).await?;
            let manifest = catch_up.into_manifest(&head)?;
            let open = OpenTry {
                table: &table,
                ..*open
            };
            let base = StartingVersion::of(head);
            self.draft_batch(&open, &table, batch, base, manifest, started_ns)
                .await
        })
    }

    /// Applies the job's batch to the version that it follows. None if the batch must rewrite the table's columns first.
    async fn start_branch<'a>(
        &'a self,
        open: &'a OpenTry<'_>,
        batch: &Submitted<'_>,
        job: &'a PassableJob,
        head: Arc<TableSnapshot>,
    ) -> Result<Option<CatchUp<'a>>> {
        let examined = head.version;
        let mut plan = BranchPlan::new(job.run.job, job.effect);
        if let Some(first) = job.first_passed {
            let mut changes = changes(open.log, first, examined);
            while !plan.is_reordered
                && let Some((version, change)) = changes.try_next().await?
            {
                plan.add(version, change);
            }
        }
        let base = match plan.base {
            Some(version) => Arc::new(open.log.snapshot(Some(version)).await?),
            None => head,
        };
        let mut work = self.work_of(open, Arc::clone(&base), batch).await?;
        // The job must not purge tombstones that the batches after it still had (R-G2).
        if let Some(first) = plan.batches.first() {
            work.now_ms = work.now_ms.min(first.note.now_ms);
        }
        let reordering = plan.is_reordered.then(|| job.reorder(&mut work)).flatten();
        let mut manifest = self.cluster.workers.execute(work.clone()).await?;
        if let Some(after) = &manifest.resolved
            && Reshape::between(&base, &work.resolved, after)?.is_some()
        {
            return Ok(None);
        }
        let resolved = || resolved_spec(&open.table.name, &base);
        if Reshape::before_vectors(&base, resolved, &manifest.actions)?.is_some() {
            return Ok(None);
        }
        if let Some(reordering) = reordering {
            reordering.check(&open.table.name, &mut manifest)?;
        }
        Ok(Some(CatchUp {
            coordinator: self,
            log: open.log,
            job,
            base: base.version,
            branch: Branch::new(base, manifest)?,
            work: Work {
                sources: Vec::new(),
                rebuild_index: false,
                // The node keeps one index of each table open, which the passing batches need.
                indexes: OpenIndexes::default(),
                observer: None,
                ..work
            },
            examined,
            backlog: plan.batches,
        }))
    }
}

impl CatchUp<'_> {
    /// Replays batches while more arrive, then takes the table and replays the rest. Returns the table's state.
    async fn run(
        &mut self,
        open: &OpenTry<'_>,
        writer: &mut Writer<'_>,
    ) -> Result<Arc<TableState>> {
        let coordinator = self.coordinator;
        let mut previous_backlog = usize::MAX;
        loop {
            self.examine(open, &*coordinator.cluster.table(open.id).await?)
                .await?;
            // Once the backlog stops shrinking, the job can finish only if the stream waits.
            if self.backlog.is_empty() || self.backlog.len() >= previous_backlog {
                break;
            }
            previous_backlog = self.backlog.len();
            self.replay_backlog().await?;
        }
        let tables = BTreeSet::from([open.id.clone()]);
        writer.take_tables(&tables, Stake::High).await?;
        coordinator.publisher.resolve(open.id).await?;
        let table = coordinator.reconciler.follow_log(open.id).await?;
        self.examine(open, &table).await?;
        let limits = &mut self.work.limits;
        limits.memory_bytes = limits.memory_bytes.min(LAST_REPLAY_BYTES);
        self.replay_backlog().await?;
        Ok(table)
    }

    /// Adds the batches up to the table's head to the backlog.
    async fn examine(&mut self, open: &OpenTry<'_>, table: &TableState) -> Result<()> {
        if !table.attempts.contains_key(&open.attempt) {
            return Err(Refusal::AttemptNotOpen.into_error(&table.name));
        }
        let head = table.head.unwrap_or_default();
        let mut changes = changes(self.log, self.examined.next(), head);
        while let Some((version, change)) = changes.try_next().await? {
            match change {
                Change::Passing(batch) => self.backlog.push(*batch),
                Change::Unrelated | Change::Compaction(_) => {}
                Change::Batch | Change::Other => {
                    let message = format!("version {version} cannot be replayed after the job");
                    return Err(Error::new(Code::Unsupported, message));
                }
            }
            self.examined = version;
        }
        Ok(())
    }

    async fn replay_backlog(&mut self) -> Result<()> {
        let backlog = std::mem::take(&mut self.backlog);
        let bytes_max = PASSING_BYTES_MAX.min(self.work.limits.memory_bytes / 4);
        let mut rest = backlog.as_slice();
        while !rest.is_empty() {
            Activity::begin_phase("replay", rest.len());
            let (group, later) = rest.split_at(group_len(rest, self.job.effect, bytes_max));
            self.replay(group).boxed().await?;
            rest = later;
        }
        Ok(())
    }

    async fn replay(&mut self, batches: &[PassingBatch]) -> Result<()> {
        let mut work = self.work.clone();
        work.snapshot = Arc::clone(self.branch.snapshot());
        work.resolved = resolved_spec(&work.resolved.spec.name, &work.snapshot)?;
        work.role = self.branch.next_role()?;
        let mut loads = Vec::new();
        for batch in batches {
            work.now_ms = batch.note.now_ms;
            work.input_order = batch.note.order.unwrap_or(InputOrder::Unordered);
            loads.push(KeptInput::load(self.log.root(), batch.attempt, self.job.key).boxed());
        }
        let loads = stream::iter(loads).buffered(CONCURRENT_READS).boxed();
        let inputs: Vec<KeptInput> = loads.try_collect().await?;
        for input in &inputs {
            work.sources.extend_from_slice(&input.sources);
        }
        tracing::debug!(
            table = work.resolved.spec.name,
            batches = batches.len(),
            "replaying batches that passed a job"
        );
        // The phases of a replay are not those of the job.
        let replay = self.coordinator.cluster.workers.execute(work);
        let replay = Arc::new(self.job.run.activity.for_step())
            .scope(replay)
            .await?;
        let results: Vec<_> = batches.iter().map(|batch| &batch.result).collect();
        self.branch.add_replay(replay, &results)
    }

    fn into_manifest(self, head: &TableSnapshot) -> Result<Manifest> {
        if head.version != self.examined {
            let message = "the table changed while a job replayed later batches";
            return Err(Error::new(Code::CommitConflict, message));
        }
        let now_ms = self.coordinator.cluster.clock.now_ms();
        let has_independent_rows = self.job.effect != OrderEffect::Events
            && self.work.resolved.spec.stored_as_scd_type == ScdType::One;
        let mut manifest = self
            .branch
            .into_manifest(head, now_ms, has_independent_rows)?;
        if self.base != head.version {
            manifest.actions.push(branches::record(self.base, head)?);
        }
        Ok(manifest)
    }
}

/// The versions from `first` to `last`.
fn changes(
    log: &DeltaLog,
    first: TableVersion,
    last: TableVersion,
) -> BoxStream<'_, Result<(TableVersion, Change)>> {
    let read = move |version| async move {
        let commit = log.read_commit_if_there(version).await?;
        let change = commit.as_ref().map_or(Ok(Change::Other), Change::of)?;
        Ok((version, change))
    };
    let versions = stream::iter((first.0..=last.0).map(TableVersion));
    versions.map(read).buffered(CONCURRENT_READS).boxed()
}

/// Whether another try on a branch would fail in the same way. The job's own batch is not the cause, so it must not fail.
fn ends_branch(error: &Error) -> bool {
    let is_temporary = matches!(
        error.kind(),
        Kind::Conflict | Kind::Unavailable | Kind::Fenced
    );
    !is_temporary && error.code() != Code::Cancelled && !is_index_damage(error)
}
