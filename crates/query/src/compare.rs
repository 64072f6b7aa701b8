//! Compares a table with a dump of its source, by a sort-merge join that spills to disk.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::error::ArrowError;
use arrow::row::{Row, RowConverter, SortField};
use serde::Serialize;
use serde_json::{Map, Value};
use tidegate_change::history::current_filter;
use tidegate_change::sequence::normalize_floats;
use tidegate_change::spec::ResolvedSpec;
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

/// How to compare a table with a dump. Both begin with the same columns.
#[derive(Debug, Default)]
pub struct Join {
    /// The number of key columns, which come first. Without any, the rows are compared as multisets.
    pub keys: usize,
    /// The number of compared columns, including the key. Either side may have more.
    pub columns: usize,
    /// The most differences to list. All are counted.
    pub limit: usize,
    /// The keys to leave out; whole rows if there is no key.
    pub ignored: Option<Rows>,
    /// The memory for sorting.
    pub memory: QueryMemory,
}

/// Rows that would make the table equal to the dump.
#[derive(Debug)]
pub enum Correction {
    /// Rows of the dump that are missing or different in the table.
    Upsert(RecordBatch),
    /// Rows of the table that the dump lacks.
    Delete(RecordBatch),
}

type Corrections<'a> = &'a mut (dyn FnMut(Correction) -> Result<()> + Send);

impl Comparison {
    /// The number of keys that differ in any way.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.missing + self.extra + self.different
    }
}

/// The condition for the rows that a table's source should still have.
///
/// # Errors
/// If the spec is invalid.
pub fn live_filter(resolved: &ResolvedSpec) -> Result<Option<String>> {
    if resolved.spec.is_soft_delete() {
        return Ok(Some("NOT is_deleted".to_owned()));
    }
    current_filter(resolved)
}

/// Compares rows that have the same columns, the first `keys` of which are the key. Lists at most `limit` differences.
///
/// # Errors
/// As for [`Join::run`].
pub async fn compare(table: Rows, dump: Rows, keys: usize, limit: usize) -> Result<Comparison> {
    let join = Join {
        keys,
        columns: table.schema().fields().len(),
        limit,
        ..Join::default()
    };
    join.run(table, dump, &mut |_| Ok(())).await
}

impl Join {
    /// Counts the differences, and passes their rows to `correct`.
    ///
    /// # Errors
    /// `DUPLICATE_KEY` if the dump has a key twice; read errors; those of `correct`.
    pub async fn run(
        mut self,
        table: Rows,
        dump: Rows,
        correct: Corrections<'_>,
    ) -> Result<Comparison> {
        let (columns, memory) = (self.columns, &self.memory);
        let width = if self.keys == 0 { columns } else { self.keys };
        let sorted = |rows| order::by_columns(rows, &Vec::from_iter(0..width), None, memory);
        // A sort keeps its memory until it has been read, so all but the last are read into files.
        let ignored = self
            .ignored
            .take()
            .unwrap_or_else(|| Rows::empty(Arc::clone(table.schema())));
        let mut ignored =
            Cursor::open(sorted(ignored)?.buffered_on_disk().await?, width, width).await?;
        let mut table =
            Cursor::open(sorted(table)?.buffered_on_disk().await?, width, columns).await?;
        let mut dump = Cursor::open(sorted(dump)?, width, columns).await?;
        let (mut result, mut previous) = (Comparison::default(), Vec::new());
        loop {
            let (order, key) = match (table.key(), dump.key()) {
                (None, None) => return Ok(result),
                (Some(key), None) => (Ordering::Less, key),
                (None, Some(key)) => (Ordering::Greater, key),
                (Some(left), Some(right)) => (left.cmp(&right), left.min(right)),
            };
            while ignored.key().is_some_and(|own| own < key) {
                ignored.advance().await?;
            }
            let is_ignored = ignored.key() == Some(key);
            if order.is_ge() && self.keys > 0 {
                if key.data() == previous {
                    return Err(Error::new(
                        Code::DuplicateKey,
                        "the dump has several rows with the same key",
                    )
                    .with_hint(
                        "compare with a dump of the source's rows, not with change events",
                    ));
                }
                key.data().clone_into(&mut previous);
            }
            if !is_ignored {
                self.count(&mut result, order, &mut table, &mut dump)?;
            }
            if order.is_le()
                && let Some(rows) = table.advance().await?
            {
                correct(Correction::Delete(rows))?;
            }
            if order.is_ge()
                && let Some(rows) = dump.advance().await?
            {
                correct(Correction::Upsert(rows))?;
            }
        }
    }

    fn count(
        &self,
        result: &mut Comparison,
        order: Ordering,
        table: &mut Cursor,
        dump: &mut Cursor,
    ) -> Result<()> {
        let columns = match order {
            Ordering::Equal => table.differing_columns(dump)?,
            _ => Vec::new(),
        };
        let (count, kind, side) = match order {
            Ordering::Less => (&mut result.extra, "extra", table),
            Ordering::Greater => (&mut result.missing, "missing", dump),
            Ordering::Equal if !columns.is_empty() => (&mut result.different, "different", dump),
            Ordering::Equal => {
                result.equal += 1;
                return Ok(());
            }
        };
        *count += 1;
        side.marked.push(side.row as u32);
        if result.differences.len() < self.limit {
            let key = side.key_json()?;
            result.differences.push(Difference { kind, key, columns });
        }
        Ok(())
    }
}

/// A position in rows that are sorted by their first `width` columns.
struct Cursor {
    rows: Rows,
    width: usize,
    /// The number of compared columns.
    columns: usize,
    batch: RecordBatch,
    keys: Option<arrow::row::Rows>,
    /// The other compared columns, if their types can be encoded.
    values: Option<arrow::row::Rows>,
    row: usize,
    /// The rows of the batch that differ.
    marked: Vec<u32>,
}

/// Columns as bytes that compare like the rows.
fn encode(columns: &[ArrayRef]) -> Result<arrow::row::Rows, ArrowError> {
    let fields = columns
        .iter()
        .map(|own| SortField::new(own.data_type().clone()));
    RowConverter::new(fields.collect())?.convert_columns(columns)
}

impl Cursor {
    async fn open(rows: Rows, width: usize, columns: usize) -> Result<Self> {
        let mut cursor = Self {
            batch: RecordBatch::new_empty(Arc::clone(rows.schema())),
            rows,
            width,
            columns,
            keys: None,
            values: None,
            row: 0,
            marked: Vec::new(),
        };
        cursor.advance().await?;
        Ok(cursor)
    }

    /// At the end of a batch, returns its marked rows.
    async fn advance(&mut self) -> Result<Option<RecordBatch>> {
        self.row += 1;
        if self.row < self.batch.num_rows() {
            return Ok(None);
        }
        // Reading a file never yields.
        tokio::task::yield_now().await;
        let marked = UInt32Array::from(std::mem::take(&mut self.marked));
        let marked = (!marked.is_empty()).then(|| take_record_batch(&self.batch, &marked));
        if let Some(batch) = self.rows.next_batch().await? {
            let keys = batch
                .columns()
                .iter()
                .take(self.width)
                .map(normalize_floats);
            self.keys = Some(encode(&Vec::from_iter(keys)).map_err(failed)?);
            let values = batch.columns().get(self.width..self.columns);
            self.values = values
                .filter(|own| !own.is_empty())
                .and_then(|own| encode(own).ok());
            (self.batch, self.row) = (batch, 0);
        }
        marked.transpose().map_err(failed)
    }

    fn key(&self) -> Option<Row<'_>> {
        let keys = self.keys.as_ref()?;
        (self.row < self.batch.num_rows()).then(|| keys.row(self.row))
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

    /// Values whose bytes differ are compared as JSON, which ignores the order of map entries and equates all NaNs.
    fn differing_columns(&self, other: &Self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        if let Some((own, others)) = self.values.as_ref().zip(other.values.as_ref())
            && own.row(self.row) == others.row(other.row)
        {
            return Ok(names);
        }
        for column in self.width..self.columns {
            if self.value(column)? != other.value(column)? {
                names.push(self.name(column));
            }
        }
        Ok(names)
    }
}

fn failed(error: ArrowError) -> Error {
    Error::internal("failed to compare rows").with_source(error)
}
