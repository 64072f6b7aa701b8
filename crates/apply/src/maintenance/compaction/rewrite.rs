//! One task of a compaction: merges the live rows of some files, or of one key range of them, as of one version.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::datatypes::{Field, Schema, SchemaRef};
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{DataFileWriter, SPARSE_COLUMNS, WriterOptions};
use tidegate_delta::names::{self, FileLevel};
use tidegate_delta::{CONCURRENT_WRITES, PartitionValues, write_concurrently};
use tidegate_index::{IndexEdit, KeyRank, KeySpan, RunDescriptor};

use super::file_runs::InputFile;
use super::intervals::Intervals;
use super::merged_rows::{MergedRows, RowMerger};
use super::moves::moves_schema;
use super::plan::PIECE_BYTES;
use super::{inputs, sorted, tombstones};
use crate::events::ranges::key::KeyRange;
use crate::maintenance::key_map::FileRows;
use crate::merge::writing::attempt_output::AttemptOutput;
use crate::merge::writing::slice_output::{Output, PlacedRows};
use crate::resources::limits::{FILE_ROWS, Limits};
use crate::resources::spill::SpillDirectory;
use crate::resources::stage::{RowKind, Stage, rows_of};
use crate::table::progress::StateFile;
use crate::table::{TableView, state_files};

/// What one task rewrites.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RewriteTask {
    /// Inputs that are merged with each other, by partition.
    pub groups: Vec<RewriteGroup>,
    /// Files of tombstones that are merged into one.
    pub states: Vec<StateFile>,
    /// Only rows of these keys are taken.
    pub keys: KeyRange,
    /// Bytes of a new file, about.
    pub target_bytes: u64,
    /// Whether the index run is a shard.
    pub is_shard: bool,
    /// The key ranges whose runs it merges with its entries, if it moves enough of their rows.
    #[serde(default)]
    pub merged_ranges: Vec<usize>,
    /// Whether its coordinator accepts a run for each range. An older one would drop them.
    #[serde(default)]
    pub accepts_ranges: bool,
}

/// Inputs of one partition, and the level of the files that replace them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RewriteGroup {
    pub inputs: Vec<FileRows>,
    pub level: FileLevel,
    /// The size of an interval of the `cluster_by` column, if the rows are cut into those.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_bytes: Option<u64>,
}

/// What a task wrote. Its rows tell where each row and tombstone came from.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RewriteOutcome {
    /// The data files, in the order of their rows.
    pub files: Vec<Written>,
    /// The file of tombstones.
    pub states: Option<StateFile>,
    /// The places of all rows and tombstones that were written, in a table of one range.
    pub run: Option<RunDescriptor>,
    /// The same in a divided table.
    #[serde(default)]
    pub edit: IndexEdit,
}

/// A file that was written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Written {
    pub(super) file: AddFile,
    /// Which row of all that were written its first is.
    pub(super) first: u32,
    pub(super) rows: u32,
}

/// Runs a task.
///
/// # Errors
/// Failures of storage; `CORRUPT` when a file contradicts the version.
pub(crate) async fn rewrite(
    table: &TableView,
    task: &RewriteTask,
    limits: &Limits,
    stage: &mut Stage,
) -> Result<RewriteOutcome> {
    if table.ranges.is_divided() && !task.accepts_ranges {
        let message = "a table with key ranges cannot be compacted until all nodes are upgraded";
        return Err(Error::new(Code::Unsupported, message));
    }
    let directory = SpillDirectory::new(limits, table.attempt);
    let mut rewriting = Rewriting {
        output: AttemptOutput::new(limits, &directory)?.on_own_thread(),
        table,
        task,
        limits,
        directory: &directory,
        stage,
        inputs: 0,
        ending: Vec::new(),
        written: Vec::new(),
        rows: 0,
    };
    let keys = Arc::new(task.keys.clone());
    for wave in inputs::waves(&task.groups, limits) {
        let mut files = inputs::fetch(table, &wave, &keys, limits)
            .await?
            .into_iter();
        for group in wave {
            let files = files.by_ref().take(group.inputs.len()).collect();
            Box::pin(rewriting.merge(group, files)).await?;
        }
    }
    rewriting.end_files().await?;
    let (mut output, files, mut states) = (rewriting.output, rewriting.written, None);
    if !task.states.is_empty() {
        let merged = tombstones::merge(table, &task.states, &mut output).await?;
        if !table.ranges.is_divided() {
            stage.push(RowKind::TombstoneMoves, merged.moves()?)?;
        }
        states = merged.written;
    }
    let mut names = table.run_names.clone();
    let presence = table.presence_of();
    let mut edit = table
        .index
        .prepare_moves(
            output.take_run(),
            &task.merged_ranges,
            &mut names,
            &presence,
        )
        .await?;
    let run = edit.added.pop_if(|_| !table.ranges.is_divided());
    Ok(RewriteOutcome {
        files,
        states,
        run,
        edit,
    })
}

struct Rewriting<'a> {
    table: &'a TableView,
    task: &'a RewriteTask,
    limits: &'a Limits,
    directory: &'a Arc<SpillDirectory>,
    /// Gathers the new places of keys.
    output: AttemptOutput,
    stage: &'a mut Stage,
    /// Inputs opened so far.
    inputs: usize,
    /// Files that have all their rows, and are uploaded together.
    ending: Vec<OpenFile>,
    written: Vec<Written>,
    /// Rows written so far.
    rows: u32,
}

/// Consecutive files that take rows in key order.
struct FileSeries {
    level: FileLevel,
    options: WriterOptions,
    /// The rows from which a file ends at the next boundary of a key range.
    piece_rows: u64,
    open: Option<OpenFile>,
}

/// A file that is being written.
struct OpenFile {
    writer: DataFileWriter,
    path: Arc<str>,
    first: u32,
    /// The key range with which it ends, once it is large enough.
    last_range: usize,
}

impl OpenFile {
    async fn end(self) -> Result<Written> {
        let rows = u32::try_from(self.writer.rows()).map_err(|_| too_many())?;
        let add = self.writer.finish().await?;
        let add = add.filter(|add| *add.path == *self.path);
        Ok(Written {
            file: add.ok_or_else(|| Error::internal("a file has another name than its rows"))?,
            first: self.first,
            rows,
        })
    }

    /// The position of the first of these rows that lies beyond a boundary, after the file has `piece_rows`.
    fn find_cut(
        &mut self,
        table: &TableView,
        rows: &RecordBatch,
        piece_rows: u64,
    ) -> Result<Option<usize>> {
        let count = rows.num_rows();
        let missing = piece_rows.saturating_sub(self.writer.rows());
        let missing = usize::try_from(missing).unwrap_or(usize::MAX);
        if !table.ranges.is_divided() || missing > count {
            return Ok(None);
        }
        let ranges_at = |first: usize, length: usize| -> Result<Vec<usize>> {
            let ranks = KeyRank::of(&table.keys_of(&rows.slice(first, length))?)?;
            let boundaries = table.ranges.boundaries();
            Ok(ranks.iter().map(|rank| boundaries.range_of(rank)).collect())
        };
        if missing > 0 {
            self.last_range = ranges_at(missing - 1, 1)?[0];
        }
        if count == 0 || ranges_at(count - 1, 1)?[0] <= self.last_range {
            return Ok(None);
        }
        let ranges = ranges_at(missing, count - missing)?;
        let beyond = ranges.iter().position(|range| *range > self.last_range);
        Ok(beyond.map(|position| missing + position))
    }
}

impl RewriteGroup {
    /// The rows that fill [`PIECE_BYTES`], judging by the inputs. A writer overestimates what it has not compressed yet.
    fn piece_rows(&self) -> Result<u64> {
        let mut rows = 0;
        let mut bytes = 1;
        for input in &self.inputs {
            rows += input.file.num_records()?;
            bytes += input.file.size.unsigned_abs();
        }
        Ok((PIECE_BYTES.saturating_mul(rows) / bytes).max(1))
    }
}

impl Rewriting<'_> {
    async fn merge(&mut self, group: &RewriteGroup, files: Vec<InputFile>) -> Result<()> {
        let table = self.table;
        let means = (self.limits, self.directory);
        let cluster_column = state_files::cluster_column(&table.resolved.spec, &table.schema);
        let cut = cluster_column.zip(group.interval_bytes);
        let intervals = match cut {
            Some((column, bytes)) => Intervals::choose(table, column, &files, bytes, means).await?,
            None => None,
        };

        let is_sparse = group.inputs.iter().any(|input| input.file.is_sparse());
        let columns = projection(&table.file_schema, is_sparse);
        let options = sorted::read_options(columns, self.limits, files.len());
        let mut cursors = Vec::new();
        for file in files {
            cursors.extend(sorted::open(table, (self.inputs, &file), &options, means).await?);
            self.inputs += 1;
        }
        let mut rows = RowMerger::new(cursors, sorted::CursorRoom::new(&options, means));

        let physical_name =
            |(column, _): (&Field, u64)| table.schema.physical_name(column.name()).to_owned();
        let mut series = FileSeries {
            level: group.level,
            options: WriterOptions {
                data_change: false,
                is_sparse,
                is_sorted: true,
                has_dictionaries: true,
                clustered_by: cut.map(physical_name),
                ..state_files::writer_options(table, table.now_ms)
            },
            piece_rows: group.piece_rows()?,
            open: None,
        };
        let Some(mut intervals) = intervals else {
            while let Some(merged) = rows.next(table).await? {
                self.write(&mut series, merged).await?;
            }
            return self.close(&mut series).await;
        };

        while let Some(merged) = rows.next(table).await? {
            intervals.push(&merged)?;
        }
        for interval in intervals.into_rows(table) {
            for merged in interval {
                self.write(&mut series, merged?).await?;
            }
            self.close(&mut series).await?;
        }
        Ok(())
    }

    /// Appends rows to a series, and closes each file that is full.
    async fn write(&mut self, series: &mut FileSeries, merged: MergedRows) -> Result<()> {
        let mut next = Some(merged);
        while let Some(mut merged) = next {
            let file = match &mut series.open {
                Some(file) => file,
                slot => slot.insert(self.open(series.level, &series.options, &merged)?),
            };
            let cut = file.find_cut(self.table, &merged.rows, series.piece_rows)?;
            next = cut.map(|position| merged.split_off(position));
            if cut != Some(0) {
                let stored = crate::table::digests::with_digests(self.table, &merged.rows)?;
                file.writer.write(&stored).await?;
                self.note(merged, (Arc::clone(&file.path), file.first))
                    .await?;
            }
            let is_full = cut.is_some()
                || file.writer.bytes() as u64 >= self.task.target_bytes
                || file.writer.rows() >= FILE_ROWS;
            if is_full {
                self.close(series).await?;
            }
        }
        Ok(())
    }

    fn open(
        &self,
        level: FileLevel,
        options: &WriterOptions,
        merged: &MergedRows,
    ) -> Result<OpenFile> {
        let table = self.table;
        let partition = PartitionValues::of_row(&table.schema, &merged.rows, 0)?;
        let name = names::data_file(level, table.attempt, table.next_file());
        let options = options.clone();
        let writer = DataFileWriter::new(&table.root, &table.schema, &partition, &name, options)?;
        Ok(OpenFile {
            path: writer.path().into(),
            writer,
            first: self.rows,
            last_range: 0,
        })
    }

    /// Remembers what rows became, and their places for the index.
    async fn note(&mut self, merged: MergedRows, (path, first): (Arc<str>, u32)) -> Result<()> {
        let at = self.rows - first;
        let count = u32::try_from(merged.origins.len()).ok();
        self.rows = count
            .and_then(|count| self.rows.checked_add(count))
            .ok_or_else(too_many)?;
        let origins = merged.origins.iter();
        let columns: Vec<ArrayRef> = vec![
            Arc::new(UInt32Array::from_iter_values(
                origins.clone().map(|(input, _)| *input as u32),
            )),
            Arc::new(UInt32Array::from_iter_values(
                origins.map(|(_, live_row)| *live_row),
            )),
        ];
        self.stage
            .push(RowKind::Moves, rows_of(&moves_schema(), columns)?)?;
        if self.task.is_shard && !self.table.ranges.is_divided() {
            self.output
                .cover(KeySpan::of(&self.table.keys_of(&merged.rows)?)?);
        }
        let rows = PlacedRows {
            path,
            first: at,
            keys: self.table.index_keys_of(&merged.rows, merged.hashes)?,
        };
        self.output
            .take(Output {
                placed_rows: vec![rows],
                ..Output::default()
            })
            .await
    }

    /// Ends the open file of a series. A small one waits for others, so that their uploads are concurrent.
    async fn close(&mut self, series: &mut FileSeries) -> Result<()> {
        self.ending.extend(series.open.take());
        let held = self.ending.iter().map(|file| file.writer.held_bytes());
        if self.ending.len() >= CONCURRENT_WRITES || held.sum::<usize>() > self.limits.list_bytes()
        {
            self.end_files().await?;
        }
        Ok(())
    }

    async fn end_files(&mut self) -> Result<()> {
        let ends = self.ending.drain(..).map(OpenFile::end).collect();
        self.written.extend(write_concurrently(ends).await?);
        Ok(())
    }
}

/// The columns that are copied: sparse hidden ones only where some row has them.
fn projection(file_schema: &SchemaRef, is_sparse: bool) -> SchemaRef {
    let is_kept =
        |field: &&Arc<Field>| is_sparse || !SPARSE_COLUMNS.contains(&field.name().as_str());
    let fields: Vec<Arc<Field>> = file_schema
        .fields()
        .iter()
        .filter(is_kept)
        .cloned()
        .collect();
    Arc::new(Schema::new(fields))
}

pub(super) fn too_many() -> Error {
    Error::internal("a job writes more than 2^32 rows")
}
