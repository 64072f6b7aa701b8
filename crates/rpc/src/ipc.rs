//! A few rows in one field of a message, as an Arrow IPC stream.

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use tidegate_change::{Error, Result};

/// The stream of one batch.
///
/// # Errors
/// `INTERNAL` if Arrow cannot encode it.
pub fn encode(rows: &RecordBatch) -> Result<Vec<u8>> {
    let write = || {
        let mut writer = StreamWriter::try_new(Vec::new(), rows.schema_ref())?;
        writer.write(rows)?;
        writer.into_inner()
    };
    write().map_err(|e| Error::internal("failed to encode rows").with_source(e))
}

/// All rows of a stream.
///
/// # Errors
/// `INTERNAL` for an invalid stream.
pub fn decode(bytes: &[u8]) -> Result<RecordBatch> {
    let read = || -> Result<_, ArrowError> {
        let reader = StreamReader::try_new(bytes, None)?;
        let schema = reader.schema();
        concat_batches(&schema, &reader.collect::<Result<Vec<_>, _>>()?)
    };
    read().map_err(|e| Error::internal("failed to decode rows").with_source(e))
}
