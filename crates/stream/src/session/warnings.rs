//! Lasting warnings that a pipeline raises outside a batch.

use std::fs::File;
use std::io::{BufRead, BufReader};

use std::collections::BTreeSet;
use tidegate_apply::{SourceFile, SourceInput};
use tidegate_decode::FileFormat;

use tidegate_change::{Result, Warning, WarningCode, spelling};
use tidegate_cluster::metadata::TableStatus;

use super::Session;
use crate::checkpoint::TableProgress;
use crate::host::blocking;
use crate::run::Event;

impl Session {
    /// Keeps a warning with a table, or with the pipeline if it has no table or the table does not exist yet.
    pub async fn warn(&mut self, table: Option<&str>, mut warning: Warning) -> Result<()> {
        if let Some(table) = table {
            let is_writable = self
                .stored(table)
                .is_some_and(|state| state.status == TableStatus::Active);
            if is_writable {
                self.notify(Event::Warned(&format!("table {table}: {warning}")));
                return Box::pin(self.host.sink.tables().warn(table, &warning)).await;
            }
            warning.message = format!("table {table}: {}", warning.message);
        }
        self.record(&warning);
        // Progress since the last save may not be committed yet, so only the warning is added.
        let mut checkpoint = self.saved.clone();
        checkpoint.warnings = self.checkpoint.warnings.clone();
        self.store(checkpoint).await
    }

    /// Fails if the warning stops the table, and otherwise keeps it with the table.
    pub async fn stop_or_warn(&mut self, table: &str, warning: Warning) -> Result<()> {
        if self
            .stops()
            .check(table, std::slice::from_ref(&warning))
            .await?
        {
            self.warn(Some(table), warning).await?;
        }
        Ok(())
    }

    /// Stops a table whose transform would drop a tombstone that must delete one of its rows.
    pub(super) async fn check_tombstones(
        &mut self,
        table: &str,
        delivery: &mut super::commit::Delivery,
    ) -> Result<()> {
        if self.transform_of(table).is_none() {
            return Ok(());
        }
        let mut of_topics = delivery.files.clone();
        of_topics.retain(|own| own.format == Some(FileFormat::Records));
        // Such records skip the transform, which may change their keys.
        for source in delivery.files.iter_mut().filter(|_| delivery.is_all_null) {
            source.input = SourceInput::Bytes(Default::default());
        }
        for source in of_topics {
            let name = source.name.clone();
            if !blocking(move || has_tombstone(&source)).await? {
                continue;
            }
            if !self.host.sink.latest(table).await?.1.follows_changes() {
                break;
            }
            let cause = "a transform cannot apply a tombstone, so its row would remain";
            let remedy =
                "remove the transform, or send deletes as rows that `apply_as_deletes` selects";
            let warning = Warning::new(WarningCode::TombstoneSkipped, cause)
                .with_remedy(remedy)
                .at(name);
            return self.stop_or_warn(table, warning).await;
        }
        Ok(())
    }

    /// Warns the existing tables that a topic's name suggests, while its tombstones wait for its first change.
    pub async fn warn_of_waiting(&mut self, topic: &str, place: &str) -> Result<()> {
        for target in self.spec.targets(topic) {
            if self.stored(&target.name).is_some() {
                let message = format!(
                    "topic {topic} has tombstones but no change that names their table, so deleted rows may remain; they are applied with its first change"
                );
                let warning = Warning::new(WarningCode::TombstoneSkipped, message).at(place);
                self.warn(Some(&target.name), warning).await?;
            }
        }
        Ok(())
    }

    pub(super) fn record(&mut self, warning: &Warning) {
        if self.checkpoint.warnings.record(warning, self.host.now_ms()) {
            let text = format!("pipeline {}: {warning}", self.spec.name());
            self.notify(Event::Warned(&text));
        }
    }

    fn warn_of_boolean_name(&self) {
        if let Some(setting) = self.spec.boolean_name {
            self.notify(Event::Warned(&format!(
                "pipeline {}: warning: YAML reads a name in {setting} as a boolean, so it becomes `true` or `false`; quote names such as 'y' or 'no'",
                self.spec.name()
            )));
        }
    }

    /// Warns once about each `match` that selects none of the source's tables, until it selects one.
    pub(super) fn check_matches(&mut self) {
        let checkpoint = &self.checkpoint;
        let count = Some(checkpoint.sources.len());
        let is_behind = |table: &TableProgress| table.lag.pending > 0 && table.error.is_none();
        if self.matched_sources == count
            || (checkpoint.sources.is_empty() && !self.matches_no_listed_table())
            || checkpoint.tables.values().any(is_behind)
        {
            return;
        }
        if self.matched_sources.is_none() {
            self.warn_of_boolean_name();
        }
        self.matched_sources = count;
        // An entry for an excluded table is not misspelled.
        let listed = self
            .observations
            .listings()
            .flat_map(|listing| &listing.names);
        let excluded = listed.filter(|source| self.spec.exclusion(source).is_some());
        let sources = excluded.chain(checkpoint.sources.iter()).cloned().collect();
        let now: BTreeSet<String> = self.spec.unmatched(&sources).collect();
        let before = std::mem::replace(&mut self.checkpoint.unmatched, now.clone());
        for pattern in before.difference(&now) {
            let start = unmatched(pattern).message;
            self.checkpoint
                .warnings
                .withdraw_if(|own| own.message.starts_with(&start));
        }
        for pattern in now.difference(&before) {
            let mut warning = unmatched(pattern);
            let sources = self.checkpoint.sources.iter().map(String::as_str);
            if let Some(nearest) = spelling::nearest(pattern, sources) {
                warning
                    .message
                    .push_str(&format!("; did you mean {nearest:?}?"));
            }
            self.record(&warning);
        }
    }

    /// Whether a database has tables, and no entry matches any. A mirror's checkpoint has only the selected sources.
    fn matches_no_listed_table(&self) -> bool {
        let listings = self.observations.listings();
        let mut listed = listings.flat_map(|listing| &listing.names).peekable();
        listed.peek().is_some()
            && listed.all(|source| self.spec.matching_targets(source).is_empty())
    }
}

fn unmatched(pattern: &str) -> Warning {
    let message = format!(
        "`match: {pattern}` selects none of the source's tables; `tidegate pipeline discover` lists them"
    );
    Warning::new(WarningCode::UnmatchedRule, message)
}

/// Whether the lines of a partition's records have one without a value.
fn has_tombstone(source: &SourceFile) -> Result<bool> {
    let failed = |e| tidegate_change::Error::io(&source.name, e);
    let lines: Box<dyn BufRead> = match &source.input {
        SourceInput::Bytes(bytes) => Box::new(&bytes[..]),
        SourceInput::Path(path) => Box::new(BufReader::new(File::open(path).map_err(failed)?)),
        SourceInput::Shared(_) | SourceInput::Rows(_) | SourceInput::Object(_) => return Ok(false),
    };
    for line in lines.split(b'\n') {
        if line.map_err(failed)?.ends_with(b",\"value\":null}") {
            return Ok(true);
        }
    }
    Ok(false)
}
