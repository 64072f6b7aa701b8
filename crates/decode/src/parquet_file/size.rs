//! Estimates the decoded size of row groups before they are read, and enforces the limits.

use std::ops::Range;
use std::sync::Arc;

use parquet::basic::Type;
use parquet::column::page::{Page, PageReader as _};
use parquet::file::metadata::{ColumnChunkMetaData, RowGroupMetaData};
use parquet::file::reader::Length as _;
use parquet::file::serialized_reader::SerializedPageReader;
use tidegate_change::{Code, Error, Result};

use super::{ParquetFile, broken, guarded};

/// The assumed size of a string when the file does not record it.
const TEXT_BYTES: u64 = 16;
const ROW_BYTES_MAX: u64 = 64 << 20;
/// Decoded bytes that are accepted at any compression ratio.
const RATIO_FREE_BYTES: u64 = 1 << 30;
const RATIO_MAX: u64 = 10_000;
/// The size of a chunk in which every row uses the longest dictionary entry.
const WORST_CASE_BYTES: u64 = 128 << 20;

/// The estimated decoded size of a row group.
#[derive(Clone, Copy, Debug)]
pub(super) struct DecodedSize {
    pub(super) least: u64,
    /// The size of the strings that only a dictionary bounds, if every row uses its longest entry.
    pub(super) worst_case: u64,
}

impl DecodedSize {
    /// The number of chunks of about `bytes_max` each.
    pub(super) fn chunks(self, bytes_max: u64) -> u64 {
        let in_worst_case = self.worst_case.div_ceil(WORST_CASE_BYTES);
        self.least.div_ceil(bytes_max).max(in_worst_case).max(1)
    }
}

pub(super) fn size(bytes: i64) -> u64 {
    u64::try_from(bytes).unwrap_or(0)
}

/// The size by which each row group is split into chunks.
///
/// # Errors
/// `RESOURCE_EXHAUSTED` for rows or a compression ratio beyond the limits.
pub(super) fn decoded_sizes(file: &ParquetFile, groups: Range<usize>) -> Result<Vec<DecodedSize>> {
    let (mut sizes, mut total) = (Vec::new(), 0u64);
    let all = file.metadata.metadata().row_groups().iter();
    for group in all.take(groups.end).skip(groups.start) {
        let recorded = group
            .columns()
            .iter()
            .map(recorded_bytes)
            .fold(0, u64::saturating_add);
        // Checked first, because reading a dictionary decompresses it.
        check(file, group, recorded, total)?;
        let (mut least, mut most) = (0u64, 0u64);
        for column in group.columns().iter().filter(|_| group.num_rows() > 0) {
            let (shortest, longest) = guarded(|| entry_lengths(file, group, column))?;
            let nulls = column
                .statistics()
                .and_then(|statistics| statistics.null_count_opt());
            let values = size(column.num_values()).saturating_sub(nulls.unwrap_or(0));
            least = least.saturating_add(values.saturating_mul(shortest));
            most = most.saturating_add(values.saturating_mul(longest));
        }
        let least = least.max(recorded);
        check(file, group, least, total)?;
        total = total.saturating_add(least);
        sizes.push(DecodedSize {
            least,
            worst_case: most,
        });
    }
    Ok(sizes)
}

fn check(file: &ParquetFile, group: &RowGroupMetaData, bytes: u64, before: u64) -> Result<()> {
    if bytes / size(group.num_rows()).max(1) > ROW_BYTES_MAX {
        return Err(Error::new(
            Code::ResourceExhausted,
            "a Parquet row exceeds the limit of 64 MiB",
        ));
    }
    if before.saturating_add(bytes) > file.len().saturating_mul(RATIO_MAX).max(RATIO_FREE_BYTES) {
        let message = format!(
            "the Parquet file expands to more than 1 GiB and more than {RATIO_MAX} times its size"
        );
        return Err(
            Error::new(Code::ResourceExhausted, message).with_hint("split it into smaller files")
        );
    }
    Ok(())
}

/// The decoded size according to the footer. Dictionaries and run-length encoding hide most of it.
fn recorded_bytes(column: &ColumnChunkMetaData) -> u64 {
    let width = match column.column_type() {
        Type::BOOLEAN => 1,
        Type::INT32 | Type::FLOAT => 4,
        Type::INT64 | Type::DOUBLE => 8,
        Type::INT96 | Type::BYTE_ARRAY => TEXT_BYTES,
        Type::FIXED_LEN_BYTE_ARRAY => {
            size(column.column_descr().type_length().into()).max(TEXT_BYTES)
        }
    };
    let values = size(column.num_values()).saturating_mul(width);
    let strings = column.unencoded_byte_array_data_bytes().map_or(0, size);
    values.max(strings).max(size(column.uncompressed_size()))
}

/// The shortest and longest dictionary entry of a string column whose decoded size is not recorded.
fn entry_lengths(
    file: &ParquetFile,
    group: &RowGroupMetaData,
    column: &ColumnChunkMetaData,
) -> Result<(u64, u64)> {
    let bound = size(column.uncompressed_size()).saturating_mul(size(column.num_values()));
    if column.column_type() != Type::BYTE_ARRAY
        || column.unencoded_byte_array_data_bytes().is_some()
        || bound < 1 << 20
    {
        return Ok((0, 0));
    }
    let rows = usize::try_from(group.num_rows()).unwrap_or(0);
    let mut pages =
        SerializedPageReader::new(Arc::new(file.clone()), column, rows, None).map_err(broken)?;
    // Reading a page decompresses it, and DuckDB writes a whole plain column as one page.
    let first = pages.peek_next_page().map_err(broken)?;
    if !first.is_some_and(|page| page.is_dict) {
        return Ok((0, 0));
    }
    let Some(Page::DictionaryPage { buf, .. }) = pages.get_next_page().map_err(broken)? else {
        return Ok((0, 0));
    };
    let (mut rest, mut shortest, mut longest) = (buf.as_ref(), u32::MAX, 0);
    while let Some((length, after)) = rest.split_first_chunk() {
        let length = u32::from_le_bytes(*length);
        (shortest, longest) = (shortest.min(length), longest.max(length));
        rest = after.get(length as usize..).unwrap_or_default();
    }
    Ok((shortest.min(longest).into(), longest.into()))
}
