//! Follows the database's catalog: tables that appear, change or disappear.

use std::collections::BTreeMap;

use tidegate_change::{Result, Warning};

use super::adapt::Adapt;
use super::driver::Driver;
use super::source::{Database, SourceTable, Tracking, Verdict};
use super::target;
use crate::spec::invalid;

impl<D: Database> Driver<'_, D> {
    pub(super) async fn read_catalog(&mut self) -> Result<()> {
        let tables = self.database.read_tables(self.session).await?;
        self.route(&tables);
        for table in Vec::from_iter(self.mirrors().keys().cloned()) {
            let followed = match self.sources.get(&table).cloned() {
                Some(source) => Box::pin(self.follow(&table, source)).await,
                None => self.retire(&table).await,
            };
            if let Err(error) = followed {
                // Its stored definition may be out of date, so the stream cannot be read by it.
                self.forget(&table);
                self.fail(&table, error).await?;
            }
        }
        Ok(())
    }

    fn route(&mut self, tables: &[D::Table]) {
        let names = tables.iter().map(|table| table.layout().source);
        let names = names.chain(self.session.polled_sources()).collect();
        self.session.forget_sources_except(&names);
        let mut routes: BTreeMap<String, Vec<&D::Table>> = BTreeMap::new();
        for source in tables {
            for table in self.session.route(&source.layout().source) {
                routes.entry(table).or_default().push(source);
            }
        }
        self.sources.clear();
        for table in self.session.logged_tables() {
            match routes.get(&table).map(Vec::as_slice) {
                Some([source]) => match self
                    .session
                    .target(&table)
                    .map(|own| (*source).clone().adapt(own))
                {
                    Some(Ok(source)) => drop(self.sources.insert(table, source)),
                    Some(Err(error)) if self.session.is_due(&table) => {
                        self.forget(&table);
                        self.session.fail(&table, &error);
                    }
                    _ => drop(self.forget(&table)),
                },
                Some([first, second, ..]) if self.session.is_due(&table) => {
                    let (first, second) = (first.layout().source, second.layout().source);
                    let error = invalid(format!("{first} and {second} both map to this name")).with_hint(
                        "add {schema} to `name`, or give each its own entry and narrow the pattern, as in public.[a-z]*",
                    );
                    self.forget(&table);
                    self.session.fail(&table, &error);
                }
                // Without a source, nothing is left that could fail.
                None if !self.mirrors().contains_key(&table) => self.session.succeed(&table),
                _ => {}
            }
        }
    }

    async fn follow(&mut self, table: &str, source: D::Table) -> Result<()> {
        let Some(mut mirror) = self.mirrors().get(table).cloned() else {
            return Ok(());
        };
        let (mut verdict, warning) = self.database.follow(&mut mirror, &source).await?;
        if mirror.selection != self.session.selection_of(table) {
            verdict = Verdict::Recopy(
                "the pipeline file selects other columns, or changes its transform".to_owned(),
            );
        }
        let is_altered = matches!(verdict, Verdict::Alter { .. });
        let reason = match verdict {
            Verdict::Same => None,
            Verdict::Recopy(reason) => Some(reason),
            Verdict::Alter { .. } if mirror.copy.is_some() => {
                Some("its columns changed during the copy".to_owned())
            }
            Verdict::Alter { .. } if self.session.transform_of(table).is_some() => {
                Some("the columns that its transform reads changed".to_owned())
            }
            Verdict::Alter { renames, fills } => {
                // If the process ends among the alters, the table is copied again.
                self.forget(table);
                self.session.save().await?;
                let layout = source.layout();
                let altered = target::alter(self.session, table, &layout, &renames, &fills);
                altered.await?.map(str::to_owned)
            }
        };
        if let Some(reason) = reason {
            self.recopy(table, &reason);
            return Ok(());
        }
        mirror.gone = None;
        if is_altered {
            self.goal = self.goal.max(mirror.complete);
        }
        self.capture_mut().tables.insert(table.to_owned(), mirror);
        if is_altered {
            self.session.save().await?;
        }
        if let Some(warning) = warning {
            self.session.warn(Some(table), warning).await?;
        }
        Ok(())
    }

    /// A table whose source is missing still gets the changes from before that.
    async fn retire(&mut self, table: &str) -> Result<()> {
        let Some(mirror) = self.mirrors().get(table).cloned() else {
            return Ok(());
        };
        if mirror.gone.is_none() {
            let message = format!(
                "{} was dropped or renamed, or can no longer be mirrored; this table keeps its rows",
                mirror.source.layout().source
            );
            let warning = Warning::new("SOURCE_TABLE_MISSING", message);
            self.session.warn(Some(table), warning).await?;
            let end = self.database.mark().await?;
            if let Some(mirror) = self.mirror_mut(table) {
                mirror.gone = Some(end);
            }
        }
        if mirror.copy.is_some() || mirror.gone.is_some_and(|end| end <= mirror.next) {
            self.forget(table);
        }
        Ok(())
    }
}
