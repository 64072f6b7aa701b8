//! Keeps the rows that were erased in other targets of a source out of a new target.

use tidegate_change::{Result, Warning, WarningCode};
use tidegate_engine::embedded::origin::{SourceOrigin, SourcedTable};

use crate::session::Session;

impl Session {
    /// Records the identity of the source. This precedes the first batch of a run.
    pub fn set_origin(&mut self, mut origin: SourceOrigin) {
        if !origin.is_empty() && self.checkpoint.source.contains('/') {
            origin.add_shared(&self.checkpoint.source);
        }
        self.checkpoint.origin = origin;
    }

    /// The same for a source that reads paths or prefixes.
    pub fn set_origin_from_locations(&mut self) {
        let mut origin = SourceOrigin::default();
        for location in self.spec.source.locations() {
            let path = location.strip_prefix("file://").unwrap_or(location);
            match std::fs::canonicalize(path) {
                Ok(path) => origin.add_location(&path.to_string_lossy()),
                // A URL, a pattern, or a directory that does not exist yet.
                Err(_) => origin.add_location(path.trim_end_matches('/')),
            }
        }
        self.set_origin(origin);
    }

    /// Runs before a target's first batch.
    pub(in crate::session) async fn inherit_erasures(&mut self, table: &str) -> Result<()> {
        if self.checkpoint.origin.is_empty() {
            return Ok(());
        }
        let target = self.sourced_table(table);
        self.inherit_erasures_as(&target).await
    }

    /// A target with what this pipeline fills it from.
    #[must_use]
    pub fn sourced_table(&self, table: &str) -> SourcedTable {
        SourcedTable {
            table: table.to_owned(),
            pipeline: self.spec.name().to_owned(),
            origin: self.checkpoint.origin.clone(),
            sources: self.checkpoint.identified_sources(table),
        }
    }

    /// Gives an empty target the keys that were erased in the other targets of these sources.
    async fn inherit_erasures_as(&mut self, target: &SourcedTable) -> Result<()> {
        let table = target.table.as_str();
        let tables = self.host.sink.shared_tables();
        if self.related_targets.is_none() {
            self.related_targets = Some(tables.related_targets(target)?);
        }
        let known = self.other_targets(target);
        let is_transformed = self.transform_of(table).is_some();
        for other in tables
            .inherit_from_source(target, is_transformed, known)
            .await?
        {
            let message = format!(
                "rows were erased in table {other}, whose source is or may be the same, and cannot be recognized in this \
                 table; if the source still has them, erase them here too"
            );
            self.warn(
                Some(table),
                Warning::new(WarningCode::ErasureIncomplete, message),
            )
            .await?;
        }
        self.reread(table).await
    }

    /// The current targets of a table's sources, in any pipeline.
    fn other_targets(&self, target: &SourcedTable) -> Vec<SourcedTable> {
        let routed = target
            .sources
            .iter()
            .filter_map(|source| self.routes.get(source))
            .flatten();
        let siblings = std::collections::BTreeSet::from_iter(routed)
            .into_iter()
            .map(|table| SourcedTable {
                table: table.clone(),
                ..target.clone()
            });
        let related = self
            .related_targets
            .iter()
            .flatten()
            .filter(|other| other.is_related(target));
        siblings.chain(related.cloned()).collect()
    }
}
