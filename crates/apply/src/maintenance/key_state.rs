//! The stored state of keys, for `explain` and row filters.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{Field, Schema};
use serde::Serialize;
use serde_json::{Map, Value};
use tidegate_change::spec::TableLayout;
use tidegate_change::{CanonicalKeys, Code, Error, HIDDEN_PREFIX, Result, hidden, json};
use tidegate_delta::schema::conform;
use tidegate_index::Location;
use tidegate_merge::StoredRef;
use tidegate_query::keyed::key_rows;

use crate::maintenance::verify::{VerifyWork, view};
use crate::merge::lookup::need::Need;

/// What one version of a table stores for a key.
#[derive(Clone, Debug, Serialize)]
pub struct KeyState {
    /// `row`, `tombstone` or `absent`.
    pub state: &'static str,
    /// The sequence of the row or of the delete.
    pub sequence: Value,
    /// The row's visible columns.
    pub row: Option<Map<String, Value>>,
    /// The data file that holds the row.
    pub file: Option<String>,
}

impl KeyState {
    /// Whether nothing wrote the key since `earlier`. Moving the row or adding a column is not a write.
    #[must_use]
    pub fn continues(&self, earlier: &Self) -> bool {
        let before = |name: &String| earlier.row.as_ref()?.get(name);
        self.state == earlier.state
            && self.sequence == earlier.sequence
            && self
                .row
                .iter()
                .flatten()
                .all(|(name, value)| before(name).unwrap_or(&Value::Null) == value)
    }
}

/// Looks a key up in the index of the version that `work` specifies.
///
/// # Errors
/// `INVALID_ARGUMENT` if `key` is not a key of the table; storage errors.
pub async fn key_state(work: &VerifyWork, key: &Value) -> Result<KeyState> {
    let absent = KeyState {
        state: "absent",
        sequence: Value::Null,
        row: None,
        file: None,
    };
    if work.resolved.spec.keys.is_empty() {
        return Err(Error::new(Code::InvalidArgument, "the table has no key"));
    }
    // The first batch may not have inferred the key's type yet.
    let is_known = |name: &String| {
        work.resolved
            .columns
            .iter()
            .any(|own| own.column.name == *name)
    };
    if !work.resolved.spec.keys.iter().all(is_known) {
        return Ok(absent);
    }
    let table = view(work)?;
    let found =
        crate::merge::lookup::find(&table, &key_columns(&table.layout, key)?, Need::All).await?;
    Ok(match found.refs.first() {
        Some(StoredRef::Row(row)) => {
            let mut values = values_of(&found.rows, *row)?;
            let sequence = values.remove(hidden::SEQUENCE).unwrap_or_default();
            values.retain(|name, _| !name.starts_with(HIDDEN_PREFIX));
            KeyState {
                state: "row",
                sequence,
                row: Some(values),
                file: found.row_of(0).map(|(path, _)| path.to_string()),
            }
        }
        Some(StoredRef::Tombstone(row)) => KeyState {
            state: "tombstone",
            sequence: values_of(&found.tombstones, *row)?
                .remove(hidden::SEQUENCE)
                .unwrap_or_default(),
            ..absent
        },
        _ => absent,
    })
}

/// Whether the index of a version has a row for each of these keys, whose columns are in the table's order.
///
/// # Errors
/// `CORRUPT` if a column does not fit the key's type, or a storage failure.
pub async fn has_rows(work: &VerifyWork, keys: &[ArrayRef]) -> Result<Vec<bool>> {
    let table = view(work)?;
    let keys = keys
        .iter()
        .zip(table.layout.key_columns())
        .map(|(values, key)| conform(values, &key.data_type));
    let keys = keys.collect::<Result<Vec<_>>>()?;
    let located = table
        .locate(
            &keys,
            &CanonicalKeys::encode(&keys)?.index_hashes(table.index.seed()),
        )
        .await?;
    Ok(located
        .locations
        .iter()
        .map(|own| matches!(own, Location::Live { .. }))
        .collect())
}

fn values_of(rows: &RecordBatch, row: u32) -> Result<Map<String, Value>> {
    let columns = rows.schema_ref().fields().iter().zip(rows.columns());
    columns
        .filter(|(field, _)| {
            field.name() == hidden::SEQUENCE || !field.name().starts_with(HIDDEN_PREFIX)
        })
        .map(|(field, values)| Ok((field.name().clone(), json::value_at(values, row as usize)?)))
        .collect()
}

/// Accepts an object by column name, an array in key order, or the bare value of a single-column key.
pub(super) fn key_columns(layout: &TableLayout, key: &Value) -> Result<Vec<ArrayRef>> {
    let fields = layout
        .key_columns()
        .map(|own| Field::new(&own.name, own.data_type.clone(), true));
    let columns = Arc::new(Schema::new(Vec::from_iter(fields)));
    Ok(key_rows(&columns, std::slice::from_ref(key))?
        .columns()
        .to_vec())
}
