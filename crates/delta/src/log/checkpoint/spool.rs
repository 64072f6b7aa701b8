//! Arrays that are read back once, in order. Those beyond a memory limit wait in a temporary file.

use std::path::PathBuf;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch};
use tidegate_change::temp_rows::{self, TempRowsWriter};
use tidegate_change::{Error, Result};

use super::CheckpointBudget;

/// The structs that describe a nested array, which outweigh the values of a short one.
const ARRAY_OVERHEAD_BYTES: usize = 8 << 10;

type Arrays = Box<dyn Iterator<Item = Result<ArrayRef>> + Send>;

pub(super) struct Spool {
    held: Vec<ArrayRef>,
    free_bytes: usize,
    directory: Option<PathBuf>,
    file: Option<TempRowsWriter>,
}

impl Spool {
    /// Creates a spool that holds up to an eighth of the budget.
    pub(super) fn new(budget: &CheckpointBudget) -> Self {
        Self {
            held: Vec::new(),
            free_bytes: budget.memory_bytes / 8,
            directory: budget.spill_directory.clone(),
            file: None,
        }
    }

    pub(super) fn push(&mut self, array: ArrayRef) -> Result<()> {
        if array.is_empty() {
            return Ok(());
        }
        self.free_bytes = self.free_bytes.saturating_sub(memory_bytes(&array)?);
        if self.free_bytes == 0
            && let Some(directory) = self.directory.take()
        {
            std::fs::create_dir_all(&directory).map_err(|e| Error::io(directory.display(), e))?;
            self.file = Some(TempRowsWriter::unnamed(&directory));
        }
        let Some(file) = &mut self.file else {
            self.held.push(array);
            return Ok(());
        };
        let batch = RecordBatch::try_from_iter_with_nullable([("values", array, true)]);
        file.write(&batch.map_err(temp_rows::failed)?)
    }

    pub(super) fn into_arrays(self) -> Result<Arrays> {
        let reader = self.file.map(TempRowsWriter::into_reader).transpose()?;
        let batches = reader.into_iter().flatten();
        let spilled = batches.map(|read| read.map(|batch| Arc::clone(batch.column(0))));
        Ok(Box::new(self.held.into_iter().map(Ok).chain(spilled)))
    }
}

/// The size of an array. The members of a spilled one share an allocation, which counts once.
fn memory_bytes(array: &ArrayRef) -> Result<usize> {
    let bytes = array.to_data().get_slice_memory_size();
    Ok(bytes.map_err(temp_rows::failed)? + ARRAY_OVERHEAD_BYTES)
}
