//! The spool file of uploaded columns: Arrow IPC, which costs no encoding.
//!
//! Nested and uncommon types are spooled as Parquet, whose round trip normalizes them.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use arrow::error::Result;
use arrow::ipc::writer::StreamWriter;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use tidegate_change::types;
use tidegate_decode::FileFormat;
use tidegate_engine::spool::Upload;

/// Rows of a Parquet row group.
const ROW_GROUP_ROWS: usize = 128 << 10;
/// Messages are joined and split to batches of one to two times this size, or of this many rows.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_ROWS: usize = 32 << 10;
/// Most messages that wait to be joined: each has a fixed cost per column.
const WAITING_MAX: usize = 256;

pub(super) enum ColumnFile {
    Arrow(Box<ArrowFile>),
    Parquet(Box<ArrowWriter<Upload>>),
}

pub(super) struct ArrowFile {
    writer: StreamWriter<Upload>,
    schema: SchemaRef,
    waiting: Vec<RecordBatch>,
    waiting_bytes: usize,
}

impl ColumnFile {
    pub(super) fn new(file: Upload, schema: &SchemaRef) -> Result<Self> {
        let fields = schema.fields().iter().map(|field| {
            Some(Field::new(
                field.name(),
                spooled_type(field.data_type())?,
                true,
            ))
        });
        if let Some(fields) = fields.collect::<Option<Vec<_>>>() {
            let schema = Arc::new(Schema::new(fields));
            let writer = StreamWriter::try_new(file, &schema)?;
            writer.get_ref().end_message(0);
            return Ok(Self::Arrow(Box::new(ArrowFile {
                writer,
                schema,
                waiting: Vec::new(),
                waiting_bytes: 0,
            })));
        }
        let properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .set_max_row_group_row_count(Some(ROW_GROUP_ROWS))
            .build();
        let options = ArrowWriterOptions::new()
            .with_properties(properties)
            .with_skip_arrow_metadata(true);
        Ok(Self::Parquet(Box::new(ArrowWriter::try_new_with_options(
            file,
            Arc::clone(schema),
            options,
        )?)))
    }

    /// Appends rows.
    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        match self {
            Self::Arrow(file) => file.write(batch),
            Self::Parquet(writer) => Ok(writer.write(batch)?),
        }
    }

    pub(super) fn finish(&mut self) -> Result<FileFormat> {
        match self {
            Self::Arrow(file) => {
                file.flush()?;
                file.writer.finish().map(|()| FileFormat::Arrow)
            }
            Self::Parquet(writer) => Ok(writer.finish().map(|_| FileFormat::Parquet)?),
        }
    }
}

impl ArrowFile {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let columns = batch.columns().iter().zip(self.schema.fields());
        let columns = columns
            .map(|(column, field)| cast(column, field.data_type()))
            .collect::<Result<_>>()?;
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns)?;
        let bytes = batch
            .columns()
            .iter()
            .map(|column| column.to_data().get_slice_memory_size())
            .sum::<Result<usize>>()?;
        let row_bytes = bytes
            .div_ceil(batch.num_rows().max(1))
            .max(BATCH_BYTES / BATCH_ROWS);
        let step = BATCH_BYTES.div_ceil(row_bytes);
        for start in (0..batch.num_rows()).step_by(step) {
            let rows = step.min(batch.num_rows() - start);
            self.waiting.push(batch.slice(start, rows));
            self.waiting_bytes += rows * row_bytes;
            if self.waiting_bytes >= BATCH_BYTES || self.waiting.len() >= WAITING_MAX {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        self.waiting_bytes = 0;
        match std::mem::take(&mut self.waiting).as_slice() {
            [] => Ok(()),
            waiting => {
                let batch = concat_batches(&self.schema, waiting)?;
                self.writer.write(&batch)?;
                self.writer.get_ref().end_message(batch.num_rows());
                Ok(())
            }
        }
    }
}

/// The type that the decoder reads fastest; None for a type that goes through Parquet.
fn spooled_type(data_type: &DataType) -> Option<DataType> {
    Some(match data_type {
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => DataType::Utf8,
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => DataType::Binary,
        DataType::Timestamp(TimeUnit::Second, _) => return None,
        DataType::Timestamp(TimeUnit::Microsecond, Some(_)) => types::timestamp_utc(),
        DataType::Timestamp(unit, zone) => {
            DataType::Timestamp(*unit, zone.as_ref().map(|_| "UTC".into()))
        }
        DataType::Boolean
        | DataType::Float32
        | DataType::Float64
        | DataType::Date32
        | DataType::Decimal128(_, 0..) => data_type.clone(),
        integer if integer.is_integer() => integer.clone(),
        _ => return None,
    })
}
