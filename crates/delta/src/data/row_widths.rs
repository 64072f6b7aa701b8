//! Chooses how many rows of a file are decoded at once, from its metadata alone.
//!
//! The `parquet` crate fills a batch by rows, so 8,192 documents of 20 MiB would be one batch. A read is therefore
//! divided into parts, each with a number of rows that suits its values:
//!
//! - Consecutive rows follow the mean row of their row group. Large values may be neighbours, so a batch can still
//!   have the whole group, which the writer ends at [`DECODED_BYTES_MAX`].
//! - In a larger group, from an earlier release or another engine, the pages show where the large values are.
//! - Rows at positions follow their pages too, because they may be just the large ones of many groups.

use std::ops::Range;

use parquet::basic::Type;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use tidegate_change::row_sizes;

use super::reader::RowSelection;
use super::writer::DICTIONARY_BYTES_MAX;

/// The most decoded bytes of a row group that Tidegate writes, and of a batch whose rows are far above their mean.
pub(super) const DECODED_BYTES_MAX: usize = 64 << 20;
/// The pages of a smaller column chunk are not worth a look, because no row of it can be larger.
const EVEN_CHUNK_BYTES: usize = 1 << 20;
/// Above this compression ratio, the compressed size of a page no longer shows whether it holds a large value.
const TELLING_RATIO_MAX: usize = 32;
/// The writer cuts the bounds of a column to about this length.
const LONG_BOUND_BYTES: usize = 60;

/// How large a batch may become.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLimit {
    pub(crate) rows: usize,
    /// This is approximate, and a single row may exceed it.
    pub(crate) bytes: usize,
}

/// Some rows of a read, and how many of them make a batch.
#[derive(Debug)]
pub(super) struct ReadPart {
    pub(super) rows: RowSelection,
    pub(super) batch_rows: usize,
    /// Whether a batch of consecutive rows would be too large, so that only the wanted ones may be decoded.
    pub(super) is_wide: bool,
}

/// The estimated sizes of a file's rows in some of its leaf columns.
pub(super) struct RowWidths<'a> {
    pub(super) footer: &'a ParquetMetaData,
    pub(super) leaves: Vec<usize>,
}

/// The first row of a page within its row group, its number of rows, and their estimated decoded size.
struct PageSize {
    first: usize,
    rows: usize,
    bytes: usize,
}

/// Whether reading a file needs its offset index, even if all rows are read.
pub(super) fn has_oversized_chunk(footer: &ParquetMetaData) -> bool {
    let mut chunks = footer.row_groups().iter().flat_map(|own| own.columns());
    chunks.any(|chunk| decoded_bytes(chunk) > DECODED_BYTES_MAX)
}

impl RowWidths<'_> {
    /// Divides a selection that is inside the file. Most have one part.
    pub(super) fn parts(&self, rows: RowSelection, limit: BatchLimit) -> Vec<ReadPart> {
        let wanted = match rows {
            RowSelection::Positions(positions) => return self.position_parts(positions, limit),
            RowSelection::Range(ref range) => range.clone(),
            RowSelection::All => 0..u32::MAX,
        };
        let mut ranges: Vec<(Range<u32>, usize)> = Vec::new();
        for (group, held) in self.groups() {
            let own = held.start.max(wanted.start)..held.end.min(wanted.end);
            if own.is_empty() {
                continue;
            }
            let batch_rows = self.batch_rows(group, limit);
            match ranges.last_mut() {
                Some((before, rows)) if *rows == batch_rows => before.end = own.end,
                _ => ranges.push((own, batch_rows)),
            }
        }

        let part = |rows, batch_rows| ReadPart {
            rows,
            batch_rows,
            is_wide: batch_rows < limit.rows,
        };
        match ranges.as_slice() {
            [] => vec![part(rows, limit.rows)],
            [(_, batch_rows)] => vec![part(rows, *batch_rows)],
            _ => (ranges.into_iter())
                .map(|(range, batch_rows)| part(RowSelection::Range(range), batch_rows))
                .collect(),
        }
    }

    fn position_parts(&self, positions: Vec<u32>, limit: BatchLimit) -> Vec<ReadPart> {
        let (mut widths, mut is_wide) = (Vec::with_capacity(positions.len()), false);
        for (group, held) in self.groups() {
            let rest = &positions[widths.len()..];
            let own = &rest[..rest.partition_point(|position| *position < held.end)];
            // A dense selection also decodes the groups between its positions.
            if !rest.is_empty() && (!own.is_empty() || !widths.is_empty()) {
                is_wide |= self.batch_rows(group, limit) < limit.rows;
            }
            if !own.is_empty() {
                let rows = own.iter().map(|position| size(position - held.start));
                widths.extend(self.widths(group, rows));
            }
        }

        let part = |positions| ReadPart {
            rows: RowSelection::Positions(positions),
            batch_rows: limit.rows,
            is_wide,
        };
        let mut batches = widths.chunks(limit.rows.max(1));
        if batches.all(|batch| batch.iter().sum::<usize>() <= limit.bytes) {
            return vec![part(positions)];
        }
        let ranges = row_sizes::ranges_of(&widths, limit.bytes).into_iter();
        ranges.map(|own| part(positions[own].to_vec())).collect()
    }

    /// The number and the positions of each row group.
    fn groups(&self) -> impl Iterator<Item = (usize, Range<u32>)> {
        let groups = self.footer.row_groups().iter().scan(0_u32, |end, group| {
            let start = *end;
            *end = start.saturating_add(u32::try_from(group.num_rows()).unwrap_or(u32::MAX));
            Some(start..*end)
        });
        groups.enumerate()
    }

    /// The consecutive rows of a group that make a batch. Below the limit it is a power of two, so that neighbouring
    /// groups tend to agree.
    fn batch_rows(&self, group: usize, limit: BatchLimit) -> usize {
        let details = self.footer.row_group(group);
        let (mut bytes, mut fitting) = (0_usize, usize::MAX);
        for leaf in &self.leaves {
            let chunk = details.column(*leaf);
            let own = decoded_bytes(chunk);
            bytes = bytes.saturating_add(own);
            if own > DECODED_BYTES_MAX {
                fitting = fitting.min(densest_rows(&self.pages(group, *leaf)));
            }
            if may_repeat_long_values(chunk) {
                fitting = fitting.min(DECODED_BYTES_MAX / own.clamp(1, DICTIONARY_BYTES_MAX));
            }
        }
        let mean = bytes / size(details.num_rows()).max(1);
        match fitting.min(limit.bytes / mean.max(1)) {
            rows if rows >= limit.rows => limit.rows,
            rows => 1 << rows.max(1).ilog2(),
        }
    }

    /// The size of each of some rows of a group.
    fn widths(
        &self,
        group: usize,
        rows: impl ExactSizeIterator<Item = usize>,
    ) -> impl Iterator<Item = usize> {
        let details = self.footer.row_group(group);
        let mut uneven = Vec::new();
        let mut even_bytes = 0_usize;
        let mut hidden_bytes = 0_usize;
        for leaf in &self.leaves {
            let chunk = details.column(*leaf);
            let encoded = size(chunk.uncompressed_size());
            let telling_max = size(chunk.compressed_size()).saturating_mul(TELLING_RATIO_MAX);
            if encoded > telling_max.max(EVEN_CHUNK_BYTES) {
                // The wanted rows may have all of its bytes.
                hidden_bytes = hidden_bytes.saturating_add(encoded);
            }

            let bytes = decoded_bytes(chunk);
            let pages = (bytes > EVEN_CHUNK_BYTES).then(|| self.pages(group, *leaf));
            match pages.filter(|pages| !pages.is_empty()) {
                Some(pages) => uneven.push(pages),
                None => even_bytes = even_bytes.saturating_add(bytes),
            }
        }
        let mean = even_bytes / size(details.num_rows()).max(1);
        let hidden = hidden_bytes / rows.len().max(1);
        rows.map(move |row| {
            let in_page = |pages: &Vec<PageSize>| {
                let page = &pages[pages.partition_point(|page| page.first <= row).max(1) - 1];
                page.bytes / page.rows.max(1)
            };
            mean + uneven.iter().map(in_page).sum::<usize>().max(hidden)
        })
    }

    /// The pages of a column chunk; none without an offset index, or if all rows have one size.
    ///
    /// The index has only compressed sizes. A page is assumed to compress like its chunk, and to be no smaller than the
    /// mean page, because a value that compresses far better than its neighbours would otherwise seem small.
    fn pages(&self, group: usize, leaf: usize) -> Vec<PageSize> {
        let details = self.footer.row_group(group);
        let chunk = details.column(leaf);
        let is_variable =
            chunk.column_type() == Type::BYTE_ARRAY || chunk.column_descr().max_rep_level() > 0;
        let index = self.footer.page_index().filter(|_| is_variable);
        let Some(index) = index.and_then(|index| index.offset_index(group, leaf)) else {
            return Vec::new();
        };

        let (pages, bytes) = (index.page_locations(), decoded_bytes(chunk));
        let ratio = bytes.div_ceil(size(chunk.compressed_size()).max(1));
        let ends = pages.iter().skip(1).map(|next| next.first_row_index);
        let sizes = pages.iter().zip(ends.chain([details.num_rows()]));
        let sizes = sizes.map(|(page, end)| PageSize {
            first: size(page.first_row_index),
            rows: size(end.saturating_sub(page.first_row_index)),
            bytes: (size(page.compressed_page_size).saturating_mul(ratio))
                .clamp(bytes / pages.len(), bytes),
        });
        sizes.collect()
    }
}

/// The fewest consecutive rows that fill [`DECODED_BYTES_MAX`].
fn densest_rows(pages: &[PageSize]) -> usize {
    let (mut fewest, mut first, mut bytes) = (usize::MAX, 0, 0);
    for page in pages {
        bytes += page.bytes;
        while bytes > DECODED_BYTES_MAX {
            let excess_rows = page
                .rows
                .saturating_mul((bytes - DECODED_BYTES_MAX).min(page.bytes));
            let end = page.first + page.rows - excess_rows.div_ceil(page.bytes.max(1));
            fewest = fewest.min(end.saturating_sub(pages[first].first));
            bytes -= pages[first].bytes;
            first += 1;
        }
    }
    fewest
}

/// The size of a column chunk as an Arrow array.
pub(super) fn decoded_bytes(chunk: &ColumnChunkMetaData) -> usize {
    let (width, value_bytes) = match chunk.column_type() {
        Type::BOOLEAN => (1, 0),
        Type::INT32 | Type::FLOAT => (4, 0),
        Type::INT64 | Type::INT96 | Type::DOUBLE => (8, 0),
        Type::FIXED_LEN_BYTE_ARRAY => (size(chunk.column_descr().type_length()), 0),
        Type::BYTE_ARRAY => {
            let known = chunk.unencoded_byte_array_data_bytes();
            (4, size(known.unwrap_or_else(|| chunk.uncompressed_size())))
        }
    };
    (size(chunk.num_values()).saturating_mul(width)).saturating_add(value_bytes)
}

/// Whether a dictionary hides the size of a chunk, and its bounds show that it has long values.
fn may_repeat_long_values(chunk: &ColumnChunkMetaData) -> bool {
    let is_long = |bound: Option<&[u8]>| bound.is_some_and(|own| own.len() >= LONG_BOUND_BYTES);
    chunk.dictionary_page_offset().is_some()
        && chunk.unencoded_byte_array_data_bytes().is_none()
        && (chunk.statistics())
            .is_some_and(|own| is_long(own.min_bytes_opt()) || is_long(own.max_bytes_opt()))
}

/// A count from a footer, where a negative one is damage that decoding reports.
fn size(number: impl TryInto<usize>) -> usize {
    number.try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn densest(pages: &[(usize, usize)]) -> usize {
        let pages = pages.iter().scan(0, |end, &(rows, mib)| {
            let first = std::mem::replace(end, *end + rows);
            let bytes = mib << 20;
            Some(PageSize { first, rows, bytes })
        });
        densest_rows(&Vec::from_iter(pages))
    }

    #[test]
    fn only_neighbouring_large_values_make_batches_short() {
        assert_eq!(densest(&[(1000, 1), (1, 20), (1000, 1)]), usize::MAX);
        assert_eq!(densest(&[(1000, 1), (1, 20), (1, 20), (1, 20), (1, 20)]), 3);
        assert_eq!(densest(&[(1, 40), (1000, 1), (1, 40)]), 1001);
        assert_eq!(densest(&[(1000, 128)]), 500);
        assert_eq!(densest(&[(1, 100)]), 0);
    }
}
