//! Where keys are in data files, so that a job can be divided by key range.
//!
//! Tasks sample files at a fixed interval. The samples give bounds that divide the rows evenly, and for each sorted file
//! the positions that a range can have. A task reads those positions and keeps the rows that are in its range.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::row::{RowConverter, Rows, SortField};
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{ReadOptions, RowSelection, read_file};
use tidegate_index::{IndexHash, KeyRank, KeySpan};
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

/// The samples of a table with keys, in the order of the index's ranks.
#[derive(Debug)]
pub(crate) struct RankMap {
    /// The samples, with the bytes of ranks as keys.
    files: KeyMap,
    /// Ascending ranks, each with the live rows that it represents.
    weighted: Vec<(KeyRank, u64)>,
}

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
    let regular = rows
        .clone()
        .skip(first_sample(file, interval))
        .step_by(interval.max(1));
    let first = rows.clone().take(1);
    let mut positions: Vec<u32> = first.chain(regular).chain(rows.last()).collect();
    positions.dedup();
    let options = ReadOptions::at(sort_columns(table), positions);
    let read = read_file(&table.root, &table.schema, file, &options).await?;
    let batch = read.collect().await?;
    let keys = sort_keys(table, &batch.rows, table.keys_of(&batch.rows)?)?;
    let keys = keys.iter().map(|key| key.data().into());
    Ok(batch.positions.into_iter().zip(keys).collect())
}

/// Where the regular samples of a file start. It differs between files, so that many small files, whose ends are all
/// alike, still show the keys between.
fn first_sample(file: &AddFile, interval: usize) -> usize {
    (IndexHash::of(file.path.as_bytes(), 0).0 % interval.max(1) as u128) as usize
}

impl RankMap {
    /// Ranks samples of some key columns that were taken at an interval.
    ///
    /// # Errors
    /// `INTERNAL` if they have other types.
    pub(crate) fn new(mut files: KeyMap, columns: &Schema, interval: usize) -> Result<Self> {
        let failed = |e| Error::internal("failed to decode sampled keys").with_source(e);
        let fields = columns.fields().iter();
        let fields = fields.map(|field| SortField::new(field.data_type().clone()));
        let converter = RowConverter::new(fields.collect()).map_err(failed)?;
        let parser = converter.parser();
        let mut weighted = Vec::new();
        for file in &mut files.0 {
            let keys = file.sample.iter().map(|(_, key)| parser.parse(key));
            let ranks = KeyRank::of(&converter.convert_rows(keys).map_err(failed)?)?;
            file.is_sorted &= ranks.is_sorted();
            let rows = u64::from(file.whole.rows.end).max(1);
            let live = rows.saturating_sub(file.whole.file.deleted_count());
            let first = first_sample(&file.whole.file, interval);
            for ((position, key), rank) in file.sample.iter_mut().zip(ranks) {
                *key = rank.unpadded().into();
                if *position as usize % interval == first {
                    weighted.push((rank, (interval as u64 * live).div_ceil(rows)));
                }
            }
        }
        weighted.sort_unstable();
        Ok(Self { files, weighted })
    }

    /// The positions that have the keys of a span, provided that ranks ascend between the samples of sorted files.
    pub(crate) fn rows_in(&self, span: &KeySpan) -> Vec<FileRows> {
        let end = span.last.successor();
        self.files.rows_in(&KeyRange {
            start: span.first.unpadded().into(),
            end: (end > span.last).then(|| end.unpadded().into()),
        })
    }

    /// Inclusive ends that divide the rows of a span into at most so many similar parts.
    pub(crate) fn quantiles(&self, span: &KeySpan, parts: usize) -> Vec<KeyRank> {
        let start = self
            .weighted
            .partition_point(|(rank, _)| *rank < span.first);
        let inside = &self.weighted[start..];
        let inside = &inside[..inside.partition_point(|(rank, _)| *rank <= span.last)];
        let total: u64 = inside.iter().map(|(_, rows)| rows).sum();
        let part_at = |rows: u64| (rows * parts as u64 / total.max(1)).min(parts as u64 - 1);
        let mut below = 0;
        let mut ends = Vec::new();
        for (rank, rows) in inside {
            let is_last = inside.last().is_some_and(|(last, _)| last == rank);
            if part_at(below + rows) > part_at(below) && !is_last {
                ends.push(*rank);
            }
            below += rows;
        }
        ends.dedup();
        ends
    }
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
        KeyRange::between(&self.live_keys().bounds(count, &[]))
    }

    /// The sampled keys, each with the live rows that it represents.
    pub(crate) fn live_keys(&self) -> KeySample {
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
        KeySample::of(keys, 4 * size)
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

    /// One sorted file, sampled at every row.
    fn ranked(texts: &[String]) -> (RankMap, Vec<KeyRank>) {
        let keys: [ArrayRef; 1] = [Arc::new(arrow::array::StringArray::from(texts.to_vec()))];
        let mut file = file(0, true);
        file.whole.rows.end = texts.len() as u32;
        let rows = key_rows(&keys).unwrap();
        file.sample = (0..)
            .zip(rows.iter().map(|row| Key::from(row.data())))
            .collect();
        let columns = Schema::new(vec![Field::new("id", keys[0].data_type().clone(), true)]);
        let map = RankMap::new(KeyMap(vec![file]), &columns, 1).unwrap();
        (map, KeyRank::of(&keys).unwrap())
    }

    #[test]
    fn a_span_is_split_at_its_quantiles_unless_its_keys_share_a_rank() {
        let (map, ranks) = ranked(&Vec::from_iter((0..100).map(|n| format!("{n:02}"))));
        assert_eq!(
            map.quantiles(&KeySpan::ALL, 4),
            [24, 49, 74].map(|n| ranks[n])
        );
        let span = KeySpan {
            first: ranks[9].successor(),
            last: ranks[29],
        };
        assert_eq!(map.quantiles(&span, 2), [ranks[19]]);
        assert_eq!(map.rows_in(&span)[0].rows, 10..30);

        let (map, _) = ranked(&Vec::from_iter((0..100).map(|n| format!("{n:070}"))));
        assert!(map.quantiles(&KeySpan::ALL, 2).is_empty());
    }

    #[test]
    fn ranges_have_equal_shares_of_the_rows() {
        let ranges = KeyMap(vec![file(0, true), file(1_000, true)]).ranges(4);
        let starts: Vec<Key> = ranges.into_iter().map(|range| range.start).collect();
        assert_eq!(starts, [Key::default(), key(500), key(1_000), key(1_500)]);
    }
}
