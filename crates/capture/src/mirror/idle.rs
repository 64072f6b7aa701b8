//! Sets aside the tables that have no work, and wakes those that a spool changes.
//!
//! An idle table is at the pipeline's position by definition, so it must be woken before that position passes one of
//! its changes. The tables of a foreign key whose actions are not in the log stay active, because one can change another.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidegate_change::Result;

use super::driver::Driver;
use super::source::{Database, SourceTable, Span, Tracking};
use super::state::{Capture, Mirror, Phase};
use super::target::{Lag, Level, Status};

/// The target tables, as of the last reading of the catalog.
#[derive(Default)]
pub(super) struct Lookup {
    /// By the key of their source in the log.
    by_key: HashMap<u64, Vec<String>>,
    /// Those on either side of a foreign key.
    related: BTreeSet<String>,
    /// Those whose source exists, but cannot be used.
    pub(super) rejected: BTreeSet<String>,
}

impl Lookup {
    /// The targets of the source with this key in the log.
    pub(super) fn tables_of(&self, key: u64) -> &[String] {
        self.by_key.get(&key).map(Vec::as_slice).unwrap_or_default()
    }

    /// Rebuilds the lookup from the sources, and wakes the tables on either side of a foreign key.
    pub(super) fn index<L: Clone, T: Tracking>(
        &mut self,
        sources: &BTreeMap<String, impl SourceTable>,
        capture: &mut Capture<L, T>,
    ) {
        let references = sources.values().flat_map(SourceTable::references);
        let parents: BTreeSet<_> = references.map(|reference| reference.parent).collect();
        self.by_key.clear();
        self.related.clear();

        for (table, source) in sources {
            self.by_key
                .entry(source.log_key())
                .or_default()
                .push(table.clone());
            if !source.references().is_empty() || parents.contains(&source.name()) {
                self.related.insert(table.clone());
                capture.wake(table);
            }
        }
    }

    /// Wakes the tables that a spool changes. It has the sources with these keys, or else any source.
    pub(super) fn wake_touched<L: Clone, T: Tracking>(
        &self,
        keys: Option<BTreeSet<u64>>,
        capture: &mut Capture<L, T>,
    ) {
        let Some(keys) = keys else {
            return capture.wake_all();
        };
        for table in keys.into_iter().flat_map(|key| self.tables_of(key)) {
            capture.wake(table);
        }
    }
}

impl<D: Database> Driver<'_, D> {
    /// Whether a span may reflect DDL that the catalog did not show when it was last read.
    pub(super) async fn has_new_ddl(&mut self, span: Span) -> Result<bool> {
        if !span.has_ddl || D::LOGS_STATEMENTS {
            return Ok(span.has_ddl);
        }
        let tables = |keys: BTreeSet<u64>| {
            let found = keys.iter().map(|key| self.lookup.by_key.get(key).cloned());
            found.collect::<Option<Vec<_>>>()
        };
        match self.database.touched().and_then(tables) {
            Some(tables) => self.have_changed(tables.concat().iter()).await,
            None => Ok(true),
        }
    }

    /// Makes a table idle, if it has no work.
    pub(super) fn rest(&mut self, table: &str) {
        if self.sources.contains_key(table)
            && !self.lookup.related.contains(table)
            && !self.target.has_failed(table)
            && self.capture_mut().rest(table)
            && D::feeds(self.target, table)
        {
            self.target.set_lag(table, Lag::NONE);
        }
    }

    /// Makes the active tables that have no work idle, unless the stream is being read again.
    pub(super) fn rest_all(&mut self) {
        if self.capture().position == Some(self.database.position()) {
            for table in Vec::from_iter(self.mirrors().keys().cloned()) {
                self.rest(&table);
            }
        }
    }

    /// Which tables are not as of the latest transaction.
    pub(super) fn level(&self, knows_ddl: bool) -> Level {
        let position = self.capture().position.unwrap_or_default();
        let obstacle = |mirror: &Mirror<D::Tracking>| match mirror.phase() {
            Phase::Copying | Phase::Replacing | Phase::Altering => mirror.obstacle(),
            _ if mirror.next != position => Some("is behind the other tables"),
            Phase::CatchingUp if mirror.compared.is_none() => mirror
                .obstacle()
                .or(Some("has rows that the log has not reached")),
            _ => mirror.obstacle(),
        };
        let active = self
            .mirrors()
            .iter()
            .map(|(table, own)| (table, obstacle(own)));
        let unstarted = self.lookup.rejected.iter().chain(self.unstarted());
        let all = active.chain(unstarted.map(|table| (table, Some("waits for its copy"))));
        let obstacles = all.filter_map(|(table, obstacle)| {
            let failure = self.target.has_failed(table).then_some("has an error");
            Some((table.clone(), failure.or(obstacle)?))
        });
        Level {
            position: knows_ddl.then_some(position),
            obstacles: obstacles.collect(),
        }
    }
}
