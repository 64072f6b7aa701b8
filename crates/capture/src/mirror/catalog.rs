//! Follows the database's catalog: tables that appear, change or disappear.

use std::collections::BTreeMap;

use tidegate_change::spec::TextComparisons;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};

use super::driver::Driver;
use super::members::MirrorName;
use super::source::{Database, Followed, SourceLoss, SourceTable, Tracking, Verdict};
use super::target::{Alteration, Status, Tables, Target};
use crate::Scope;

impl<D: Database> Driver<'_, D> {
    pub(super) async fn read_catalog(&mut self) -> Result<()> {
        let tables = self.database.read_tables(self.target).await?;
        Box::pin(self.route(tables)).await?;
        self.note_text_comparisons();
        self.untidy = Box::pin(self.describe_members()).await;
        self.lookup
            .index(&self.sources, D::capture_mut(self.target));
        for table in Vec::from_iter(self.capture().iter().map(|(table, _)| table.clone())) {
            // Its table has begun or ceased to merge sources.
            if !D::feeds(self.target, &table) {
                self.forget(&table);
                self.capture_mut().uncopied.remove(&table);
                self.capture_mut().guards.remove(&table);
                continue;
            }
            let was_idle = !self.mirrors().contains_key(&table);
            self.capture_mut().wake(&table);
            let followed = match self.sources.get(&table).cloned() {
                Some(source) => Box::pin(self.follow(&table, &source)).await,
                None => self.retire(&table).await,
            };
            if let Err(error) = followed {
                // Its stored definition may be out of date, so the stream cannot be read by it.
                self.forget(&table);
                self.fail(&table, error).await?;
            }
            if was_idle {
                self.rest(&table);
            }
        }
        Box::pin(self.alter_merged_tables()).await
    }

    /// A merged table has the marks of all its sources.
    fn note_text_comparisons(&mut self) {
        let mut tables = BTreeMap::<String, TextComparisons>::new();
        for (name, source) in &self.sources {
            let columns = tables
                .entry(MirrorName::parse(name).table.to_owned())
                .or_default();
            for (column, marks) in source.text_comparisons() {
                columns.entry(column).or_default().extend(marks);
            }
        }
        self.target.note_text_comparisons(tables);
    }

    /// A failure must not cost the table a copy. The next reading of the catalog tries again.
    pub(super) async fn store_text_comparisons(&mut self, name: &str) {
        if self
            .mirrors()
            .get(name)
            .is_none_or(|mirror| mirror.is_copying() || mirror.is_altering)
        {
            return;
        }
        let table = MirrorName::parse(name).table;
        if let Err(error) = self.target.store_text_comparisons(table).await {
            tracing::warn!(table, %error, "failed to record how the source compares text");
        }
    }

    /// Whether the source of one of some tables is no longer as the catalog showed it.
    pub(super) async fn have_changed(
        &mut self,
        tables: impl Iterator<Item = &String>,
    ) -> Result<bool> {
        let known: Vec<_> = tables
            .filter_map(|table| self.sources.get_key_value(table))
            .collect();
        if known.is_empty() {
            return Ok(false);
        }
        let sources: Vec<_> = known.iter().map(|(_, source)| *source).collect();
        let live = self.database.describe(self.target, &sources).await?;
        let live: BTreeMap<_, _> = live
            .into_iter()
            .map(|now| ((now.name(), now.log_key()), now))
            .collect();
        for (table, source) in known {
            let Some(now) = live.get(&(source.name(), source.log_key())) else {
                return Ok(true);
            };
            // Reading the whole catalog reports the error.
            if !D::adapt(self.target, table, now.clone())
                .await
                .is_ok_and(|now| now.has_shape_of(source))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn route(&mut self, tables: Vec<D::Table>) -> Result<()> {
        let mut routes = self.database.route(self.target, &tables);
        self.sources.clear();
        self.lookup.rejected.clear();
        let uncopied = self.capture().uncopied.keys();
        for table in uncopied.filter(|table| D::feeds(self.target, table)) {
            routes
                .entry(table.clone())
                .or_insert_with(|| Ok(Vec::new()));
        }
        let uncopied = &mut self.capture_mut().uncopied;
        uncopied.retain(|table, ()| routes.contains_key(table));
        for (table, positions) in routes {
            self.want_copy(&table);
            let source = match positions.as_deref() {
                Err(error) => Err(error.duplicate()),
                Ok([only]) => D::adapt(self.target, &table, tables[*only].clone()).await,
                Ok([first, second, ..]) => {
                    let message = format!(
                        "{} and {} both map to this name",
                        tables[*first].name(),
                        tables[*second].name()
                    );
                    Err(Error::new(Code::InvalidSpec, message).with_hint(
                        "add {schema} to `name`, narrow `match`, or set `merge: true` to keep both in one table",
                    ))
                }
                // Without a source, nothing is left that could fail.
                _ if self.capture().get(&table).is_none() => {
                    self.target.succeed(&table);
                    if self.capture().uncopied.contains_key(&table) {
                        self.target
                            .warn(&table, missing_source("its source", false))
                            .await?;
                        self.capture_mut().uncopied.remove(&table);
                    }
                    continue;
                }
                _ => continue,
            };
            if self.capture().get(&table).is_none() {
                self.capture_mut().uncopied.insert(table.clone(), ());
            }
            match source {
                Ok(source) => drop(self.sources.insert(table, source)),
                Err(error) => self.reject(table, &error),
            }
        }
        Ok(())
    }

    /// Stops following a table whose source exists, but cannot be used.
    pub(super) fn reject(&mut self, table: String, error: &Error) {
        self.forget(&table);
        if self.target.is_due(&table) {
            self.target.fail(&table, error);
        }
        self.lookup.rejected.insert(table);
    }

    async fn follow(&mut self, table: &str, source: &D::Table) -> Result<()> {
        let hiding_change = self.target.hiding_change(table, &source.name())?;
        Box::pin(self.adopt_row_ids(table, source)).await?;
        let Some(mut mirror) = self.mirrors().get(table).cloned() else {
            return Ok(());
        };
        if D::catalog_loss(&mirror.source, source) == Some(SourceLoss::Partitions) {
            self.target.note_kept_rows(table, true);
        }
        let Followed {
            verdict,
            unlogged,
            suspicion,
            has_lost_cascades,
            may_be_written,
        } = self.database.follow(&mut mirror, source).await?;
        // Such an append table keeps the rows of an emptied partition anyway, and a new copy would halt it.
        if source.is_partitioned() && self.target.has_kept_rows(table) != Some(false) {
            mirror.source.trust_partitions();
        }
        let loses_values = matches!(&verdict, Verdict::Alter { renames, .. } if self.drops_column(table, source, renames))
            && !self.target.profile(table).await?.keeps_history;
        let reason = match &verdict {
            _ if mirror.selection != self.target.selection(table) => {
                Some("the pipeline file selects other columns, or changes its transform")
            }
            Verdict::Recopy(reason) => Some(reason.as_str()),
            _ if hiding_change.is_some() => hiding_change,
            Verdict::Same => None,
            Verdict::Alter { .. } if mirror.is_copying() => {
                Some("its columns changed during the copy")
            }
            Verdict::Alter { .. } if self.target.has_transform(table) => {
                Some("the columns that its transform reads changed")
            }
            // The column's values may be among those that the halt protects.
            Verdict::Alter { .. } if loses_values && self.target.is_halted(table) => {
                Some("a column was dropped")
            }
            Verdict::Alter { .. } => None,
        };
        if let Some(reason) = reason {
            self.recopy(table, reason);
            if !matches!(verdict, Verdict::Same) {
                self.let_settle(table).await?;
            }
            return Ok(());
        }
        if let Verdict::Alter { fills, .. } = &verdict {
            for (column, text) in self.target.hidden_fills(table, fills).await? {
                mirror.source.set_fill(&column, text);
            }
        }
        let was_gone = mirror.gone.take().is_some();
        let suspicion = Box::pin(self.follow_filter(table, source))
            .await?
            .or(suspicion);
        let before = self.capture_mut().tables.insert(table.to_owned(), mirror);
        if let Some((scope, reason)) = unlogged {
            let until = self.database.mark().await?;
            self.doubt(table, scope, until, reason);
        }
        if let Some(reason) = suspicion
            && self.target.profile(table).await?.can_compare
        {
            let until = self.database.mark().await?;
            self.doubt(table, Scope::Whole, until, reason);
        }
        if may_be_written {
            self.check_for_writes(table).await?;
        }
        if has_lost_cascades {
            self.doubt_descendants(table).await?;
        }
        if was_gone {
            self.target
                .withdraw(table, &[WarningCode::SourceTableMissing])
                .await?;
        }
        if let (Verdict::Alter { renames, fills }, Some(before)) = (verdict, before)
            && let Some(after) = self.mirrors().get(table)
        {
            let alteration = Alteration {
                before: before.source.layout(),
                // The catalog may be ahead of the statements that the mirror has followed.
                layout: after.source.layout(),
                renames,
                fills,
            };
            let may_halt = D::HAS_LOG
                && self.target.refuses_truncates(table)
                && !MirrorName::parse(table).is_member();
            let held_until = if loses_values && may_halt {
                Some(self.database.mark().await?)
            } else {
                None
            };
            self.alter(table, alteration, held_until).await?;
        }
        self.store_text_comparisons(table).await;
        self.watch_activity(table, source).await
    }

    /// Has a table checked that a statement may have changed through a trigger or view. A verification does that within
    /// its budget, however many such statements there are.
    async fn check_for_writes(&mut self, table: &str) -> Result<()> {
        let profile = self.target.profile(table).await?;
        let is_requested =
            (profile.is_faithful || !profile.can_compare) && self.target.request_pass(table);
        if !is_requested && profile.can_compare {
            let until = self.database.mark().await?;
            let reason = "a write in its database was logged as a statement";
            self.doubt(table, Scope::Whole, until, reason);
        }
        Ok(())
    }

    /// Whether a source has lost a column of its table, other than by a rename.
    fn drops_column(&self, table: &str, source: &D::Table, renames: &[(String, String)]) -> bool {
        let live = source.layout().fields;
        let known = self
            .mirrors()
            .get(table)
            .map(|mirror| mirror.source.layout().fields);
        known.unwrap_or_default().iter().any(|column| {
            live.iter().all(|field| field.name() != column.name())
                && renames.iter().all(|(former, _)| former != column.name())
        })
    }

    /// Why a table needs a comparison, if its filter may select other rows than it did.
    async fn follow_filter(
        &mut self,
        table: &str,
        source: &D::Table,
    ) -> Result<Option<&'static str>> {
        if !D::HAS_LOG || !self.target.has_transform(table) {
            return Ok(None);
        }
        let layout = source.layout();
        if self
            .mirrors()
            .get(table)
            .is_none_or(|mirror| mirror.source.layout().filter == layout.filter)
        {
            return Ok(None);
        }
        self.target.note_filter_types(table, &layout).await?;
        Ok(Some(
            "the types, collations or dialect that its filter compares by have changed",
        ))
    }

    /// A table whose source is missing still gets the changes from before that.
    async fn retire(&mut self, table: &str) -> Result<()> {
        let Some(mirror) = self.mirrors().get(table).cloned() else {
            return Ok(());
        };
        if mirror.gone.is_none() {
            let source = mirror.source.layout().source;
            self.target
                .warn(table, missing_source(&source, !Self::is_unread(&mirror)))
                .await?;
            let end = self.database.mark().await?;
            if let Some(mirror) = self.mirror_mut(table) {
                mirror.gone = Some(end);
            }
        }
        if !D::HAS_LOG || mirror.is_copying() || mirror.gone.is_some_and(|end| end <= mirror.next) {
            self.forget(table);
            self.capture_mut().uncopied.remove(table);
        }
        Ok(())
    }
}

/// The warning for a table whose source no longer exists.
#[must_use]
pub fn missing_source(source: &str, is_copied: bool) -> Warning {
    let result = match is_copied {
        true => "this table keeps its rows",
        false => "its copy did not finish, so this table may lack rows or have outdated ones",
    };
    let message =
        format!("{source} was dropped or renamed, or can no longer be mirrored; {result}");
    Warning::new(WarningCode::SourceTableMissing, message)
}
