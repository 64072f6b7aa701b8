//! Compares a table with a dump of its source, by a sort-merge join that spills to disk.

use std::cmp::Ordering;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::row::{Row, RowConverter, SortField};
use serde::Serialize;
use serde_json::{Map, Value};
use tidegate_change::sequence::normalize_floats;
use tidegate_change::{Code, Error, Result, json};

use crate::{QueryMemory, Rows, order};

/// The result of a comparison.
#[derive(Debug, Default, Serialize)]
pub struct Comparison {
    /// Rows that are equal in both.
    pub equal: u64,
    /// Keys that only the dump has.
    pub missing: u64,
    /// Keys that only the table has.
    pub extra: u64,
    /// Keys whose values differ.
    pub different: u64,
    /// The first differences, in key order.
    pub differences: Vec<Difference>,
}

/// One key that differs.
#[derive(Debug, Serialize)]
pub struct Difference {
    /// `missing`, `extra` or `different`.
    pub kind: &'static str,
    /// The key; the whole row if the table has no key.
    pub key: Map<String, Value>,
    /// The columns whose values differ.
    pub columns: Vec<String>,
}

/// Compares rows that have the same columns, the first `keys` of which are the key. Without a key, the rows
/// are compared as multisets. Lists at most `limit` differences, and counts all.
///
/// # Errors
/// `DUPLICATE_KEY` if the dump has a key twice; read errors.
pub async fn compare(table: Rows, dump: Rows, keys: usize, limit: usize) -> Result<Comparison> {
    let width = if keys == 0 {
        table.schema().fields().len()
    } else {
        keys
    };
    let (mut table, mut dump) = (
        Cursor::open(table, width).await?,
        Cursor::open(dump, width).await?,
    );
    let mut result = Comparison::default();
    let mut previous = Vec::new();
    loop {
        let order = match (table.key(), dump.key()) {
            (None, None) => return Ok(result),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(left), Some(right)) => left.cmp(&right),
        };
        let columns = if order.is_eq() {
            table.differing_columns(&dump)?
        } else {
            Vec::new()
        };
        let (count, difference) = match order {
            Ordering::Less => (&mut result.extra, Some(("extra", &table))),
            Ordering::Greater => (&mut result.missing, Some(("missing", &dump))),
            Ordering::Equal if columns.is_empty() => (&mut result.equal, None),
            Ordering::Equal => (&mut result.different, Some(("different", &table))),
        };
        *count += 1;
        if let Some((kind, side)) = difference
            && result.differences.len() < limit
        {
            result.differences.push(Difference {
                kind,
                key: side.key_json()?,
                columns,
            });
        }
        if order.is_le() {
            table.advance().await?;
        }
        if let Some(key) = dump.key().filter(|_| order.is_ge()) {
            if keys > 0 && key.data() == previous {
                return Err(Error::new(
                    Code::DuplicateKey,
                    "the dump has several rows with the same key",
                )
                .with_hint("compare with a dump of the source's rows, not with change events"));
            }
            key.data().clone_into(&mut previous);
            dump.advance().await?;
        }
    }
}

/// A position in rows that are sorted by their first `width` columns.
struct Cursor {
    rows: Rows,
    width: usize,
    converter: RowConverter,
    batch: RecordBatch,
    keys: arrow::row::Rows,
    row: usize,
}

impl Cursor {
    async fn open(rows: Rows, width: usize) -> Result<Self> {
        let rows = order::by_columns(
            rows,
            &(0..width).collect::<Vec<_>>(),
            None,
            &QueryMemory::default(),
        )?;
        let batch = RecordBatch::new_empty(std::sync::Arc::clone(rows.schema()));
        let fields = batch
            .columns()
            .iter()
            .take(width)
            .map(|column| SortField::new(column.data_type().clone()));
        let converter = RowConverter::new(fields.collect()).map_err(failed)?;
        let mut cursor = Self {
            rows,
            width,
            keys: converter.empty_rows(0, 0),
            converter,
            batch,
            row: 0,
        };
        cursor.advance().await?;
        Ok(cursor)
    }

    async fn advance(&mut self) -> Result<()> {
        self.row += 1;
        while self.row >= self.batch.num_rows() {
            let Some(batch) = self.rows.next_batch().await? else {
                break;
            };
            let keys: Vec<ArrayRef> = batch
                .columns()
                .iter()
                .take(self.width)
                .map(normalize_floats)
                .collect();
            self.keys = self.converter.convert_columns(&keys).map_err(failed)?;
            (self.batch, self.row) = (batch, 0);
        }
        Ok(())
    }

    fn key(&self) -> Option<Row<'_>> {
        (self.row < self.batch.num_rows()).then(|| self.keys.row(self.row))
    }

    fn name(&self, column: usize) -> String {
        self.batch.schema_ref().field(column).name().clone()
    }

    fn value(&self, column: usize) -> Result<Value> {
        json::value_at(self.batch.column(column), self.row)
    }

    fn key_json(&self) -> Result<Map<String, Value>> {
        (0..self.width)
            .map(|column| Ok((self.name(column), self.value(column)?)))
            .collect()
    }

    /// Values are compared as JSON, which ignores the order of map entries and equates all NaNs.
    fn differing_columns(&self, other: &Self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for column in self.width..self.batch.num_columns() {
            if self.value(column)? != other.value(column)? {
                names.push(self.name(column));
            }
        }
        Ok(names)
    }
}

fn failed(error: arrow::error::ArrowError) -> Error {
    Error::internal("failed to encode keys for comparison").with_source(error)
}
