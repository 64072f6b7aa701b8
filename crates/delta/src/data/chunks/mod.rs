//! Encodes record batches as the row groups of a Parquet file.
//!
//! Flat integer columns (`integers`) and byte arrays (`strings`) are encoded here, because the `parquet` crate neither
//! fits its pages to the values nor writes checksums. It encodes all other columns, and the footer.

#![expect(
    clippy::as_conversions,
    reason = "sizes are bounded by a row group, and values by their type"
)]

mod chunk;
mod dictionary;
mod integers;
mod strings;

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, FieldRef, SchemaRef};
use bytes::Bytes;
use parquet::arrow::arrow_writer::{
    ArrowColumnChunk, ArrowColumnWriter, ArrowRowGroupWriterFactory, compute_leaves,
};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::Result;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::{ColumnDescPtr, SchemaDescriptor};
use rayon::iter::{IndexedParallelIterator, IntoParallelIterator, ParallelIterator};

use integers::IntegerColumn;
pub(super) use integers::is_stored_as_integer;
use strings::StringColumn;

/// Rows between two checks of a row group's size, unless they are large.
const STEP_ROWS: usize = 8 << 10;

/// The limits of a file that its [`WriterProperties`] do not hold.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    pub(super) zstd_level: Option<i32>,
    /// Uncompressed bytes of a plain page of byte arrays, and the same in columns with statistics, which are keys.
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
    factory: ArrowRowGroupWriterFactory,
    schema: SchemaRef,
    layout: Layout,
    /// The open row group; empty if there is none.
    columns: Vec<Column>,
    rows: usize,
}

enum Column {
    Integers(IntegerColumn),
    Strings(StringColumn),
    Other(FieldRef, Vec<ArrowColumnWriter>),
}

enum Closed {
    Own(Bytes, Box<ColumnCloseResult>),
    Other(Vec<ArrowColumnChunk>),
}

impl FileWriter {
    pub(super) fn new(
        schema: SchemaRef,
        stored: &SchemaDescriptor,
        properties: WriterProperties,
        layout: Layout,
    ) -> Result<Self> {
        let root = stored.root_schema_ptr();
        let file = SerializedFileWriter::new(Vec::new(), root, Arc::new(properties))?;
        Ok(Self {
            factory: ArrowRowGroupWriterFactory::new(&file, Arc::clone(&schema)),
            file,
            schema,
            layout,
            columns: Vec::new(),
            rows: 0,
        })
    }

    /// Appends rows, and ends each row group that is full.
    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let sizes = batch
            .columns()
            .iter()
            .map(|c| c.to_data().get_slice_memory_size());
        let row_bytes = sizes.sum::<Result<usize, _>>()? / batch.num_rows().max(1);
        let step = (self.layout.row_group_bytes_max / 4 / row_bytes.max(1)).clamp(1, STEP_ROWS);
        let mut start = 0;
        while start < batch.num_rows() {
            if self.columns.is_empty() {
                self.columns = self.new_columns()?;
            }
            let room = self.layout.row_group_rows_max.saturating_sub(self.rows);
            let rows = (batch.num_rows() - start).min(room.clamp(1, step));
            for (column, values) in self.columns.iter_mut().zip(batch.columns()) {
                column.write(&values.slice(start, rows))?;
            }
            (start, self.rows) = (start + rows, self.rows + rows);
            if rows >= room || self.open_bytes() >= self.layout.row_group_bytes_max {
                self.end_row_group()?;
            }
        }
        Ok(())
    }

    /// Writes batches as a row group of their own, encoding its columns in parallel.
    pub(super) fn write_row_group(&mut self, batches: &[RecordBatch]) -> Result<()> {
        self.end_row_group()?;
        // One text can take as long as all other columns together.
        let columns = self.new_columns()?.into_par_iter().with_max_len(1);
        let closed = columns.enumerate().map(|(number, mut column)| {
            let mut values = batches.iter().map(|batch| batch.column(number));
            values.try_for_each(|values| column.write(values))?;
            column.close()
        });
        let closed: Vec<_> = closed.collect();
        self.append(closed)
    }

    pub(super) fn end_row_group(&mut self) -> Result<()> {
        if self.columns.is_empty() {
            return Ok(());
        }
        self.rows = 0;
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
        self.file.into_inner()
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
        let group = self.file.flushed_row_groups().len();
        let writers = self.factory.create_column_writers(group)?.into_iter();
        let mut leaves = writers.zip(stored.columns()).enumerate().peekable();
        let columns = self
            .schema
            .fields()
            .iter()
            .enumerate()
            .map(|(root, field)| {
                let is_own = |(leaf, _): &(usize, _)| stored.get_column_root_idx(*leaf) == root;
                let own = std::iter::from_fn(|| leaves.next_if(is_own)).map(|(_, leaf)| leaf);
                let (writers, descriptors): (Vec<_>, Vec<&ColumnDescPtr>) = own.unzip();
                let properties = self.file.properties();
                match (field.data_type(), descriptors.as_slice()) {
                    (DataType::Utf8 | DataType::Binary, [leaf]) => {
                        Column::Strings(StringColumn::new(leaf, properties, self.layout))
                    }
                    (other, [leaf]) if is_stored_as_integer(other) => {
                        Column::Integers(IntegerColumn::new(leaf, properties, self.layout))
                    }
                    _ => Column::Other(Arc::clone(field), writers),
                }
            });
        Ok(columns.collect())
    }

    fn append(&mut self, columns: impl IntoIterator<Item = Result<Closed>>) -> Result<()> {
        let mut group = self.file.next_row_group()?;
        for column in columns {
            match column? {
                Closed::Own(bytes, result) => group.append_column(&bytes, *result)?,
                Closed::Other(chunks) => {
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
            Self::Other(field, writers) => {
                let leaves = compute_leaves(field, values)?;
                let mut pairs = writers.iter_mut().zip(&leaves);
                pairs.try_for_each(|(writer, leaf)| writer.write(leaf))
            }
        }
    }

    fn sizes(&self) -> Sizes {
        match self {
            Self::Integers(column) => column.sizes(),
            Self::Strings(column) => column.sizes(),
            Self::Other(_, writers) => Sizes {
                encoded: writers.iter().map(|w| w.get_estimated_total_bytes()).sum(),
                memory: writers.iter().map(ArrowColumnWriter::memory_size).sum(),
            },
        }
    }

    fn close(self) -> Result<Closed> {
        match self {
            Self::Integers(column) => column.close(),
            Self::Strings(column) => column.close(),
            Self::Other(_, writers) => {
                let chunks = writers.into_iter().map(ArrowColumnWriter::close);
                chunks.collect::<Result<_>>().map(Closed::Other)
            }
        }
    }
}
