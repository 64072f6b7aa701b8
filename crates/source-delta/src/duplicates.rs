//! Tells the delete of a key from the delete of one of its rows, in a source that does not enforce keys.
//!
//! A writer may append a key's new row before it deletes the old one. The feed does not say that a row remains, so
//! the source is asked which of the deleted keys it still has.

use std::collections::HashSet;
use std::path::Path;

use arrow::array::{
    ArrayRef, AsArray, BooleanArray, BooleanBufferBuilder, RecordBatch, new_null_array,
};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{cast, filter_record_batch};
use arrow::datatypes::{DataType, Int64Type, SchemaRef};
use arrow::error::ArrowError;
use tidegate_change::Result;
use tidegate_delta::feed::COMMIT_VERSION;
use tidegate_stream::staging::{StagedRows, failed};

use crate::origin::{KeyScan, Origin};
use crate::tally::{Entry, Kind, Tally, row_hashes};

/// The size of the filter of deleted keys, which keeps most of the source's other keys out of the tally.
const FILTER_BITS: usize = 1 << 24;

/// The rows that a range of versions added and removed.
pub(crate) struct Balance {
    schema: SchemaRef,
    /// The positions of the key columns in `schema`.
    keys: Vec<usize>,
    tally: Tally,
    removals_count: usize,
    /// The least and the greatest removed value of the first key column, if it is an integer.
    bounds: Option<(i64, i64)>,
    /// Whether the source was asked. If not, its keys are taken to be unique.
    is_scanned: bool,
}

/// What became of the removed rows' keys.
pub(crate) struct Verdict {
    /// For each removed row in the order of counting, whether its version left its key without rows.
    pub(crate) are_gone: BooleanBuffer,
    /// The keys with rows that outlived their last delete.
    survivors: HashSet<u128>,
}

impl Balance {
    pub(crate) fn new(schema: SchemaRef, keys: Vec<usize>, directory: &Path) -> Self {
        Self {
            schema,
            keys,
            tally: Tally::new(directory),
            removals_count: 0,
            bounds: None,
            is_scanned: false,
        }
    }

    /// Counts feed rows that all add a row, or all remove one.
    pub(crate) fn count(
        &mut self,
        batch: &RecordBatch,
        is_removal: bool,
    ) -> Result<(), ArrowError> {
        for (key, version) in self.identities(batch)? {
            let kind = match is_removal {
                true => Kind::Removed(self.removals_count),
                false => Kind::Added,
            };
            self.tally.push(Entry { key, version, kind })?;
            self.removals_count += usize::from(is_removal);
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

    /// Reads the source's keys as of the last version, if the range deleted any.
    pub(crate) async fn find_remaining(&mut self, origin: &Origin, last: u64) -> Result<()> {
        let deleted = self.decide()?;
        if deleted.are_gone.count_set_bits() == 0 {
            return Ok(());
        }
        let bit = |key: u128| key as usize % FILTER_BITS;
        let mut filter = BooleanBufferBuilder::new(FILTER_BITS);
        filter.append_n(FILTER_BITS, false);
        let note = |entries: &[Entry]| {
            let is_gone =
                |own: &&Entry| matches!(own.kind, Kind::Removed(n) if deleted.are_gone.value(n));
            if let Some(entry) = entries.iter().find(is_gone) {
                filter.set_bit(bit(entry.key), true);
            }
        };
        self.tally.for_each_key(note).map_err(failed)?;
        self.is_scanned = true;
        let mut rows = origin.rows_at(last, self.scan(true)).await?;
        while let Some(batch) = rows.next_batch().await? {
            let keys = self.hashes(&batch).map_err(failed)?;
            for key in keys.into_iter().filter(|key| filter.get_bit(bit(*key))) {
                self.tally.push(Entry::remaining(key)).map_err(failed)?;
            }
        }
        Ok(())
    }

    pub(crate) fn decide(&self) -> Result<Verdict> {
        let mut are_gone = BooleanBufferBuilder::new(self.removals_count);
        are_gone.append_n(self.removals_count, false);
        let mut survivors = HashSet::new();
        let decide = |entries: &[Entry]| {
            if survives(entries, self.is_scanned, |removal| {
                are_gone.set_bit(removal, true);
            }) {
                survivors.extend(entries.first().map(|entry| entry.key));
            }
        };
        if self.removals_count > 0 {
            self.tally.for_each_key(decide).map_err(failed)?;
        }
        Ok(Verdict {
            are_gone: are_gone.finish(),
            survivors,
        })
    }

    /// Stages the rows that outlived their key's last delete, which may have removed the target's row.
    pub(crate) async fn stage_survivors(
        &self,
        verdict: &Verdict,
        (origin, last): (&Origin, u64),
        staged: &mut StagedRows,
    ) -> Result<()> {
        if verdict.survivors.is_empty() {
            return Ok(());
        }
        let is_survivor = |key: &u128| verdict.survivors.contains(key);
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
        row_hashes(&self.columns(batch, self.keys.iter().copied())?)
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

/// Passes on each removal of one key that left it without rows. Returns whether rows outlived its last delete.
fn survives(entries: &[Entry], is_scanned: bool, mut gone: impl FnMut(usize)) -> bool {
    let (changes, remaining) =
        entries.split_at(entries.partition_point(|own| own.kind != Kind::Remaining));
    // The key's rows after each version, going back from the last one.
    let mut rows = remaining.len().cast_signed();
    let mut is_last_deleted = None;
    for version in changes.chunk_by(|a, b| a.version == b.version).rev() {
        let added = version.iter().filter(|own| own.kind == Kind::Added).count();
        is_last_deleted.get_or_insert(added == 0);
        for entry in version
            .iter()
            .filter(|_| added == 0 && (!is_scanned || rows <= 0))
        {
            if let Kind::Removed(removal) = entry.kind {
                gone(removal);
            }
        }
        rows += (version.len() - added).cast_signed() - added.cast_signed();
    }
    !remaining.is_empty() && is_last_deleted == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decided(changes: &[(i64, Kind)], remaining: usize) -> (Vec<usize>, bool) {
        let changes = changes.iter().map(|&(version, kind)| Entry {
            key: 1,
            version,
            kind,
        });
        let entries: Vec<_> = changes
            .chain(vec![Entry::remaining(1); remaining])
            .collect();
        let mut gone = Vec::new();
        let has_survivors = survives(&entries, true, |removal| gone.push(removal));
        (gone, has_survivors)
    }

    #[test]
    fn a_removal_is_a_delete_only_if_it_leaves_no_row() {
        use Kind::{Added, Removed};
        assert_eq!(decided(&[(1, Removed(0))], 0), (vec![0], false));
        assert_eq!(decided(&[(1, Added), (1, Removed(0))], 1), (vec![], false));
        assert_eq!(decided(&[(1, Added), (2, Removed(0))], 1), (vec![], true));
        assert_eq!(decided(&[(1, Removed(0)), (2, Added)], 1), (vec![0], false));
        assert_eq!(
            decided(&[(1, Removed(0)), (2, Removed(1))], 0),
            (vec![1], false)
        );
    }
}
