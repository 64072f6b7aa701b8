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
use tidegate_delta::data::ROW_GROUP_ROWS;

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
    writer.into_inner().map_err(failed)
}

/// Writes row groups as they fill.
pub(super) struct ParquetWriter {
    writer: ArrowWriter<Output>,
}

impl ParquetWriter {
    pub(super) fn new(schema: &SchemaRef, output: Output) -> Result<Self> {
        let properties = parquet_properties(schema)?
            .set_compression(Compression::ZSTD(ZstdLevel::try_new(1).map_err(refused)?))
            .set_max_row_group_bytes(Some(64 << 20))
            .build();
        let writer =
            ArrowWriter::try_new(output, Arc::clone(schema), Some(properties)).map_err(refused)?;
        Ok(Self { writer })
    }
}

impl RowWriter for ParquetWriter {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.writer.write(batch).map_err(refused)
    }

    /// Nothing: half a row group cannot be shown.
    fn flush(&mut self) -> Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<()> {
        let mut output = self.writer.into_inner().map_err(refused)?;
        output.flush().map_err(super::failed)
    }
}

fn refused(error: ParquetError) -> Error {
    match error {
        ParquetError::External(cause) => match cause.downcast::<std::io::Error>() {
            Ok(error) => super::failed(*error),
            Err(cause) => Error::new(Code::Io, "output: cannot be written").with_source(cause),
        },
        other => Error::new(
            Code::Unsupported,
            "output: rows cannot be written as Parquet",
        )
        .with_source(other),
    }
}

impl fmt::Debug for ParquetWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ParquetWriter").finish_non_exhaustive()
    }
}
