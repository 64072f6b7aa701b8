//! Keeps the schema changes of a source table that has no target yet, and delivers them with its first rows.
//!
//! Those rows may be older than the changes, which travel in another topic or file.

use tidegate_apply::{SourceFile, SourceInput};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_decode::routing::altered_table;
use tidegate_decode::{FileFormat, compact_ddl};

use super::Session;
use crate::staging::source_file;

/// The records are saved with every checkpoint, so they stay few.
const BYTES_MAX: usize = 64 << 10;

impl Session {
    /// Whether `source` stands for the schema changes of a selected table that has sent no rows.
    pub fn is_early_ddl(&self, source: &str) -> bool {
        altered_table(source).is_some_and(|table| {
            !table.ends_with('*')
                && !self.checkpoint.sources.contains(table)
                && !self.spec.targets(table).is_empty()
        })
    }

    /// Keeps the lines of such a source that change columns or rows.
    pub async fn hold_ddl(&mut self, source: &str, lines: &[u8]) -> Result<()> {
        let Some(table) = altered_table(source) else {
            return Ok(());
        };
        let mut hidden = Vec::new();
        for target in self.spec.targets(table) {
            let mut settings = target.settings()?;
            target.layers.add_hiding(&mut settings, None);
            hidden.push(ResolvedSpec::declared(settings).hidden());
            if self.stored(&target.name).is_some() {
                hidden.push(self.host.sink.resolved(&target.name).await?.hidden());
            }
        }
        let is_hidden = |name: &str| hidden.iter().any(|columns| columns.get(name).is_some());
        for line in String::from_utf8_lossy(lines).lines() {
            let held = &mut self.checkpoint.early_ddl;
            let Some(record) = compact_ddl(line, held.contains_key(table), is_hidden) else {
                continue;
            };
            if held.get(table).is_some_and(|own| own.contains(&record)) {
                continue;
            }
            if held.values().flatten().map(String::len).sum::<usize>() + record.len() <= BYTES_MAX {
                held.entry(table.to_owned()).or_default().push(record);
                continue;
            }
            let message = "too many schema changes of tables without rows are waiting, so one was skipped; if older \
                           rows of that table arrive, snapshot it again";
            self.warn(
                None,
                Warning::new(WarningCode::DdlNotApplied, message).at(table),
            )
            .await?;
        }
        Ok(())
    }

    /// The held records of a target's source tables.
    pub(super) fn held_ddl(&self, table: &str) -> Vec<SourceFile> {
        let sources = self.checkpoint.tables.get(table).map(|own| &own.sources);
        let file = |source: &String| {
            let lines = self.checkpoint.early_ddl.get(source)?.join("\n") + "\n";
            Some(source_file(
                &format!("schema changes of {source}"),
                SourceInput::Bytes(lines.into()),
                Some(FileFormat::JsonLines),
            ))
        };
        sources.into_iter().flatten().filter_map(file).collect()
    }

    /// Forgets the records that all their targets have committed.
    pub(super) fn release_ddl(&mut self) {
        let checkpoint = &mut self.checkpoint;
        checkpoint.early_ddl.retain(|source, _| {
            let targets = checkpoint.tables.values();
            let mut targets = targets.filter(|own| own.sources.contains(source));
            !checkpoint.sources.contains(source) || targets.any(|own| own.batch == 0)
        });
    }
}
