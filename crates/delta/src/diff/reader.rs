//! Reads changed rows from many files concurrently, and yields them in order.
//!
//! A group of files is opened together. Their footers then tell how many first batches fit in memory together.
//! No request is pending between two calls, where it would time out if the consumer paused.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::FutureExt;
use futures::future::try_join_all;
use tidegate_change::{Error, Result};

use super::{ChangedRows, RowChange};
use crate::data::read_ahead::ReadAhead;
use crate::data::{FileStream, ReadOptions, read_file};
use crate::schema::TableSchema;
use crate::table::TableRoot;

/// At 30 ms a request, this makes 1,000 requests a second, a fifth of what S3 allows for one prefix.
const CONCURRENT_FILES: usize = 32;
/// A parsed footer takes about this much for each column.
const FOOTER_COLUMN_BYTES: usize = 4 << 10;
/// A file is at least this many times the size of its offset index, which has an entry for each page of 8 KiB or more.
const OFFSET_INDEX_RATIO: usize = 256;

/// The columns to read, and how the files store them.
#[derive(Clone, Debug)]
pub struct ChangeColumns {
    /// The columns of the result.
    pub projection: SchemaRef,
    /// The schema that reads inserted rows.
    pub inserted: TableSchema,
    /// The schema that reads deleted rows.
    pub deleted: TableSchema,
}

/// The values of changed rows, batch by batch.
#[derive(Debug)]
pub struct ChangeReader {
    root: TableRoot,
    columns: ChangeColumns,
    unopened: VecDeque<ChangedRows>,
    opened: VecDeque<OpenedRows>,
    /// Files whose first batch was read.
    started: VecDeque<OpenedRows>,
    footer_memory: Option<ReadAhead>,
    batch_memory: Option<ReadAhead>,
}

#[derive(Debug)]
struct OpenedRows {
    stream: FileStream,
    kind: RowChange,
    /// The estimated memory for reading a batch.
    read_bytes: usize,
    first_batch: Option<RecordBatch>,
}

impl ChangeReader {
    /// A reader of these rows. Nothing is requested yet.
    #[must_use]
    pub fn new(root: TableRoot, columns: ChangeColumns, rows: Vec<ChangedRows>) -> Self {
        Self {
            root,
            columns,
            unopened: rows.into(),
            opened: VecDeque::new(),
            started: VecDeque::new(),
            footer_memory: None,
            batch_memory: None,
        }
    }

    /// The next rows, or None after the last. Batches are never empty.
    ///
    /// # Errors
    /// `NOT_FOUND` if a file is gone, and `CORRUPT` if one is damaged.
    pub async fn next_batch(&mut self) -> Result<Option<(RecordBatch, RowChange)>> {
        loop {
            while let Some(file) = self.started.front_mut() {
                if let Some(rows) = file.next_batch().await? {
                    return Ok(Some((rows, file.kind)));
                }
                self.started.pop_front();
            }
            self.batch_memory = None;
            if self.opened.is_empty() {
                self.footer_memory = None;
                if self.unopened.is_empty() {
                    return Ok(None);
                }
                self.open_files().await?;
            }
            self.start_files().await?;
        }
    }

    async fn open_files(&mut self) -> Result<()> {
        let columns = self.columns.inserted.arrow().fields().len();
        let next = self.unopened.iter().take(CONCURRENT_FILES);
        let memory = ReadAhead::reserve(next.map(|rows| open_bytes(rows, columns)));
        let mut opens = Vec::new();
        for rows in self.unopened.drain(..memory.files) {
            opens.push(OpenedRows::open(&self.root, &self.columns, rows).boxed());
        }
        self.opened = try_join_all(opens).await?.into();
        self.footer_memory = Some(memory);
        Ok(())
    }

    async fn start_files(&mut self) -> Result<()> {
        let memory = ReadAhead::reserve(self.opened.iter().map(|file| file.read_bytes));
        let mut reads = Vec::new();
        for file in self.opened.drain(..memory.files) {
            reads.push(file.start().boxed());
        }
        self.started = try_join_all(reads).await?.into_iter().flatten().collect();
        self.batch_memory = Some(memory);
        Ok(())
    }
}

/// Estimates the memory of an open file: its footer, and its positions or its deletion vector.
fn open_bytes(rows: &ChangedRows, columns: usize) -> usize {
    let selection_bytes = match (&rows.positions, &rows.file.deletion_vector) {
        (Some(positions), _) => usize::try_from(positions.len()).unwrap_or(0) * size_of::<u32>(),
        (None, Some(vector)) => usize::try_from(vector.size_in_bytes).unwrap_or(0),
        (None, None) => 0,
    };
    let file_bytes = usize::try_from(rows.file.size).unwrap_or(0);
    columns * FOOTER_COLUMN_BYTES + file_bytes / OFFSET_INDEX_RATIO + selection_bytes
}

impl OpenedRows {
    async fn open(root: &TableRoot, columns: &ChangeColumns, rows: ChangedRows) -> Result<Self> {
        let options = read_options(&rows, Arc::clone(&columns.projection))?;
        let schema = match rows.kind {
            RowChange::Insert => &columns.inserted,
            RowChange::Delete => &columns.deleted,
        };
        let stream = read_file(root, schema, &rows.file, &options).await?;
        Ok(Self {
            read_bytes: stream.read_bytes(&options),
            stream,
            kind: rows.kind,
            first_batch: None,
        })
    }

    /// Reads the first batch. None if the file has no live rows.
    async fn start(mut self) -> Result<Option<Self>> {
        self.first_batch = self.next_batch().await?;
        Ok(self.first_batch.is_some().then_some(self))
    }

    async fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        if let Some(rows) = self.first_batch.take() {
            return Ok(Some(rows));
        }
        Ok(self.stream.next_batch().await?.map(|batch| batch.rows))
    }
}

fn read_options(rows: &ChangedRows, projection: SchemaRef) -> Result<ReadOptions> {
    let Some(positions) = &rows.positions else {
        return Ok(ReadOptions::live(projection));
    };
    let positions = positions.iter().map(|row| {
        u32::try_from(row).map_err(|_| {
            let path = &rows.file.path;
            Error::corrupt(format!(
                "file {path}: invalid row {row} in its deletion vector"
            ))
        })
    });
    Ok(ReadOptions::at(
        projection,
        positions.collect::<Result<_>>()?,
    ))
}
