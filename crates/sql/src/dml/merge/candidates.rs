//! Finds a superset of the target rows that the source of a `MERGE` matches.
//!
//! If the join keys include the primary key, the key index finds them. Otherwise only the join columns are scanned, and
//! tested against a Bloom filter of the source's keys.

use arrow::array::{ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, sort_to_indices, take_record_batch};
use arrow::datatypes::{Field, UInt64Type};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, lit};
use roaring::RoaringTreemap;
use tidegate_change::Result;
use tidegate_query::Rows;

use super::super::edits::project;
use super::super::target::Target;
use super::kept::{Kept, memory_share};
use super::keys::JoinKeys;
use crate::error::{from_arrow, from_datafusion};
use crate::plan::Executor;
use crate::sources::lookup::{indexed_row_ids, value_range};
use crate::sources::{Located, ROW_ID, Subset};

/// Words of the filter for each key, memory permitting. About one other row in 20,000 then passes.
const WORDS_PER_KEY: usize = 2;
/// Bytes that an index lookup takes for each key, beyond the key itself.
const LOOKUP_ROW_BYTES: usize = 64;

pub(super) async fn find(
    executor: &Executor,
    target: &Target,
    keys: &JoinKeys,
    source: &Kept,
) -> Result<Located> {
    let values = project(source.rows()?, keys.values.clone())?;
    let position = |key: &Field| {
        let found = keys.columns.iter().position(|own| own.name() == key.name());
        found.filter(|position| !keys.are_unpadded[*position])
    };
    let indexed: Option<Vec<_>> = target.scan.indexed_keys()?.iter().map(position).collect();
    if let Some(indexed) = indexed.filter(|indexed| !indexed.is_empty()) {
        let values = executor.execute(&values).await?;
        if let Some(ids) = look_up(target, (keys, &indexed), values, memory_share(executor)).await?
        {
            return Ok(Located { ids, known: None });
        }
    }
    let words = (source.count * WORDS_PER_KEY).min(memory_share(executor) / size_of::<u64>());
    let mut filter = BloomFilter(vec![0; words.max(1)]);
    let mut bounds = vec![Bounds::default(); keys.columns.len()];
    let mut values = executor.execute(&values).await?;
    while let Some(batch) = values.next_batch().await? {
        keys.hashes(&batch)?
            .into_iter()
            .for_each(|hash| filter.insert(hash));
        for (bounds, values) in bounds.iter_mut().zip(keys.arrays(&batch)?) {
            bounds.widen(&values)?;
        }
    }
    let bounds = bounds.into_iter().zip(keys.of_target(target));
    let bounds = bounds.zip(&keys.are_unpadded).filter(|(_, is)| !**is);
    let bounds = bounds.filter_map(|((bounds, column), _)| bounds.condition(column));
    let mut rows = target.rows(Subset::Within(bounds.collect()))?;
    for term in &keys.filters {
        rows = rows.filter(term.clone()).map_err(from_datafusion)?;
    }
    let columns = [vec![target.column(ROW_ID)], keys.of_target(target)].concat();
    let rows = executor.execute(&project(rows, columns)?).await?;
    passing(rows, keys, &filter, memory_share(executor) / 2).await
}

/// The rows, of ids and join columns, that pass the filter. Keeps their columns unless they exceed `bytes_max`.
async fn passing(
    mut rows: Rows,
    keys: &JoinKeys,
    filter: &BloomFilter,
    bytes_max: usize,
) -> Result<Located> {
    let (mut ids, mut kept, mut bytes) = (RoaringTreemap::new(), Vec::new(), 0);
    while let Some(batch) = rows.next_batch().await? {
        let hashes = (0..).zip(keys.hashes(&batch)?);
        let passed = hashes.filter(|(_, hash)| filter.contains(*hash));
        let passed = UInt32Array::from_iter_values(passed.map(|(row, _)| row));
        if passed.is_empty() {
            continue;
        }
        let batch = take_record_batch(&batch, &passed).map_err(from_arrow)?;
        ids.extend(batch.column(0).as_primitive::<UInt64Type>().values());
        bytes += batch.get_array_memory_size();
        kept.push(batch);
        if bytes > bytes_max {
            kept.clear();
        }
    }
    let Some(first) = kept.first() else {
        return Ok(Located { ids, known: None });
    };
    let all = concat_batches(first.schema_ref(), &kept).map_err(from_arrow)?;
    let order = sort_to_indices(all.column(0), None, None).map_err(from_arrow)?;
    let all = take_record_batch(&all, &order).map_err(from_arrow)?;
    let names = keys.columns.iter().map(Field::name);
    let columns = RecordBatch::try_from_iter(names.zip(keys.arrays(&all)?)).map_err(from_arrow)?;
    let known = Some((all.column(0).as_primitive().clone(), columns));
    Ok(Located { ids, known })
}

/// Looks up the join keys at the positions `indexed`, in groups of about `bytes_max`. None if the index cannot be used.
async fn look_up(
    target: &Target,
    (keys, indexed): (&JoinKeys, &[usize]),
    mut values: Rows,
    bytes_max: usize,
) -> Result<Option<RoaringTreemap>> {
    let mut found = RoaringTreemap::new();
    let (mut held, mut bytes) = (Vec::<RecordBatch>::new(), 0);
    loop {
        let batch = values.next_batch().await?;
        let is_last = batch.is_none();
        if let Some(batch) = batch {
            bytes += batch.get_array_memory_size() + batch.num_rows() * LOOKUP_ROW_BYTES;
            held.push(batch);
        }
        if let Some(first) = held.first().filter(|_| is_last || bytes >= bytes_max) {
            let all =
                keys.arrays(&concat_batches(first.schema_ref(), &held).map_err(from_arrow)?)?;
            let columns: Vec<_> = indexed
                .iter()
                .map(|key| ArrayRef::clone(&all[*key]))
                .collect();
            let Some(ids) = indexed_row_ids(&target.scan, &columns).await? else {
                return Ok(None);
            };
            found |= ids;
            (held, bytes) = (Vec::new(), 0);
        }
        if is_last {
            return Ok(Some(found));
        }
    }
}

/// Sets four bits of one word for each hash.
struct BloomFilter(Vec<u64>);

impl BloomFilter {
    fn insert(&mut self, hash: u64) {
        let (word, bits) = self.place(hash);
        self.0[word] |= bits;
    }

    fn contains(&self, hash: u64) -> bool {
        let (word, bits) = self.place(hash);
        self.0[word] & bits == bits
    }

    fn place(&self, hash: u64) -> (usize, u64) {
        let word = (u128::from(hash) * self.0.len() as u128) >> 64;
        let bit = |shift: u32| 1 << (hash >> shift & 63);
        (word as usize, bit(0) | bit(6) | bit(12) | bit(18))
    }
}

/// The range of one key column in the source, by which files of the target are skipped.
#[derive(Clone, Default)]
struct Bounds {
    range: Option<(ScalarValue, ScalarValue)>,
    /// With `<=>`, a NULL matches rows outside the range.
    has_nulls: bool,
}

impl Bounds {
    fn widen(&mut self, values: &ArrayRef) -> Result<()> {
        self.has_nulls |= values.logical_null_count() > 0;
        let (low, high) = value_range(values).map_err(from_datafusion)?;
        self.range = Some(match self.range.take() {
            Some((least, greatest)) => (
                if low < least { low } else { least },
                if high > greatest { high } else { greatest },
            ),
            None => (low, high),
        });
        Ok(())
    }

    fn condition(self, column: Expr) -> Option<Expr> {
        let (least, greatest) = self.range.filter(|_| !self.has_nulls)?;
        Some(
            column
                .clone()
                .gt_eq(lit(least))
                .and(column.lt_eq(lit(greatest))),
        )
    }
}
