//! Spec checks for SCD type 2 and snapshots.

use std::collections::BTreeSet;

use arrow::datatypes::DataType;

use super::{RESERVED, ResolvedSpec, ScdType, TableLayout, TableMode, TableSpec};
use crate::history::HistoryLayout;
use crate::{Code, Error, HIDDEN_PREFIX, Result, types};

impl TableSpec {
    /// The type of snapshot versions.
    ///
    /// # Errors
    /// `INVALID_SPEC` for an unknown type name.
    pub fn version_type(&self) -> Result<DataType> {
        types::parse_type(self.snapshot_version_type.as_deref().unwrap_or("long"))
            .map_err(|e| e.context(format!("table {}: snapshot_version_type", self.name)))
    }

    pub(super) fn check_snapshots(&self) -> Result<()> {
        if self
            .max_delete_fraction
            .is_some_and(|limit| !(0.0..=1.0).contains(&limit))
        {
            return Err(self.invalid("max_delete_fraction must be between 0 and 1"));
        }
        if self.mode != TableMode::Snapshot {
            return Ok(());
        }
        if !types::is_orderable(&self.version_type()?) {
            return Err(self.invalid("snapshot_version_type must be an orderable type"));
        }
        let excluded = [
            ("sequence_by", self.sequence_by.is_some()),
            (
                "stored_as_scd_type: 0",
                self.stored_as_scd_type == ScdType::Zero,
            ),
            ("apply_as_truncates", self.apply_as_truncates.is_some()),
            ("ignore_null_updates", !self.ignore_null_updates.is_off()),
            ("columns_to_update", self.columns_to_update.is_some()),
        ];
        match excluded.iter().find(|(_, is_set)| *is_set) {
            Some((name, _)) => {
                Err(self.invalid(&format!("{name} cannot be used with mode: snapshot")))
            }
            None => Ok(()),
        }
    }

    pub(super) fn check_history(&self) -> Result<()> {
        let Some(history) = HistoryLayout::of(self) else {
            return Ok(());
        };
        if self.track_history_column_list.is_some()
            && self.track_history_except_column_list.is_some()
        {
            let message = format!(
                "table {}: track_history_column_list cannot be used with track_history_except_column_list",
                self.name
            );
            return Err(Error::new(Code::ColumnsAndExcept, message));
        }
        let named = self.history_columns.as_ref();
        if named.is_some_and(|named| named.start_time.is_some() != named.end_time.is_some()) {
            return Err(
                self.invalid("history_columns: start_time and end_time must be set together")
            );
        }
        if history.times.is_some() && !self.has_derived_sequence() {
            return Err(self
                .invalid("history_columns: start_time and end_time require a CDC format with commit times")
                .with_hint("use start and end, which have the type of the sequence"));
        }
        let mut seen = BTreeSet::new();
        for name in history.names() {
            let lower = name.to_lowercase();
            let is_reserved =
                RESERVED.contains(&lower.as_str()) || lower.starts_with(HIDDEN_PREFIX);
            if name.is_empty() || is_reserved || !seen.insert(lower) {
                return Err(self.invalid(&format!(
                    "history_columns: the name {name:?} is empty, reserved or used twice"
                )));
            }
        }
        Ok(())
    }
}

impl ResolvedSpec {
    /// Checks the history columns against the stored columns and the type of the sequence.
    pub(super) fn check_history_layout(&self, layout: &TableLayout) -> Result<()> {
        let (Some(history), table) = (&layout.history, &self.spec.name) else {
            return Ok(());
        };
        let names: Vec<String> = history.names().map(|name| name.to_lowercase()).collect();
        if let Some(column) = layout
            .columns
            .iter()
            .find(|own| names.contains(&own.name.to_lowercase()))
        {
            let message = format!(
                "table {table}: column {} has the name of a history column",
                column.name
            );
            return Err(Error::new(Code::ReservedColumn, message)
                .with_hint("rename it under source.columns"));
        }
        if let Some(sequence) = &layout.sequence_type {
            history
                .open_end_value(sequence)
                .map_err(|e| e.context(format!("table {table}")))?;
        }
        Ok(())
    }
}
