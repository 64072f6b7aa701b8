//! The live rows of a file as few runs that are in order each.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Field, Schema};
use tidegate_change::Result;
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{FileStream, ReadOptions, RowSelection, read_rest};
use tidegate_delta::dv::DeletionVector;

use super::plan::HELD_BYTES_MAX;
use super::sorted::{BATCH_ROWS, SortKeys, too_many};
use crate::table::TableView;
use crate::table::state_files::clustering_columns;

/// Runs of a file that are read beside each other at most: each has a batch in memory.
const RUNS_MAX: usize = 64;
/// Bytes that this batch may take however many there are.
const BATCH_BYTES_MIN: usize = 256 << 10;

/// A file that is read, and its dead rows.
#[derive(Clone, Debug)]
pub(super) struct InputFile {
    pub(super) file: Arc<AddFile>,
    pub(super) dead: Arc<DeletionVector>,
}

impl InputFile {
    /// Reads its live rows.
    ///
    /// # Errors
    /// Failures of storage.
    pub(super) async fn read(
        &self,
        table: &TableView,
        options: &ReadOptions,
    ) -> Result<FileStream> {
        read_rest(&table.root, &table.schema, &self.file, options, &self.dead).await
    }
}

/// Live rows of a file that follow each other in order.
#[derive(Debug)]
pub(super) struct FileRun {
    file: InputFile,
    options: ReadOptions,
    stream: Option<FileStream>,
    /// Positions that are not opened yet.
    rest: Range<u32>,
    /// How many of them are opened at once.
    at_once: u32,
    /// The number of the next live row of the file.
    next: u32,
}

impl FileRun {
    /// The next rows, and their numbers among the live rows of the file; None behind the last.
    ///
    /// # Errors
    /// Failures of storage.
    pub(super) async fn next_batch(
        &mut self,
        table: &TableView,
    ) -> Result<Option<(RecordBatch, Range<u32>)>> {
        loop {
            if let Some(stream) = &mut self.stream
                && let Some(batch) = stream.next_batch().await?
            {
                let first = self.next;
                let rows = u32::try_from(batch.positions.len()).map_err(|_| too_many())?;
                self.next = first.checked_add(rows).ok_or_else(too_many)?;
                return Ok(Some((batch.rows, first..self.next)));
            }
            if self.rest.is_empty() {
                return Ok(None);
            }
            self.open_next(table).await?;
        }
    }

    async fn open_next(&mut self, table: &TableView) -> Result<()> {
        let start = self.rest.start;
        let end = start.saturating_add(self.at_once).min(self.rest.end);
        self.rest.start = end;
        self.options.rows = RowSelection::Range(start..end);
        self.stream = Some(self.file.read(table, &self.options).await?);
        Ok(())
    }
}

/// The runs of a file; None where they are too many, or cannot be read one without the others.
///
/// # Errors
/// Failures of storage.
pub(super) async fn find(
    table: &TableView,
    file: &InputFile,
    options: &ReadOptions,
) -> Result<Option<Vec<FileRun>>> {
    let Some(starts) = starts(table, file).await? else {
        return Ok(None);
    };
    let mut options = options.clone();
    // Each run has a batch in memory.
    let batch_bytes = options.batch_bytes.map(|bytes| bytes / starts.len());
    options.batch_bytes = batch_bytes.map(|bytes| bytes.max(BATCH_BYTES_MIN));
    let run = |rest, at_once, next| FileRun {
        file: file.clone(),
        options: options.clone(),
        stream: None,
        rest,
        at_once,
        next,
    };
    if starts.len() < 2 {
        let mut run = run(0..0, 0, 0);
        run.stream = Some(file.read(table, &options).await?);
        return Ok(Some(vec![run]));
    }
    let rows = file.file.num_records()?;
    let held = HELD_BYTES_MAX / (starts.len() as u64);
    let bytes = u64::try_from(file.file.size).unwrap_or_default().max(1);
    let at_once = u32::try_from(held.saturating_mul(rows) / bytes).unwrap_or(u32::MAX);
    if (at_once as usize) < BATCH_ROWS {
        return Ok(None);
    }
    let behind = u32::try_from(rows).map_err(|_| too_many())?;
    let ends = starts.iter().skip(1).map(|(start, _)| *start);
    let ends = ends.chain([behind]);
    let runs = starts.iter().zip(ends);
    let mut runs: Vec<FileRun> = runs
        .map(|((start, next), end)| run(*start..end, at_once, *next))
        .collect();
    if let Some(first) = runs.first_mut() {
        first.open_next(table).await?;
        if !first.stream.as_ref().is_some_and(FileStream::has_pages) {
            return Ok(None);
        }
    }
    Ok(Some(runs))
}

/// Where runs begin: positions, and the numbers of these rows among the live ones. None where they are too many. Reads the
/// keys alone.
async fn starts(table: &TableView, file: &InputFile) -> Result<Option<Vec<(u32, u32)>>> {
    let clustering = clustering_columns(&table.resolved.spec, &table.schema);
    let columns = table.layout.columns.iter();
    let keys: Vec<Field> = columns
        .filter(|column| clustering.contains(&column.name))
        .chain(table.layout.key_columns())
        .map(|key| Field::new(&key.name, key.data_type.clone(), true))
        .collect();
    let mut options = ReadOptions::live(Arc::new(Schema::new(keys)));
    options.batch_rows = BATCH_ROWS;
    let mut stream = file.read(table, &options).await?;
    let (mut starts, mut live) = (vec![(0, 0)], 0);
    let mut before: Option<SortKeys> = None;
    while let Some(batch) = stream.next_batch().await? {
        let own = SortKeys::of(table, &batch.rows)?;
        let is_break = before.as_ref().is_some_and(|before| {
            let last = before.len().saturating_sub(1);
            before.compare(last, &own, 0).is_gt()
        });
        for row in is_break.then_some(0).into_iter().chain(own.breaks()) {
            let number = u32::try_from(row)
                .ok()
                .and_then(|row| row.checked_add(live));
            let position = batch.positions.get(row).copied();
            starts.push(position.zip(number).ok_or_else(too_many)?);
            if starts.len() > RUNS_MAX {
                return Ok(None);
            }
        }
        let rows = u32::try_from(own.len()).map_err(|_| too_many())?;
        live = live.checked_add(rows).ok_or_else(too_many)?;
        before = Some(own);
    }
    Ok(Some(starts))
}
