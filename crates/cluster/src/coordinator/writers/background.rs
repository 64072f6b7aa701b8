//! The work that a coordinator does without a table's lock: its open attempts, and the files that each compaction has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tidegate_apply::compaction::{self, CompactionBounds, CompactionPlan, CompactionScope};
use tidegate_change::{Result, TableVersion};
use tidegate_delta::{TableSnapshot, names};
use tokio::sync::OwnedMutexGuard;

use crate::cancellation::Cancellation;
use crate::metadata::TableId;

/// What this coordinator does beside batches.
#[derive(Debug, Default)]
pub(crate) struct Background {
    /// Attempts that are open without the table's lock being held.
    attempts: Arc<Mutex<BTreeSet<u64>>>,
    tables: Mutex<BTreeMap<TableId, Turns>>,
    /// Tables whose index is damaged where no batch has looked.
    damaged: Mutex<BTreeSet<TableId>>,
}

/// The jobs of a table, and the ways to end them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Turns {
    long: Lane,
    /// For jobs of scope `Young`.
    short: Lane,
    /// Paths of the data files that jobs rewrite.
    taken: Arc<Mutex<BTreeSet<String>>>,
    /// The version that the tasks of a long job read.
    read_version: Arc<Mutex<Weak<TableVersion>>>,
    /// Each running [`Background::stop`] holds a clone of the inner value.
    stoppers: Arc<Mutex<Arc<()>>>,
    /// Held while files are written or deleted whose names another table at the same place would use too.
    pub(crate) place: Arc<tokio::sync::Mutex<()>>,
}

/// One job at a time.
#[derive(Clone, Debug, Default)]
struct Lane {
    turn: Arc<tokio::sync::Mutex<()>>,
    running: Arc<Mutex<Cancellation>>,
    /// The change count of the files when planning last found nothing to do.
    idle_at: Arc<Mutex<Option<u64>>>,
}

/// The right to run a job, and the files that are its own until this value goes.
#[derive(Debug)]
pub(crate) struct Turn {
    lanes: Vec<OwnedMutexGuard<()>>,
    pub(crate) cancellation: Cancellation,
    all_taken: Arc<Mutex<BTreeSet<String>>>,
    own: Vec<String>,
    scope: CompactionScope,
    /// The attempt of the batch job whose branch it was planned beside.
    pub(crate) branch: Option<u64>,
}

impl Turns {
    /// Whether a version has work of a scope. Files are not examined again until enough of them have changed.
    pub(crate) fn has_work(
        &self,
        snapshot: &TableSnapshot,
        scope: CompactionScope,
        bounds: CompactionBounds,
    ) -> Result<bool> {
        let lane = match scope {
            CompactionScope::Due => &self.long,
            CompactionScope::Young => &self.short,
            // These wait for the jobs that have files.
            CompactionScope::Asked | CompactionScope::All { .. } => {
                return Ok(
                    !compaction::plan(snapshot, scope, bounds, &BTreeSet::new())?.is_empty(),
                );
            }
        };
        let (files, taken) = (&snapshot.files, locked(&self.taken).clone());
        let changes = locked(&lane.idle_at).map(|idle_at| files.changes().abs_diff(idle_at));
        if !bounds.is_quiet
            && changes.is_some_and(|changes| !compaction::is_worth_planning(files.len(), changes))
        {
            let may_merge_runs = scope == CompactionScope::Due && taken.is_empty();
            return Ok(may_merge_runs && compaction::index_job(snapshot, bounds).is_some());
        }
        let is_idle = compaction::plan(snapshot, scope, bounds, &taken)?.is_empty();
        *locked(&lane.idle_at) = is_idle.then(|| files.changes());
        Ok(!is_idle)
    }

    /// Whether somebody waits for all jobs to end. A job that began after that call is not cancelled by it.
    pub(crate) fn is_stopping(&self) -> bool {
        Arc::strong_count(&locked(&self.stoppers)) > 1
    }

    /// Waits until no short job runs, and lets none begin until [`Turn::free_second_lane`].
    pub(crate) async fn take_second_lane(&self, turn: &mut Turn) -> Result<()> {
        let lane = Arc::clone(&self.short.turn);
        let taken = turn
            .cancellation
            .guard(async { Ok(lane.lock_owned().await) })
            .await?;
        turn.lanes.push(taken);
        Ok(())
    }

    /// Keeps this node's vacuum from expiring a version while the result is held.
    pub(crate) fn keep_version(&self, version: TableVersion) -> Arc<TableVersion> {
        let kept = Arc::new(version);
        *locked(&self.read_version) = Arc::downgrade(&kept);
        kept
    }

    /// The version that [`Self::keep_version`] keeps.
    pub(crate) fn kept_version(&self) -> Option<TableVersion> {
        locked(&self.read_version).upgrade().map(|version| *version)
    }

    /// The turn of a job; None where nobody asked for it and others do what is due.
    pub(crate) async fn take(&self, scope: CompactionScope) -> Option<Turn> {
        let [long, short] = [&self.long, &self.short].map(|lane| Arc::clone(&lane.turn));
        let (turns, lane) = match scope {
            CompactionScope::Due => (vec![long.try_lock_owned().ok()?], &self.long),
            CompactionScope::Young => (vec![short.try_lock_owned().ok()?], &self.short),
            // What they leave to others would stay undone.
            CompactionScope::Asked | CompactionScope::All { .. } => {
                let turns = vec![long.lock_owned().await, short.lock_owned().await];
                (turns, &self.long)
            }
        };
        let cancellation = Cancellation::default();
        *locked(&lane.running) = cancellation.clone();
        Some(Turn {
            lanes: turns,
            cancellation,
            all_taken: Arc::clone(&self.taken),
            own: Vec::new(),
            scope,
            branch: None,
        })
    }
}

impl Turn {
    /// Whether it merges only the files of recent batches.
    pub(crate) fn is_short(&self) -> bool {
        self.scope == CompactionScope::Young || self.branch.is_some()
    }

    /// Lets short jobs run again, if this one has taken both lanes.
    pub(crate) fn free_second_lane(&mut self) {
        self.lanes.truncate(1);
    }

    /// Plans a job on files that no other one rewrites, and makes them its own.
    pub(crate) fn plan(
        &mut self,
        snapshot: &TableSnapshot,
        scope: CompactionScope,
        bounds: CompactionBounds,
        branch: Option<u64>,
    ) -> Result<CompactionPlan> {
        let mut taken = locked(&self.all_taken);
        let plan = match branch {
            Some(branch) => plan_beside_branch(snapshot, bounds, taken.clone(), branch)?,
            None => compaction::plan(snapshot, scope, bounds, &taken)?,
        };
        self.branch = branch;
        self.own = plan.inputs().map(str::to_owned).collect();
        taken.extend(self.own.iter().cloned());
        Ok(plan)
    }
}

/// Merges only tombstones, and the data files of the batches that have passed a job. The job's commit undoes this, and
/// must not move any other rows back.
fn plan_beside_branch(
    snapshot: &TableSnapshot,
    bounds: CompactionBounds,
    mut taken: BTreeSet<String>,
    branch: u64,
) -> Result<CompactionPlan> {
    let is_later =
        |path: &str| names::attempt_of(path).is_some_and(|attempt| attempt.index > branch);
    let earlier = snapshot.files.iter().filter(|file| !is_later(&file.path));
    taken.extend(earlier.map(|file| file.path.clone()));
    let mut plan = compaction::plan(snapshot, CompactionScope::Young, bounds, &taken)?;
    plan.states = compaction::plan(snapshot, CompactionScope::Due, bounds, &taken)?.states;
    Ok(plan)
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut taken = locked(&self.all_taken);
        for path in &self.own {
            taken.remove(path);
        }
    }
}

/// An attempt that is known to be worked on, until this value goes.
#[derive(Debug)]
pub(crate) struct OpenAttempt {
    attempts: Arc<Mutex<BTreeSet<u64>>>,
    pub(crate) index: u64,
}

impl Background {
    /// Whether somebody works on an attempt without holding the table's lock.
    pub(crate) fn knows(&self, attempt: u64) -> bool {
        locked(&self.attempts).contains(&attempt)
    }

    pub(crate) fn open(&self, index: u64) -> OpenAttempt {
        locked(&self.attempts).insert(index);
        OpenAttempt {
            attempts: Arc::clone(&self.attempts),
            index,
        }
    }

    pub(crate) fn turns(&self, id: &TableId) -> Turns {
        locked(&self.tables).entry(id.clone()).or_default().clone()
    }

    /// Ends the jobs that run on a table, and lets no work on it begin while the answer is held.
    pub(crate) async fn stop(&self, id: &TableId) -> [OwnedMutexGuard<()>; 3] {
        let turns = self.turns(id);
        let _stopping = Arc::clone(&locked(&turns.stoppers));
        locked(&turns.long.running).cancel();
        locked(&turns.short.running).cancel();
        [
            turns.long.turn.lock_owned().await,
            turns.short.turn.lock_owned().await,
            turns.place.lock_owned().await,
        ]
    }

    /// Forgets a table that is gone.
    pub(crate) fn forget(&self, id: &TableId) {
        locked(&self.tables).remove(id);
        locked(&self.damaged).remove(id);
    }

    /// Notes that the next batch must rebuild the table's index.
    pub(crate) fn note_damaged(&self, id: &TableId) {
        locked(&self.damaged).insert(id.clone());
    }

    /// Whether a job found the table's index damaged; the caller rebuilds it.
    pub(crate) fn take_damaged(&self, id: &TableId) -> bool {
        locked(&self.damaged).remove(id)
    }
}

impl Drop for OpenAttempt {
    fn drop(&mut self) {
        locked(&self.attempts).remove(&self.index);
    }
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
