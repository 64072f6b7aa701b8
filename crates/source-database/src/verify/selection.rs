//! Leaves rows out of a comparison by their key, which is in their first `width` columns.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::{filter_record_batch, max_string, min_string};
use arrow::row::{RowConverter, SortField};
use futures::{StreamExt, TryStreamExt};
use tidegate_apply::erasure::ErasedKeys;
use tidegate_change::Result;
use tidegate_change::quoting::{quote_name, quote_text};
use tidegate_change::sequence::normalize_floats;
use tidegate_query::Rows;
use tidegate_stream::staging::failed;
use xxhash_rust::xxh3::xxh3_64;

fn retain(
    rows: Rows,
    width: usize,
    keep: impl Fn(&[ArrayRef]) -> Result<BooleanArray> + Send + 'static,
) -> Rows {
    let select = move |batch: Result<RecordBatch>| {
        let batch = batch?;
        filter_record_batch(&batch, &keep(&batch.columns()[..width])?).map_err(failed)
    };
    Rows::new(Arc::clone(rows.schema()), rows.into_stream().map(select))
}

/// The rows whose key was not erased. The others are added to `count` as they are read.
pub(super) fn without_erased(
    rows: Rows,
    width: usize,
    erased: Arc<ErasedKeys>,
    count: Arc<AtomicU64>,
) -> Rows {
    if width == 0 || erased.count() == 0 {
        return rows;
    }
    retain(rows, width, move |keys| {
        let retained = erased.retained(keys)?;
        count.fetch_add(retained.false_count() as u64, Ordering::Relaxed);
        Ok(retained)
    })
}

/// The rows whose key is among those of other rows. Only hashes are kept, so a few more rows may pass.
pub(super) async fn with_keys_of(rows: Rows, width: usize, mut others: Rows) -> Result<Rows> {
    let mut wanted = HashSet::new();
    while let Some(batch) = others.next_batch().await? {
        let keys = encode(&batch.columns()[..width])?;
        wanted.extend(keys.iter().map(|key| xxh3_64(key.data())));
    }
    Ok(retain(rows, width, move |keys| {
        let keys = encode(keys)?;
        Ok(Vec::from_iter(keys.iter().map(|key| wanted.contains(&xxh3_64(key.data())))).into())
    }))
}

/// The condition that keeps a stored text column between the least and the greatest value of the rows' only column. It
/// lets a lookup skip the other files. None for another type.
pub(super) async fn text_bounds(mut rows: Rows, stored_name: &str) -> Result<Option<String>> {
    let mut bounds = BTreeSet::new();
    while let Some(batch) = rows.next_batch().await? {
        let Some(texts) = batch.column(0).as_string_opt::<i32>() else {
            return Ok(None);
        };
        bounds.extend(
            min_string(texts)
                .into_iter()
                .chain(max_string(texts))
                .map(str::to_owned),
        );
    }
    let column = quote_name(stored_name);
    Ok(bounds.first().zip(bounds.last()).map(|(least, greatest)| {
        format!(
            "{column} >= {} AND {column} <= {}",
            quote_text(least),
            quote_text(greatest)
        )
    }))
}

/// Adds the rows to `count` as they are read.
pub(super) fn counted(rows: Rows, count: Arc<AtomicU64>) -> Rows {
    let add = move |batch: &RecordBatch| {
        count.fetch_add(batch.num_rows() as u64, Ordering::Relaxed);
    };
    Rows::new(
        Arc::clone(rows.schema()),
        rows.into_stream().inspect_ok(add),
    )
}

fn encode(keys: &[ArrayRef]) -> Result<arrow::row::Rows> {
    let fields = keys
        .iter()
        .map(|column| SortField::new(column.data_type().clone()));
    let converter = RowConverter::new(fields.collect()).map_err(failed)?;
    converter
        .convert_columns(&Vec::from_iter(keys.iter().map(normalize_floats)))
        .map_err(failed)
}
