//! The cells of CSV files at which a table would stop. A query fails there, and names the option that reads them.

use tidegate_change::{Code, Error, Result, Warning, WarningCode};

use super::FileOptions;
use super::options::{NewColumns, UNNAMED_COLUMN};

/// Whether a warning is about a first column that has values, but no name.
pub(super) fn is_unnamed_column(warning: &Warning) -> bool {
    warning.is(WarningCode::ColumnSkipped) && warning.column.is_none()
}

fn failure(warning: &Warning, hint: &str) -> Error {
    let column = warning.column.as_ref().map(|name| format!("column {name}"));
    let parts = [
        warning.position.clone(),
        column,
        Some(warning.cause().to_owned()),
    ];
    let message = Vec::from_iter(parts.into_iter().flatten()).join(": ");
    Error::new(Code::InvalidValue, message).with_hint(hint)
}

/// The error for a column that only the word `NULL` makes a string.
pub(super) fn spelled_null(warning: &Warning) -> Error {
    failure(
        warning,
        "set nullValue => 'NULL', or declare the column as STRING in schemaHints",
    )
}

/// Fails for a warning of the decoder that means a wrong value.
pub(super) fn check(warning: &Warning, options: &FileOptions) -> Result<()> {
    let hint = match warning.column {
        Some(_) if warning.is(WarningCode::NullAsText) => {
            r"set nullValue => '\\N', or nullValue => '' to keep it as text".to_owned()
        }
        None if warning.is(WarningCode::NullAsText) => {
            "set textExport to 'postgres' or 'mysql', or to 'none' to keep the escapes".to_owned()
        }
        None if is_unnamed_column(warning)
            && !options.is_fixed
            && options.new_columns != NewColumns::Ignore =>
        {
            format!("read it with schemaHints => '{UNNAMED_COLUMN} STRING'")
        }
        _ => return Ok(()),
    };
    Err(failure(warning, &hint))
}
