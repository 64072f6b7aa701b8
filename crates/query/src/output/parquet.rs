//! A Parquet file as output.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use parquet::arrow::{ArrowSchemaConverter, ArrowWriter};
use parquet::basic::{Compression, Type, ZstdLevel};
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties, WriterPropertiesBuilder};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::data::{ROW_GROUP_ROWS, declare_type_defined_orders};

use super::{Output, RowWriter};

/// The settings of every Parquet file for other engines. Floats get no bounds: those exclude NaN, so DuckDB would skip
/// row groups in which NaN matches a filter.
///
/// # Errors
/// `UNSUPPORTED` for a type that Parquet lacks.
pub fn parquet_properties(schema: &SchemaRef) -> Result<WriterPropertiesBuilder> {
    let stored = ArrowSchemaConverter::new().convert(schema);
    let mut properties = WriterProperties::builder();
    for column in stored.map_err(refused)?.columns() {
        if matches!(column.physical_type(), Type::FLOAT | Type::DOUBLE) {
            properties = properties
                .set_column_statistics_enabled(column.path().clone(), EnabledStatistics::None);
        }
    }
    Ok(properties)
}

/// Rows as one file that every reader opens: Snappy, and default encodings.
///
/// # Errors
/// `UNSUPPORTED` for a type that Parquet does not have.
pub fn plain_parquet(schema: SchemaRef, batches: Vec<RecordBatch>) -> Result<Vec<u8>> {
    let failed =
        |e| Error::new(Code::Unsupported, "failed to encode rows as Parquet").with_source(e);
    let properties = parquet_properties(&schema)?
        .set_compression(Compression::SNAPPY)
        .set_max_row_group_row_count(Some(ROW_GROUP_ROWS))
        .build();
    let mut writer = ArrowWriter::try_new(Vec::new(), schema, Some(properties)).map_err(failed)?;
    for batch in batches {
        writer.write(&batch).map_err(failed)?;
    }
    let mut file = writer.into_inner().map_err(failed)?;
    declare_type_defined_orders(&mut file);
    Ok(file)
}

/// Writes row groups as they fill.
pub(super) struct ParquetWriter {
    writer: ArrowWriter<Vec<u8>>,
    output: Output,
}

impl ParquetWriter {
    pub(super) fn new(schema: &SchemaRef, output: Output) -> Result<Self> {
        let properties = parquet_properties(schema)?
            .set_compression(Compression::ZSTD(ZstdLevel::try_new(1).map_err(refused)?))
            .set_max_row_group_bytes(Some(64 << 20))
            .build();
        let writer = ArrowWriter::try_new(Vec::new(), Arc::clone(schema), Some(properties))
            .map_err(refused)?;
        Ok(Self { writer, output })
    }
}

impl RowWriter for ParquetWriter {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.writer.write(batch).map_err(refused)?;
        let encoded = std::mem::take(self.writer.inner_mut());
        self.output.write_all(&encoded).map_err(super::failed)
    }

    /// Nothing: half a row group cannot be shown.
    fn flush(&mut self) -> Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<()> {
        let Self { writer, mut output } = *self;
        let mut end = writer.into_inner().map_err(refused)?;
        declare_type_defined_orders(&mut end);
        output.write_all(&end).map_err(super::failed)?;
        output.flush().map_err(super::failed)
    }
}

fn refused(error: ParquetError) -> Error {
    let message = "output: rows cannot be written as Parquet";
    Error::new(Code::Unsupported, message).with_source(error)
}

impl fmt::Debug for ParquetWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ParquetWriter").finish_non_exhaustive()
    }
}
