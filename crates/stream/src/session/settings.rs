//! Applies an edited pipeline file to the existing tables of a mirror, without waiting for their next batch.

use std::collections::BTreeSet;
use std::time::Duration;

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::spec::alter::alter;
use tidegate_change::{Result, Warning, WarningCode};

use super::Session;
use super::stops::table_failure;
use crate::checkpoint::StateKind;
use crate::host::backoff;
use crate::run::{Event, Failure};
use crate::spec::changed_fields;

/// The tables whose settings have not been compared with the pipeline file yet.
#[derive(Debug, Default)]
pub(super) struct PendingSettings {
    pub(super) tables: BTreeSet<String>,
    /// The number of consecutive attempts in which a table failed.
    failures: u32,
    retry_at: Duration,
}

impl Session {
    /// Alters each table whose settings differ from the file, or records why that table cannot be altered.
    pub(super) async fn apply_settings(&mut self) -> Result<()> {
        if !self.has_listing() || self.host.elapsed() < self.pending_settings.retry_at {
            return Ok(());
        }
        let mut has_failed = false;
        for table in std::mem::take(&mut self.pending_settings.tables) {
            if !self.may_differ_from_file(&table) {
                self.set_settings_error(&table, None);
                continue;
            }
            // A copy applies the settings itself, and may replace a table that cannot be altered.
            if self.checkpoint.state_of(&table) == Some(StateKind::Copying) {
                self.pending_settings.tables.insert(table);
                continue;
            }
            match self.apply_settings_to(&table).await {
                Ok(()) => self.set_settings_error(&table, None),
                Err(error) if error.code().is_interruption() => {
                    return Err(error);
                }
                // A table without a source has nothing left to stop.
                Err(error) if self.checkpoint.state_of(&table) == Some(StateKind::Retired) => {
                    let message =
                        format!("the table is retired, and keeps its settings and values: {error}");
                    self.warn(
                        Some(&table),
                        Warning::new(WarningCode::UnusedSetting, message),
                    )
                    .await?;
                }
                Err(error) => {
                    self.set_settings_error(&table, Some(table_failure(&table, &error)));
                    self.pending_settings.tables.insert(table);
                    has_failed = true;
                }
            }
        }
        if has_failed {
            let pending = &mut self.pending_settings;
            pending.failures = pending.failures.saturating_add(1);
            pending.retry_at = self.host.elapsed() + backoff(pending.failures);
        }
        Ok(())
    }

    async fn apply_settings_to(&mut self, table: &str) -> Result<()> {
        let sink = self.host.sink.clone();
        let before = sink.resolved(table).await?;
        let applied = self.progress(table).settings;
        match self
            .target(table)
            .filter(|target| applied == Some(target.digest()))
        {
            Some(target) if target.restoring(&before)? == before.spec => return Ok(()),
            Some(target) => {
                sink.alter(table, &|stored| target.restoring(stored))
                    .await?;
            }
            None => self.ensure_table(table, &[]).await?,
        }
        let changed = changed_fields(&before.spec, &sink.resolved(table).await?.spec);
        if !changed.is_empty() {
            let text = format!(
                "table {table}: set {} as in the pipeline file",
                changed.join(", ")
            );
            self.notify(Event::Progress(&text));
        }
        self.reread(table).await
    }

    /// Fails if a table cannot take the edited settings, before a copy is read for a commit that would reject them.
    pub fn check_edited_settings(&self, stored: &ResolvedSpec) -> Result<()> {
        let table = &stored.spec.name;
        let applied = self
            .checkpoint
            .tables
            .get(table)
            .and_then(|progress| progress.settings);
        let Some(target) = self
            .target(table)
            .filter(|target| applied.is_some_and(|applied| applied != target.digest()))
        else {
            return Ok(());
        };
        let spec = target.altering(stored, &[])?;
        alter(stored, spec.clone())
            .map(drop)
            .map_err(|error| self.spec.source.explain_alter(error, stored, &spec))
    }

    /// A table to which this pipeline has never applied settings is left to its first batch, which checks its writer.
    fn may_differ_from_file(&self, table: &str) -> bool {
        let applied = self
            .checkpoint
            .tables
            .get(table)
            .and_then(|progress| progress.settings);
        self.stored.contains_key(table)
            && applied
                .zip(self.target(table))
                .is_some_and(|(applied, target)| {
                    applied != target.digest() || target.can_be_overridden()
                })
    }

    pub(super) fn set_settings_error(&mut self, table: &str, failure: Option<Failure>) {
        let progress = self.checkpoint.tables.get(table);
        if progress.is_none_or(|progress| progress.settings_error == failure) {
            return;
        }
        if let Some(failure) = &failure {
            self.notify(Event::Failed(failure));
        }
        self.progress(table).settings_error = failure;
        self.observations.changed.insert(table.to_owned());
        self.stops_mut().show_failure(table);
    }
}
