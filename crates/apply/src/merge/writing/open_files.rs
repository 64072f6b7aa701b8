//! Data files that take the rows of several slices, one after the other: a batch of many slices would leave as many
//! small files, and every commit after it as many deletion vectors.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use arrow::array::RecordBatch;
use tidegate_change::{Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{
    DataFileWriter, WriterOptions, encode_file, has_sparse_rows, zstd_level,
};
use tidegate_delta::{PartitionValues, write_concurrently};

use super::pending_files::{PendingFile, PendingFiles};
use crate::resources::limits::{FILE_BYTES, FILE_ROWS, Limits};
use crate::resources::spill::{SpillDirectory, batched};
use crate::table::{TableView, state_files};

/// Rows that are encoded at once.
const PIECE_ROWS: usize = 64 << 10;
/// Bytes in memory of rows that are encoded at once, whatever their number: larger files go to the store in parts.
const WHOLE_BYTES_MAX: usize = 8 << 20;
/// A file with this many bytes in memory is compressed, however few its rows are.
const COMPRESSED_BYTES_MIN: usize = 4 << 20;
/// A partition gets an open writer if it has at least one of this many rows of a slice. The rows of the others are pending.
const OPEN_ONE_IN: usize = 8;

/// The data files of an attempt that more rows may go to.
#[derive(Debug, Default)]
pub(crate) struct OpenFiles {
    /// None where each file ends with the rows that it was opened for.
    held_bytes_max: Option<usize>,
    /// Whether rows arrive in key order.
    is_sorted: bool,
    /// Whether threads are left to encode the columns of a file in parallel.
    is_parallel: bool,
    limits: Limits,
    directory: OnceLock<Arc<SpillDirectory>>,
    waiting: Mutex<Vec<OpenFile>>,
    pending: Mutex<PendingFiles>,
}

#[derive(Debug)]
struct OpenFile {
    writer: DataFileWriter,
    path: Arc<str>,
    partition: PartitionValues,
    is_sparse: bool,
}

/// Where the rows of a slice went.
#[derive(Debug, Default)]
pub(crate) struct WrittenRows {
    /// For each partition: the path of its file as the index names it, and the position of its first row.
    pub places: Vec<(Arc<str>, u32)>,
    /// Files that took their last rows.
    pub ended: Vec<AddFile>,
}

impl OpenFiles {
    /// Files that wait for more rows, as long as what they hold in memory has room in it.
    pub(crate) fn within(limits: &Limits) -> Self {
        Self {
            held_bytes_max: Some(limits.open_files_bytes()),
            limits: limits.clone(),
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
            ..Self::within(limits)
        }
    }

    /// Sorted files that end with the rows that they were opened for.
    pub(crate) fn sorted_and_small() -> Self {
        Self {
            is_sorted: true,
            ..Self::default()
        }
    }

    /// Writes the rows of a slice in file schema, given by partition.
    ///
    /// # Errors
    /// Failures of storage or of the temporary disk.
    pub(crate) async fn write(
        &self,
        table: &TableView,
        partitions: Vec<(PartitionValues, Vec<RecordBatch>)>,
    ) -> Result<WrittenRows> {
        let directory = self
            .directory
            .get_or_init(|| SpillDirectory::new(&self.limits, table.attempt));
        let total: usize = partitions.iter().map(|(_, rows)| count(rows)).sum();
        let mut written = WrittenRows::default();
        let mut ending = Vec::new();

        for (partition, rows) in partitions {
            let is_sparse = rows.iter().any(has_sparse_rows);
            if let Some(mut file) = self.take_waiting(&partition, is_sparse) {
                let first = file.write(rows.into_iter().map(Ok)).await?;
                written.places.push((Arc::clone(&file.path), first));
                written.ended.append(&mut self.put_back(file).await?);
                continue;
            }
            // A file without the sparse columns takes no later rows, or its key range would span the new file's.
            if self.is_sorted
                && let Some(dense) = self.take_waiting(&partition, false)
            {
                written.ended.push(dense.end().await?);
            }

            let is_large = count(&rows) * OPEN_ONE_IN >= total;
            let earlier = locked(&self.pending).take(&partition);
            let mut file = earlier.unwrap_or_else(|| PendingFile::new(table, partition, directory));
            let first = file.append(rows)?;
            written.places.push((Arc::clone(&file.path), first));
            if self.held_bytes_max.is_none() {
                ending.push(file);
            } else if is_large {
                let file = self.open(table, file).await?;
                written.ended.append(&mut self.put_back(file).await?);
            } else {
                // A concurrent slice may have begun another file in this partition.
                ending.extend(locked(&self.pending).put(file));
            }
        }

        if let Some(held_bytes_max) = self.held_bytes_max {
            let free = held_bytes_max.saturating_sub(held_bytes(&locked(&self.waiting)));
            let limit = free.max(held_bytes_max / 4);
            ending.extend(locked(&self.pending).end_slice(limit, directory)?);
        }
        written.ended.extend(self.end_pending(table, ending).await?);
        Ok(written)
    }

    /// Ends all files.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn finish(&self, table: &TableView) -> Result<Vec<AddFile>> {
        let open = std::mem::take(&mut *locked(&self.waiting));
        let mut ended = write_concurrently(open.into_iter().map(OpenFile::end).collect()).await?;
        let pending = locked(&self.pending).take_all();
        ended.extend(self.end_pending(table, pending).await?);
        Ok(ended)
    }

    /// Writes as many files concurrently as fit in memory.
    async fn end_pending(
        &self,
        table: &TableView,
        files: Vec<PendingFile>,
    ) -> Result<Vec<AddFile>> {
        let mut ended = Vec::with_capacity(files.len());
        let bytes_max = self.held_bytes_max.unwrap_or(usize::MAX);
        for files in batched(files, |file| file.bytes, bytes_max) {
            let writes = files.into_iter().map(|file| self.write_whole(table, file));
            ended.extend(write_concurrently(writes.collect()).await?);
        }
        Ok(ended)
    }

    async fn write_whole(&self, table: &TableView, mut file: PendingFile) -> Result<AddFile> {
        if file.rows.rows() > PIECE_ROWS as u64 || file.bytes > WHOLE_BYTES_MAX {
            return self.open(table, file).await?.end().await;
        }
        let options = self.options(table, &file);
        let rows = file.rows.take_joined().collect::<Result<Vec<_>>>()?;
        let encoded = encode_file(&table.schema, &file.partition, &file.name, &options, &rows)?;
        let encoded = encoded.ok_or_else(no_rows)?;
        drop(rows);
        encoded.put(&table.root).await?;
        Ok(encoded.add)
    }

    fn take_waiting(&self, partition: &PartitionValues, is_sparse: bool) -> Option<OpenFile> {
        let mut waiting = locked(&self.waiting);
        let fits = |file: &OpenFile| file.partition == *partition && (file.is_sparse || !is_sparse);
        let found = waiting.iter().position(fits)?;
        Some(waiting.swap_remove(found))
    }

    /// Gives a pending file a writer, and encodes the rows that it has so far.
    async fn open(&self, table: &TableView, mut pending: PendingFile) -> Result<OpenFile> {
        let options = self.options(table, &pending);
        let rows = pending.rows.take_joined();
        let PendingFile {
            partition,
            name,
            path,
            is_sparse,
            ..
        } = pending;
        let mut file = OpenFile {
            writer: DataFileWriter::new(&table.root, &table.schema, &partition, &name, options)?,
            path,
            partition,
            is_sparse,
        };
        file.write(rows).await?;
        Ok(file)
    }

    /// How a file is written that begins with these rows.
    fn options(&self, table: &TableView, file: &PendingFile) -> WriterOptions {
        let rows_expected = match self.held_bytes_max {
            None if file.bytes < COMPRESSED_BYTES_MIN => {
                usize::try_from(file.rows.rows()).unwrap_or(usize::MAX)
            }
            _ => usize::MAX,
        };
        WriterOptions {
            is_sparse: file.is_sparse,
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
        locked(&self.waiting).push(file);
        let mut ended = Vec::new();
        while let Some(mut file) = self.take_largest_beyond(held_bytes_max) {
            let held = file.writer.held_bytes();
            // What is sent is not held, except for a part that is not full.
            file.writer.end_row_group().await?;
            match file.writer.held_bytes() <= held / 2 {
                true => locked(&self.waiting).push(file),
                false => ended.push(file.end().await?),
            }
        }
        Ok(ended)
    }

    fn take_largest_beyond(&self, held_bytes_max: usize) -> Option<OpenFile> {
        let mut waiting = locked(&self.waiting);
        if held_bytes(&waiting) <= held_bytes_max {
            return None;
        }
        let sizes = waiting.iter().enumerate();
        let largest = sizes.max_by_key(|(_, file)| file.writer.held_bytes());
        let (largest, _) = largest?;
        Some(waiting.swap_remove(largest))
    }
}

impl OpenFile {
    /// Appends rows, and returns the position of the first.
    async fn write(&mut self, rows: impl Iterator<Item = Result<RecordBatch>>) -> Result<u32> {
        let first = u32::try_from(self.writer.rows());
        let first = first.map_err(|_| Error::internal("a file has more than 2^32 rows"))?;
        // Encoding in pieces lets the writer send what fills a part.
        for batch in rows {
            let batch = batch?;
            for start in (0..batch.num_rows()).step_by(PIECE_ROWS) {
                let piece = batch.slice(start, PIECE_ROWS.min(batch.num_rows() - start));
                self.writer.write(&piece).await?;
            }
        }
        Ok(first)
    }

    async fn end(self) -> Result<AddFile> {
        let ended = self.writer.finish().await?;
        ended.ok_or_else(no_rows)
    }
}

fn count(rows: &[RecordBatch]) -> usize {
    rows.iter().map(RecordBatch::num_rows).sum()
}

fn held_bytes(files: &[OpenFile]) -> usize {
    files.iter().map(|file| file.writer.held_bytes()).sum()
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn no_rows() -> Error {
    Error::internal("a file was opened without rows")
}
