//! Records the version of each table whenever all of them have completed a batch.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_change::SharedMap;
use tidegate_change::pipeline::split_member;
use tidegate_cluster::format::Feature;
use tidegate_cluster::metadata::{State, TableId, TableState};

use super::{BATCH, Session};
use crate::checkpoint::{Checkpoint, Completed, CompletedTable};

/// The checkpoint and the tables when the versions were last recorded. Only what differs from it is visited again.
pub(super) struct Basis {
    checkpoint: Checkpoint,
    tables: SharedMap<TableId, Arc<TableState>>,
}

impl Basis {
    pub(super) fn new(empty: &Checkpoint) -> Self {
        Self {
            checkpoint: empty.clone(),
            tables: SharedMap::new(),
        }
    }
}

/// A position in the log of a database, as a number and in the database's notation.
type Position = (i64, String);

impl Session {
    /// Records the versions of tables that have exactly the transactions before a position, or why they differ. Returns
    /// whether that changed the checkpoint.
    pub fn note_position(&mut self, position: Result<Position, String>) -> bool {
        self.complete(position.map(Some))
    }

    /// The same for a source without transactions, between two of its batches.
    pub(super) fn note_batch_end(&mut self) {
        let sources = &self.checkpoint.by_source;
        if sources.iter().any(|source| source.has_transactions()) || self.checkpoint.error.is_some()
        {
            return;
        }
        let obstacle = self.checkpoint.tables.iter().find_map(|(table, own)| {
            let is_behind = sources.iter().any(|source| source.is_behind(own));
            let is_behind = is_behind.then_some("is behind the other tables");
            let obstacle = own.error.as_ref().map(|_| "has an error").or(is_behind)?;
            Some(format!("table {table} {obstacle}"))
        });
        self.complete(obstacle.map_or(Ok(None), Err));
    }

    fn complete(&mut self, position: Result<Option<Position>, String>) -> bool {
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
    fn record_versions(
        &mut self,
        state: &State,
        position: Option<Position>,
    ) -> Result<bool, String> {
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
        let sources = &checkpoint.by_source;
        if sources
            .iter()
            .any(|source| source.has_left(table, progress))
        {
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
                is_exact: sources.iter().any(|source| source.is_exact(table)),
            })),
            None => Err(format!("table {table} was dropped or restored")),
        }
    }
}
