//! Single rows of data files, read by several tasks: a store answers each request after a while, and such rows cost the
//! decoding of whole pages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use tidegate_change::{Code, Error, Result, row_sizes};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{ReadOptions, read_file};
use tidegate_delta::{TableRoot, TableSchema};
use tokio::task::JoinSet;

use crate::table::TableView;

/// Reads at the same time: each holds pages of its file.
pub(crate) const READS_AT_ONCE: usize = 16;
/// Rows of a file that are worth a task of their own.
const PIECE_ROWS_MIN: usize = 512;
/// What one whole row costs to download. It has a page in each column, and a store reads through the gaps between them.
const ROW_DOWNLOAD_BYTES: u64 = 4 << 20;

/// The most bytes of stored rows that are read together. They become one Arrow array, which ends at 2 GiB.
const ROOM_BYTES_MAX: usize = 3 << 29;

/// Counts the stored rows that some reads have decoded. A file's size does not tell how large its rows are.
#[derive(Clone, Debug)]
pub(crate) struct ReadRoom {
    bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

impl Default for ReadRoom {
    fn default() -> Self {
        Self::new(ROOM_BYTES_MAX)
    }
}

impl ReadRoom {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes: Arc::default(),
            bytes_max: bytes_max.min(ROOM_BYTES_MAX),
        }
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.bytes_max
    }

    fn take(&self, rows: &RecordBatch) -> Result<()> {
        self.bytes
            .fetch_add(row_sizes::of_batch(rows), Ordering::Relaxed);
        if !self.is_exceeded() {
            return Ok(());
        }
        let limit = self.bytes_max >> 20;
        let message =
            format!("the stored rows that one step of the batch needs exceed {limit} MiB");
        Err(Error::new(Code::ResourceExhausted, message)
            .with_hint("change fewer large rows in each batch"))
    }
}

/// Rows of a file, with the key that has each, and the columns to read of them.
pub(crate) type Asked = (Arc<str>, Vec<(u32, usize)>, SchemaRef);

/// Reads rows of several files. Sorts the rows of each, which come in pieces, in order.
///
/// # Errors
/// Failures of storage; `CORRUPT` when a file has other rows than those asked for.
pub(crate) async fn read_together(
    table: &TableView,
    files: &mut [Asked],
    room: &ReadRoom,
) -> Result<Vec<Vec<RecordBatch>>> {
    let mut pieces = Vec::new();
    for (number, (path, positions, columns)) in files.iter_mut().enumerate() {
        positions.sort_unstable();
        let file = table.file(path)?;
        let rows = positions
            .len()
            .div_ceil(rayon::current_num_threads())
            .max(PIECE_ROWS_MIN);
        for (piece, some) in positions.chunks(rows).enumerate() {
            pieces.push(((number, piece), file, &*columns, some));
        }
    }
    let mut pieces = pieces.into_iter();
    let (mut tasks, mut read) = (JoinSet::new(), BTreeMap::new());
    loop {
        for (place, file, columns, some) in pieces.by_ref().take(READS_AT_ONCE - tasks.len()) {
            let (root, schema) = (table.root.clone(), table.schema.clone());
            let (file, columns) = (Arc::clone(file), Arc::clone(columns));
            let rows = some.iter().map(|(row, _)| *row).collect();
            let (options, room) = (ReadOptions::at(columns, rows), room.clone());
            let wanted = some.len();
            tasks.spawn(async move {
                (
                    place,
                    read_at(&root, &schema, &file, (&options, wanted), &room).await,
                )
            });
        }
        let Some(joined) = tasks.join_next().await else {
            break;
        };
        let died = |e| Error::internal("the reading of stored rows died").with_source(e);
        let (place, rows) = joined.map_err(died)?;
        read.insert(place, rows?);
    }
    let mut by_file = vec![Vec::new(); files.len()];
    for ((number, _), rows) in read {
        if let Some(own) = by_file.get_mut(number) {
            own.extend(rows);
        }
    }
    Ok(by_file)
}

/// Estimates the bytes that reading so many whole rows of a file downloads. Only a store with a disk cache counts.
///
/// # Errors
/// `CORRUPT` if the file is not live.
pub(crate) fn download_bytes(table: &TableView, path: &str, rows: usize) -> Result<u64> {
    let Some(cache) = table.root.disk_cache() else {
        return Ok(0);
    };
    let file = table.file(path)?;
    if cache.contains(table.root.location(&file.relative_path()?)?.as_ref()) {
        return Ok(0);
    }
    let bytes = ROW_DOWNLOAD_BYTES.saturating_mul(rows as u64);
    Ok(bytes.min(file.size.unsigned_abs()))
}

/// So many rows of a file, in order.
async fn read_at(
    root: &TableRoot,
    schema: &TableSchema,
    file: &AddFile,
    (options, wanted): (&ReadOptions, usize),
    room: &ReadRoom,
) -> Result<Vec<RecordBatch>> {
    let mut stream = read_file(root, schema, file, options).await?;
    let mut parts = Vec::new();
    while let Some(batch) = stream.next_batch().await? {
        room.take(&batch.rows)?;
        parts.push(batch.rows);
    }
    check_count(
        &file.path,
        parts.iter().map(RecordBatch::num_rows).sum(),
        wanted,
    )?;
    Ok(parts)
}

/// # Errors
/// `CORRUPT` when a file has not all rows that the index names.
pub(crate) fn check_count(path: &str, read: usize, wanted: usize) -> Result<()> {
    if read == wanted {
        return Ok(());
    }
    Err(Error::corrupt(format!(
        "file {path}: expected {wanted} indexed rows, found {read}"
    )))
}
