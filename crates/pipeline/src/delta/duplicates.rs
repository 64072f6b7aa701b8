//! Tells the delete of a key from the delete of one of its rows, in a source that does not enforce keys.
//!
//! A writer may append a key's new row before it deletes the old one. The feed does not say that a row remains, so
//! the source is asked which of the deleted keys it still has.

use std::collections::{BTreeMap, HashMap};

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch, new_null_array};
use arrow::compute::{cast, filter_record_batch};
use arrow::datatypes::{DataType, Int64Type, SchemaRef};
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};
use tidegate_change::Result;
use tidegate_delta::feed::COMMIT_VERSION;
use xxhash_rust::xxh3::xxh3_128;

use super::origin::{KeyScan, Origin};
use crate::staging::{StagedRows, failed};

/// What one version did to the rows of one key.
#[derive(Clone, Copy, Debug, Default)]
struct Net {
    added: i32,
    removed: i32,
}

/// The rows that a range of versions added and removed.
pub(super) struct Balance {
    schema: SchemaRef,
    /// The positions of the key columns in `schema`.
    keys: Vec<usize>,
    /// By the hash of the key, and the version.
    changes: BTreeMap<(u128, i64), Net>,
    /// The least and the greatest removed value of the first key column, if it is an integer.
    bounds: Option<(i64, i64)>,
    /// The deleted keys that the last version has, with their numbers of rows.
    remaining: HashMap<u128, i64>,
    /// Whether the source was asked. If not, its keys are taken to be unique.
    is_scanned: bool,
}

impl Balance {
    pub(super) fn new(schema: SchemaRef, keys: Vec<usize>) -> Self {
        Self {
            schema,
            keys,
            changes: BTreeMap::new(),
            bounds: None,
            remaining: HashMap::new(),
            is_scanned: false,
        }
    }

    /// Counts feed rows that all add a row, or all remove one.
    pub(super) fn count(
        &mut self,
        batch: &RecordBatch,
        is_removal: bool,
    ) -> Result<(), ArrowError> {
        for identity in self.identities(batch)? {
            let net = self.changes.entry(identity).or_default();
            let count = if is_removal {
                &mut net.removed
            } else {
                &mut net.added
            };
            *count = count.saturating_add(1);
        }
        let first = self.keys.first().map(|key| batch.column(*key));
        if let Some(first) = first.filter(|own| is_removal && own.data_type().is_integer()) {
            let values = cast(first, &DataType::Int64)?;
            for value in values.as_primitive::<Int64Type>().iter().flatten() {
                let (least, greatest) = self.bounds.unwrap_or((value, value));
                self.bounds = Some((least.min(value), greatest.max(value)));
            }
        }
        Ok(())
    }

    fn history(&self, key: u128, from: i64) -> impl DoubleEndedIterator<Item = &Net> {
        self.changes
            .range((key, from)..=(key, i64::MAX))
            .map(|(_, net)| net)
    }

    /// Reads the source's keys as of the last version, if the range deleted any.
    pub(super) async fn find_remaining(&mut self, origin: &Origin, last: u64) -> Result<()> {
        if self.changes.values().all(|net| net.added > 0) {
            return Ok(());
        }
        self.is_scanned = true;
        let mut rows = origin.rows_at(last, self.scan(true)).await?;
        while let Some(batch) = rows.next_batch().await? {
            for key in self.hashes(&batch).map_err(failed)? {
                if self.history(key, i64::MIN).any(|net| net.added == 0) {
                    *self.remaining.entry(key).or_default() += 1;
                }
            }
        }
        Ok(())
    }

    /// For each removed row, whether its version left its key without rows.
    pub(super) fn are_gone(&self, removals: &RecordBatch) -> Result<BooleanArray, ArrowError> {
        let is_gone = |(key, version): (u128, i64)| {
            let mut history = self.history(key, version);
            let is_written = history.next().is_some_and(|net| net.added > 0);
            let later: i64 = history
                .map(|net| i64::from(net.added) - i64::from(net.removed))
                .sum();
            let rows = self.remaining.get(&key).copied().unwrap_or(0);
            Some(!is_written && (!self.is_scanned || rows <= later))
        };
        Ok(self
            .identities(removals)?
            .into_iter()
            .map(is_gone)
            .collect())
    }

    /// Stages the rows that outlived their key's last delete, which may have removed the target's row.
    pub(super) async fn stage_survivors(
        &self,
        origin: &Origin,
        last: u64,
        staged: &mut StagedRows,
    ) -> Result<()> {
        let is_survivor = |key: &u128| {
            self.remaining.contains_key(key)
                && self
                    .history(*key, i64::MIN)
                    .next_back()
                    .is_some_and(|net| net.added == 0)
        };
        if !self.remaining.keys().any(is_survivor) {
            return Ok(());
        }
        let mut rows = origin.rows_at(last, self.scan(false)).await?;
        while let Some(batch) = rows.next_batch().await? {
            let survivors = self.hashes(&batch).and_then(|keys| {
                let mask: BooleanArray = keys.iter().map(|key| Some(is_survivor(key))).collect();
                let kept = filter_record_batch(&batch, &mask)?;
                let columns = self.columns(&kept, 0..self.schema.fields().len())?;
                RecordBatch::try_new(SchemaRef::clone(&self.schema), columns)
            });
            staged.write(&survivors.map_err(failed)?)?;
        }
        Ok(())
    }

    fn scan(&self, is_keys_only: bool) -> KeyScan {
        let names = self
            .keys
            .iter()
            .map(|key| self.schema.field(*key).name().clone());
        KeyScan {
            keys: names.collect(),
            is_keys_only,
            bounds: self.bounds,
        }
    }

    /// Columns of the feed's schema. An earlier version may lack them, or have narrower types.
    fn columns(
        &self,
        batch: &RecordBatch,
        positions: impl Iterator<Item = usize>,
    ) -> Result<Vec<ArrayRef>, ArrowError> {
        let column = |position: usize| {
            let field = self.schema.field(position);
            match batch.column_by_name(field.name()) {
                Some(column) => cast(column, field.data_type()),
                None => Ok(new_null_array(field.data_type(), batch.num_rows())),
            }
        };
        positions.map(column).collect()
    }

    fn hashes(&self, batch: &RecordBatch) -> Result<Vec<u128>, ArrowError> {
        if self.keys.is_empty() {
            return Ok(vec![0; batch.num_rows()]);
        }
        let columns = self.columns(batch, self.keys.iter().copied())?;
        let fields = columns
            .iter()
            .map(|column| SortField::new(column.data_type().clone()));
        let rows = RowConverter::new(fields.collect())?.convert_columns(&columns)?;
        Ok(rows.iter().map(|row| xxh3_128(row.as_ref())).collect())
    }

    fn identities(&self, batch: &RecordBatch) -> Result<Vec<(u128, i64)>, ArrowError> {
        let versions = batch.column(batch.schema_ref().index_of(COMMIT_VERSION)?);
        let versions = cast(versions, &DataType::Int64)?;
        let versions = versions
            .as_primitive::<Int64Type>()
            .values()
            .iter()
            .copied();
        Ok(self.hashes(batch)?.into_iter().zip(versions).collect())
    }
}
