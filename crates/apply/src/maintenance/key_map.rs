//! Where keys are in data files, so that a job can be divided by key range.
//!
//! Tasks sample files at a fixed interval. The samples give bounds that divide the rows evenly, and for each sorted file
//! the positions that a range can have. A task reads those positions and keeps the rows that are in its range.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::row::Rows;
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{ReadOptions, RowSelection, read_file};
use tidegate_merge::key_rows;

use crate::events::ranges::key::{Key, KeyRange};
use crate::events::ranges::sample::KeySample;
use crate::table::TableView;
use crate::table::state_files::clustering_columns;

/// Some positions of a data file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FileRows {
    pub file: Arc<AddFile>,
    pub rows: Range<u32>,
}

/// Positions of a file with their keys, ascending. They include its first and its last row.
pub(crate) type FileSample = Vec<(u32, Key)>;

/// The samples of some files.
#[derive(Debug, Default)]
pub(crate) struct KeyMap(Vec<SampledFile>);

#[derive(Debug)]
struct SampledFile {
    whole: FileRows,
    sample: FileSample,
    is_sorted: bool,
}

impl FileRows {
    /// All rows of a file.
    ///
    /// # Errors
    /// `CORRUPT` for a file without statistics.
    pub(crate) fn whole(file: &Arc<AddFile>) -> Result<Self> {
        let rows = u32::try_from(file.num_records()?);
        Ok(Self {
            file: Arc::clone(file),
            rows: 0..rows.map_err(|_| Error::internal("a file has more than 2^32 rows"))?,
        })
    }
}

/// How some positions of a file are read.
///
/// # Errors
/// `CORRUPT` for a file without statistics.
pub(crate) fn selection(file: &AddFile, rows: Range<u32>) -> Result<RowSelection> {
    Ok(match rows.len() as u64 == file.num_records()? {
        true => RowSelection::All,
        false => RowSelection::Range(rows),
    })
}

/// The columns that files are sorted by: the key, after the clustering columns of a table without one.
pub(crate) fn sort_columns(table: &TableView) -> SchemaRef {
    let clustering = clustering_columns(&table.resolved.spec, &table.schema);
    let columns = table.layout.columns.iter();
    let fields: Vec<Field> = columns
        .filter(|column| clustering.contains(&column.name))
        .chain(table.layout.key_columns())
        .map(|key| Field::new(&key.name, key.data_type.clone(), true))
        .collect();
    Arc::new(Schema::new(fields))
}

/// The values by which rows are sorted, given their key columns.
///
/// # Errors
/// `INTERNAL` for a type without an order.
pub(crate) fn sort_keys(
    table: &TableView,
    rows: &RecordBatch,
    keys: Vec<ArrayRef>,
) -> Result<Rows> {
    let clustering = clustering_columns(&table.resolved.spec, &table.schema);
    let clustering = clustering
        .iter()
        .filter_map(|name| rows.column_by_name(name));
    key_rows(&clustering.cloned().chain(keys).collect::<Vec<_>>())
}

/// Reads the keys of a file at an interval.
///
/// # Errors
/// Failures of storage.
pub(crate) async fn sample(
    table: &TableView,
    file: &Arc<AddFile>,
    interval: usize,
) -> Result<FileSample> {
    let rows = FileRows::whole(file)?.rows;
    let mut positions: Vec<u32> = rows
        .clone()
        .step_by(interval.max(1))
        .chain(rows.last())
        .collect();
    positions.dedup();
    let options = ReadOptions::at(sort_columns(table), positions);
    let read = read_file(&table.root, &table.schema, file, &options).await?;
    let batch = read.collect().await?;
    let keys = sort_keys(table, &batch.rows, table.keys_of(&batch.rows)?)?;
    let keys = keys.iter().map(|key| key.data().into());
    Ok(batch.positions.into_iter().zip(keys).collect())
}

impl KeyMap {
    /// # Errors
    /// `CORRUPT` for a file without statistics.
    pub(crate) fn add(&mut self, file: &Arc<AddFile>, sample: FileSample) -> Result<()> {
        self.0.push(SampledFile {
            whole: FileRows::whole(file)?,
            is_sorted: file.key_range().is_some() && sample.is_sorted_by(|a, b| a.1 <= b.1),
            sample,
        });
        Ok(())
    }

    /// At most so many ranges with about equal numbers of live rows, which together have all keys.
    pub(crate) fn ranges(&self, count: usize) -> Vec<KeyRange> {
        let mut keys = Vec::new();
        for SampledFile { whole, sample, .. } in &self.0 {
            let rows = u64::from(whole.rows.end);
            let live = rows.saturating_sub(whole.file.deleted_count());
            let ends = sample.iter().skip(1).map(|(position, _)| *position);
            for ((position, key), end) in sample.iter().zip(ends.chain([whole.rows.end])) {
                keys.push((
                    key.clone(),
                    (u64::from(end - position) * live).div_ceil(rows),
                ));
            }
        }
        let size = keys.len();
        KeyRange::between(&KeySample::of(keys, 4 * size).bounds(count, &[]))
    }

    /// The positions that may have keys of a range.
    pub(crate) fn rows_in(&self, range: &KeyRange) -> Vec<FileRows> {
        let rows_in = |SampledFile {
                           whole,
                           sample,
                           is_sorted,
                       }: &SampledFile| {
            let mut rows = whole.rows.clone();
            if *is_sorted {
                let (below, rest) =
                    sample.split_at(sample.partition_point(|(_, key)| *key < range.start));
                let above = rest.get(rest.partition_point(|(_, key)| range.is_before_end(key)));
                rows.start = below.last().map_or(0, |(position, _)| position + 1);
                rows.end = above.map_or(rows.end, |(position, _)| *position);
            }
            let file = Arc::clone(&whole.file);
            (!rows.is_empty()).then_some(FileRows { file, rows })
        };
        self.0.iter().filter_map(rows_in).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u32) -> Key {
        number.to_be_bytes().into_iter().collect()
    }

    /// A file whose row at each position has the key `first + position`.
    fn file(first: u32, is_sorted: bool) -> SampledFile {
        let positions = (0..1_000).step_by(100).chain([999]);
        SampledFile {
            whole: FileRows {
                file: Arc::default(),
                rows: 0..1_000,
            },
            sample: positions.map(|at| (at, key(first + at))).collect(),
            is_sorted,
        }
    }

    #[test]
    fn a_range_reads_the_positions_between_its_neighbouring_samples() {
        let map = KeyMap(vec![file(0, true), file(1_000, true), file(0, false)]);
        let rows = |start, end| {
            let range = KeyRange {
                start: key(start),
                end: Some(key(end)),
            };
            Vec::from_iter(map.rows_in(&range).into_iter().map(|own| own.rows))
        };
        assert_eq!(rows(250, 500), [201..500, 0..1_000]);
        assert_eq!(rows(999, 1_001), [901..1_000, 0..100, 0..1_000]);
        assert_eq!(rows(1_000, 5_000), [0..1_000, 0..1_000]);
    }

    #[test]
    fn ranges_have_equal_shares_of_the_rows() {
        let ranges = KeyMap(vec![file(0, true), file(1_000, true)]).ranges(4);
        let starts: Vec<Key> = ranges.into_iter().map(|range| range.start).collect();
        assert_eq!(starts, [Key::default(), key(500), key(1_000), key(1_500)]);
    }
}
