//! Data files whose rows are collected first, and encoded only when the file ends.
//!
//! An open Parquet writer holds buffers for each column, and takes as long for 20 rows as for 200. A load into 365
//! partitions would fill its memory with writers, and end them early as thousands of small files. Instead, each partition's
//! rows wait in memory or in a temporary file. Their positions are known at once, because rows are only appended.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use tidegate_change::{Error, Result};
use tidegate_delta::data::has_sparse_rows;
use tidegate_delta::names::{self, FileLevel};
use tidegate_delta::{PartitionValues, path};

use crate::resources::allocated::allocated_bytes;
use crate::resources::spill::SpillDirectory;
use crate::resources::spill::kept_batches::KeptBatches;
use crate::table::TableView;

/// The temporary space at which all files end, so that a load of any size needs a bounded disk.
const SPILLED_BYTES_MAX: usize = 4 << 30;

/// The rows of a data file that is not written yet.
#[derive(Debug)]
pub(super) struct PendingFile {
    pub partition: PartitionValues,
    pub name: String,
    /// The path, as the index names it.
    pub path: Arc<str>,
    pub rows: KeptBatches,
    pub is_sparse: bool,
    /// The size of all its rows in memory.
    pub bytes: usize,
    /// The last slice that added rows.
    slice: u64,
}

/// At most one pending file for each partition.
#[derive(Debug, Default)]
pub(super) struct PendingFiles {
    files: BTreeMap<PartitionValues, PendingFile>,
    slice: u64,
}

impl PendingFile {
    pub(super) fn new(
        table: &TableView,
        partition: PartitionValues,
        directory: &Arc<SpillDirectory>,
    ) -> Self {
        let name = names::data_file(FileLevel::Fresh, table.attempt, table.next_file());
        Self {
            path: path::encode(&format!("{}{name}", partition.directory())).into(),
            name,
            partition,
            rows: KeptBatches::new(directory, usize::MAX),
            is_sparse: false,
            bytes: 0,
            slice: 0,
        }
    }

    /// Appends rows, and returns the position of the first.
    pub(super) fn append(&mut self, rows: Vec<RecordBatch>) -> Result<u32> {
        let first = u32::try_from(self.rows.rows());
        self.is_sparse |= rows.iter().any(has_sparse_rows);
        self.bytes += allocated_bytes(rows.iter().flat_map(RecordBatch::columns));
        self.rows.extend(rows)?;
        first.map_err(|_| Error::internal("a file has more than 2^32 rows"))
    }
}

impl PendingFiles {
    /// Returns a file, which has received rows of the current slice.
    pub(super) fn put(&mut self, file: PendingFile) -> Option<PendingFile> {
        let file = PendingFile {
            slice: self.slice,
            ..file
        };
        self.files.insert(file.partition.clone(), file)
    }

    pub(super) fn take(&mut self, partition: &PartitionValues) -> Option<PendingFile> {
        self.files.remove(partition)
    }

    pub(super) fn take_all(&mut self) -> Vec<PendingFile> {
        std::mem::take(&mut self.files).into_values().collect()
    }

    /// Brings the rows in memory below a limit after a slice, and returns the files that must end for that.
    ///
    /// If partitions follow the order of the input, most rows belong to partitions that it has left, so those files end.
    /// Otherwise all rows move to a temporary file.
    pub(super) fn end_slice(
        &mut self,
        held_bytes_max: usize,
        directory: &Arc<SpillDirectory>,
    ) -> Result<Vec<PendingFile>> {
        let slice = self.slice;
        self.slice += 1;
        let held_bytes = |file: &PendingFile| file.rows.held_bytes();
        let held: usize = self.files.values().map(held_bytes).sum();
        if held <= held_bytes_max {
            return Ok(Vec::new());
        }

        let is_left = |file: &PendingFile| file.slice < slice;
        let left = self.files.values().filter(|file| is_left(file));
        if left.map(held_bytes).sum::<usize>() > held / 2 {
            let ended = self.files.extract_if(.., |_, file| is_left(file));
            return Ok(ended.map(|(_, file)| file).collect());
        }

        let total: usize = self.files.values().map(|file| file.bytes).sum();
        if total > SPILLED_BYTES_MAX || directory.path().is_none() {
            return Ok(self.take_all());
        }
        let spill = Arc::new(directory.file()?);
        for file in self.files.values_mut() {
            file.rows.spill_joined(&spill)?;
        }
        Ok(Vec::new())
    }
}
