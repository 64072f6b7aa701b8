//! Compaction of a table in the background: rewritten without the table's lock, while batches go on, and
//! committed under it by a commit of kind `Maintenance` (`tidegate_apply::compaction`).
//!
//! One job of a table runs at a time, and beside it a short one that merges the files of the batches which come
//! meanwhile; no file is in both. An attempt stays open for as long as its job takes, which the coordinator has to know:
//! it closes all others of its own that it finds open when it takes the table's lock.

mod fairness;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_apply::compaction::{
    self, CompactionBounds, CompactionCommit, CompactionCounts, CompactionScope, Rewritten,
};
use tidegate_apply::erasure::Erasures;
use tidegate_apply::job::{self, CompactionWork};
use tidegate_apply::{CacheFit, JobTable, RangeTarget, TableRanges, is_index_damage};
use tidegate_change::spec::MaintenanceMode;
use tidegate_change::{AttemptId, Code, Error, Kind, Result, TableVersion};
use tidegate_delta::actions::Action;
use tidegate_delta::{DeltaLog, TableRoot, TableSnapshot};

use super::commit::attempt::{Committer, OpenTry};
use super::writers::background::{OpenAttempt, Turn};
use super::writers::writer::{NO_SHARE, Stake, Writer};
use super::{ClusterAccess, FileCollector, Publisher, Reconciler, WriterQueue};
use crate::coordinator::log::resolved_spec;
use crate::coordinator::log::restores::Restores;
use crate::coordinator::log::{branches, emptied};
use crate::metadata::{CommitKind, TableId, TableState, WriterPlace};
use crate::workers::{JobKind, JobSize, with_range_pool};

/// What history shows.
pub(crate) const OPERATION: &str = "OPTIMIZE";
/// Commits of others that one job may find before its own.
const TRIES_MAX: u32 = 32;
/// An older attempt of another coordinator is taken for one that it has failed to close.
const RIVAL_AGE_MAX_MS: i64 = 30 * 60_000;
/// Input from which a job takes long enough for batches to starve it.
const LARGE_JOB_BYTES: u64 = 8 << 20;

/// A job whose files are written and whose commit is still to come. Dropped, it leaves an open attempt, which
/// the next batch closes.
#[derive(Debug)]
pub struct CompactionJob {
    id: TableId,
    root: TableRoot,
    attempt: OpenAttempt,
    rewritten: Rewritten,
    /// The version that was read.
    base: TableVersion,
    /// The attempt of the last erasure up to that version.
    erasure_attempt: String,
    turn: Turn,
    /// Whether several workers share the table's ranges, or are about to.
    is_shared: bool,
    changes_boundaries: bool,
}

/// What a job came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compacted {
    /// The version that it made.
    pub version: TableVersion,
    /// Its attempt.
    pub attempt: AttemptId,
    /// What it did.
    pub counts: CompactionCounts,
}

/// How the commit of a job went.
enum Committed {
    /// It is in.
    Done(Compacted),
    /// Another commit was first.
    Lost,
    /// What was rewritten is no part of the table any more, or the attempt was closed.
    InVain,
}

/// Merges files while batches continue.
#[derive(Debug)]
pub struct Compactor {
    pub(super) cluster: Arc<ClusterAccess>,
    pub(super) publisher: Arc<Publisher>,
    pub(super) collector: Arc<FileCollector>,
    pub(super) writers: Arc<WriterQueue>,
    pub(super) committer: Arc<Committer>,
    pub(super) reconciler: Arc<Reconciler>,
}

impl Compactor {
    /// The boundaries that a batch commits itself, because they need no rebuild only until the next batch crosses them.
    pub(crate) fn free_boundaries(
        &self,
        open: &OpenTry<'_>,
        snapshot: &TableSnapshot,
        actions: &[Action],
    ) -> Result<Option<Action>> {
        let name = &open.table.name;
        let target =
            self.range_target(open.table, snapshot, self.cluster.options.keys_per_range)?;
        let Some(action) = TableRanges::free_boundaries(snapshot, actions, target)? else {
            return Ok(None);
        };
        let has_job = self.cluster.known_state().passing_key(open.id).is_some();
        let is_frozen =
            self.has_passed_job(open.id) || (has_job && self.writers.context.run().is_none());
        let mode = resolved_spec(name, snapshot)?.spec.maintenance;
        Ok((mode == MaintenanceMode::Auto && !is_frozen).then_some(action))
    }

    /// The ranges that a version should have, given the setting for their keys.
    fn range_target(
        &self,
        table: &TableState,
        snapshot: &TableSnapshot,
        keys_per_range: Option<u64>,
    ) -> Result<RangeTarget> {
        let target = RangeTarget {
            workers: self.cluster.workers.range_workers(&table.name).len(),
            keys_per_range: keys_per_range.unwrap_or(RangeTarget::KEYS_PER_RANGE),
        };
        if target.workers < 2 {
            return Ok(target);
        }
        let cache_bytes = self.cluster.log(table)?.root().cache_bytes();
        let spec = resolved_spec(&table.name, snapshot)?.spec;
        Ok(CacheFit::of(snapshot, &spec, cache_bytes).map_or(target, |fit| fit.limit(target)))
    }

    /// Runs one job on a table, if there is anything to do; None where there is not, or where what was
    /// rewritten went away meanwhile.
    ///
    /// # Errors
    /// What the store or the log says; `CANCELLED` when the table is dropped.
    pub fn compact<'a>(
        &'a self,
        table: &'a str,
        scope: CompactionScope,
        bounds: CompactionBounds,
    ) -> BoxFuture<'a, Result<Option<Compacted>>> {
        Box::pin(async move {
            match self.begin_compaction(table, scope, bounds).await? {
                Some(job) => self.finish_compaction(job).await,
                None => Ok(None),
            }
        })
    }

    /// The first half of [`Self::compact`]: chooses files and rewrites them, while batches go on.
    ///
    /// # Errors
    /// As [`Self::compact`].
    pub fn begin_compaction<'a>(
        &'a self,
        table: &'a str,
        scope: CompactionScope,
        bounds: CompactionBounds,
    ) -> BoxFuture<'a, Result<Option<CompactionJob>>> {
        Box::pin(async move {
            // Most calls follow a commit of this node, and find nothing to do: they cost a look at what is known.
            let (id, state) = match scope.is_automatic() {
                true => self.cluster.known_table_named(table).await?,
                false => self.cluster.table_named(table).await?,
            };
            let turns = self.writers.background.turns(&id);
            let snapshot = self.cluster.known_snapshot(table).await?;
            let target = self.range_target(&state, &snapshot, bounds.keys_per_range)?;
            let bounds = CompactionBounds {
                workers: target.workers.max(1),
                keys_per_range: Some(target.keys_per_range),
                keeps_boundaries: self.has_passed_job(&id),
                ..bounds
            };
            if !turns.has_work(&snapshot, scope, bounds)? {
                return Ok(None);
            }
            let Some(mut turn) = turns.take(scope).await else {
                return Ok(None);
            };
            let is_divided = TableRanges::from_snapshot(&snapshot).is_divided();
            let is_shared = bounds.workers > 1
                && (is_divided
                    || compaction::index_job(&snapshot, bounds)
                        .is_some_and(|job| job.changes_boundaries()));
            let opened = if is_shared {
                Box::pin(self.open_shared_compaction(&id, scope, bounds, &mut turn)).await?
            } else {
                self.open_compaction(&id, scope, bounds, &mut turn).await?
            };
            let Some((attempt, work)) = opened else {
                return Ok(None);
            };
            let (root, base) = (work.table.root.clone(), work.table.snapshot.version);
            let erasure_attempt = Erasures::of(&work.table.snapshot)?.attempt;
            let size = JobSize {
                table,
                bytes: work.bytes(),
                kind: JobKind::Background,
            };
            let is_long = is_shared && !turn.is_short();
            let _version = is_long.then(|| turns.keep_version(base));
            let rewriting = Box::pin(async {
                let run = |pool| job::compact(&work, pool);
                let tasks =
                    with_range_pool(&*self.cluster.workers, size, is_divided || is_shared, run);
                if is_long && scope == CompactionScope::Due && size.bytes >= LARGE_JOB_BYTES {
                    self.with_back_pressure(&id, tasks).await
                } else {
                    tasks.await
                }
            });
            let result = turn
                .cancellation
                .guard(self.writers.context.guard(rewriting))
                .await;
            match result {
                Ok(rewritten) => Ok(Some(CompactionJob {
                    id,
                    root,
                    attempt,
                    rewritten,
                    base,
                    erasure_attempt,
                    turn,
                    is_shared,
                    changes_boundaries: work.plan.changes_boundaries(),
                })),
                Err(error) => {
                    if is_index_damage(&error) {
                        self.writers.background.note_damaged(&id);
                    }
                    self.close_compaction(&id, &attempt, &root).await;
                    Err(error)
                }
            }
        })
    }

    /// Like [`Self::open_compaction`], at a moment when all maintenance can be planned: between batch jobs, and with no
    /// short job running. A stream without pauses has no such moment by itself.
    async fn open_shared_compaction(
        &self,
        id: &TableId,
        scope: CompactionScope,
        bounds: CompactionBounds,
        turn: &mut Turn,
    ) -> Result<Option<(OpenAttempt, CompactionWork)>> {
        let has_branch = self.cluster.known_state().open_branch(id).is_some();
        if scope == CompactionScope::Young && has_branch && !bounds.keeps_boundaries {
            // No batch has passed the job, whose commit would undo a merge of tombstones.
            return Ok(None);
        }
        if scope != CompactionScope::Due {
            return self.open_compaction(id, scope, bounds, turn).await;
        }
        let between_jobs = async { Ok(self.between_batch_jobs(id).await) };
        let _between_jobs = turn.cancellation.guard(between_jobs).await?;
        self.writers
            .background
            .turns(id)
            .take_second_lane(turn)
            .await?;
        let bounds = CompactionBounds {
            keeps_boundaries: self.has_passed_job(id),
            ..bounds
        };
        let opened = self.open_compaction(id, scope, bounds, turn).await?;
        if opened
            .as_ref()
            .is_none_or(|(_, work)| !work.plan.changes_boundaries())
        {
            turn.free_second_lane();
        }
        Ok(opened)
    }

    /// Opens an attempt on the newest version and plans its work.
    async fn open_compaction(
        &self,
        id: &TableId,
        scope: CompactionScope,
        bounds: CompactionBounds,
        turn: &mut Turn,
    ) -> Result<Option<(OpenAttempt, CompactionWork)>> {
        let mut writer = Writer::new(&self.writers, NO_SHARE);
        writer.lock(id).await?;
        let table = writer.refresh(id, || self.ready(id)).await?;
        let log = self.cluster.log(&table)?;
        let snapshot = self.cluster.head_snapshot(id, &table).await?;
        if scope == CompactionScope::Due && self.has_rival(id, u64::MAX).await? {
            return Ok(None);
        }
        let branch = self.cluster.known_state().open_branch(id);
        let branch = branch.filter(|_| scope.is_automatic());
        let plan = turn.plan(&snapshot, scope, bounds, branch)?;
        if plan.is_empty() {
            return Ok(None);
        }
        let resolved = resolved_spec(&table.name, &snapshot)?;
        let index = self
            .committer
            .open_plain(id, &table, CommitKind::Maintenance)
            .await?;
        if scope == CompactionScope::Due && self.has_rival(id, index).await? {
            let open = OpenTry {
                id,
                table: &table,
                log: &log,
                attempt: index,
            };
            return self.committer.give_up(&open).await.map(|()| None);
        }
        let table = JobTable {
            root: log.root().clone(),
            location: table.location.clone(),
            snapshot,
            resolved,
            attempt: self.cluster.attempt_id(index),
            now_ms: self.cluster.clock.now_ms(),
            sources: Vec::new(),
            indexes: self.cluster.indexes.clone(),
        };
        let work = CompactionWork {
            mark: CompactionWork::mark(&table, &plan),
            table,
            plan,
            target_bytes: bounds.target_bytes,
            prefers_speed: matches!(scope, CompactionScope::All { .. }),
            limits: self.cluster.options.limits.clone(),
        };
        Ok(Some((self.writers.background.open(index), work)))
    }

    /// Whether another coordinator maintains the table, in an attempt below this number. It continues until nothing is due.
    ///
    /// Each coordinator that writes a table also compacts it. If two rewrote the same files, each commit would make work for
    /// the other.
    async fn has_rival(&self, id: &TableId, before: u64) -> Result<bool> {
        let own = self.cluster.epoch().await?;
        let (state, now_ms) = (self.cluster.known_state(), self.cluster.clock.now_ms());
        let mut attempts = state
            .tables
            .get(id)
            .into_iter()
            .flat_map(|table| table.attempts.range(..before));
        Ok(attempts.any(|(_, attempt)| {
            attempt.kind == CommitKind::Maintenance
                && attempt.epoch.node != own.node
                && state.is_current(&attempt.epoch)
                && now_ms - attempt.opened_ms < RIVAL_AGE_MAX_MS
        }))
    }

    /// The state of a table on which a commit may be built; the caller holds its lock.
    async fn ready(&self, id: &TableId) -> Result<Arc<TableState>> {
        self.publisher.resolve(id).await?;
        let table = self.cluster.table(id).await?;
        table
            .require_active()
            .map_err(|refusal| refusal.into_error(&table.name))?;
        self.committer.close_leftovers(id, &table).await?;
        self.reconciler.follow_log(id).await
    }

    /// The second half of [`Self::compact`]: commits what was rewritten, on whatever version is the newest.
    ///
    /// # Errors
    /// As [`Self::compact`].
    pub fn finish_compaction(
        &self,
        mut job: CompactionJob,
    ) -> BoxFuture<'_, Result<Option<Compacted>>> {
        Box::pin(async move {
            let committed = self.commit_compaction(&mut job).await;
            match committed {
                Ok(Some(compacted)) => Ok(Some(compacted)),
                ended => {
                    self.close_compaction(&job.id, &job.attempt, &job.root)
                        .await;
                    ended
                }
            }
        })
    }

    async fn commit_compaction(&self, job: &mut CompactionJob) -> Result<Option<Compacted>> {
        // Only a long job waits for a branch. It frees the other lane for the batches that pass meanwhile.
        let place = if job.turn.is_short() {
            WriterPlace::of_note(&job.id)
        } else {
            WriterPlace::of_compaction(&job.id)
        };
        job.turn.free_second_lane();
        let cancellation = job.turn.cancellation.clone();
        let mut writer = Writer::new(&self.writers, NO_SHARE);
        cancellation.guard(writer.lock(&job.id)).await?;
        let committed = async {
            let _between_jobs = if job.is_shared && !job.turn.is_short() {
                cancellation
                    .guard(self.follow_batch_job(&job.id, &mut writer))
                    .await?
            } else {
                None
            };
            let mut stake = Stake::Low;
            for _ in 0..TRIES_MAX {
                let taken = writer.take_table_in_order(&place, stake);
                cancellation.guard(taken).await?;
                match self.try_compaction(job).await {
                    Ok(Committed::Done(compacted)) => return Ok(Some(compacted)),
                    Ok(Committed::InVain) => return Ok(None),
                    Err(error) if error.kind() != Kind::Conflict => return Err(error),
                    Ok(Committed::Lost) | Err(_) => stake = Stake::High,
                }
            }
            Err(Error::new(
                Code::CommitConflict,
                "failed to commit a compaction because of concurrent writes",
            ))
        };
        let committed = committed.await;
        writer.finish().await;
        committed
    }

    async fn try_compaction(&self, job: &mut CompactionJob) -> Result<Committed> {
        let (id, attempt) = (&job.id, job.attempt.index);
        let table = self.ready(id).await?;
        // Whoever took this coordinator for dead, or a commit of others in the slot, has closed it.
        if !table.attempts.contains_key(&attempt) {
            return Ok(Committed::InVain);
        }
        let log = self.cluster.log(&table)?;
        let head = table.head.unwrap_or_default();
        let snapshot = self
            .cluster
            .snapshots
            .at(id, &log, (head, table.head_digest));
        let snapshot = snapshot.await?;
        // An erasure stops only its own node's compactions, and has not checked what the others wrote.
        if Erasures::of(&snapshot)?.attempt != job.erasure_attempt {
            return Ok(Committed::InVain);
        }
        if Restores::of(&snapshot)?.after(job.base).next().is_some()
            || emptied::version_of(&snapshot)? > job.base
            || branches::base_around(&log, &snapshot, job.base)
                .await?
                .is_some()
        {
            return Ok(Committed::InVain);
        }
        let branch = self.cluster.known_state().open_branch(id);
        if branch.is_some() && branch != job.turn.branch {
            return Ok(if job.turn.is_short() {
                Committed::InVain
            } else {
                Committed::Lost
            });
        }
        if job.changes_boundaries && self.has_passed_job(id) {
            return Ok(Committed::InVain);
        }
        let resolved = resolved_spec(&table.name, &snapshot)?;
        let now_ms = self.cluster.clock.now_ms();
        let finished = job.rewritten.finish(&snapshot, &resolved, now_ms).await?;
        let Some(commit) = finished else {
            return Ok(Committed::InVain);
        };
        let CompactionCommit {
            actions,
            counts,
            unused,
        } = commit;
        let open = OpenTry {
            id,
            table: &table,
            log: &log,
            attempt,
        };
        let kind = (CommitKind::Maintenance, OPERATION);
        let Some(version) = self.committer.try_plain(&open, kind, actions).await? else {
            return Ok(Committed::Lost);
        };
        for path in unused {
            if let Err(error) = log.root().delete(&path).await {
                tracing::warn!(table = table.name, %error, "failed to delete an unused file");
            }
        }
        Ok(Committed::Done(Compacted {
            version,
            attempt: self.cluster.attempt_id(attempt),
            counts,
        }))
    }

    /// Closes the attempt of a job that came to nothing, and collects its files.
    async fn close_compaction(&self, id: &TableId, attempt: &OpenAttempt, root: &TableRoot) {
        let lock = self.writers.locks.of(id);
        let _working = lock.lock().await;
        let closed = async {
            let state = self.cluster.state().await?;
            let Some(table) = state.tables.get(id) else {
                // Another node dropped the table meanwhile, and saw only what was written by then.
                let attempts = BTreeSet::from([attempt.index]);
                let log = DeltaLog::new(root.clone());
                // Its files may have been kept, with the commit of this job.
                if log.latest_version().await?.is_some() {
                    return Ok(());
                }
                return self.collector.delete_files(&log, &attempts).await.map(drop);
            };
            let log = self.cluster.log(table)?;
            let open = OpenTry {
                id,
                table,
                log: &log,
                attempt: attempt.index,
            };
            self.committer.give_up(&open).await
        };
        if let Err(error) = closed.await {
            tracing::warn!(table = %id, %error, "failed to abort a compaction");
        }
    }
}
