//! Follows the database's catalog: tables that appear, change or disappear.

use std::collections::BTreeMap;

use tidegate_change::{Result, Warning};
use tidegate_postgres::{Table, Verdict, compare, mark, table_warnings};

use super::driver::Driver;
use super::target;
use crate::spec::invalid;

impl Driver<'_> {
    pub(super) async fn read_catalog(&mut self) -> Result<()> {
        let (connection, capture) = (&mut self.connection, &mut self.session.checkpoint.postgres);
        capture.retention = Some(capture.slot.check(connection, capture.needed()).await?);
        let (tables, _) = super::select(connection, &self.session.spec, &capture.slot).await?;
        let (tables, skipped): (Vec<_>, Vec<_>) = tables.into_iter().partition(Table::is_logged);
        let oids: Vec<u32> = tables.iter().map(|table| table.shape.oid).collect();
        capture.slot.unpublish_others(connection, &oids).await?;
        let oids = skipped.iter().map(|table| table.shape.oid).collect();
        let reported = std::mem::replace(&mut capture.skipped, oids);
        let new = skipped.iter().filter(|t| !reported.contains(&t.shape.oid));
        for warning in new.flat_map(table_warnings) {
            self.session.warn(None, warning).await?;
        }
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

    fn route(&mut self, tables: &[Table]) {
        let names = tables.iter().map(|table| table.shape.source());
        self.session.forget_sources_except(&names.collect());
        let mut routes: BTreeMap<String, Vec<&Table>> = BTreeMap::new();
        for source in tables {
            for table in self.session.route(&source.shape.source()) {
                routes.entry(table).or_default().push(source);
            }
        }
        self.sources.clear();
        for table in self.session.tables() {
            match routes.get(&table).map(Vec::as_slice) {
                Some([source]) => drop(self.sources.insert(table, (*source).clone())),
                Some([first, second, ..]) if self.session.is_due(&table) => {
                    let (first, second) = (first.shape.source(), second.shape.source());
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

    async fn follow(&mut self, table: &str, source: Table) -> Result<()> {
        let selection = self.session.selection_of(table);
        let Some(mirror) = self.session.checkpoint.postgres.tables.get_mut(table) else {
            return Ok(());
        };
        let mut verdict = compare(&mirror.shape, mirror.former.as_ref(), &source);
        let partitions = source.shape.partitions_since(&mirror.shape);
        if !partitions.is_empty() {
            let (new, known) = (mirror.new_partitions.get_or_insert_default(), &mirror.shape);
            if !new.admit(&mut self.connection, known, &partitions).await? {
                let reason = "a new partition was truncated, or attached with rows";
                verdict = Verdict::Recopy(reason.to_owned());
            }
        }
        if mirror.selection != selection {
            verdict = Verdict::Recopy("the pipeline file selects other columns".to_owned());
        }
        match verdict {
            Verdict::Same => {}
            Verdict::Recopy(reason) => self.recopy(table, &reason),
            Verdict::Alter { .. } if mirror.copy.is_some() => {
                self.recopy(table, "its columns changed during the copy");
            }
            Verdict::Alter {
                renames,
                fills,
                mut former,
            } => {
                // If the process ends among the alters, the table is copied again.
                let mirror = self.forget(table);
                self.session.save().await?;
                former.until = mark(&mut self.connection).await?;
                if let Some(reason) =
                    target::alter(self.session, table, &source, &renames, &fills).await?
                {
                    self.recopy(table, reason);
                } else if let Some(mut mirror) = mirror {
                    (mirror.shape, mirror.former) = (source.shape.clone(), Some(former));
                    let mirrors = &mut self.session.checkpoint.postgres.tables;
                    mirrors.insert(table.to_owned(), mirror);
                    self.session.save().await?;
                }
            }
        }
        let Some(mirror) = self.mirror_mut(table) else {
            return Ok(());
        };
        (mirror.shape, mirror.gone) = (source.shape.clone(), None);
        // The statistics start from zero after a crash.
        mirror.modifications = mirror.modifications.min(Some(source.modifications));
        let is_exceeded = |count: &mut u64| *count < source.modifications;
        if mirror.modifications.take_if(is_exceeded).is_some() {
            let message = format!(
                "rows of the source were updated or deleted, which is not mirrored without a replica identity; {}",
                source.identity_fix
            );
            let warning = Warning::new("CHANGES_NOT_MIRRORED", message);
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
                mirror.shape.source()
            );
            let warning = Warning::new("SOURCE_TABLE_MISSING", message);
            self.session.warn(Some(table), warning).await?;
            let end = mark(&mut self.connection).await?;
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
