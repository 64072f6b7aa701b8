//! Record batches in temporary files, each an Arrow IPC stream of its own.
//!
//! They are not compressed: LZ4 made them half as long, but took a third of a large batch's CPU.

use std::sync::Arc;

use arrow::array::{Array, RecordBatch};
use arrow::buffer::Buffer;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamDecoder;
use arrow::ipc::writer::StreamWriter;
use tidegate_change::{Error, Result};

use super::{Extent, SpillFile};

/// A record batch in a temporary file.
#[derive(Clone, Debug)]
pub(crate) struct SpilledBatch {
    file: Arc<SpillFile>,
    extent: Extent,
    /// Rows.
    pub(crate) rows: usize,
    /// Bytes that the batch takes in memory.
    pub(crate) bytes: usize,
}

impl SpilledBatch {
    /// A batch that was encoded and appended there.
    pub(crate) fn new(file: &Arc<SpillFile>, extent: Extent, batch: (usize, usize)) -> Self {
        let (rows, bytes) = batch;
        Self {
            file: Arc::clone(file),
            extent,
            rows,
            bytes,
        }
    }

    /// The batch.
    ///
    /// # Errors
    /// What the disk says.
    pub(crate) fn load(&self) -> Result<RecordBatch> {
        decode(self.file.read(self.extent)?)
    }
}

/// The bytes of a batch.
///
/// # Errors
/// `INTERNAL` when Arrow cannot write the batch.
pub(crate) fn encode(batch: &RecordBatch) -> Result<Vec<u8>> {
    let written = || -> Result<Vec<u8>, ArrowError> {
        // Metadata, padding and the validity bitmap that IPC always writes. Growing would copy the whole buffer.
        let overhead = 1024 + batch.num_rows() / 8;
        let columns = batch.columns().iter();
        let bytes = columns.map(|column| column.to_data().get_slice_memory_size().unwrap_or(0));
        let bytes = Vec::with_capacity(bytes.map(|bytes| bytes + overhead).sum());
        let mut writer = StreamWriter::try_new(bytes, batch.schema_ref())?;
        writer.write(batch)?;
        writer.into_inner()
    };
    written().map_err(|e| Error::internal("events cannot be written as IPC").with_source(e))
}

/// The one batch that these bytes hold; its columns are parts of them.
///
/// # Errors
/// `CORRUPT` when they hold something else.
fn decode(bytes: Vec<u8>) -> Result<RecordBatch> {
    StreamDecoder::new()
        .decode(&mut Buffer::from_vec(bytes))
        .map_err(|e| Error::corrupt("failed to decode events from Arrow IPC").with_source(e))?
        .ok_or_else(|| Error::corrupt("the Arrow IPC stream is empty"))
}

/// Groups consecutive items up to a size. An item above that size is a group of its own.
pub(crate) fn batched<T>(
    items: Vec<T>,
    size: impl Fn(&T) -> usize,
    size_max: usize,
) -> Vec<Vec<T>> {
    let (mut groups, mut total) = (Vec::<Vec<T>>::new(), 0usize);
    for item in items {
        let own = size(&item);
        total = total.saturating_add(own);
        match groups.last_mut() {
            Some(group) if total <= size_max => group.push(item),
            Some(_) | None => {
                total = own;
                groups.push(vec![item]);
            }
        }
    }
    groups
}
