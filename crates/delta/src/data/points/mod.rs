//! Reads the flat columns of Tidegate's own files at row positions, at a cost that follows the rows needed.
//!
//! The offset index locates each row's page. `page` decompresses it and skips the value's
//! neighbours without copying them, and `values` collects the results. Any other column or file is left to the general
//! reader (`scan`).

#![expect(
    clippy::as_conversions,
    reason = "positions are bounded by a page, and values by their type"
)]

mod page;
#[cfg(test)]
mod points_test;
mod values;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::OBJECT_STORE_COALESCE_DEFAULT;
use parquet::arrow::arrow_reader::ArrowReaderMetadata;
use parquet::arrow::async_reader::AsyncFileReader;
use parquet::basic::{Compression, Encoding};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use parquet::file::page_index::offset_index::PageLocation;

use super::object::ObjectReader;
use super::pages::header::ENCODINGS;
use super::read_ahead::ReadAhead;
use crate::actions::ENGINE;
use page::PageReader;
use values::Values;

/// A batch also reads up to 16 files concurrently, so more would only queue for the network.
const CONCURRENT_GROUPS: usize = 8;

/// Some columns of one file.
pub(super) struct PointReader {
    object: ObjectReader,
    metadata: Arc<ParquetMetaData>,
    columns: Vec<Column>,
}

struct Column {
    leaf: usize,
    data_type: DataType,
    pages: PageReader,
    /// The row group whose dictionary `pages` holds.
    dictionary_group: Option<usize>,
}

/// A page to fetch, and the rows to read from it.
struct Request<'a> {
    column: usize,
    bytes: Range<u64>,
    /// The page's positions in the file, and those wanted; None for a dictionary.
    rows: Option<(Range<u64>, &'a [u32])>,
}

impl PointReader {
    /// A reader of the supported ones among these root columns, and those columns.
    pub(super) fn new(
        object: ObjectReader,
        file: &ArrowReaderMetadata,
        roots: &[usize],
    ) -> (Self, Vec<usize>) {
        let (metadata, stored) = (file.metadata(), file.parquet_schema());
        let writer = metadata.file_metadata().created_by();
        let is_own = writer
            .and_then(|name| name.split_once(['/', ' ']))
            .is_some_and(|(name, _)| name == ENGINE);
        let column = |leaf: usize| {
            let root = stored.get_column_root_idx(leaf);
            roots.binary_search(&root).ok()?;
            let (descriptor, field) = (stored.column(leaf), file.schema().fields().get(root)?);
            let is_readable = |(group, _)| {
                chunk_of(metadata, group, leaf).is_some_and(|(chunk, _)| is_supported(chunk))
            };
            let is_readable = is_own
                && Values::supports(&descriptor, field.data_type())
                && metadata.row_groups().iter().enumerate().all(is_readable);
            let column = is_readable.then(|| Column {
                leaf,
                data_type: field.data_type().clone(),
                pages: PageReader::new(descriptor),
                dictionary_group: None,
            });
            column.zip(Some(root))
        };
        let (columns, read) = (0..stored.num_columns()).filter_map(column).unzip();
        let reader = Self {
            object,
            metadata: Arc::clone(metadata),
            columns,
        };
        (reader, read)
    }

    /// The columns, in the file's order, at ascending positions inside the file. Fetches row groups concurrently.
    pub(super) async fn read(&mut self, positions: &[u32]) -> Result<Vec<ArrayRef>> {
        let values = self
            .columns
            .iter()
            .map(|own| own.pages.new_values(positions.len()));
        let mut values: Vec<Values> = values.collect();
        let groups = self.plan_groups(positions)?;
        let mut fetches = Vec::with_capacity(groups.len());
        let mut largest = 0;
        for (_, requests) in &groups {
            let ranges: Vec<_> = requests
                .iter()
                .map(|request| request.bytes.clone())
                .collect();
            largest = fetched_bytes(&ranges).max(largest);
            let mut object = self.object.clone();
            fetches.push(async move { object.get_byte_ranges(ranges).await }.boxed());
        }
        let wanted = groups.len().clamp(1, CONCURRENT_GROUPS);
        let memory = ReadAhead::reserve(std::iter::repeat_n(largest, wanted));
        let mut fetched = stream::iter(fetches).buffered(memory.files).boxed();
        let mut buffer = Vec::new();
        for (group, requests) in groups {
            let pages = fetched.try_next().await?.unwrap_or_default();
            let details = self.metadata.row_group(group);
            for (request, page) in requests.into_iter().zip(pages) {
                let column = &mut self.columns[request.column];
                if column.dictionary_group != Some(group) {
                    column.pages.forget_dictionary();
                    column.dictionary_group = None;
                }
                let chunk = details.column(column.leaf);
                let page = (&*page, chunk.compression() != Compression::UNCOMPRESSED);
                match request.rows {
                    Some(rows) => {
                        column
                            .pages
                            .read(page, rows, &mut buffer, &mut values[request.column])?;
                    }
                    None => {
                        column.pages.read_dictionary(page, &mut buffer)?;
                        column.dictionary_group = Some(group);
                    }
                }
            }
        }
        let columns = values.into_iter().zip(&self.columns);
        columns
            .map(|(values, column)| values.finish(&column.data_type))
            .collect()
    }

    /// The row groups that have some of the positions, each with the pages to fetch.
    fn plan_groups<'a>(&self, mut positions: &'a [u32]) -> Result<Vec<(usize, Vec<Request<'a>>)>> {
        let mut groups = Vec::new();
        let mut rows = 0..0;
        for (group, details) in self.metadata.row_groups().iter().enumerate() {
            rows = rows.end..rows.end + u64::try_from(details.num_rows())?;
            let wanted = take_before(&mut positions, rows.end);
            if wanted.is_empty() || self.columns.is_empty() {
                continue;
            }
            let mut requests = Vec::new();
            for column in 0..self.columns.len() {
                let planned = self.plan(column, (group, &rows), wanted, &mut requests);
                planned.ok_or_else(|| ParquetError::General("invalid offset index".to_owned()))?;
            }
            groups.push((group, requests));
        }
        Ok(groups)
    }

    /// Adds the pages that one column needs for the wanted rows of a row group.
    fn plan<'a>(
        &self,
        column: usize,
        (group, rows): (usize, &Range<u64>),
        mut wanted: &'a [u32],
        requests: &mut Vec<Request<'a>>,
    ) -> Option<()> {
        let own = self.columns.get(column)?;
        let (chunk, pages) = chunk_of(&self.metadata, group, own.leaf)?;
        let unsigned = |number: i64| u64::try_from(number).ok();
        // Positions also ascend from call to call, so a held dictionary is used before another replaces it.
        if own.dictionary_group != Some(group)
            && let Some(start) = chunk.dictionary_page_offset()
        {
            let bytes = unsigned(start)?..unsigned(pages.first()?.offset)?;
            requests.push(Request {
                column,
                bytes,
                rows: None,
            });
        }
        let first_row =
            |page: &PageLocation| rows.start.checked_add(unsigned(page.first_row_index)?);
        while let Some(position) = wanted.first().copied().map(u64::from) {
            let next = pages.partition_point(|page| first_row(page) <= Some(position));
            let page = pages.get(next.checked_sub(1)?)?;
            let held = first_row(page)?..pages.get(next).map_or(Some(rows.end), first_row)?;
            let start = unsigned(page.offset)?;
            let bytes = start..start + unsigned(page.compressed_page_size.into())?;
            let own = take_before(&mut wanted, held.end);
            let rows = Some(held.contains(&position).then_some((held, own))?);
            requests.push(Request {
                column,
                bytes,
                rows,
            });
        }
        Some(())
    }
}

/// The memory for fetching ascending ranges. A store also fetches the bytes between nearby ones.
fn fetched_bytes(ranges: &[Range<u64>]) -> usize {
    let gaps = ranges
        .windows(2)
        .map(|pair| pair[1].start.saturating_sub(pair[0].end));
    let gaps = gaps.filter(|gap| *gap <= OBJECT_STORE_COALESCE_DEFAULT);
    let lengths = ranges
        .iter()
        .map(|range| range.end.saturating_sub(range.start));
    usize::try_from(lengths.chain(gaps).fold(0, u64::saturating_add)).unwrap_or(usize::MAX)
}

fn chunk_of(
    metadata: &ParquetMetaData,
    group: usize,
    leaf: usize,
) -> Option<(&ColumnChunkMetaData, &[PageLocation])> {
    let chunk = metadata.row_groups().get(group)?.columns().get(leaf)?;
    let index = metadata.page_index()?.offset_index(group, leaf)?;
    Some((chunk, index.page_locations()))
}

fn is_supported(chunk: &ColumnChunkMetaData) -> bool {
    // `RLE` is the encoding of the definition levels.
    let is_known = |encoding| encoding == Encoding::RLE || ENCODINGS.contains(&encoding);
    matches!(
        chunk.compression(),
        Compression::UNCOMPRESSED | Compression::ZSTD(_)
    ) && chunk.encodings().all(is_known)
}

/// Removes the positions below `end`.
fn take_before<'a>(positions: &mut &'a [u32], end: u64) -> &'a [u32] {
    let count = positions.partition_point(|position| u64::from(*position) < end);
    positions.split_off(..count).unwrap_or_default()
}
