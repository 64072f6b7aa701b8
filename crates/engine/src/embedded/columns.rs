//! Turns a change to one column into a table's new spec.

use serde_json::json;
use tidegate_change::spec::{ColumnSpec, ResolvedSpec};
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_rpc::v1::ColumnChange;
use tidegate_rpc::v1::column_change::Change;

/// The stored spec with one column changed.
///
/// # Errors
/// `UNKNOWN_COLUMN`, `INVALID_ALTER`, or `INVALID_ARGUMENT` without a change.
pub fn with_column_change(
    stored: &ResolvedSpec,
    ColumnChange { name, change }: &ColumnChange,
) -> Result<TableSpec> {
    match change {
        Some(Change::RenameTo(to)) => stored.changing(name, Some(to)),
        Some(Change::Drop(true)) => stored.changing(name, None),
        Some(Change::AddType(_)) if stored.find_column(name).is_some() => {
            let message = format!("table {}: column {name} already exists", stored.spec.name);
            Err(Error::new(Code::InvalidAlter, message))
        }
        Some(Change::AddType(type_name)) => {
            let column = serde_json::from_value(json!({"name": name, "type": type_name}));
            let column =
                column.map_err(|e| Error::internal("failed to declare a column").with_source(e))?;
            Ok(stored.declaring(column))
        }
        Some(Change::SetDefault(text)) => {
            let column = stored.require_column(name)?;
            let parsed = serde_json::from_str(text)
                .ok()
                .filter(|_| column.type_name != "string");
            Ok(stored.declaring(ColumnSpec {
                default: Some(parsed.unwrap_or_else(|| json!(text))),
                ..column.clone()
            }))
        }
        Some(Change::Drop(false)) | None => Err(Error::new(
            Code::InvalidArgument,
            "column: expected a change",
        )),
    }
}
