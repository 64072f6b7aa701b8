//! Encodes record batches as the row groups of a Parquet file.
//!
//! Flat integer columns (`integers`) and byte arrays (`strings`) are encoded here, because the `parquet` crate neither
//! fits its pages to the values nor writes checksums. It encodes all other columns (`general`), and the footer.

#![expect(
    clippy::as_conversions,
    reason = "sizes are bounded by a row group, and values by their type"
)]

mod byte_bounds;
mod byte_value;
mod chunk;
mod dictionary;
mod general;
mod integer_dictionary;
mod integers;
mod strings;

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, SchemaRef};
use bytes::Bytes;
use parquet::arrow::arrow_writer::ArrowColumnChunk;
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::Result;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{WriterProperties, WriterPropertiesPtr};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::SchemaDescriptor;
use rayon::iter::{IndexedParallelIterator, IntoParallelIterator, ParallelIterator};
use tidegate_change::{HIDDEN_PREFIX, row_sizes};

use super::row_widths::DECODED_BYTES_MAX;

use general::GeneralColumn;
use integers::IntegerColumn;
pub(super) use integers::is_stored_as_integer;
use strings::StringColumn;

/// Rows between two checks of a row group's size, unless they are large.
const STEP_ROWS: usize = 32 << 10;
/// Fewer rows, or bytes of a whole row group, are not worth waking other threads.
const PARALLEL_ROWS_MIN: usize = 4 << 10;
const PARALLEL_BYTES_MIN: usize = 256 << 10;
/// Rows of a page for scans, which pay for each page. Larger ones gain little, and a point read verifies a whole page.
const SCAN_PAGE_ROWS: usize = 16 << 10;
const SCAN_PAGE_ROWS_MIN: usize = 2 << 10;
/// Most values in the open pages of all columns, which are not encoded yet. Wide tables get smaller pages.
const OPEN_VALUES_MAX: usize = 1 << 20;

/// The limits of a file that its [`WriterProperties`] do not hold.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) zstd_level: Option<i32>,
    /// Whether visible columns get large pages. Hidden ones never do: every batch reads them by position.
    pub(super) is_for_scans: bool,
    /// Whether the columns of a large batch are encoded in parallel.
    pub(super) is_parallel: bool,
    /// The physical names of the key columns.
    pub(super) keys: Vec<String>,
    /// Uncompressed bytes of a plain page of byte arrays, and the same in key columns.
    pub(super) page_bytes: usize,
    pub(super) key_page_bytes: usize,
    /// Whether visible integers avoid the delta encoding, which Spark's vectorized Iceberg reader rejects.
    pub(super) has_plain_integers: bool,
    pub(super) row_group_rows_max: usize,
    pub(super) row_group_bytes_max: usize,
}

/// A Parquet file that is written to memory. The caller may remove the bytes written so far.
pub(super) struct FileWriter {
    file: SerializedFileWriter<Vec<u8>>,
    /// The file's properties with the page size for scans.
    scan_properties: WriterPropertiesPtr,
    schema: SchemaRef,
    layout: Layout,
    /// The open row group; empty if there is none.
    columns: Vec<Column>,
    rows: usize,
    decoded_bytes: usize,
}

enum Column {
    Integers(IntegerColumn),
    Strings(StringColumn),
    General(GeneralColumn),
}

enum Closed {
    Own(Bytes, Box<ColumnCloseResult>),
    General(Vec<ArrowColumnChunk>),
}

impl FileWriter {
    pub(super) fn new(
        schema: SchemaRef,
        stored: &SchemaDescriptor,
        properties: WriterProperties,
        layout: Layout,
    ) -> Result<Self> {
        let page_rows = (OPEN_VALUES_MAX / stored.num_columns().next_power_of_two())
            .clamp(SCAN_PAGE_ROWS_MIN, SCAN_PAGE_ROWS);
        let scan_properties = properties
            .clone()
            .into_builder()
            .set_data_page_row_count_limit(page_rows)
            .set_data_page_size_limit(page_rows * size_of::<f64>());
        let root = stored.root_schema_ptr();
        let file = SerializedFileWriter::new(Vec::new(), root, Arc::new(properties))?;
        Ok(Self {
            scan_properties: Arc::new(scan_properties.build()),
            file,
            schema,
            layout,
            columns: Vec::new(),
            rows: 0,
            decoded_bytes: 0,
        })
    }

    /// Appends rows, and ends each row group that is full of rows, of encoded bytes or of decoded ones.
    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let mut start = 0;
        while start < batch.num_rows() {
            let room = self.layout.row_group_rows_max.saturating_sub(self.rows);
            let mut rows = (batch.num_rows() - start).min(room.clamp(1, STEP_ROWS));
            let mut bytes = row_sizes::of_batch(&batch.slice(start, rows));
            while rows > 1 && bytes > self.layout.row_group_bytes_max / 4 {
                rows /= 2;
                bytes = row_sizes::of_batch(&batch.slice(start, rows));
            }
            if self.rows > 0 && self.decoded_bytes + bytes > DECODED_BYTES_MAX {
                self.end_row_group()?;
                continue;
            }

            if self.columns.is_empty() {
                self.columns = self.new_columns()?;
            }
            self.decoded_bytes += bytes;
            let write = |(column, values): (&mut Column, &ArrayRef)| {
                column.write(&values.slice(start, rows))
            };
            if self.layout.is_parallel && rows >= PARALLEL_ROWS_MIN {
                let columns = self.columns.as_mut_slice().into_par_iter();
                columns
                    .zip(batch.columns())
                    .with_max_len(1)
                    .try_for_each(write)?;
            } else {
                self.columns
                    .iter_mut()
                    .zip(batch.columns())
                    .try_for_each(write)?;
            }
            (start, self.rows) = (start + rows, self.rows + rows);
            if rows >= room || self.open_bytes() >= self.layout.row_group_bytes_max {
                self.end_row_group()?;
            }
        }
        Ok(())
    }

    /// Writes batches as a row group of their own. The columns of a large one are encoded in parallel.
    pub(super) fn write_row_group(&mut self, batches: &[RecordBatch]) -> Result<()> {
        self.end_row_group()?;
        let encode = |(number, mut column): (usize, Column)| {
            let mut values = batches.iter().map(|batch| batch.column(number));
            values.try_for_each(|values| column.write(values))?;
            column.close()
        };
        let columns = self.new_columns()?;
        let bytes = batches.iter().map(RecordBatch::get_array_memory_size);
        if bytes.sum::<usize>() < PARALLEL_BYTES_MIN {
            return self.append(columns.into_iter().enumerate().map(encode));
        }
        // One text can take as long as all other columns together.
        let columns = columns.into_par_iter().with_max_len(1);
        let closed: Vec<_> = columns.enumerate().map(encode).collect();
        self.append(closed)
    }

    pub(super) fn end_row_group(&mut self) -> Result<()> {
        if self.columns.is_empty() {
            return Ok(());
        }
        (self.rows, self.decoded_bytes) = (0, 0);
        let bytes = self.open_bytes();
        self.output().reserve(bytes);
        let columns = std::mem::take(&mut self.columns);
        self.append(columns.into_iter().map(Column::close))
    }

    /// Writes the footer, and returns the bytes that were not removed yet.
    pub(super) fn finish(mut self, notes: Vec<KeyValue>) -> Result<Vec<u8>> {
        self.end_row_group()?;
        for note in notes {
            self.file.append_key_value_metadata(note);
        }
        let mut end = self.file.into_inner()?;
        super::declare_type_defined_orders(&mut end);
        Ok(end)
    }

    /// The bytes of ended row groups.
    pub(super) fn output(&mut self) -> &mut Vec<u8> {
        self.file.inner_mut()
    }

    /// The estimated size of the file so far.
    pub(super) fn bytes(&self) -> usize {
        self.file.bytes_written() + self.open_bytes()
    }

    /// The memory that the open row group takes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.columns
            .iter()
            .map(|column| column.sizes().memory)
            .sum()
    }

    fn open_bytes(&self) -> usize {
        self.columns
            .iter()
            .map(|column| column.sizes().encoded)
            .sum()
    }

    fn new_columns(&self) -> Result<Vec<Column>> {
        let stored = self.file.schema_descr();
        let mut columns = Vec::with_capacity(self.schema.fields().len());
        for (number, leaf) in stored.columns().iter().enumerate() {
            // The first leaf of a nested column stands for all of them.
            let root = stored.get_column_root_idx(number);
            if root < columns.len() {
                continue;
            }
            let field = &self.schema.fields()[root];
            let is_scanned = self.layout.is_for_scans && !field.name().starts_with(HIDDEN_PREFIX);
            let properties = if is_scanned {
                &self.scan_properties
            } else {
                self.file.properties()
            };
            let scan_page_rows = is_scanned.then(|| properties.data_page_row_count_limit());
            columns.push(match field.data_type() {
                DataType::Utf8 | DataType::Binary => Column::Strings(StringColumn::new(
                    leaf,
                    properties,
                    &self.layout,
                    scan_page_rows,
                )),
                other if is_stored_as_integer(other) => Column::Integers(IntegerColumn::new(
                    leaf,
                    properties,
                    &self.layout,
                    scan_page_rows,
                )),
                _ => Column::General(GeneralColumn::new(
                    field,
                    &stored.get_column_root_ptr(number),
                    properties,
                )?),
            });
        }
        Ok(columns)
    }

    fn append(&mut self, columns: impl IntoIterator<Item = Result<Closed>>) -> Result<()> {
        let mut group = self.file.next_row_group()?;
        for column in columns {
            match column? {
                Closed::Own(bytes, result) => group.append_column(&bytes, *result)?,
                Closed::General(chunks) => {
                    let mut chunks = chunks.into_iter();
                    chunks.try_for_each(|chunk| chunk.append_to_row_group(&mut group))?;
                }
            }
        }
        group.close().map(drop)
    }
}

impl fmt::Debug for FileWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileWriter")
            .field("bytes", &self.bytes())
            .finish_non_exhaustive()
    }
}

/// Bytes of an open column chunk.
struct Sizes {
    /// An estimate for the file.
    encoded: usize,
    memory: usize,
}

impl Column {
    fn write(&mut self, values: &ArrayRef) -> Result<()> {
        match self {
            Self::Integers(column) => column.write(values),
            Self::Strings(column) => column.write(values),
            Self::General(column) => column.write(values),
        }
    }

    fn sizes(&self) -> Sizes {
        match self {
            Self::Integers(column) => column.sizes(),
            Self::Strings(column) => column.sizes(),
            Self::General(column) => column.sizes(),
        }
    }

    fn close(self) -> Result<Closed> {
        match self {
            Self::Integers(column) => column.close(),
            Self::Strings(column) => column.close(),
            Self::General(column) => column.close(),
        }
    }
}
