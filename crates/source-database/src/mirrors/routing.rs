//! Assigns source tables to their targets.

use std::collections::BTreeMap;

use tidegate_capture::Dialect;
use tidegate_capture::mirror::{MirrorName, Routing, member_name};

use super::MirrorSession;
use crate::progress::HasDatabaseTable;
use crate::spec::DatabaseSpec;

impl MirrorSession {
    /// Gives a table that does not exist yet the defaults of this release.
    pub(crate) fn note_if_new(&mut self, table: &str) {
        let is_postgres = self
            .spec
            .section::<DatabaseSpec>()
            .is_some_and(|database| database.dialect == Dialect::Postgres);
        if is_postgres && self.stored(table).is_none() {
            self.progress(table).database_mut().gets_generated = true;
        }
    }

    /// Whether the pipeline writes a table or member in any way.
    fn is_selected(&self, name: &str) -> bool {
        let Some((table, source)) = MirrorName::parse(name).member() else {
            return self.target(name).is_some();
        };
        let progress = self.checkpoint.tables.get(table);
        // A source that was dropped is no longer listed, but its last changes are still to come.
        progress.is_some_and(|own| own.sources.contains(source))
            || self
                .spec
                .targets(source)
                .iter()
                .any(|own| own.name == table)
    }
}

impl Routing for MirrorSession {
    fn needs_log(&self) -> bool {
        self.needs_log
    }

    fn tables(&self) -> Vec<String> {
        let tables = self.logged_tables().into_iter();
        tables
            .flat_map(|table| self.wanted_mirrors(table))
            .collect()
    }

    fn follows_log(&self, name: &str) -> bool {
        let MirrorName { table, source } = MirrorName::parse(name);
        self.target(table).is_some_and(|own| own.poll.is_none())
            && self.is_merged(table) == source.is_some()
            && self.is_selected(name)
    }

    fn route(&mut self, sources: &[String]) -> BTreeMap<String, Vec<usize>> {
        self.session.forget_sources_except(
            &sources
                .iter()
                .cloned()
                .chain(self.session.polled_sources())
                .collect(),
        );
        let mut routes = BTreeMap::<_, Vec<_>>::new();
        for (position, source) in sources.iter().enumerate() {
            for table in self.session.route(source) {
                routes.entry(table).or_default().push(position);
            }
        }
        for (table, positions) in std::mem::take(&mut routes) {
            self.note_if_new(&table);
            match self.decide_merge(&table, positions.len()) {
                true => positions.into_iter().for_each(|at| {
                    routes
                        .entry(member_name(&table, &sources[at]))
                        .or_default()
                        .push(at);
                }),
                false => drop(routes.insert(table, positions)),
            }
        }
        routes
    }
}
