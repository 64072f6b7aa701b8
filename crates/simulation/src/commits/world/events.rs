//! What happens between two steps.

use std::collections::BTreeMap;

use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use tidegate_change::TableVersion;
use tidegate_delta::{DeltaLog, TableRoot, names};

use super::clients::{Done, What};
use super::{World, ZOMBIE, drive, told};
use crate::commits::ledger::TABLE;

/// Jumps of the clock, milliseconds.
const JUMPS_MS: [i64; 6] = [
    -30 * 86_400_000,
    -3_600_000,
    -1,
    1,
    3_600_000,
    30 * 86_400_000,
];
/// Chance in ten thousand that a stranger appends, in a history where one does.
const APPEND_CHANCE: usize = 15;

impl World {
    /// Lets the dice choose what happens now, which is mostly nothing.
    pub(super) fn event(&mut self) -> Result<(), String> {
        let events = self.plan.events;
        if self.happens(events.crash) {
            let node = self.dice.below(self.nodes.len());
            self.crash(node);
            self.hit("node: killed");
        }
        if self.happens(events.blackout) {
            (0..self.nodes.len()).for_each(|node| self.crash(node));
            self.hit("all nodes: killed");
        }
        if self.happens(events.zombie) {
            let node = self.dice.below(self.nodes.len());
            self.restart(node, ZOMBIE);
        }
        if self.happens(events.clock) {
            let jump = match *self.dice.pick(&JUMPS_MS) {
                // The check needs every job, and a finished one is kept for a week.
                jump if self.scheduler.jobs > 0 => jump.clamp(-3_600_000, 3_600_000),
                jump => jump,
            };
            self.clock.jump(jump);
            self.hit("clock: jumped");
        }
        if self.happens(events.election) {
            self.log.elect();
        }
        if self.happens(events.restore) {
            self.log.restore_replica().map_err(told)?;
        }
        self.strangers()?;
        self.watch_turns();
        for node in 0..self.nodes.len() {
            let is_down = self
                .nodes
                .get(node)
                .is_some_and(|n| n.coordinator.is_none());
            if is_down && self.dice.percent(5) {
                self.restart(node, "node: restarted");
            }
        }
        Ok(())
    }

    /// Lets the node of the oldest turn look for abandoned ones, as a real node does regularly.
    fn watch_turns(&mut self) {
        let state = self.log.state();
        for job in state.jobs.unfinished() {
            let table = &job.request.table;
            let head_attempt = state.tables.get(table).and_then(|table| table.head_attempt);
            if state
                .open_branch(table)
                .is_some_and(|branch| head_attempt > Some(branch))
            {
                self.hit("job: passed while it ran");
            }
            if job.order.first_passed.is_some() && job.takeovers > 0 {
                self.hit("job: passed and taken over");
            }
        }
        let Some(oldest) = state.live_turns().next() else {
            return;
        };
        if !self.dice.percent(5) {
            return;
        }
        if state.live_turns().count() > 1 {
            self.hit("turn: a writer waits");
        }
        let node = usize::try_from(oldest.ticket.epoch.node.0 - 1).unwrap_or(usize::MAX);
        match self.coordinator(node) {
            Ok(coordinator) => {
                let task = async move {
                    coordinator.writers.release_abandoned_turns().await;
                    Done::ReleasedTurns
                };
                self.spawn(node, What::ReleaseTurns, Box::pin(task));
            }
            Err(_) => self.hit("turn: its node died"),
        }
    }

    fn strangers(&mut self) -> Result<(), String> {
        let events = self.plan.events;
        if self.happens(events.harmless) && self.foreign_commit(false)? {
            self.hit("stranger: harmless commit");
        }
        if self.plan.foreign_append
            && !self.is_appended
            && self.happens(APPEND_CHANCE)
            && self.foreign_commit(true)?
        {
            self.is_appended = true;
            self.hit("stranger: append");
        }
        if self.happens(events.lost_staged) && self.lose_staged()? > 0 {
            self.hit("staged commit: lost");
        }
        if self.happens(events.lost_data) && self.lose_data()? {
            self.hit("data file: lost before its commit");
        }
        Ok(())
    }

    fn happens(&self, chance: usize) -> bool {
        chance > 0 && self.dice.below(10_000) < chance
    }

    fn restart(&mut self, node: usize, name: &'static str) {
        if !self.is_starting(node) {
            let start = self.start(node);
            self.spawn(node, What::Start, start);
            self.hit(name);
        }
    }

    /// A stranger's commit in the next slot; false where somebody else was first.
    pub(crate) fn foreign_commit(&self, appends: bool) -> Result<bool, String> {
        let inner = self.store.inner();
        let log = DeltaLog::new(TableRoot::new(self.store.inner(), Path::from(TABLE)));
        let now_ms = tidegate_change::clock::Clock::now_ms(self.clock.as_ref());
        let put = async move {
            let Some(latest) = log.latest_version().await? else {
                return Ok(false);
            };
            let commit = log.read_commit(latest).await?;
            let before = commit.info().and_then(|info| info.in_commit_timestamp);
            let time_ms = now_ms.max(before.unwrap_or_default() + 1);
            let location = log.root().location(&names::commit(latest.next()))?;
            let payload = PutPayload::from(foreign_text(time_ms, appends));
            let put = inner.put_opts(&location, payload, PutMode::Create.into());
            Ok(put.await.is_ok())
        };
        drive(put)?.map_err(told)
    }

    /// Loses all staged commits; returns how many there were.
    pub(crate) fn lose_staged(&self) -> Result<usize, String> {
        let inner = self.store.inner();
        let prefix = Path::from(TABLE).join("_tidegate").join("staged");
        let lose = async move {
            let staged: Vec<_> = inner.list(Some(&prefix)).try_collect().await?;
            for object in &staged {
                inner.delete(&object.location).await?;
            }
            Ok::<_, object_store::Error>(staged.len())
        };
        drive(lose)?.map_err(|e| e.to_string())
    }

    /// Loses a data file of an attempt that is not prepared; true where there was one.
    fn lose_data(&self) -> Result<bool, String> {
        let state = self.log.state();
        let Some((_, table)) = state.table_named(TABLE) else {
            return Ok(false);
        };
        let open: Vec<_> = table
            .attempts
            .keys()
            .map(|n| state.attempt_id(*n))
            .collect();
        let inner = self.store.inner();
        let lose = async move {
            let prefix = Path::from(TABLE);
            let objects: Vec<_> = inner.list(Some(&prefix)).try_collect().await?;
            let is_open = |path: &Path| {
                let below = path.as_ref().strip_prefix(TABLE).unwrap_or_default();
                names::attempt_of(below.trim_start_matches('/')).is_some_and(|a| open.contains(&a))
            };
            let found = objects
                .into_iter()
                .find(|o| is_open(&o.location) && o.location.as_ref().ends_with(".parquet"));
            match found {
                Some(object) => inner.delete(&object.location).await.map(|()| true),
                None => Ok(false),
            }
        };
        drive(lose)?.map_err(|e: object_store::Error| e.to_string())
    }

    /// Writes a checkpoint of the newest version and removes all commits before it, as log clean-up does; keeps
    /// them, so that [`World::restore_log`] can tell whether one came back.
    pub(crate) fn clean_up_log(&mut self, node: usize) -> Result<(), String> {
        let coordinator = self.coordinator(node)?;
        let log = DeltaLog::new(TableRoot::new(self.store.inner(), Path::from(TABLE)));
        let now_ms = tidegate_change::clock::Clock::now_ms(self.clock.as_ref());
        let clean = async move {
            let snapshot = coordinator.cluster.snapshot(TABLE).await?;
            log.write_checkpoint(&snapshot, now_ms).await?;
            let mut cleaned = BTreeMap::new();
            for version in (0..snapshot.version.0).map(TableVersion) {
                if let Some(bytes) = log.read_slot(version).await? {
                    cleaned.insert(version, bytes);
                    log.root().delete(&names::commit(version)).await?;
                }
            }
            Ok::<_, tidegate_change::Error>(cleaned)
        };
        self.cleaned = drive(clean)?.map_err(told)?;
        Ok(())
    }

    /// Commits that were cleaned up.
    pub(crate) fn cleaned_up_count(&self) -> u64 {
        self.cleaned.len() as u64
    }

    /// Puts commits back that were cleaned up, and returns those that had come back by themselves.
    ///
    /// # Errors
    /// When one came back with other bytes.
    pub(crate) fn restore_log(&mut self) -> Result<Vec<TableVersion>, String> {
        let log = DeltaLog::new(TableRoot::new(self.store.inner(), Path::from(TABLE)));
        let cleaned = std::mem::take(&mut self.cleaned);
        let restore = async move {
            let mut back = Vec::new();
            for (version, bytes) in cleaned {
                match log.read_slot(version).await? {
                    None => log.root().write(&names::commit(version), bytes).await?,
                    Some(found) if found == bytes => back.push(version),
                    Some(_) => {
                        let message = format!("version {version} came back with other bytes");
                        return Err(tidegate_change::Error::corrupt(message));
                    }
                }
            }
            Ok(back)
        };
        drive(restore)?.map_err(told)
    }

    /// Takes the newest commit away, as an operator who rolls a bucket back.
    pub(crate) fn lose_newest_commit(&self) -> Result<(), String> {
        let log = DeltaLog::new(TableRoot::new(self.store.inner(), Path::from(TABLE)));
        let lose = async move {
            let latest = log.latest_version().await?.unwrap_or(TableVersion(0));
            log.root().delete(&names::commit(latest)).await
        };
        drive(lose)?.map_err(told)
    }
}

fn foreign_text(time_ms: i64, appends: bool) -> String {
    let info = |operation: &str| {
        format!(
            "{{\"commitInfo\":{{\"timestamp\":{time_ms},\"inCommitTimestamp\":{time_ms},\"operation\":\"{operation}\",\"engineInfo\":\"other\"}}}}"
        )
    };
    if !appends {
        return info("VACUUM START");
    }
    let add = "{\"add\":{\"path\":\"part-0.parquet\",\"partitionValues\":{},\"size\":1,\"modificationTime\":1,\"dataChange\":true}}";
    format!("{}\n{add}", info("WRITE"))
}
