//! Registers source tables as they appear, and creates or alters their targets.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_change::spec::{SOURCE_TABLE, SourceFormat, TableMode};
use tidegate_change::{Error, Result, TableSpec, Warning, WarningCode};
use tidegate_decode::routing::{altered_table, names_its_table};

use super::{BATCH, Session, producer};
use crate::run::Event;
use crate::spec::{Content, Target};

impl Session {
    /// The target tables of a source table.
    pub fn route(&mut self, source: &str) -> Vec<String> {
        if let Some(altered) = altered_table(source) {
            // `database.*` stands for all tables of a database.
            let Some(database) = altered.strip_suffix('*') else {
                return self.routes.get(altered).cloned().unwrap_or_default();
            };
            let routes = self.routes.iter();
            let routes = routes.filter(|(name, _)| name.starts_with(database));
            let tables: BTreeSet<_> = routes.flat_map(|(_, own)| own).collect();
            return tables.into_iter().cloned().collect();
        }
        if let Some(tables) = self.routes.get(source) {
            return tables.clone();
        }
        if !self.checkpoint.sources.contains(source) {
            Arc::make_mut(&mut self.checkpoint.sources).insert(source.to_owned());
        }
        let mut tables = Vec::new();
        let exists = |table: &str| self.host.sink.local_state().table_named(table).is_some();
        self.spec.keep_distinct_names(source, exists);
        for target in self.spec.targets(source) {
            let name = target.name.clone();
            self.spec.keep_name(source, &name);
            self.progress(&name).sources.insert(source.to_owned());
            match self.targets.get_mut(&name) {
                None => drop(self.targets.insert(name.clone(), target)),
                Some(known) if known.derived_from != target.derived_from => {
                    self.collisions.insert(name.clone(), source.to_owned());
                }
                Some(known) if names_its_table(self.spec.format) => known.merge_sources(),
                Some(_) => {}
            }
            self.unchecked.insert(name.clone());
            self.journal.unexamined.insert(name.clone());
            if self.spec.reads_database() {
                self.pending_settings.tables.insert(name.clone());
            }
            tables.push(name);
        }
        self.routes.insert(source.to_owned(), tables.clone());
        tables
    }

    /// Announces source tables that appear together, so that their names do not depend on which is routed first.
    pub fn expect_sources<'a>(&mut self, sources: impl IntoIterator<Item = &'a String>) {
        let is_new = |source: &&String| {
            !self.routes.contains_key(*source) && altered_table(source).is_none()
        };
        self.spec.note_sources(sources.into_iter().filter(is_new));
    }

    /// Applies the current rules to the sources of earlier runs. Returns the tables that gained a source.
    pub(super) fn route_known_sources(&mut self) -> Vec<String> {
        if !self.routes.is_empty() {
            return Vec::new();
        }
        let before = self.checkpoint.tables.clone();
        self.checkpoint
            .tables
            .values_mut()
            .for_each(|table| table.sources.clear());
        self.spec.note_sources(self.checkpoint.sources.iter());
        for source in Arc::clone(&self.checkpoint.sources).iter() {
            self.route(source);
        }
        self.checkpoint
            .tables
            .retain(|_, table| !table.sources.is_empty());
        let tables = self.checkpoint.tables.iter();
        tables
            .filter(|(name, now)| {
                before
                    .get(*name)
                    .is_none_or(|old| !now.sources.is_subset(&old.sources))
            })
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Forgets the source tables that no longer exist, unless one was the only source of an existing table.
    pub fn forget_sources_except(&mut self, live: &BTreeSet<String>) {
        let is_left = |table: &String| {
            let progress = self.checkpoint.tables.get(table);
            self.stored.contains_key(table)
                && progress.is_some_and(|own| own.sources.is_disjoint(live))
        };
        let is_kept = |source: &String| {
            live.contains(source) || self.routes.get(source).into_iter().flatten().any(is_left)
        };
        let kept = self.checkpoint.sources.iter().filter(|own| is_kept(own));
        let kept: BTreeSet<_> = kept.cloned().collect();
        if kept.len() < self.checkpoint.sources.len() {
            self.checkpoint.sources = Arc::new(kept);
            self.routes.clear();
            self.unchecked
                .extend(std::mem::take(&mut self.targets).into_keys());
            self.collisions.clear();
            self.route_known_sources();
        }
    }

    /// Routes those of a database's tables and views that are polled, and forgets the sources that it lacks.
    pub fn route_polled(&mut self, live: &BTreeSet<String>) {
        self.forget_sources_except(live);
        for source in live {
            if self
                .spec
                .targets(source)
                .iter()
                .any(|own| own.poll.is_some())
            {
                self.route(source);
            }
        }
    }

    /// The sources of the polled tables.
    pub fn polled_sources(&self) -> impl Iterator<Item = String> {
        let is_polled = |table: &String| self.target(table).is_some_and(|own| own.poll.is_some());
        let routes = self.routes.iter();
        routes
            .filter(move |(_, tables)| tables.iter().any(is_polled))
            .map(|(source, _)| source.clone())
    }

    pub fn target(&self, table: &str) -> Option<&Target> {
        self.targets.get(table)
    }

    pub fn selection_of(&self, table: &str) -> u64 {
        self.targets.get(table).map_or(0, Target::selection)
    }

    pub fn transform_of(&self, table: &str) -> Option<&str> {
        self.targets.get(table)?.transform.as_deref()
    }

    /// Notes that the source dropped its own target, so that it is created again without a rewind.
    pub fn forget_table(&mut self, table: &str) {
        self.stored.remove(table);
        self.unchecked.insert(table.to_owned());
        let progress = self.progress(table);
        (progress.id, progress.batch) = (None, 0);
    }

    /// Creates a target table, or alters it if its settings in the pipeline file changed.
    pub async fn ensure_table(&mut self, table: &str, source_keys: &[String]) -> Result<()> {
        self.ensure_table_with(table, source_keys, Ok).await
    }

    /// As [`Self::ensure_table`]. `complete` adds to the spec of a new table.
    pub async fn ensure_table_with(
        &mut self,
        table: &str,
        source_keys: &[String],
        complete: impl FnOnce(TableSpec) -> Result<TableSpec> + Send,
    ) -> Result<()> {
        if let Some(source) = self.collisions.get(table) {
            return Err(Target::collision(table, source));
        }
        self.watch_schema(table).await?;
        let guards_rejects = Box::pin(self.mixes_hidden_columns()).await?;
        let applied = self.progress(table).settings;
        let target = self
            .targets
            .get(table)
            .ok_or_else(|| Error::internal("unknown target table"))?;
        let (sink, digest) = (&self.host.sink, target.digest());
        if !self.stored.contains_key(table) {
            let mut spec = complete(target.spec(None, &self.new_keys(target, source_keys))?)?;
            if guards_rejects {
                spec = spec.guarding_rejects();
            }
            let omissions =
                producer::omissions(&spec, self.spec.source.content() == Content::Messages);
            Box::pin(sink.tables().create_table(spec)).await?;
            for text in omissions {
                if self.noticed.as_mut().is_some_and(|own| own.insert(text)) {
                    self.notify(Event::Notice(&format!(
                        "pipeline {}: {text}",
                        self.spec.name()
                    )));
                }
            }
            self.reread(table).await?;
        } else if applied != Some(digest) {
            let existing = sink.resolved(table).await?;
            let spec = target.altering(&existing, source_keys)?;
            sink.alter(table, &|stored| target.altering(stored, source_keys))
                .await
                .map_err(|error| self.spec.source.explain_alter(error, &existing, &spec))?;
            if let Some(warning) = tidegate_engine::downgrade_warning(&existing.spec, &spec) {
                self.notify(Event::Warned(&format!("table {table}: {warning}")));
            }
            let kept = target.kept_fields(&spec)?;
            Box::pin(self.check_kept_hiding(&existing)).await?;
            if applied.is_some() && !kept.is_empty() {
                self.notify(Event::Notice(&format!(
                    "table {table}: keeps its {}, which the pipeline file omits; to reset a field, write its default",
                    kept.join(", ")
                )));
            }
        } else if target.chooses_former_default() && !self.with_choices.contains(table) {
            sink.alter(table, &|stored| target.with_choices(&stored.spec))
                .await?;
            self.with_choices.insert(table.to_owned());
        }
        if guards_rejects {
            self.host
                .sink
                .alter(table, &|stored| Ok(stored.spec.clone().guarding_rejects()))
                .await?;
        }
        if applied.is_none() && self.position(table, BATCH).is_none() {
            Box::pin(self.inherit_erasures(table)).await?;
        }
        let id = self.stored.get(table).map(|(id, _)| id.clone());
        let progress = self.progress(table);
        progress.has_checked_hiding &= applied == Some(digest);
        progress.adopted_hiding.take_if(|_| applied != Some(digest));
        (progress.id, progress.settings) = (id, Some(digest));
        self.set_settings_error(table, None);
        Box::pin(self.check_overridden_hiding(table)).await?;
        self.check_sources(table).await
    }

    /// Whether any table may get an invalid record with hidden values, which goes to every table of its file or topic.
    async fn mixes_hidden_columns(&mut self) -> Result<bool> {
        let is_mixed = names_its_table(self.spec.format) || self.spec.format == SourceFormat::Dms;
        if !is_mixed || self.spec.hides_columns() {
            return Ok(is_mixed);
        }
        for table in self.targets.keys() {
            let Some(head) = self.stored.get(table).map(|(_, state)| state.head) else {
                continue;
            };
            if self.without_hidden.get(table) == Some(&head) {
                continue;
            }
            match self.host.sink.resolved(table).await {
                Ok(stored) if stored.spec.hides_columns() => return Ok(true),
                Ok(_) => {}
                // It must not stop the other tables. Its own batch reports the error.
                Err(error) => {
                    tracing::warn!(%table, %error, "failed to check a table for hidden columns");
                }
            }
            self.without_hidden.insert(table.clone(), head);
        }
        Ok(false)
    }

    /// Reads a table's state before the next refresh.
    pub async fn reread(&mut self, table: &str) -> Result<()> {
        self.unchecked.insert(table.to_owned());
        if let Some((id, state)) = self.host.sink.state().await?.table_named(table) {
            self.stored
                .insert(table.to_owned(), (id.clone(), Arc::clone(state)));
        }
        Ok(())
    }

    /// The default keys of a new table. Those of a mirror name the source already if they must.
    fn new_keys(&self, target: &Target, source_keys: &[String]) -> Vec<String> {
        let progress = self.checkpoint.tables.get(&target.name);
        let sources = progress.map_or(0, |own| own.sources.len());
        let mut keys = source_keys.to_vec();
        if names_its_table(self.spec.format) && target.merges(sources) {
            keys.insert(0, SOURCE_TABLE.to_owned());
        }
        keys
    }

    /// Stops a table that has several sources, and a key that does not tell them apart. Each new source is checked.
    async fn check_sources(&mut self, table: &str) -> Result<()> {
        let is_wanted = names_its_table(self.spec.format)
            && self
                .target(table)
                .is_some_and(|own| own.merge != Some(false));
        let progress = self.progress(table);
        let count = progress.sources.len();
        if progress.has_checked_sources {
            progress.checked_sources_count.get_or_insert(count);
        }
        if !is_wanted || count <= progress.checked_sources_count.unwrap_or(1) {
            return Ok(());
        }
        let sources = progress.sources.clone();
        let spec = self.host.sink.resolved(table).await?.spec;
        let mut metadata = spec.source.metadata_columns.values();
        if spec.mode != TableMode::Append && !metadata.any(|name| spec.keys.contains(name)) {
            let cause = "it shares this table's key with another source, so their rows overwrite each other if they have \
                 equal keys, and a truncate removes the rows of both";
            let remedy = "to keep them apart, set `merge: true` and load the table again under a new name; if their keys \
                 never collide, set `merge: false`";
            let warning = Warning::new(WarningCode::SecondSource, cause).with_remedy(remedy);
            let warnings = Vec::from_iter(
                sources
                    .iter()
                    .map(|name| warning.clone().about(name).at(name)),
            );
            self.stops().check(table, &warnings).await?;
            self.warn(Some(table), warning).await?;
            self.reread(table).await?;
        }
        let progress = self.progress(table);
        progress.has_checked_sources = true;
        progress.checked_sources_count = Some(count);
        Ok(())
    }
}
