//! Compares a table of the demo with the rows that its source expects.

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use futures::TryStreamExt;
use tidegate_change::{Error, Result};
use tidegate_client::Client;

use super::source::Row;

/// Returns the number of rows, or an error unless they are exactly the expected ones, which are sorted.
pub(super) async fn table(
    client: &Client,
    name: &str,
    columns: &str,
    expected: &[Row],
) -> Result<usize> {
    let query = format!("SELECT {columns} FROM {name}");
    let mut batches = super::sql(client, &query).await?.batches;
    let mut found = Vec::with_capacity(expected.len());
    while let Some(batch) = batches.try_next().await? {
        found.extend(rows_of(&batch).map_err(|e| e.context(name))?);
    }
    compare(found, expected).map_err(|e| e.context(name))?;
    Ok(expected.len())
}

fn rows_of(batch: &RecordBatch) -> Result<Vec<Row>> {
    let column = |index: usize| {
        batch
            .columns()
            .get(index)
            .filter(|column| column.null_count() == 0)
            .and_then(|column| column.as_primitive_opt::<Int64Type>())
            .ok_or_else(|| Error::corrupt("expected three integer columns without NULL"))
    };
    let columns = [column(0)?, column(1)?, column(2)?];
    Ok((0..batch.num_rows())
        .map(|row| columns.map(|column| column.value(row)))
        .collect())
}

fn compare(mut found: Vec<Row>, expected: &[Row]) -> Result<()> {
    found.sort_unstable();
    if found.len() != expected.len() {
        let message = format!("expected {} rows, found {}", expected.len(), found.len());
        return Err(Error::corrupt(message));
    }
    match found
        .iter()
        .zip(expected)
        .find(|(found, expected)| found != expected)
    {
        Some((found, expected)) => Err(Error::corrupt(format!(
            "expected the row {expected:?}, found {found:?}"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_repeated_or_changed_row_fails() {
        let first = [1, 1, 10];
        let second = [2, 1, 20];
        let expected = [first, second];
        assert!(compare(vec![second, first], &expected).is_ok());
        for found in [
            vec![first],
            vec![first, second, second],
            vec![first, [2, 1, 21]],
        ] {
            assert!(compare(found, &expected).is_err());
        }
    }
}
