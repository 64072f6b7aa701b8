//! The live rows of a file as few runs that are in order each.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use tidegate_change::Result;
use tidegate_delta::TableRoot;
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{FileStream, ReadOptions, read_rest};
use tidegate_delta::dv::DeletionVector;

use super::plan::HELD_BYTES_MAX;
use super::sorted::{BATCH_ROWS, too_many};
use crate::events::ranges::key::KeyRange;
use crate::maintenance::key_map::{selection, sort_columns, sort_keys};
use crate::table::TableView;

/// Runs of a file that are read beside each other at most: each has a batch in memory.
const RUNS_MAX: usize = 64;
/// Bytes that this batch may take however many there are.
const BATCH_BYTES_MIN: usize = 256 << 10;

/// The share of a file that a task reads: the live rows of a key range, which are among some positions.
#[derive(Clone, Debug)]
pub(super) struct InputFile {
    /// The table, or a copy of this file in memory.
    pub(super) root: TableRoot,
    pub(super) file: Arc<AddFile>,
    pub(super) dead: Arc<DeletionVector>,
    pub(super) rows: Range<u32>,
    pub(super) keys: Arc<KeyRange>,
}

impl InputFile {
    /// Reads the live rows at some positions.
    ///
    /// # Errors
    /// Failures of storage.
    pub(super) async fn read(
        &self,
        table: &TableView,
        options: &ReadOptions,
        rows: Range<u32>,
    ) -> Result<FileStream> {
        let options = ReadOptions {
            rows: selection(&self.file, rows)?,
            ..options.clone()
        };
        read_rest(&self.root, &table.schema, &self.file, &options, &self.dead).await
    }

    /// The number of live rows before a position.
    pub(super) fn live_row(&self, position: u32) -> Result<u32> {
        let position = u64::from(position);
        u32::try_from(position - self.dead.count_between(0, position)).map_err(|_| too_many())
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
    /// The position after the last row that was read.
    read_until: u32,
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
                self.read_until = batch
                    .positions
                    .last()
                    .map_or(self.read_until, |last| last + 1);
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

    /// Frees the pages that it holds. The next batch opens the file again.
    pub(super) fn pause(&mut self) {
        self.stream = None;
        self.rest.start = self.read_until;
    }

    async fn open_next(&mut self, table: &TableView) -> Result<()> {
        let start = self.rest.start;
        let end = start.saturating_add(self.at_once).min(self.rest.end);
        self.rest.start = end;
        self.stream = Some(self.file.read(table, &self.options, start..end).await?);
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
    let Some(ranges) = ranges(table, file).await? else {
        return Ok(None);
    };
    let count = ranges.len().max(1);
    let mut options = options.clone();
    // Each run has a batch in memory.
    options.batch_bytes = (options.batch_bytes / count).max(BATCH_BYTES_MIN);
    let held = HELD_BYTES_MAX / (count as u64);
    let bytes = u64::try_from(file.file.size).unwrap_or_default().max(1);
    let at_once = match count {
        1 => u32::MAX,
        _ => {
            u32::try_from(held.saturating_mul(file.file.num_records()?) / bytes).unwrap_or(u32::MAX)
        }
    };
    if (at_once as usize) < BATCH_ROWS {
        return Ok(None);
    }
    let run = |rest: Range<u32>| {
        Ok(FileRun {
            read_until: rest.start,
            next: file.live_row(rest.start)?,
            file: file.clone(),
            options: options.clone(),
            stream: None,
            rest,
            at_once,
        })
    };
    let mut runs = ranges.into_iter().map(run).collect::<Result<Vec<_>>>()?;
    if let Some(first) = runs.first_mut().filter(|_| count > 1) {
        first.open_next(table).await?;
        if !first.stream.as_ref().is_some_and(FileStream::has_pages) {
            return Ok(None);
        }
    }
    Ok(Some(runs))
}

/// The positions of each run: consecutive live rows of the key range, in order. None if they are too many. Reads the
/// keys alone.
async fn ranges(table: &TableView, file: &InputFile) -> Result<Option<Vec<Range<u32>>>> {
    let mut options = ReadOptions::live(sort_columns(table));
    options.batch_rows = BATCH_ROWS;
    let mut stream = file.read(table, &options, file.rows.clone()).await?;
    let (mut runs, mut last_key) = (Vec::<Range<u32>>::new(), Vec::new());
    // Whether the last run has the live row before this one. Dead rows count to a run, so that it can be the whole file.
    let (mut is_open, mut start) = (false, file.rows.start);
    while let Some(batch) = stream.next_batch().await? {
        let keys = sort_keys(table, &batch.rows, table.keys_of(&batch.rows)?)?;
        let mut before = last_key.as_slice();
        for (key, position) in keys.iter().zip(&batch.positions) {
            let (key, end) = (key.data(), position.checked_add(1).ok_or_else(too_many)?);
            let is_inside = file.keys.contains(key);
            match runs.last_mut() {
                Some(run) if is_inside && is_open && before <= key => run.end = end,
                _ if is_inside => runs.push(start..end),
                _ => {}
            }
            (is_open, start, before) = (is_inside, end, key);
        }
        if runs.len() > RUNS_MAX {
            return Ok(None);
        }
        last_key = before.to_vec();
    }
    if let Some(run) = runs.last_mut().filter(|_| is_open) {
        run.end = file.rows.end;
    }
    Ok(Some(runs))
}
