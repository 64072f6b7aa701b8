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
    /// The positions in which `\N` shows that a setting is missing, with the names of their columns.
    null_positions: Vec<(usize, String)>,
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
            null_positions.extend(
                columns.filter_map(|(column, position)| Some(((*position)?, column.name.clone()))),
            );
        }
        Self {
            null_positions,
            export,
            has_unnamed_first: header.names.first().is_some_and(String::is_empty)
                && !plan.renames.contains_key(""),
        }
    }

    /// Returns one warning for each column in which the record is the first to be misread.
    pub(super) fn check(&mut self, cells: &[CsvCell<'_>]) -> Vec<Warning> {
        let is_null = |(position, _): &mut (usize, String)| {
            let cell = cells.get(*position);
            cell.is_some_and(|cell| !cell.quoted && cell.text == NULL)
        };
        let mut warnings = Vec::new();
        for (_, column) in self.null_positions.extract_if(.., is_null) {
            warnings.push(null_as_text(self.export, column));
        }

        let first = cells.first().filter(|_| self.has_unnamed_first);
        // pandas and R write row numbers under an empty name.
        let is_data = |text: &str| !text.is_empty() && text.parse::<i64>().is_err();
        if first.is_some_and(|cell| is_data(cell.text.trim())) {
            self.has_unnamed_first = false;
            let cause = "the first column has no name, and its values are not row numbers";
            let warning = Warning::new(WarningCode::ColumnSkipped, cause);
            warnings.push(warning.with_remedy(r#"name it with source.columns: {"": NAME}"#));
        }
        warnings
    }
}

/// An export's escapes concern the whole file, whereas `\N` alone may be a real value of one column.
fn null_as_text(export: Option<TextExport>, column: String) -> Warning {
    let warning = |cause: &str| Warning::new(WarningCode::NullAsText, cause);
    match export {
        Some(export) => warning(
            "the file is a database's text export, whose backslash escapes would be stored as text",
        )
        .with_remedy(format!("set `source.text_export: {}`", export.as_str())),
        None => warning(&format!("{NULL} would be stored as text"))
            .with_remedy(format!("set `source.null_value: '{NULL}'`"))
            .in_column(column),
    }
}
