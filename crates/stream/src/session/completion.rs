//! Records the version of each table whenever all of them have completed a batch.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_capture::Lsn;
use tidegate_capture::mirror::{Level, split_member};
use tidegate_change::SharedMap;
use tidegate_cluster::format::Feature;
use tidegate_cluster::metadata::{State, TableId, TableState};

use super::{BATCH, Session};
use crate::checkpoint::Checkpoint;
use crate::versions::{Completed, CompletedTable};

/// The checkpoint and the tables when the versions were last recorded. Only what differs from it is visited again.
#[derive(Default)]
pub(super) struct Basis {
    checkpoint: Checkpoint,
    tables: SharedMap<TableId, Arc<TableState>>,
}

impl Session {
    /// Records the versions of a mirror, or why it cannot. Returns whether that changed the checkpoint.
    pub(crate) fn note_level(&mut self, level: Level) -> bool {
        self.complete(match level {
            Level::Reached(position) => Ok(Some(position)),
            Level::Blocked(reason) => Err(reason),
        })
    }

    /// The same for a source without transactions, between two of its batches.
    pub(super) fn note_batch_end(&mut self) {
        if self.checkpoint.follows_log() || self.checkpoint.error.is_some() {
            return;
        }
        let obstacle = self.checkpoint.tables.iter().find_map(|(table, own)| {
            let is_behind = (!own.behind.is_empty()).then_some("is behind the other tables");
            let obstacle = own.error.as_ref().map(|_| "has an error").or(is_behind)?;
            Some(format!("table {table} {obstacle}"))
        });
        self.complete(obstacle.map_or(Ok(None), Err));
    }

    fn complete(&mut self, position: Result<Option<Lsn>, String>) -> bool {
        let state = self.host.sink.local_state();
        if !Feature::PIPELINE_VERSIONS.is_in(state.protocol) {
            return false;
        }
        let outcome = position.and_then(|position| self.record_versions(&state, position));
        let (has_changed, obstacle) = (outcome == Ok(true), outcome.err());
        let earlier = std::mem::replace(&mut self.checkpoint.obstacle, obstacle);
        has_changed || earlier != self.checkpoint.obstacle
    }

    /// Records all versions, or none. Returns whether any of them or the position is new.
    fn record_versions(&mut self, state: &State, position: Option<Lsn>) -> Result<bool, String> {
        let written = self.basis.tables.diff(&state.tables);
        let written = written.filter_map(|(_, old, new)| Some(&new.or(old)?.name));
        let changed = self.checkpoint.changed_tables(&self.basis.checkpoint);
        let mut changes = Vec::new();
        let tables = written.chain(changed).map(|name| split_member(name).0);
        for table in BTreeSet::from_iter(tables) {
            if let Some(progress) = self.checkpoint.tables.get(table) {
                let now = self.completed_table(state, table)?;
                changes.extend((now != progress.completed).then(|| (table.to_owned(), now)));
            }
        }
        let position = position.map(|at| match self.checkpoint.mysql.is_unused() {
            true => (at.0, at.to_string()),
            false => (at.0, self.checkpoint.mysql.log.bookmark(at).text()),
        });
        let known = self.checkpoint.completed.as_ref();
        let is_new = !changes.is_empty() || known.is_none_or(|own| own.position != position);
        for (table, now) in changes {
            self.progress(&table).completed = now;
        }
        if is_new {
            let time_ms = self.host.now_ms();
            self.checkpoint.completed = Some(Completed { position, time_ms });
        }
        self.basis = Basis {
            checkpoint: self.checkpoint.clone(),
            tables: state.tables.clone(),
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
        let is_logged = checkpoint
            .postgres
            .is_logged(table)
            .or_else(|| checkpoint.mysql.is_logged(table));
        if is_logged.is_none() && progress.poll.is_none() && checkpoint.follows_log() {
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
                is_exact: is_logged == Some(true),
            })),
            None => Err(format!("table {table} was dropped or restored")),
        }
    }
}
