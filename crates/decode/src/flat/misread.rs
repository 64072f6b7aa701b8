//! Finds the CSV cells that the spec's settings would misread: a database's `\N`, and values under an empty name.

use arrow::datatypes::DataType;
use tidegate_change::spec::TextExport;
use tidegate_change::{Warning, WarningCode};

use super::layout::CsvLayout;
use crate::plan::DecodePlan;
use crate::syntax::csv::CsvCell;
use crate::syntax::escapes::NULL;

/// What the records of a chunk are searched for. Each warning is raised once.
#[derive(Debug)]
pub(super) struct MisreadCells {
    /// The positions in which `\N` shows that a setting is missing.
    null_positions: Vec<usize>,
    export: Option<TextExport>,
    has_unnamed_first: bool,
}

impl MisreadCells {
    /// `by_column` has the position of each column of the plan, and `export` is what the chunk looks like.
    pub(super) fn new(
        plan: &DecodePlan,
        (header, bytes): (&CsvLayout, &[u8]),
        by_column: &[Option<usize>],
        export: Option<TextExport>,
    ) -> Self {
        let lacks_setting = export.is_some()
            || (plan.change.source.text_export.is_none() && !header.has_null_value());
        let mut null_positions = Vec::new();
        if lacks_setting && memchr::memmem::find(bytes, NULL.as_bytes()).is_some() {
            // Without an export's escapes, the other types reject it as an invalid value.
            let columns = plan.columns.iter().zip(by_column);
            let columns = columns
                .filter(|(column, _)| export.is_some() || column.data_type == DataType::Utf8);
            null_positions.extend(columns.filter_map(|(_, position)| *position));
        }
        Self {
            null_positions,
            export,
            has_unnamed_first: header.names.first().is_some_and(String::is_empty)
                && !plan.renames.contains_key(""),
        }
    }

    pub(super) fn check(&mut self, cells: &[CsvCell<'_>]) -> Option<Warning> {
        let is_null = |position: &usize| {
            let cell = cells.get(*position);
            cell.is_some_and(|cell| !cell.quoted && cell.text == NULL)
        };
        if self.null_positions.iter().any(is_null) {
            self.null_positions.clear();
            return Some(Warning::new(WarningCode::NullAsText, self.null_message()));
        }

        let first = cells.first().filter(|_| self.has_unnamed_first)?;
        let text = first.text.trim();
        // pandas and R write row numbers under an empty name.
        if text.is_empty() || text.parse::<i64>().is_ok() {
            return None;
        }
        self.has_unnamed_first = false;
        let message = r#"the first column has no name, and its values are not row numbers; name it with source.columns: {"": NAME}"#;
        Some(Warning::new(WarningCode::ColumnSkipped, message))
    }

    fn null_message(&self) -> String {
        match self.export {
            Some(export) => format!(
                "the file is a database's text export, whose backslash escapes would be stored as text; set \
                 `source.text_export: {}`",
                export.as_str()
            ),
            None => format!("{NULL} would be stored as text; set `source.null_value: '{NULL}'`"),
        }
    }
}
