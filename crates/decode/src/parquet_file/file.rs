//! A Parquet file that several threads may read at once.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use arrow::datatypes::Schema;
use bytes::Bytes;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::basic::{Encoding, Type};
use parquet::file::metadata::{
    ColumnChunkMetaData, FileMetaData, ParquetMetaData, RowGroupMetaData,
};
use parquet::file::reader::{ChunkReader, Length};
use tidegate_change::{Error, Result, leaf_types};

use super::size::{DecodedSize, decoded_sizes, size};
use super::{broken, guarded};
use crate::input::Input;

/// Bytes of values that are decoded at a time where nobody allows more, about.
const DECODED_BYTES: u64 = 16 << 20;
/// Bytes that are read at once where a reader takes few at a time, as that of page headers does.
const READ_AHEAD_BYTES: usize = 1 << 9;

/// A file with its footer.
#[derive(Clone, Debug)]
pub(crate) struct ParquetFile {
    bytes: Stored,
    pub(super) metadata: ArrowReaderMetadata,
}

#[derive(Clone, Debug)]
enum Stored {
    Memory(Bytes),
    /// Read at positions, so that clones do not move each other's cursor.
    Disk(Arc<File>, u64),
}

/// A file, read at a position.
pub(crate) struct ReadAt {
    file: Arc<File>,
    position: u64,
}

impl ReadAt {
    pub(crate) fn new(file: File, position: u64) -> Self {
        Self {
            file: Arc::new(file),
            position,
        }
    }
}

impl Read for ReadAt {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.position)?;
        self.position += u64::try_from(count).unwrap_or(0);
        Ok(count)
    }
}

impl Length for ParquetFile {
    fn len(&self) -> u64 {
        self.bytes.len()
    }
}

impl Length for Stored {
    fn len(&self) -> u64 {
        match self {
            Self::Memory(bytes) => u64::try_from(bytes.len()).unwrap_or(u64::MAX),
            Self::Disk(_, length) => *length,
        }
    }
}

impl ChunkReader for ParquetFile {
    type T = Box<dyn Read>;

    fn get_read(&self, start: u64) -> parquet::errors::Result<Self::T> {
        self.bytes.get_read(start)
    }

    fn get_bytes(&self, start: u64, length: usize) -> parquet::errors::Result<Bytes> {
        self.bytes.get_bytes(start, length)
    }
}

impl ChunkReader for Stored {
    type T = Box<dyn Read>;

    fn get_read(&self, start: u64) -> parquet::errors::Result<Self::T> {
        Ok(match self {
            Self::Memory(bytes) => {
                let start = usize::try_from(start)
                    .unwrap_or(usize::MAX)
                    .min(bytes.len());
                Box::new(Cursor::new(bytes.slice(start..)))
            }
            Self::Disk(file, _) => {
                let read = ReadAt {
                    file: Arc::clone(file),
                    position: start,
                };
                Box::new(BufReader::with_capacity(READ_AHEAD_BYTES, read))
            }
        })
    }

    fn get_bytes(&self, start: u64, length: usize) -> parquet::errors::Result<Bytes> {
        let wanted = u64::try_from(length).unwrap_or(u64::MAX);
        if start.checked_add(wanted).is_none_or(|end| end > self.len()) {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        match self {
            Self::Memory(bytes) => {
                let start = usize::try_from(start).unwrap_or(usize::MAX);
                Ok(bytes.slice(start..start.saturating_add(length)))
            }
            Self::Disk(file, _) => {
                let mut bytes = vec![0; length];
                file.read_exact_at(&mut bytes, start)?;
                Ok(bytes.into())
            }
        }
    }
}

impl ParquetFile {
    /// The bytes and the number of rows of each row group.
    pub(crate) fn row_groups(&self) -> Vec<(Range<u64>, u64)> {
        let chunk = |column: &ColumnChunkMetaData| {
            let start = column.dictionary_page_offset().unwrap_or(i64::MAX);
            let start = size(start.min(column.data_page_offset()));
            start..start.saturating_add(size(column.compressed_size()))
        };
        let group = |group: &RowGroupMetaData| {
            let chunks = group.columns().iter().map(chunk);
            let bytes = chunks.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end));
            (bytes.unwrap_or_default(), size(group.num_rows()))
        };
        self.metadata
            .metadata()
            .row_groups()
            .iter()
            .map(group)
            .collect()
    }

    pub(crate) fn open(input: Input) -> Result<Self> {
        let bytes = match input {
            Input::Bytes(bytes) => Stored::Memory(bytes),
            Input::File(file) => {
                let length = file.metadata().map_err(|e| Error::io("input", e))?.len();
                Stored::Disk(Arc::new(file), length)
            }
            Input::Read(_) => return Err(Error::internal("a Parquet file that is a stream")),
        };
        super::depth::check(&bytes)?;
        guarded(move || {
            let options = ArrowReaderOptions::new();
            let metadata = ArrowReaderMetadata::load(&bytes, options.clone()).map_err(broken)?;
            let footer = with_row_count(metadata.metadata());
            let options = match readable(&metadata) {
                None => options,
                Some(schema) => options.with_schema(Arc::new(schema)),
            };
            let metadata = ArrowReaderMetadata::try_new(footer, options).map_err(broken)?;
            Ok(Self { bytes, metadata })
        })
    }
}

/// The footer with the total of its row groups. Some writers record 0, and the reader would then return no rows.
fn with_row_count(footer: &Arc<ParquetMetaData>) -> Arc<ParquetMetaData> {
    let (file, groups) = (footer.file_metadata(), footer.row_groups());
    let rows = groups
        .iter()
        .map(RowGroupMetaData::num_rows)
        .fold(0, i64::saturating_add);
    if file.num_rows() >= rows {
        return Arc::clone(footer);
    }
    let file = FileMetaData::new(
        file.version(),
        rows,
        file.created_by().map(str::to_owned),
        file.key_value_metadata().cloned(),
        file.schema_descr_ptr(),
        file.column_orders().cloned(),
    );
    Arc::new(ParquetMetaData::new(file, groups.to_vec()))
}

/// The schema by which values can be read that the file's own would lose or hide.
fn readable(metadata: &ArrowReaderMetadata) -> Option<Schema> {
    let leaves = metadata.parquet_schema().columns();
    let is_int96 = |leaf: usize| {
        leaves
            .get(leaf)
            .is_some_and(|own| own.physical_type() == Type::INT96)
    };
    leaf_types::readable(metadata.schema(), is_int96)
}

/// Some rows of a row group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupRows {
    pub(crate) row_group: usize,
    /// The first row, in the row group.
    pub(crate) first: usize,
    pub(crate) count: usize,
}

/// The rows of a file in order, cut so that decoding holds little: a row group may be the whole file.
#[derive(Debug)]
pub(crate) struct ParquetCutter {
    file: ParquetFile,
    /// The row groups that are read.
    groups: Range<usize>,
    /// The estimated decoded size of each.
    sizes: Vec<DecodedSize>,
    next: GroupRows,
    /// Bytes of values that are decoded at a time, about.
    decoded_bytes: u64,
}

impl ParquetCutter {
    /// The file, whose sizes have been checked.
    pub(crate) fn into_file(self) -> ParquetFile {
        self.file
    }

    /// Cuts some row groups, or all.
    pub(crate) fn new(input: Input, groups: Option<Range<usize>>) -> Result<Self> {
        let file = ParquetFile::open(input)?;
        let groups = groups.unwrap_or_else(|| 0..file.metadata.metadata().num_row_groups());
        Ok(Self {
            sizes: decoded_sizes(&file, groups.clone())?,
            file,
            groups: groups.clone(),
            next: GroupRows {
                row_group: groups.start,
                first: 0,
                count: 0,
            },
            decoded_bytes: DECODED_BYTES,
        })
    }

    /// Allows chunks of up to `bytes_max`, as long as each reader still gets one. A chunk that starts inside a row group
    /// decompresses its dictionaries and first pages again, and DuckDB writes a whole column as one page.
    ///
    /// Has no effect if strings share prefixes and their size is not recorded, because nothing bounds it then.
    pub(crate) fn allow(&mut self, bytes_max: u64, readers: usize) {
        let groups = self.file.metadata.metadata().row_groups();
        let mut columns = groups.iter().flat_map(RowGroupMetaData::columns);
        let is_guess = |column: &ColumnChunkMetaData| {
            column
                .encodings()
                .any(|encoding| encoding == Encoding::DELTA_BYTE_ARRAY)
                && column.unencoded_byte_array_data_bytes().is_none()
        };
        if columns.any(is_guess) {
            return;
        }
        let all = self.sizes.iter().map(|decoded| decoded.least);
        let all = all.fold(0, u64::saturating_add);
        let share = all.div_ceil(u64::try_from(readers).unwrap_or(u64::MAX).max(1));
        self.decoded_bytes = share.min(bytes_max).max(DECODED_BYTES);
    }

    /// The next rows, and about how many bytes of the file they take.
    pub(crate) fn next(&mut self) -> Option<(ParquetFile, GroupRows, u64)> {
        loop {
            let metadata = self.file.metadata.metadata();
            let group = metadata.row_groups().get(self.next.row_group)?;
            let decoded = *self.sizes.get(self.next.row_group - self.groups.start)?;
            let total = usize::try_from(group.num_rows()).unwrap_or(0);
            if self.next.first >= total {
                self.next.row_group += 1;
                self.next.first = 0;
                continue;
            }
            let rows = rows_at_once(total, decoded, self.decoded_bytes);
            let cut = GroupRows {
                count: rows.min(total - self.next.first),
                ..self.next
            };
            self.next.first += cut.count;
            let share = u128::from(size(group.compressed_size()))
                * u128::try_from(cut.count).unwrap_or(0)
                / u128::try_from(total).unwrap_or(1).max(1);
            let bytes = u64::try_from(share).unwrap_or(u64::MAX);
            return Some((self.file.clone(), cut, bytes));
        }
    }
}

/// Rows of a row group that are decoded at a time: all of a usual one.
fn rows_at_once(rows: usize, decoded: DecodedSize, bytes_max: u64) -> usize {
    let parts = usize::try_from(decoded.chunks(bytes_max)).unwrap_or(usize::MAX);
    rows.div_ceil(parts).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_row_groups_are_cut_and_usual_ones_are_not() {
        let rows_at_once = |rows, least| {
            let decoded = DecodedSize {
                least,
                worst_case: 0,
            };
            rows_at_once(rows, decoded, DECODED_BYTES)
        };
        assert_eq!(rows_at_once(100_000, 10 << 20), 100_000);
        assert_eq!(rows_at_once(1_000_000, 160 << 20), 100_000);
        assert_eq!(rows_at_once(2_000, 1 << 40), 1);
        assert_eq!(rows_at_once(0, 0), 1);
    }

    #[test]
    fn long_dictionary_entries_bound_a_chunk_whatever_size_is_allowed() {
        let decoded = DecodedSize {
            least: 20 << 20,
            worst_case: 1 << 30,
        };
        for bytes_max in [DECODED_BYTES, 64 << 20] {
            assert_eq!(rows_at_once(80_000, decoded, bytes_max), 10_000);
        }
    }
}
