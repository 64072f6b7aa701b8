//! Records the version of each table whenever all of them have completed a batch. While some tables of a mirror are not
//! ready, the versions of the others are recorded separately, for the views that read only those.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_change::SharedMap;
use tidegate_change::pipeline::MirrorName;
use tidegate_cluster::metadata::{State, TableId, TableState};

use super::{BATCH, Session};
use crate::checkpoint::{Checkpoint, Completed, CompletedTable};

/// The checkpoint and the tables when versions were last recorded. Only what differs from it is visited again.
#[derive(Clone)]
struct Visited {
    checkpoint: Checkpoint,
    tables: SharedMap<TableId, Arc<TableState>>,
}

impl Visited {
    fn of(checkpoint: &Checkpoint, state: &State) -> Self {
        Self {
            checkpoint: checkpoint.clone(),
            tables: state.tables.clone(),
        }
    }

    fn changed_tables(&self, checkpoint: &Checkpoint, state: &State) -> BTreeSet<String> {
        let written = self.tables.diff(&state.tables);
        let written = written.filter_map(|(_, old, new)| Some(&new.or(old)?.name));
        let names = written.chain(checkpoint.changed_tables(&self.checkpoint));
        names
            .map(|name| MirrorName::parse(name).table.to_owned())
            .collect()
    }
}

/// What the last recordings have seen.
pub(super) struct Basis {
    complete: Visited,
    /// The last recording of only some tables, and the tables that were not ready then.
    partial: Option<(Visited, Vec<String>)>,
}

impl Basis {
    pub(super) fn new(empty: &Checkpoint) -> Self {
        Self {
            complete: Visited {
                checkpoint: empty.clone(),
                tables: SharedMap::new(),
            },
            partial: None,
        }
    }
}

/// A position in the log of a database, as a number and in the database's notation.
type Position = (i64, String);

impl Session {
    /// Records that every table or member without an obstacle has exactly the transactions before a position. Without a
    /// position, only the first obstacle is recorded. Returns whether the checkpoint changed.
    pub fn note_point(
        &mut self,
        position: Option<Position>,
        obstacles: BTreeMap<String, &'static str>,
    ) -> bool {
        let is_known = position.is_some();
        let mut has_changed = match obstacles.first_key_value() {
            Some((table, obstacle)) => self.complete(Err(format!("table {table} {obstacle}"))),
            None => is_known && self.complete(Ok(position)),
        };
        if is_known && self.checkpoint.obstacle.is_some() {
            has_changed |= self.record_ready_tables(obstacles);
        }
        has_changed | self.note_pending_views()
    }

    fn note_pending_views(&mut self) -> bool {
        self.host
            .pending_views
            .show_in(&mut self.checkpoint.warnings, self.host.now_ms())
    }

    fn record_ready_tables(&mut self, obstacles: BTreeMap<String, &'static str>) -> bool {
        let state = self.host.sink.local_state();
        let obstacles: BTreeMap<_, _> = obstacles
            .into_iter()
            .map(|(name, obstacle)| (MirrorName::parse(&name).table.to_owned(), obstacle))
            .collect();
        let earlier = self.basis.partial.take();
        let (visited, were_blocked) =
            earlier.unwrap_or_else(|| (self.basis.complete.clone(), Vec::new()));
        let mut tables = visited.changed_tables(&self.checkpoint, &state);
        tables.extend(were_blocked);
        tables.extend(obstacles.keys().cloned());
        let mut has_changed = false;
        for table in tables {
            let progress = self.checkpoint.tables.get(&table);
            let Some(progress) = progress.filter(|progress| progress.id.is_some()) else {
                continue;
            };
            let reached = match obstacles.get(&table) {
                Some(obstacle) => Err(format!("table {table} {obstacle}")),
                None => self.completed_table(&state, &table),
            };
            let obstacle = reached.as_ref().err().cloned();
            let ahead = reached
                .ok()
                .filter(|now| *now != progress.completed)
                .flatten();
            if progress.ahead != ahead || progress.obstacle != obstacle {
                let progress = self.progress(&table);
                progress.ahead = ahead;
                progress.obstacle = obstacle;
                has_changed = true;
            }
        }
        let visited = Visited::of(&self.checkpoint, &state);
        self.basis.partial = Some((visited, obstacles.into_keys().collect()));
        has_changed
    }

    /// The same for a source without transactions, between two of its batches.
    pub(super) fn note_batch_end(&mut self) {
        self.note_pending_views();
        let mirror = self.checkpoint.mirror_status();
        if mirror.is_some_and(|mirror| mirror.has_transactions()) || self.checkpoint.error.is_some()
        {
            return;
        }
        let partitions = self.checkpoint.partition_status();
        let obstacle = self.checkpoint.tables.iter().find_map(|(table, own)| {
            let is_behind = partitions.is_some_and(|source| source.is_behind(own));
            let is_behind = is_behind.then_some("is behind the other tables");
            let obstacle = own.error.as_ref().map(|_| "has an error").or(is_behind)?;
            Some(format!("table {table} {obstacle}"))
        });
        self.complete(obstacle.map_or(Ok(None), Err));
    }

    fn complete(&mut self, position: Result<Option<Position>, String>) -> bool {
        let state = self.host.sink.local_state();
        let outcome = position.and_then(|position| self.record_versions(&state, position));
        let (has_changed, obstacle) = (outcome == Ok(true), outcome.err());
        let earlier = std::mem::replace(&mut self.checkpoint.obstacle, obstacle);
        has_changed || earlier != self.checkpoint.obstacle
    }

    /// Records all versions, or none. Returns whether any of them or the position is new.
    fn record_versions(
        &mut self,
        state: &State,
        position: Option<Position>,
    ) -> Result<bool, String> {
        let mut changes = Vec::new();
        for table in self.basis.complete.changed_tables(&self.checkpoint, state) {
            if let Some(progress) = self.checkpoint.tables.get(&table) {
                let now = self.completed_table(state, &table)?;
                let is_partial = progress.ahead.is_some() || progress.obstacle.is_some();
                if is_partial || now != progress.completed {
                    changes.push((table, now));
                }
            }
        }
        let known = self.checkpoint.completed.as_ref();
        let is_new = !changes.is_empty() || known.is_none_or(|own| own.position != position);
        for (table, now) in changes {
            let progress = self.progress(&table);
            progress.completed = now;
            progress.ahead = None;
            progress.obstacle = None;
        }
        if is_new {
            let time_ms = self.host.now_ms();
            self.checkpoint.completed = Some(Completed { position, time_ms });
        }
        self.basis = Basis {
            complete: Visited::of(&self.checkpoint, state),
            partial: None,
        };
        Ok(is_new)
    }

    /// A table's latest version, which may be a compaction: vacuum keeps that one. None if it is not being written.
    fn completed_table(
        &self,
        state: &State,
        table: &str,
    ) -> Result<Option<CompletedTable>, String> {
        let checkpoint = &self.checkpoint;
        let Some((progress, id)) = checkpoint
            .tables
            .get(table)
            .and_then(|own| Some((own, own.id.as_ref()?)))
        else {
            return Ok(None);
        };
        let status = checkpoint.table_status(table);
        if status.has_left {
            return Ok(None);
        }
        let batch = |own: &TableState| {
            own.offsets
                .get(&self.offset_name(BATCH))
                .copied()
                .unwrap_or(0)
        };
        let stored = state
            .tables
            .get(id)
            .filter(|own| batch(own) == progress.batch);
        match stored.and_then(|own| own.head) {
            Some(version) => Ok(Some(CompletedTable {
                id: id.clone(),
                version,
                is_exact: status.is_exact,
            })),
            None => Err(format!("table {table} was dropped or restored")),
        }
    }
}
