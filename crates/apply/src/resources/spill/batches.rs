//! Record batches in temporary files, each an Arrow IPC stream of its own.
//!
//! They are not compressed: LZ4 made them half as long, but took a third of a large batch's CPU.

use std::io::{self, Write};
use std::sync::Arc;

use arrow::array::RecordBatch;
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
    /// Appends a batch to a file.
    ///
    /// # Errors
    /// `STORAGE_FULL` and other disk failures; `INTERNAL` if Arrow cannot encode the batch.
    pub(crate) fn write(file: &Arc<SpillFile>, batch: &RecordBatch) -> Result<Self> {
        // Measuring copies no values, and lets several threads write their columns straight to one file.
        let mut length = ByteCount(0);
        encode(batch, &mut length)
            .map_err(|e| Error::internal("failed to encode events as Arrow IPC").with_source(e))?;
        let extent = file.append(length.0, |out| encode(batch, out))?;
        Ok(Self {
            file: Arc::clone(file),
            extent,
            rows: batch.num_rows(),
            bytes: length.0,
        })
    }

    /// The batch.
    ///
    /// # Errors
    /// What the disk says.
    pub(crate) fn load(&self) -> Result<RecordBatch> {
        decode(self.file.read(self.extent)?)
    }
}

fn encode(batch: &RecordBatch, out: &mut dyn Write) -> io::Result<()> {
    let written = StreamWriter::try_new(out, batch.schema_ref()).and_then(|mut writer| {
        writer.write(batch)?;
        writer.finish()
    });
    written.map_err(|error| match error {
        ArrowError::IoError(_, error) => error,
        other => io::Error::other(other),
    })
}

/// Counts the bytes written to it.
struct ByteCount(usize);

impl Write for ByteCount {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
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
