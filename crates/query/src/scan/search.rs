//! Finds rows by the values of columns that the key index does not cover.
//!
//! Files have no statistics of pages, so a file that is sorted by key is searched by samples. If rows 1024 and 2048 start
//! with the keys 70 and 95, the rows between them are read only if a wanted value lies between 70 and 95.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, make_comparator};
use arrow::compute::{SortOptions, sort};
use arrow::datatypes::{Schema, SchemaRef};
use arrow::error::ArrowError;
use datafusion_common::HashSet;
use datafusion_common::hash_utils::{QualityRandomState, create_hashes};
use futures::TryStreamExt;
use tidegate_change::{Error, Result};
use tidegate_delta::data::{ReadOptions, RowSelection, read_file};

use super::{Scan, ScanUnit};

/// The distance between samples in each round. The first finds the pages, and the second the rows in them.
const STRIDES: [usize; 2] = [1024, 32];
/// Fewer rows fit in a page, and are cheaper to read once than to sample.
const SAMPLED_ROWS_MIN: u64 = 16 << 10;
/// If more than one in this many rows are selected, reading all is cheaper than reading by position.
const DENSE_ONE_OF: u64 = 8;

/// A search of a table for the rows that equal one of some rows in their columns. NULL matches NULL.
#[derive(Debug)]
pub struct Search {
    scan: Scan,
    columns: SchemaRef,
    hashes: HashSet<u64>,
    /// The table's first key column, if it is searched, and its wanted values in ascending order.
    prefix: Option<(SchemaRef, ArrayRef)>,
}

impl Search {
    /// Prepares a search for rows whose columns have the table's names and types.
    ///
    /// # Errors
    /// `CORRUPT` if the stored spec is invalid.
    pub fn new(scan: &Scan, wanted: &RecordBatch) -> Result<Self> {
        let mut prefix = None;
        if let Some(key) = scan.indexed_keys()?.into_iter().next()
            && let Some(values) = wanted.column_by_name(key.name())
        {
            let ascending = sort(values, None).map_err(comparison_error)?;
            prefix = Some((Arc::new(Schema::new(vec![key])), ascending));
        }
        Ok(Self {
            scan: scan.clone(),
            columns: wanted.schema(),
            hashes: hashes(wanted)?.into_iter().collect(),
            prefix,
        })
    }

    /// Whether the searched columns include the first one of the key.
    #[must_use]
    pub fn has_key_prefix(&self) -> bool {
        self.prefix.is_some()
    }

    /// The part of a unit in which the order of its file allows a match. Only samples are read.
    ///
    /// # Errors
    /// Storage errors.
    pub async fn narrow(&self, unit: ScanUnit) -> Result<ScanUnit> {
        let is_sampled =
            unit.rows >= SAMPLED_ROWS_MIN && unit.file.is_own() && unit.file.key_range().is_some();
        let Some((key, wanted)) = self.prefix.as_ref().filter(|_| is_sampled) else {
            return Ok(unit);
        };
        let all = match &unit.selection {
            RowSelection::All => 0..unit.file.num_records()? as u32,
            RowSelection::Range(rows) => rows.clone(),
            RowSelection::Positions(_) => return Ok(unit),
        };
        let mut ranges = vec![all];
        for stride in STRIDES {
            let options = ReadOptions::at(Arc::clone(key), sample_positions(&ranges, stride));
            let schema = self.scan.snapshot.schema();
            let file = Box::pin(read_file(&self.scan.root, schema, &unit.file, &options)).await?;
            let samples = Box::pin(file.collect()).await?;
            match possible_ranges(&samples.positions, samples.rows.column(0), wanted)? {
                Some(possible) => ranges = possible,
                None => return Ok(unit),
            }
        }
        if ranges.iter().map(|rows| rows.len() as u64).sum::<u64>() > unit.rows / DENSE_ONE_OF {
            return Ok(unit);
        }
        Ok(ScanUnit::at(
            unit.file,
            ranges.into_iter().flatten().collect(),
        ))
    }

    /// Reads the searched columns of a unit. Returns a superset of its matching rows, and the number of matches.
    ///
    /// # Errors
    /// Storage errors.
    pub async fn matches(&self, unit: ScanUnit) -> Result<(ScanUnit, u64)> {
        let mut positions = Vec::new();
        let mut batches = self.scan.read(&unit, &self.columns);
        while let Some(batch) = batches.try_next().await? {
            self.add_matches(&batch.rows, &batch.positions, &mut positions)?;
        }
        let count = positions.len() as u64;
        if unit.positions().is_empty() && count > unit.rows / DENSE_ONE_OF {
            return Ok((unit, count));
        }
        Ok((ScanUnit::at(unit.file, positions), count))
    }

    fn add_matches(
        &self,
        rows: &RecordBatch,
        positions: &[u32],
        found: &mut Vec<u32>,
    ) -> Result<()> {
        for (hash, position) in hashes(rows)?.iter().zip(positions) {
            if self.hashes.contains(hash) {
                found.push(*position);
            }
        }
        Ok(())
    }
}

fn hashes(rows: &RecordBatch) -> Result<Vec<u64>> {
    let mut hashes = vec![0; rows.num_rows()];
    create_hashes(
        rows.columns(),
        &QualityRandomState::with_seed(0),
        &mut hashes,
    )
    .map_err(|e| Error::internal("failed to hash keys").with_source(e))?;
    Ok(hashes)
}

fn comparison_error(error: ArrowError) -> Error {
    Error::internal("failed to compare keys").with_source(error)
}

/// The first and the last position of each range, and those at this distance between them.
fn sample_positions(ranges: &[Range<u32>], stride: usize) -> Vec<u32> {
    let mut positions = Vec::new();
    for rows in ranges {
        positions.extend((rows.start..rows.end - 1).step_by(stride));
        positions.push(rows.end - 1);
    }
    positions
}

/// The rows from one sample to the next, wherever the two enclose one of the ascending wanted values. None if the
/// samples do not ascend.
fn possible_ranges(
    positions: &[u32],
    samples: &dyn Array,
    wanted: &dyn Array,
) -> Result<Option<Vec<Range<u32>>>> {
    let order = SortOptions::default();
    let compare_samples = make_comparator(samples, samples, order).map_err(comparison_error)?;
    let compare = make_comparator(wanted, samples, order).map_err(comparison_error)?;
    let mut ranges = Vec::<Range<u32>>::new();
    let mut value = 0;
    for (sample, pair) in positions.windows(2).enumerate() {
        if compare_samples(sample, sample + 1).is_gt() {
            return Ok(None);
        }
        while value < wanted.len() && compare(value, sample).is_lt() {
            value += 1;
        }
        if value < wanted.len() && compare(value, sample + 1).is_le() {
            match ranges.last_mut() {
                Some(last) if last.end >= pair[0] => last.end = pair[1] + 1,
                _ => ranges.push(pair[0]..pair[1] + 1),
            }
        }
    }
    Ok(Some(ranges))
}

#[cfg(test)]
mod tests {
    use arrow::array::UInt32Array;

    use super::*;

    #[test]
    fn samples_find_every_row_of_a_key_and_few_others() {
        let wanted = [0, 2, 3, 292, 294, 2048, 5712, 5714, 9999];
        for repeats in [1, 7, 32, 1024, 3000] {
            let key = |position: &u32| position / repeats * 2;
            let all = 0..20_000;
            let mut ranges = vec![all.clone()];
            for stride in STRIDES {
                let positions = sample_positions(&ranges, stride);
                assert!(positions.is_sorted_by(|first, second| first < second));
                let samples = UInt32Array::from_iter_values(positions.iter().map(key));
                let found =
                    possible_ranges(&positions, &samples, &UInt32Array::from(wanted.to_vec()));
                ranges = found.unwrap().unwrap();
            }
            let found: Vec<u32> = ranges.into_iter().flatten().collect();
            let expected: Vec<u32> = all.filter(|row| wanted.contains(&key(row))).collect();
            assert!(expected.iter().all(|row| found.binary_search(row).is_ok()));
            assert!(found.len() <= expected.len() + 64 * wanted.len());
        }
    }

    #[test]
    fn unsorted_samples_exclude_nothing() {
        let samples = UInt32Array::from(vec![1, 9, 5]);
        let found = possible_ranges(&[0, 10, 20], &samples, &UInt32Array::from(vec![2]));
        assert_eq!(found.unwrap(), None);
    }
}
