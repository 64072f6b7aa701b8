//! Turns a change feed into the events of a target table.

use std::path::Path;
use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, RecordBatch, StringArray};
use arrow::compute::{filter_record_batch, not};
use arrow::datatypes::Schema;
use arrow::error::ArrowError;
use futures::TryStreamExt;
use tidegate_change::spec::TableMode;
use tidegate_change::temp_rows::TempRowsWriter;
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_delta::cdc::CHANGE_TYPE;
use tidegate_delta::feed::{COMMIT_TIMESTAMP, COMMIT_VERSION};
use tidegate_query::Rows;
use tidegate_stream::staging::{StagedRows, failed};

use crate::duplicates::Balance;
use crate::origin::Origin;

/// The change types that remove a row.
pub(crate) const REMOVALS: [&str; 2] = ["delete", "update_preimage"];

/// Drops the feed's columns, except those that a flat table keeps by renaming them.
pub(crate) fn without_feed_columns(rows: Rows, spec: &TableSpec) -> Result<Rows> {
    let is_kept = |name: &String| {
        ![CHANGE_TYPE, COMMIT_VERSION, COMMIT_TIMESTAMP].contains(&name.as_str())
            || spec.source.columns.contains_key(name)
    };
    let names: Vec<_> = rows
        .schema()
        .fields()
        .iter()
        .map(|field| field.name().clone())
        .filter(is_kept)
        .collect();
    rows.select(&names)
}

/// Fails at the first change that a flat table would mistake for an insert.
pub(crate) fn inserts_only(rows: Rows) -> Rows {
    let schema = Arc::clone(rows.schema());
    let checked = rows.into_stream().and_then(|batch| async move {
        if has_type(&batch, &["insert"])?.false_count() == 0 {
            return Ok(batch);
        }
        Err(Error::new(
            Code::AppendOnly,
            "expected only inserts with format flat, found an update or delete",
        )
        .with_hint(
            "use format delta, or keep the operation with source.columns: {_change_type: NAME}",
        ))
    });
    Rows::new(schema, checked)
}

/// Stages at most one event for each key and version. `last` is the last version in `rows`.
///
/// A delete or pre-image is dropped if its key still has a row after its version. A pre-image that remains belongs
/// to a key change, and becomes a delete.
pub(crate) async fn stage_net(
    mut rows: Rows,
    spec: &TableSpec,
    (origin, last): (&Origin, u64),
    directory: &Path,
) -> Result<StagedRows> {
    let schema = Arc::clone(rows.schema());
    let keys = key_columns(&schema, spec)?;
    let is_key = |name: &String| keys.iter().any(|key| schema.field(*key).name() == name);
    let is_unique =
        keys.len() < spec.keys.len() || (!origin.keys.is_empty() && origin.keys.iter().all(is_key));
    let mut balance = Balance::new(Arc::clone(&schema), keys, directory);
    let mut staged = StagedRows::create(&schema, directory)?;
    let mut removals = TempRowsWriter::unnamed(directory);
    while let Some(batch) = rows.next_batch().await? {
        let is_removal = has_type(&batch, &REMOVALS)?;
        let removed = filter_record_batch(&batch, &is_removal).map_err(failed)?;
        removals.write(&removed)?;
        let upserts = not(&is_removal)
            .and_then(|mask| filter_record_batch(&batch, &mask))
            .map_err(failed)?;
        balance.count(&removed, true).map_err(failed)?;
        balance.count(&upserts, false).map_err(failed)?;
        staged.write(&upserts)?;
    }
    let removals = removals.into_reader()?;
    if !is_unique {
        balance.find_remaining(origin, last).await?;
    }
    let verdict = balance.decide()?;
    balance
        .stage_survivors(&verdict, (origin, last), &mut staged)
        .await?;
    let mut start = 0;
    for batch in removals {
        let batch = batch?;
        let are_gone = verdict.are_gone.slice(start, batch.num_rows());
        start += batch.num_rows();
        let deleted = deletes(&batch, &are_gone.into()).map_err(failed)?;
        if deleted.num_rows() > 0 {
            check_orders_deletes(spec)?;
        }
        staged.write(&deleted)?;
    }
    Ok(staged)
}

/// A delete in a feed repeats its row's values. Ordered by those alone, it ties with the row and loses (R-T1).
fn check_orders_deletes(spec: &TableSpec) -> Result<()> {
    let Some(sequence) = spec
        .sequence_by
        .as_ref()
        .filter(|_| spec.mode == TableMode::Cdc)
    else {
        return Ok(());
    };
    let mut metadata = spec.source.metadata_columns.iter();
    if metadata.any(|(field, name)| field.starts_with("commit_") && sequence.names().contains(name))
    {
        return Ok(());
    }
    let message =
        "the source deleted a row, but sequence_by cannot order the delete after that row";
    Err(Error::new(Code::InvalidSpec, message).with_hint(
        "recreate the table without sequence_by, or end it with a column from source.metadata_columns: {commit_version: NAME}"))
}

fn deletes(removals: &RecordBatch, are_gone: &BooleanArray) -> Result<RecordBatch, ArrowError> {
    let (schema, mut columns, rows) = filter_record_batch(removals, are_gone)?.into_parts();
    columns[schema.index_of(CHANGE_TYPE)?] = Arc::new(StringArray::from_iter_values(
        std::iter::repeat_n("delete", rows),
    ));
    RecordBatch::try_new(schema, columns)
}

pub(crate) fn has_type(batch: &RecordBatch, types: &[&str]) -> Result<BooleanArray> {
    let column = batch
        .column_by_name(CHANGE_TYPE)
        .and_then(|column| column.as_string_opt::<i32>());
    let column = column.ok_or_else(|| Error::internal("the feed has no change type"))?;
    Ok(BooleanArray::from_unary(column, |change| {
        types.contains(&change)
    }))
}

/// The positions of the target's keys, except those that the feed's metadata fills.
fn key_columns(schema: &Schema, spec: &TableSpec) -> Result<Vec<usize>> {
    let keys = spec.keys.iter().filter(|key| {
        !spec
            .source
            .metadata_columns
            .values()
            .any(|name| name == *key)
    });
    let in_source = keys.map(|key| {
        spec.source
            .columns
            .iter()
            .find(|(_, to)| *to == key)
            .map_or(key, |(from, _)| from)
    });
    let position = |name: &str| {
        let found = schema
            .fields()
            .iter()
            .position(|field| field.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| {
            Error::new(
                Code::UnknownColumn,
                format!("key column {name} is not in the source table"),
            )
        })
    };
    in_source.map(String::as_str).map(position).collect()
}
