//! The files of a plan, merged as of one version.

use std::sync::Arc;

use arrow::datatypes::{Field, Schema, SchemaRef};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{AttemptId, Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{DataFileWriter, SPARSE_COLUMNS, WriterOptions};
use tidegate_delta::names::{self, FileLevel};
use tidegate_delta::{PartitionValues, TableRoot, TableSnapshot, dv};
use tidegate_index::{Mark, MergedRuns, OpenIndexes, OpenRun, RunDescriptor, RunNames};

use super::file_runs::InputFile;
use super::merged_rows::{MergedRows, RowMerger};
use super::moves::Input;
use super::plan::{CompactionPlan, FileGroup};
use super::sorted;
use super::tombstones::{self, MergedTombstones};
use crate::merge::writing::attempt_output::AttemptOutput;
use crate::merge::writing::slice_output::{Output, PlacedRows};
use crate::resources::limits::{FILE_ROWS, Limits};
use crate::resources::spill::SpillDirectory;
use crate::table::{Attempt, TableView, state_files};

/// A plan, the version that it is of, and the attempt that carries it out.
#[derive(Clone, Debug)]
pub struct CompactionWork {
    /// Where the table lies.
    pub root: TableRoot,
    /// The version.
    pub snapshot: Arc<TableSnapshot>,
    /// The spec.
    pub resolved: ResolvedSpec,
    /// The attempt whose name every file carries.
    pub attempt: AttemptId,
    /// The time of the new files, ms since the epoch.
    pub now_ms: i64,
    /// What is rewritten.
    pub plan: CompactionPlan,
    /// Bytes of a new file, about.
    pub target_bytes: u64,
    /// Indexes that the node has open.
    pub indexes: OpenIndexes,
    /// Memory and temporary space.
    pub limits: Limits,
}

/// A file that was written.
#[derive(Clone, Debug)]
pub(super) struct Written {
    pub(super) file: AddFile,
    /// Which row of all that the job wrote its first is.
    pub(super) first: u32,
    pub(super) rows: u32,
}

/// Files that no version names yet, and what is needed to make one do so.
#[derive(Debug)]
pub struct Rewritten {
    pub(super) root: TableRoot,
    pub(super) attempt: AttemptId,
    pub(super) limits: Limits,
    pub(super) indexes: OpenIndexes,
    pub(super) inputs: Vec<Input>,
    pub(super) written: Vec<Written>,
    pub(super) tombstones: Option<MergedTombstones>,
    /// The places of all rows and tombstones that were written.
    pub(super) run: Option<RunDescriptor>,
    /// Older runs of the index.
    pub(super) merged_runs: Option<MergedRuns>,
    /// These runs, open.
    pub(super) open_runs: Vec<OpenRun>,
    /// What the index knew when the files were read; None where it knew nothing.
    pub(super) mark: Option<Mark>,
    pub(super) run_names: RunNames,
    pub(super) next_file: u32,
    /// Files that finishes wrote so far: the next one writes others in their place.
    pub(super) superseded: Vec<String>,
}

/// Rewrites the files of a plan.
///
/// # Errors
/// Failures of storage; `CORRUPT` when a file contradicts the version. What was written carries the
/// attempt's name.
pub async fn rewrite(work: CompactionWork) -> Result<Rewritten> {
    let layout = work.resolved.layout()?;
    let directory = SpillDirectory::new(&work.limits, work.attempt);
    let table = TableView::open(
        &work.root,
        &work.snapshot,
        work.snapshot.schema().clone(),
        (work.resolved.clone(), layout),
        Attempt {
            id: work.attempt,
            now_ms: work.now_ms,
            sources: Vec::new(),
            first_file: 0,
            indexes: work.indexes.clone(),
        },
    )?;
    let mark = table.index.mark();
    // First, since damage in the index ends the job.
    let mut run_names = table.run_names.clone();
    let merged_runs = match work.plan.merges_runs {
        true => {
            let presence = table.presence_of();
            table.index.merge_runs(&mut run_names, &presence).await?
        }
        false => None,
    };
    let mut rewriting = Rewriting {
        output: AttemptOutput::new(&work.limits, &directory)?.on_own_thread(),
        table: &table,
        work: &work,
        directory: &directory,
        inputs: Vec::new(),
        written: Vec::new(),
        rows: 0,
    };
    for group in &work.plan.groups {
        rewriting.merge(group).await?;
    }
    let Rewriting {
        mut output,
        inputs,
        written,
        ..
    } = rewriting;
    let tombstones = match work.plan.states.as_slice() {
        [] => None,
        states => Some(tombstones::merge(&table, states, &mut output).await?),
    };
    let run = table
        .index
        .prepare(output.take_run(), &mut run_names)
        .await?;
    Ok(Rewritten {
        open_runs: open(&table, run.as_ref(), merged_runs.as_ref()).await?,
        next_file: table.next_file(),
        root: work.root,
        attempt: work.attempt,
        limits: work.limits,
        indexes: work.indexes,
        inputs,
        written,
        tombstones,
        run,
        merged_runs,
        mark,
        run_names,
        superseded: Vec::new(),
    })
}

/// Opens the runs that a job wrote, so that no batch has to.
async fn open(
    table: &TableView,
    run: Option<&RunDescriptor>,
    merged: Option<&MergedRuns>,
) -> Result<Vec<OpenRun>> {
    let mut open = Vec::new();
    for run in run.into_iter().chain(merged.and_then(MergedRuns::run)) {
        open.push(table.index.open_run(run).await?);
    }
    Ok(open)
}

/// One job.
struct Rewriting<'a> {
    table: &'a TableView,
    work: &'a CompactionWork,
    directory: &'a Arc<SpillDirectory>,
    /// Gathers the new places of keys.
    output: AttemptOutput,
    inputs: Vec<Input>,
    written: Vec<Written>,
    /// Rows written so far.
    rows: u32,
}

/// A file that is being written.
struct OpenFile {
    writer: DataFileWriter,
    path: Arc<str>,
    first: u32,
}

impl Rewriting<'_> {
    async fn merge(&mut self, group: &FileGroup) -> Result<()> {
        let is_sparse = group.files.iter().any(|file| file.is_sparse());
        let columns = projection(&self.table.file_schema, is_sparse);
        let limits = &self.work.limits;
        let options = sorted::read_options(columns, limits, group.files.len());
        let mut cursors = Vec::with_capacity(group.files.len());
        for file in &group.files {
            let file = InputFile {
                dead: Arc::new(dv::of_file(&self.table.root, file).await?),
                file: Arc::clone(file),
            };
            let means = (limits, self.directory);
            let input = (self.inputs.len(), &file);
            cursors.extend(sorted::open(self.table, input, &options, means).await?);
            self.inputs.push(Input::new(file.file, file.dead)?);
        }
        let mut rows = RowMerger::new(cursors);
        let mut open: Option<OpenFile> = None;
        while let Some(merged) = rows.next(self.table).await? {
            let file = match &mut open {
                Some(file) => file,
                slot => slot.insert(self.open(group.level, is_sparse, &merged)?),
            };
            let stored = crate::read::known_rows::with_digests(self.table, &merged.rows)?;
            file.writer.write(&stored).await?;
            let place = (Arc::clone(&file.path), file.first);
            let is_full = file.writer.bytes() as u64 >= self.work.target_bytes
                || file.writer.rows() >= FILE_ROWS;
            self.note(merged, place).await?;
            if is_full && let Some(file) = open.take() {
                self.close(file).await?;
            }
        }
        if let Some(file) = open {
            self.close(file).await?;
        }
        match self.inputs.iter().find(|input| !input.is_complete()) {
            None => Ok(()),
            Some(input) => Err(Error::corrupt(format!(
                "file {}: fewer live rows than its statistics record",
                input.file.path
            ))),
        }
    }

    fn open(&self, level: FileLevel, is_sparse: bool, merged: &MergedRows) -> Result<OpenFile> {
        let table = self.table;
        let partition = PartitionValues::of_row(&table.schema, &merged.rows, 0)?;
        let name = names::data_file(level, table.attempt, table.next_file());
        let options = WriterOptions {
            data_change: false,
            is_sparse,
            is_sorted: true,
            has_dictionaries: true,
            ..state_files::writer_options(table, self.work.now_ms)
        };
        let writer = DataFileWriter::new(&table.root, &table.schema, &partition, &name, options)?;
        Ok(OpenFile {
            path: writer.path().into(),
            writer,
            first: self.rows,
        })
    }

    /// Remembers what rows became, and their places for the index.
    async fn note(&mut self, merged: MergedRows, (path, first): (Arc<str>, u32)) -> Result<()> {
        let at = self.rows - first;
        for (input, live_row) in &merged.origins {
            let input = self.inputs.get_mut(*input);
            let input = input.ok_or_else(|| Error::internal("a merged row is of no input"))?;
            input.move_to(*live_row, self.rows)?;
            self.rows = self.rows.checked_add(1).ok_or_else(too_many)?;
        }
        let rows = PlacedRows {
            path,
            first: at,
            hashes: merged.hashes,
        };
        self.output
            .take(Output {
                placed_rows: vec![rows],
                ..Output::default()
            })
            .await
    }

    async fn close(&mut self, file: OpenFile) -> Result<()> {
        let OpenFile {
            writer,
            path,
            first,
        } = file;
        let rows = self.rows - first;
        let add = writer.finish().await?;
        let add = add.filter(|add| *add.path == *path);
        self.written.push(Written {
            file: add.ok_or_else(|| Error::internal("a file has another name than its rows"))?,
            first,
            rows,
        });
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

fn too_many() -> Error {
    Error::internal("a job writes more than 2^32 rows")
}
