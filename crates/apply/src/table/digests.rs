//! The digests with which the rows of a snapshot table are stored, so that a later snapshot recognizes unchanged ones.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema};
use tidegate_change::by_name::columns_by_name;
use tidegate_change::row_digest::row_digests;
use tidegate_change::spec::TableMode;
use tidegate_change::{Error, Result, hidden};
use tidegate_merge::snapshot::present;

use super::{TableView, index_seed};

/// The rows to write to a data file: for a snapshot table, with the digests of those that exist in the source.
///
/// # Errors
/// `INTERNAL` if the rows do not match the layout.
pub(crate) fn with_digests(table: &TableView, rows: &RecordBatch) -> Result<RecordBatch> {
    if table.resolved.spec.mode != TableMode::Snapshot {
        return Ok(rows.clone());
    }
    let layout = &table.layout;
    let names = layout
        .key_columns()
        .chain(layout.payload_columns())
        .map(|own| own.name.as_str());
    let stored = columns_by_name(rows);
    let columns = names.filter_map(|name| Some((name, *stored.get(name)?)));
    let digests = row_digests(
        columns,
        rows.num_rows(),
        index_seed(&table.snapshot.metadata.id),
    )?;
    let digests = digests.into_iter().map(u64::cast_signed).collect();
    let digests: ArrayRef = Arc::new(Int64Array::new(
        digests,
        Some(present(layout, rows)?.into()),
    ));
    let fields = [
        rows.schema_ref().fields().to_vec(),
        vec![Arc::new(digest_field())],
    ]
    .concat();
    RecordBatch::try_new(
        Arc::new(Schema::new(fields)),
        [rows.columns(), &[digests]].concat(),
    )
    .map_err(|e| Error::internal("failed to add row digests").with_source(e))
}

pub(crate) fn digest_field() -> Field {
    Field::new(hidden::DIGEST, DataType::Int64, true)
}
