//! Puts the rows of a lookup in the order of its keys.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::datatypes::{Schema, SchemaRef};
use tidegate_change::{CanonicalKeys, Result};

use super::arrow_error;
use super::limits::Turn;

/// The keys of some rows, in the form in which the table compares them.
pub(super) fn canonical(key: &Schema, rows: &RecordBatch) -> Result<CanonicalKeys> {
    let column = |name: &String| {
        rows.schema_ref()
            .index_of(name)
            .map(|at| Arc::clone(rows.column(at)))
    };
    let columns = key.fields().iter().map(|field| column(field.name()));
    CanonicalKeys::encode(
        &columns
            .collect::<Result<Vec<_>, _>>()
            .map_err(arrow_error)?,
    )
}

/// The first `shown` columns of the rows of each key, and the positions of the keys without a row. A repeated key repeats
/// its row. A key has several rows only after another engine has inserted one.
pub(super) fn as_asked(
    keys: &RecordBatch,
    schema: &SchemaRef,
    found: &[RecordBatch],
    shown: usize,
    turn: &mut Turn,
) -> Result<(RecordBatch, Vec<u32>)> {
    let rows = concat_batches(schema, found).map_err(arrow_error)?;
    let stored = canonical(keys.schema_ref(), &rows)?;
    let mut by_key: HashMap<&[u8], Vec<u32>> = HashMap::with_capacity(stored.len());
    for (row, key) in (0..).zip(stored.iter()) {
        by_key.entry(key).or_default().push(row);
    }

    let (mut taken, mut missing) = (Vec::<u32>::new(), Vec::new());
    for (position, key) in (0..).zip(CanonicalKeys::encode(keys.columns())?.iter()) {
        match by_key.get(key) {
            Some(rows) => taken.extend(rows),
            None => missing.push(position),
        }
    }
    let rows = rows
        .project(&Vec::from_iter(0..shown))
        .map_err(arrow_error)?;

    // The rows are counted already, but their repetitions are not.
    let mut copies = vec![0; rows.num_rows()];
    for row in &taken {
        copies[*row as usize] += 1;
    }
    for (row, count) in copies
        .into_iter()
        .enumerate()
        .filter(|(_, count)| *count > 1)
    {
        turn.hold_copies(&rows.slice(row, 1), count - 1)?;
    }
    let rows = take_record_batch(&rows, &UInt32Array::from(taken)).map_err(arrow_error)?;
    Ok((rows, missing))
}

#[cfg(test)]
mod tests {
    use arrow::array::record_batch;

    use super::*;

    #[test]
    fn rows_follow_their_keys_and_lose_the_columns_that_were_not_asked_for() {
        let keys = record_batch!(("id", Int64, [3, 9, 1, 3])).unwrap();
        let found = [
            record_batch!(("v", Utf8, ["one"]), ("id", Int64, [1])).unwrap(),
            record_batch!(("v", Utf8, ["three"]), ("id", Int64, [3])).unwrap(),
        ];
        let (rows, missing) =
            as_asked(&keys, &found[0].schema(), &found, 1, &mut Turn::default()).unwrap();
        assert_eq!(
            rows,
            record_batch!(("v", Utf8, ["three", "one", "three"])).unwrap()
        );
        assert_eq!(missing, [1]);
    }
}
