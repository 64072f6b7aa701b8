//! Data files that take the rows of several slices, one after the other: a batch of many slices would leave as many
//! small files, and every commit after it as many deletion vectors.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arrow::array::RecordBatch;
use tidegate_change::{Error, Result};
use tidegate_delta::PartitionValues;
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{
    DataFileWriter, WriterOptions, encode_file, has_sparse_rows, zstd_level,
};
use tidegate_delta::names::{self, FileLevel};

use crate::resources::limits::{FILE_BYTES, FILE_ROWS, Limits};
use crate::table::{TableView, state_files};

/// Rows that are encoded at once.
const PIECE_ROWS: usize = 64 << 10;
/// Bytes in memory of rows that are encoded at once, whatever their number: larger files go to the store in parts.
const WHOLE_BYTES_MAX: usize = 8 << 20;
/// Files of a batch in memory that are uploaded concurrently.
const CONCURRENT_WRITES: usize = 16;

/// The data files of an attempt that more rows may go to.
#[derive(Debug, Default)]
pub(crate) struct OpenFiles {
    /// None where each file ends with the rows that it was opened for.
    held_bytes_max: Option<usize>,
    /// Whether rows arrive in key order.
    is_sorted: bool,
    /// Whether threads are left to encode the columns of a file in parallel.
    is_parallel: bool,
    waiting: Mutex<Vec<OpenFile>>,
}

#[derive(Debug)]
struct OpenFile {
    writer: DataFileWriter,
    path: Arc<str>,
    partition: PartitionValues,
    is_sparse: bool,
}

/// Where rows went.
#[derive(Debug)]
pub(crate) struct RowsPlace {
    /// Path of their file, as the index names it.
    pub path: Arc<str>,
    /// The position of the first.
    pub first: u32,
    /// Files that took their last rows.
    pub ended: Vec<AddFile>,
}

impl OpenFiles {
    /// Files that wait for more rows, as long as what they hold in memory has room in it.
    pub(crate) fn within(limits: &Limits) -> Self {
        Self {
            held_bytes_max: Some(limits.open_files_bytes()),
            ..Self::default()
        }
    }

    /// The same for one of several lanes that each write in key order.
    pub(crate) fn sorted(limits: &Limits, lanes: usize) -> Self {
        Self {
            held_bytes_max: Some(limits.open_files_bytes() / lanes),
            is_sorted: true,
            // A load has one more thread that decodes.
            is_parallel: limits.at_once() > 2 * lanes,
            ..Self::default()
        }
    }

    /// Sorted files that end with the rows that they were opened for.
    pub(crate) fn sorted_and_small() -> Self {
        Self {
            is_sorted: true,
            ..Self::default()
        }
    }

    /// How many partitions may be written concurrently. Files that stay open share a memory budget instead.
    pub(crate) fn concurrent_writes(&self) -> usize {
        self.held_bytes_max.map_or(CONCURRENT_WRITES, |_| 1)
    }

    /// Writes rows of one partition in file schema, one batch behind the other.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn write(
        &self,
        table: &TableView,
        partition: &PartitionValues,
        rows: &[RecordBatch],
    ) -> Result<RowsPlace> {
        if self.held_bytes_max.is_none() && is_small(rows) {
            return self.write_whole(table, partition, rows).await;
        }
        let mut ended = Vec::new();
        let mut file = match self.take_waiting(partition, rows.iter().any(has_sparse_rows)) {
            Some(file) => file,
            None => {
                // A file without the sparse columns takes no later rows, or its key range would span the new file's.
                if self.is_sorted
                    && let Some(dense) = self.take_waiting(partition, false)
                {
                    ended.push(dense.end().await?);
                }
                self.open(table, partition, rows)?
            }
        };
        let first = u32::try_from(file.writer.rows());
        let first = first.map_err(|_| Error::internal("a file has more than 2^32 rows"))?;
        // Encoding in pieces lets the writer send what fills a part.
        for batch in rows {
            for start in (0..batch.num_rows()).step_by(PIECE_ROWS) {
                let piece = batch.slice(start, PIECE_ROWS.min(batch.num_rows() - start));
                file.writer.write(&piece).await?;
            }
        }
        let path = Arc::clone(&file.path);
        ended.append(&mut self.put_back(file).await?);
        Ok(RowsPlace { path, first, ended })
    }

    /// Writes a small file that takes no more rows.
    async fn write_whole(
        &self,
        table: &TableView,
        partition: &PartitionValues,
        rows: &[RecordBatch],
    ) -> Result<RowsPlace> {
        let name = names::data_file(FileLevel::Fresh, table.attempt, table.next_file());
        let options = self.options(table, rows);
        let file = encode_file(&table.schema, partition, &name, &options, rows)?;
        let file = file.ok_or_else(no_rows)?;
        file.put(&table.root).await?;
        Ok(RowsPlace {
            path: file.add.path.as_str().into(),
            first: 0,
            ended: vec![file.add],
        })
    }

    /// Ends all files.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn finish(&self) -> Result<Vec<AddFile>> {
        let files = std::mem::take(&mut *self.waiting());
        let mut ended = Vec::with_capacity(files.len());
        for file in files {
            ended.push(file.end().await?);
        }
        Ok(ended)
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<OpenFile>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_waiting(&self, partition: &PartitionValues, is_sparse: bool) -> Option<OpenFile> {
        let mut waiting = self.waiting();
        let fits = |file: &OpenFile| file.partition == *partition && (file.is_sparse || !is_sparse);
        let found = waiting.iter().position(fits)?;
        Some(waiting.swap_remove(found))
    }

    fn open(
        &self,
        table: &TableView,
        partition: &PartitionValues,
        rows: &[RecordBatch],
    ) -> Result<OpenFile> {
        let name = names::data_file(FileLevel::Fresh, table.attempt, table.next_file());
        let options = self.options(table, rows);
        let is_sparse = options.is_sparse;
        let writer = DataFileWriter::new(&table.root, &table.schema, partition, &name, options)?;
        Ok(OpenFile {
            path: writer.path().into(),
            writer,
            partition: partition.clone(),
            is_sparse,
        })
    }

    /// How a file is written that is opened for these rows.
    fn options(&self, table: &TableView, rows: &[RecordBatch]) -> WriterOptions {
        let rows_expected = match self.held_bytes_max {
            Some(_) => usize::MAX,
            None => rows.iter().map(RecordBatch::num_rows).sum(),
        };
        WriterOptions {
            is_sparse: rows.iter().any(has_sparse_rows),
            // An append table's rows arrive by position, not by its clustering columns.
            is_sorted: self.is_sorted && !table.resolved.spec.keys.is_empty(),
            is_parallel: self.is_parallel,
            zstd_level: zstd_level(rows_expected),
            has_dictionaries: self.held_bytes_max.is_some(),
            ..state_files::writer_options(table, table.now_ms)
        }
    }

    /// Lets a file wait for more rows; returns those that end now.
    async fn put_back(&self, file: OpenFile) -> Result<Vec<AddFile>> {
        let is_full = file.writer.bytes() as u64 >= FILE_BYTES || file.writer.rows() >= FILE_ROWS;
        let Some(held_bytes_max) = self.held_bytes_max.filter(|_| !is_full) else {
            return Ok(vec![file.end().await?]);
        };
        self.waiting().push(file);
        let mut ended = Vec::new();
        while let Some(mut file) = self.take_largest_beyond(held_bytes_max) {
            let held = file.writer.held_bytes();
            // What is sent is not held, except for a part that is not full.
            file.writer.end_row_group().await?;
            match file.writer.held_bytes() <= held / 2 {
                true => self.waiting().push(file),
                false => ended.push(file.end().await?),
            }
        }
        Ok(ended)
    }

    fn take_largest_beyond(&self, held_bytes_max: usize) -> Option<OpenFile> {
        let mut waiting = self.waiting();
        let held = waiting.iter().map(|file| file.writer.held_bytes());
        if held.sum::<usize>() <= held_bytes_max {
            return None;
        }
        let sizes = waiting.iter().enumerate();
        let largest = sizes.max_by_key(|(_, file)| file.writer.held_bytes());
        let (largest, _) = largest?;
        Some(waiting.swap_remove(largest))
    }
}

impl OpenFile {
    async fn end(self) -> Result<AddFile> {
        let ended = self.writer.finish().await?;
        ended.ok_or_else(no_rows)
    }
}

/// Whether rows are few enough to be encoded at once.
fn is_small(rows: &[RecordBatch]) -> bool {
    let bytes = rows.iter().map(RecordBatch::get_array_memory_size);
    rows.iter().map(RecordBatch::num_rows).sum::<usize>() <= PIECE_ROWS
        && bytes.sum::<usize>() <= WHOLE_BYTES_MAX
}

fn no_rows() -> Error {
    Error::internal("a file was opened without rows")
}
