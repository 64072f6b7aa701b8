//! Files of tables merged, by hand and when it is due.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use futures::future::BoxFuture;
use serde::Serialize;
use tidegate_apply::compaction::{CompactionBounds, CompactionCounts, CompactionScope};
use tidegate_change::spec::{MaintenanceMode, ResolvedSpec};
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_cluster::{Compacted, CompactionJob};
use tidegate_delta::TableDefinition;
use tidegate_delta::properties::STATS_COLUMNS;
use tokio::sync::watch;

use crate::embedded::TableEngine;
use crate::reader::description::resolved_spec;
use crate::runtime::WorkThreads;

/// Jobs that one call runs in addition to two for each file. Only batches that delete rows faster than they are
/// compacted can need more.
const EXTRA_JOBS_MAX: usize = 1_000;
/// Jobs of one call that may be in vain, because other writers replaced their files.
const WASTED_JOBS_MAX: u32 = 8;
/// Tables that a node compacts at once, at most: it remembers where each row of each job went.
const JOBS_AT_ONCE_MAX: usize = 8;
/// Rows that a short job reads at most: some seconds. A batch may have to wait for it.
const WAITED_ROWS_MAX: u64 = 4 << 20;
/// Rows that the first jobs of a table read at most: a second or two.
const FIRST_ROWS_MAX: u64 = 1 << 19;
/// How many of these there are at most: batches may bring new files for ever.
const FIRST_JOBS_MAX: u32 = 8;

/// How the maintenance of a process runs.
#[derive(Debug, Default)]
pub(crate) struct Scheduling {
    /// Set while a node or a continuous pipeline keeps maintenance in the background.
    background: Mutex<Weak<BackgroundUpkeep>>,
    /// The jobs that may use most of the compaction budget: one for each worker.
    long_jobs: watch::Sender<usize>,
}

/// The turn of a long job.
struct LongJob<'a>(&'a watch::Sender<usize>);

impl Drop for LongJob<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|running| *running -= 1);
    }
}

impl Scheduling {
    /// Waits until fewer than so many long jobs run.
    async fn long_job(&self, at_once: usize) -> LongJob<'_> {
        let mut changes = self.long_jobs.subscribe();
        let take = |running: &mut usize| {
            let is_free = *running < at_once;
            *running += usize::from(is_free);
            is_free
        };
        // The sender lives as long as this value, so the wait cannot fail.
        while !self.long_jobs.send_if_modified(take) && changes.changed().await.is_ok() {}
        LongJob(&self.long_jobs)
    }

    pub(super) fn background(&self) -> MutexGuard<'_, Weak<BackgroundUpkeep>> {
        let background = self.background.lock();
        background.unwrap_or_else(PoisonError::into_inner)
    }
}

/// What optimizing a table did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Optimized {
    /// The table.
    pub table: String,
    /// The newest version that it made; none where there was nothing to do.
    pub version: Option<TableVersion>,
    /// Data files that went.
    pub files_removed: u64,
    /// Data files that took their place.
    pub files_added: u64,
    /// Bytes of the files that went.
    pub bytes_removed: u64,
    /// Bytes of the files that took their place.
    pub bytes_added: u64,
    /// Live rows that were moved.
    pub rows: u64,
    /// Dead rows that are gone.
    pub dead_rows_dropped: u64,
}

impl Optimized {
    fn of(table: &str, version: Option<TableVersion>, counts: &CompactionCounts) -> Self {
        Self {
            table: table.to_owned(),
            version,
            files_removed: counts.files_removed,
            files_added: counts.files_added,
            bytes_removed: counts.bytes_removed,
            bytes_added: counts.bytes_added,
            rows: counts.rows,
            dead_rows_dropped: counts.dead_rows_dropped,
        }
    }
}

impl TableEngine {
    /// Merges small files of a table and drops dead rows; with `full`, rewrites all of it.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`; storage failures; `COMMIT_CONFLICT` if concurrent writes keep it from finishing. What was
    /// done before stays.
    pub fn optimize<'a>(&'a self, table: &'a str, full: bool) -> BoxFuture<'a, Result<Optimized>> {
        Box::pin(async move {
            let (mut bounds, mut since) = (self.compaction_bounds(), None);
            let (mut counts, mut version, mut wasted) = (CompactionCounts::default(), None, 0);
            let files = self.cluster().snapshot(table).await?.files.len();
            for _ in 0..2 * files + EXTRA_JOBS_MAX {
                let scope = match full {
                    true => CompactionScope::All { since },
                    false => CompactionScope::Asked,
                };
                bounds.batches_before = since.filter(|_| !full);
                self.coordinator.writers.wait_for_branch(table).await?;
                let turn = self.scheduling.long_job(self.jobs_at_once()).await;
                let has_batch_job = self.has_batch_job(table);
                let finished = match self.begin_compaction(table, scope, bounds).await {
                    Ok(Some(job)) => {
                        // Its commit may wait for a batch job, which must not stop the compaction of other tables.
                        let _turn = (!self.has_batch_job(table)).then_some(turn);
                        self.finish_compaction(job).await
                    }
                    Ok(None) => {
                        drop(turn);
                        if full && version.is_some() {
                            version = self.declare_statistics(table).await?.or(version);
                        }
                        self.publish(table).await;
                        return Ok(Optimized::of(table, version, &counts));
                    }
                    Err(error) => Err(error),
                };
                // Another coordinator may commit a batch while the job opens or commits.
                let is_lost =
                    matches!(&finished, Err(error) if error.code() == Code::CommitConflict);
                match if is_lost { None } else { finished? } {
                    Some(done) => {
                        since.get_or_insert(done.attempt);
                        counts.add(&done.counts);
                        version = Some(done.version);
                    }
                    // The commit of a batch job discards a compaction of the batches that have passed it.
                    None if has_batch_job => {}
                    None if wasted < WASTED_JOBS_MAX => wasted += 1,
                    None => break,
                }
            }
            self.publish(table).await;
            let message =
                format!("table {table}: failed to finish optimizing because of concurrent writes");
            Err(Error::new(Code::CommitConflict, message)
                .with_hint("the finished jobs are committed; run it again to continue"))
        })
    }

    /// Corrects what an earlier release published: the columns that have statistics, and the expressions of generated ones.
    async fn declare_statistics(&self, table: &str) -> Result<Option<TableVersion>> {
        let snapshot = self.cluster().snapshot(table).await?;
        let metadata =
            TableDefinition::evolve(&resolved_spec(table, &snapshot)?, &snapshot)?.metadata;
        let columns = metadata.configuration.get(STATS_COLUMNS);
        if columns.map(String::as_str) == snapshot.property(STATS_COLUMNS)
            && metadata.schema_string == snapshot.metadata.schema_string
        {
            return Ok(None);
        }
        let unchanged = |stored: &ResolvedSpec| Ok(stored.spec.clone());
        self.coordinator
            .definitions
            .alter_with(table, &unchanged)
            .await
            .map(Some)
    }

    /// The first half of a job, as [`tidegate_cluster::coordinator::Compactor::begin_compaction`].
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what the store says.
    pub fn begin_compaction<'a>(
        &'a self,
        table: &'a str,
        scope: CompactionScope,
        bounds: CompactionBounds,
    ) -> BoxFuture<'a, Result<Option<CompactionJob>>> {
        Box::pin(async move {
            self.coordinator
                .compactor
                .begin_compaction(table, scope, bounds)
                .await
        })
    }

    /// The second half of a job, as [`tidegate_cluster::coordinator::Compactor::finish_compaction`].
    ///
    /// # Errors
    /// What the store says.
    pub fn finish_compaction(
        &self,
        job: CompactionJob,
    ) -> BoxFuture<'_, Result<Option<Compacted>>> {
        Box::pin(async move {
            let compacted = self.coordinator.compactor.finish_compaction(job).await?;
            self.note_heads();
            Ok(compacted)
        })
    }

    fn has_batch_job(&self, table: &str) -> bool {
        self.member().with_state(|state| {
            let named = state.table_named(table);
            named.is_some_and(|(id, _)| state.passing_key(id).is_some())
        })
    }

    pub(super) fn compaction_bounds(&self) -> CompactionBounds {
        CompactionBounds {
            keys_per_range: self.options.keys_per_range,
            ..CompactionBounds::of_memory(self.memory().plan().compaction)
        }
    }

    /// The tables that are compacted at once.
    fn jobs_at_once(&self) -> usize {
        self.options.workers.count().min(JOBS_AT_ONCE_MAX)
    }

    /// Schedules what is due on a table or, in a process that may end with the batch, runs it.
    pub(crate) async fn maintain_after_batch(&self, table: &str) {
        let background = self.scheduling.background().upgrade();
        if let Some(background) = background {
            background.publish(table);
            background.look_at(table);
            background.keep_up(table);
        } else {
            Box::pin(self.compact_after_batch(table)).await;
            self.publish(table).await;
            Box::pin(self.keep_up(table)).await;
        }
    }

    /// Schedules the compaction that a new spec may have made due, if this process has background maintenance.
    pub(crate) fn compact_after_alter(&self, table: &str) {
        if let Some(background) = self.scheduling.background().upgrade() {
            background.look_at(table);
        }
    }

    /// Runs one job that is due, a small one, at the end of a batch that nobody else does it for.
    ///
    /// The batch is in, whatever becomes of it.
    async fn compact_after_batch(&self, table: &str) {
        let _turn = self.scheduling.long_job(self.jobs_at_once()).await;
        let mut bounds = self.compaction_bounds();
        bounds.rows_max = bounds.rows_max.min(WAITED_ROWS_MAX);
        let compacted = async || {
            let due = CompactionScope::Due;
            match self.merges_by_itself(table).await? {
                true => self.coordinator.compactor.compact(table, due, bounds).await,
                false => Ok(None),
            }
        };
        let done = compacted().await;
        let left_files_alone = matches!(&done, Ok(Some(done)) if done.counts.files_removed == 0);
        self.note_compaction(table, done);
        if left_files_alone {
            // Else files would wait for as long as large batches bring runs.
            self.note_compaction(table, compacted().await);
        }
        let young = CompactionScope::Young;
        while self.is_behind(table).await {
            let merged = self.coordinator.compactor.compact(table, young, bounds);
            if !self.note_compaction(table, merged.await) {
                break;
            }
        }
    }

    pub(super) async fn merges_by_itself(&self, table: &str) -> Result<bool> {
        let snapshot = self.cluster().known_snapshot(table).await?;
        Ok(resolved_spec(table, &snapshot)?.spec.maintenance == MaintenanceMode::Auto)
    }

    /// Tells what became of a job that was due; whether there was one.
    fn note_compaction(&self, table: &str, compacted: Result<Option<Compacted>>) -> bool {
        match compacted {
            Ok(None) => false,
            Ok(Some(done)) => {
                self.note_heads();
                tracing::info!(table, version = %done.version, rows = done.counts.rows, "compaction committed");
                true
            }
            Err(error) => {
                tracing::warn!(table, %error, "compaction failed; retrying after a later batch");
                false
            }
        }
    }
}

/// The maintenance of a node's tables, in the background. Each worker allows one long job, and one short one for the
/// files of the batches that arrive meanwhile.
#[derive(Clone, Debug)]
pub struct BackgroundUpkeep {
    pub(crate) embedded: Arc<TableEngine>,
    pub(crate) threads: Arc<WorkThreads>,
    /// Threads that do not hold up batches.
    pub(crate) behind: Arc<WorkThreads>,
    lanes: [Lane; 2],
    /// Short jobs that tables still have before their first long one; all of them where nothing is known.
    first_jobs: Arc<Mutex<BTreeMap<String, u32>>>,
}

/// Jobs of one scope.
#[derive(Clone, Debug)]
struct Lane {
    scope: CompactionScope,
    bounds: CompactionBounds,
    waiting: Arc<Mutex<Waiting>>,
}

#[derive(Debug, Default)]
struct Waiting {
    tables: BTreeSet<String>,
    /// The table that had its turn: those behind it come next.
    last: String,
    /// The tables that have a job in this lane.
    busy: BTreeSet<String>,
    /// The loops that take tables.
    runners: usize,
}

/// A table's turn in a lane. A panic ends its loop, and the next batch starts another.
struct Turn(Lane, String);

impl Drop for Turn {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting();
        waiting.busy.remove(&self.1);
        waiting.runners -= usize::from(std::thread::panicking());
    }
}

impl Lane {
    fn new(scope: CompactionScope, bounds: CompactionBounds) -> Self {
        Self {
            scope,
            bounds,
            waiting: Arc::default(),
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The next table that has no job; without one, the calling loop ends.
    fn next(&self) -> Option<Turn> {
        let mut waiting = self.waiting();
        let behind = (Bound::Excluded(waiting.last.as_str()), Bound::Unbounded);
        let mut in_turn = waiting
            .tables
            .range::<str, _>(behind)
            .chain(&waiting.tables);
        let Some(next) = in_turn
            .find(|table| !waiting.busy.contains(*table))
            .cloned()
        else {
            waiting.runners -= 1;
            return None;
        };
        waiting.tables.remove(&next);
        waiting.busy.insert(next.clone());
        waiting.last.clone_from(&next);
        Some(Turn(self.clone(), next))
    }
}

impl BackgroundUpkeep {
    /// The background maintenance of a directory, started if there is none. It lasts while a holder remains.
    ///
    /// # Errors
    /// `IO` if threads cannot be started.
    pub fn of(
        embedded: &Arc<TableEngine>,
        threads: impl FnOnce() -> Result<Arc<WorkThreads>>,
    ) -> Result<Arc<Self>> {
        let mut current = embedded.scheduling.background();
        if let Some(running) = current.upgrade() {
            return Ok(running);
        }
        let started = Arc::new(Self::new(Arc::clone(embedded), threads()?)?);
        *current = Arc::downgrade(&started);
        let sweep = Self::sweep(Arc::downgrade(&started));
        drop(started.threads.handle().spawn(sweep));
        let quiet = super::quiet::compact_quiet_tables(Arc::downgrade(&started));
        drop(started.threads.handle().spawn(quiet));
        Ok(started)
    }

    fn new(embedded: Arc<TableEngine>, threads: Arc<WorkThreads>) -> Result<Self> {
        let all = embedded.compaction_bounds();
        let short = CompactionBounds {
            rows_max: all.rows_max.min(WAITED_ROWS_MAX),
            held_bytes_max: all.held_bytes_max / 4,
            ..all
        };
        let long = CompactionBounds {
            held_bytes_max: all.held_bytes_max - short.held_bytes_max,
            ..all
        };
        Ok(Self {
            embedded,
            threads,
            behind: Arc::new(WorkThreads::start_behind()?),
            lanes: [
                Lane::new(CompactionScope::Due, long),
                Lane::new(CompactionScope::Young, short),
            ],
            first_jobs: Arc::default(),
        })
    }

    /// Looks soon whether a table that got a batch has work that is due.
    ///
    /// Work ends with the process: what it leaves is collected like that of a batch.
    fn look_at(&self, table: &str) {
        for lane in &self.lanes {
            let mut waiting = lane.waiting();
            waiting.tables.insert(table.to_owned());
            if waiting.runners < self.embedded.jobs_at_once() && !waiting.busy.contains(table) {
                waiting.runners += 1;
                let (own, lane) = (self.clone(), lane.clone());
                drop(
                    self.threads
                        .handle()
                        .spawn(async move { own.run(lane).await }),
                );
                // The next lane is for what comes while this one is at work.
                return;
            }
        }
    }

    /// Whether a short job runs on a table, or waits for its turn.
    pub(super) fn has_short_job(&self, table: &str) -> bool {
        let [_, short] = &self.lanes;
        let waiting = short.waiting();
        waiting.busy.contains(table) || waiting.tables.contains(table)
    }

    fn first_jobs(&self) -> MutexGuard<'_, BTreeMap<String, u32>> {
        let first_jobs = self.first_jobs.lock();
        first_jobs.unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether every runner of the lane has a table with a batch job. A divided table's long job waits for that, so
    /// one runner must stay free, or some backfills would stop the compaction of all other tables.
    fn is_filled_by_batch_jobs(&self, lane: &Lane) -> bool {
        let busy = lane.waiting().busy.clone();
        // With one worker, no long job waits.
        let runners = self.embedded.jobs_at_once().max(2);
        busy.len() >= runners && busy.iter().all(|table| self.embedded.has_batch_job(table))
    }

    async fn run(self, lane: Lane) {
        let [_, short] = &self.lanes;
        while let Some(turn) = lane.next() {
            let table = turn.1.clone();
            let job_lane = if self.is_filled_by_batch_jobs(&lane) {
                short
            } else {
                &lane
            };
            let _turn = match job_lane.scope {
                CompactionScope::Young => None,
                _ => Some(
                    self.embedded
                        .scheduling
                        .long_job(self.embedded.jobs_at_once())
                        .await,
                ),
            };
            let compacted = self.compact(&table, job_lane).await;
            if self.embedded.note_compaction(&table, compacted) {
                self.publish(&table);
                // There may be more; other tables have their turn first.
                lane.waiting().tables.insert(table);
            }
        }
    }

    /// Starts what else is due on a table after a batch. Only a shutdown waits for it.
    fn keep_up(&self, table: &str) {
        let (embedded, name) = (Arc::clone(&self.embedded), table.to_owned());
        let work = async move {
            embedded.keep_up(&name).await;
            Ok(())
        };
        let (behind, table) = (Arc::clone(&self.behind), table.to_owned());
        drop(self.threads.spawn(async move {
            if let Err(error) = behind.run(work).await {
                tracing::warn!(table, %error, "maintenance was interrupted; retrying after a later batch");
            }
            Ok(())
        }));
    }

    async fn compact(&self, table: &str, lane: &Lane) -> Result<Option<Compacted>> {
        if !self.embedded.merges_by_itself(table).await? {
            return Ok(None);
        }
        let first_jobs = self.first_jobs().get(table).copied();
        let first_jobs = first_jobs.unwrap_or(FIRST_JOBS_MAX);
        if first_jobs > 0 {
            if lane.scope == CompactionScope::Young {
                return Ok(None);
            }
            // A node that is killed again and again would never end a long job, and have ever more files.
            let first = CompactionBounds {
                rows_max: lane.bounds.rows_max.min(FIRST_ROWS_MAX),
                ..lane.bounds
            };
            let done = self.run_job(table, CompactionScope::Young, first).await?;
            let left = done.map_or(0, |_| first_jobs - 1);
            self.first_jobs().insert(table.to_owned(), left);
            if done.is_some() {
                return Ok(done);
            }
        }
        self.run_job(table, lane.scope, lane.bounds).await
    }

    /// Compacts a quiet table until nothing is due or another commit follows `version`. Returns the last version that
    /// it examined or committed.
    pub(super) async fn compact_while_quiet(
        &self,
        table: &str,
        mut version: TableVersion,
    ) -> Result<TableVersion> {
        let (embedded, [long, _]) = (&self.embedded, &self.lanes);
        let bounds = CompactionBounds {
            is_quiet: true,
            ..long.bounds
        };
        while embedded.merges_by_itself(table).await? {
            let _turn = embedded.scheduling.long_job(embedded.jobs_at_once()).await;
            if embedded.cluster().snapshot(table).await?.version != version {
                break;
            }
            let Some(done) = self.run_job(table, long.scope, bounds).await? else {
                break;
            };
            embedded.note_compaction(table, Ok(Some(done)));
            self.publish(table);
            if done.version.0 != version.0 + 1 {
                break;
            }
            version = done.version;
        }
        Ok(version)
    }

    async fn run_job(
        &self,
        table: &str,
        scope: CompactionScope,
        bounds: CompactionBounds,
    ) -> Result<Option<Compacted>> {
        let all = self.embedded.compaction_bounds();
        // A row takes four bytes here, a quarter of what the bound allows.
        let share = all.rows_max.saturating_mul(4) / self.embedded.jobs_at_once() as u64;
        let bounds = CompactionBounds {
            rows_max: bounds.rows_max.min(share),
            ..bounds
        };
        let (embedded, name) = (Arc::clone(&self.embedded), table.to_owned());
        let begun = self
            .behind
            .run(async move { embedded.begin_compaction(&name, scope, bounds).await });
        match begun.await? {
            // Batches wait for this half: it has their priority.
            Some(job) => self.embedded.finish_compaction(job).await,
            None => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_change::{BatchId, Digest, TableSpec};
    use tidegate_cluster::metadata::{JobRequest, JobType, Passable};

    use super::*;
    use crate::embedded::OpenOptions;

    async fn create_with_batch_job(embedded: &TableEngine, name: &str) {
        let spec = format!("name: {name}\nkeys: [id]\nsequence_by: seq\n");
        let spec = TableSpec::from_yaml(&spec).unwrap();
        embedded.create_table(spec).await.unwrap();
        let (table, _) = embedded.cluster().known_table_named(name).await.unwrap();
        let request = JobRequest {
            id: name.into(),
            kind: JobType::Batch,
            table,
            table_name: name.into(),
            batch_id: Some(BatchId(name.into())),
            fingerprint: Digest::of(name.as_bytes()),
            work: String::new(),
            submitted_ms: 0,
            passable: Some(Passable {
                key: Digest([7; 32]),
                sources: Default::default(),
            }),
        };
        embedded.coordinator.jobs.submit_job(request).await.unwrap();
    }

    #[tokio::test]
    async fn a_lane_is_filled_only_if_each_of_several_runners_has_a_batch_job() {
        let directory = tempfile::tempdir().unwrap();
        let opened = TableEngine::open(directory.path(), OpenOptions::default());
        let embedded = Arc::new(opened.await.unwrap());
        create_with_batch_job(&embedded, "first").await;
        create_with_batch_job(&embedded, "second").await;
        let threads = Arc::new(WorkThreads::start().unwrap());
        let upkeep = BackgroundUpkeep::new(embedded, threads).unwrap();
        let [long, _] = &upkeep.lanes;
        let is_filled_with = |tables: &[&str]| {
            long.waiting().busy = tables.iter().map(ToString::to_string).collect();
            upkeep.is_filled_by_batch_jobs(long)
        };
        assert!(!is_filled_with(&[]));
        assert!(!is_filled_with(&["first"]));
        assert!(!is_filled_with(&["first", "without_job"]));
        assert!(is_filled_with(&["first", "second"]));
    }
}
