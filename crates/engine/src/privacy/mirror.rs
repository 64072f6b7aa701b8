//! What an erasure needs from the mirror that fills its table.

use std::collections::BTreeSet;

use tidegate_apply::erasure::Selection;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Code, Result, TableSpec, Warning, WarningCode};

use super::Eraser;
use super::report::Receipt;
use crate::embedded::checkpoints::MirrorState;
use crate::embedded::origin::SourceAnchor;
use crate::privacy::erased_keys::share_columns;

/// The most tables that one warning names.
const NAMES_MAX: usize = 20;

impl Eraser {
    /// Names the candidates that have a table's columns, unless the receipt lists them as targets of its source.
    async fn rename_warning(
        &self,
        table: &str,
        mut candidates: BTreeSet<String>,
    ) -> Result<Option<Warning>> {
        if candidates.is_empty() {
            return Ok(None);
        }
        for listed in self.pipelines()?.of_same_source(table)? {
            candidates.remove(&listed.table);
        }
        let erased_spec = Box::pin(self.latest(table)).await?.resolved;
        let mut names = Vec::new();
        for name in candidates {
            let may_match = match Box::pin(self.latest(&name)).await {
                Ok(other) => share_columns(&erased_spec, &other.resolved),
                // An unreadable table cannot be ruled out.
                Err(error) => error.code() != Code::TableNotFound,
            };
            names.extend(may_match.then_some(name));
        }
        if names.is_empty() {
            return Ok(None);
        }
        if names.len() > NAMES_MAX {
            let omitted = names.split_off(NAMES_MAX).len();
            names.push(format!("and {omitted} more with these columns"));
        }
        let message = format!(
            "a source table was renamed, rebuilt or dropped, so these tables may have the rows of {table} under another \
             name: {}; run this command for each one that has the same people",
            names.join(", ")
        );
        Ok(Some(Warning::new(WarningCode::ErasureIncomplete, message)))
    }

    /// Dates the erasure of a mirrored table, so that the changes that the mirror has yet to read count as older.
    /// Warns if the mirror's checkpoint has one of the keys. Returns the anchors of its sources.
    pub(super) async fn consult_mirror(
        &self,
        table: &str,
        spec: &TableSpec,
        names_keys: bool,
        selection: &mut Selection,
        receipt: &mut Receipt,
    ) -> Result<Vec<SourceAnchor>> {
        if spec.source.format != SourceFormat::Postgres {
            return Ok(Vec::new());
        }
        let mirror = match self.mirror_probe {
            Some(probe) => {
                probe(
                    &self.tables.member().state(),
                    self.tables.directory(),
                    table,
                )
                .await?
            }
            None => MirrorState::default(),
        };
        let renamed = Box::pin(self.rename_warning(table, mirror.rename_candidates)).await?;
        receipt.warnings.extend(renamed);
        if mirror.lacks_rows && !names_keys {
            let message = "the mirror is copying this table or has stopped, so more rows that match may still arrive; \
                repeat the erasure when it has caught up";
            receipt
                .warnings
                .push(Warning::new(WarningCode::ErasureIncomplete, message));
        }
        if selection.has_no_hashes() {
            return Ok(Vec::new());
        }
        if mirror.reads_log && mirror.position.is_none() && !selection.blocks {
            let message = "failed to read the position of the database, so only this node's clock identifies the changes \
                that the mirror has yet to read; erase the keys again when it is reachable, or use --block";
            receipt
                .warnings
                .push(Warning::new(WarningCode::ErasureIncomplete, message));
        }
        selection.source_position = mirror.position;
        receipt.source_position = mirror.position;
        receipt.clock = Some(if mirror.time_micros.is_some() {
            "database"
        } else {
            "node"
        });
        let node_time = || self.tables.options.clock.now_ms().saturating_mul(1_000);
        selection.source_time = Some(mirror.time_micros.unwrap_or_else(node_time));

        let keys = selection.key_values()?;
        let values = keys
            .iter()
            .filter_map(|key| key.as_object())
            .flat_map(|key| key.values());
        let mut texts = values.map(|value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        });
        if texts.any(|text| mirror.cursors.contains(&text)) {
            let message = "the mirror's checkpoint has an erased key as the position of a copy, poll or verification; \
                it is replaced when the mirror reads further";
            receipt
                .warnings
                .push(Warning::new(WarningCode::ErasureIncomplete, message));
        }
        Ok(mirror.anchors)
    }
}
