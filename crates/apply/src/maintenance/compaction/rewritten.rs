//! The results of a compaction's tasks, gathered on the node that commits them.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::UInt32Type;
use tidegate_change::{AttemptId, Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::{TableRoot, dv};
use tidegate_index::{
    Boundaries, IndexEdit, Mark, MergedRuns, OpenIndexes, OpenRun, RunDescriptor, RunNames,
};

use super::moves::{Input, moves_schema};
use super::rewrite::{RewriteOutcome, RewriteTask, Written, too_many};
use super::tombstones::MergedTombstones;
use crate::resources::limits::Limits;
use crate::resources::stage::{RowKind, Stage, require_schema};
use crate::table::TableView;
use crate::table::ranges::RangeChange;

/// Results that enter the index together: those of one task in a divided table, and all of them otherwise.
#[derive(Debug, Default)]
pub(super) struct RewrittenPart {
    /// The positions of its inputs, and of its written files.
    pub inputs: Vec<usize>,
    pub written: Vec<usize>,
    pub tombstones: Option<MergedTombstones>,
    /// The places of its rows and tombstones.
    pub edit: IndexEdit,
}

/// Files that no version names yet, and what is needed to make one do so.
#[derive(Debug)]
pub struct Rewritten {
    pub(super) root: TableRoot,
    pub(super) attempt: AttemptId,
    pub(super) limits: Limits,
    pub(super) indexes: OpenIndexes,
    pub(super) inputs: Vec<Input>,
    /// The position of each input, by path.
    numbers: HashMap<String, usize>,
    pub(super) written: Vec<Written>,
    /// Rows written so far.
    rows: u32,
    pub(super) parts: Vec<RewrittenPart>,
    /// The boundaries at which its runs are cut.
    pub(super) boundaries: Boundaries,
    pub(crate) range_change: Option<RangeChange>,
    /// Older runs of the index.
    pub(crate) merged_runs: Vec<MergedRuns>,
    /// These runs, open.
    pub(super) open_runs: Vec<OpenRun>,
    /// What the index knew when the files were read; None where it knew nothing.
    pub(super) mark: Option<Arc<Mark>>,
    pub(super) run_names: RunNames,
    /// Files that finishes wrote so far: the next one writes others in their place.
    pub(super) superseded: Vec<String>,
}

impl Rewritten {
    /// Starts a job on these files of a version.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn begin(
        table: &TableView,
        files: &[Arc<AddFile>],
        limits: &Limits,
        indexes: &OpenIndexes,
        mark: Option<Arc<Mark>>,
    ) -> Result<Self> {
        let mut inputs = Vec::with_capacity(files.len());
        for group in dv::groups(files) {
            for (file, dead) in group.iter().zip(dv::of_files(&table.root, group).await?) {
                inputs.push(Input::new(Arc::clone(file), Arc::new(dead))?);
            }
        }
        Ok(Self {
            root: table.root.clone(),
            attempt: table.attempt,
            limits: limits.clone(),
            indexes: indexes.clone(),
            inputs,
            numbers: files
                .iter()
                .map(|file| file.path.clone())
                .zip(0..)
                .collect(),
            written: Vec::new(),
            rows: 0,
            parts: Vec::new(),
            boundaries: table.ranges.boundaries().clone(),
            range_change: None,
            merged_runs: Vec::new(),
            open_runs: Vec::new(),
            mark,
            run_names: table.run_names.clone(),
            superseded: Vec::new(),
        })
    }

    /// Takes the result of a task.
    ///
    /// # Errors
    /// `CORRUPT` when a file contradicts the version; disk failures.
    pub(crate) fn take(
        &mut self,
        task: &RewriteTask,
        outcome: RewriteOutcome,
        mut stage: Stage,
    ) -> Result<()> {
        let unknown = || Error::internal("a merged row is of no input");
        let inputs = task.groups.iter().flat_map(|group| &group.inputs);
        let numbers = inputs.map(|input| self.numbers.get(&input.file.path).copied());
        let numbers: Vec<usize> = numbers.collect::<Option<_>>().ok_or_else(unknown)?;
        let is_divided = self.boundaries.is_divided();
        let mut part = self.parts.pop_if(|_| !is_divided).unwrap_or_default();
        for file in outcome.files {
            part.written.push(self.written.len());
            let first = file.first.checked_add(self.rows).ok_or_else(too_many)?;
            self.written.push(Written { first, ..file });
        }
        for moves in stage.take(RowKind::Moves) {
            let moves = moves?;
            require_schema(&moves, &moves_schema())?;
            let [inputs, rows] =
                [0, 1].map(|at| moves.column(at).as_primitive::<UInt32Type>().values());
            for (input, live_row) in inputs.iter().zip(rows) {
                let input = numbers
                    .get(*input as usize)
                    .and_then(|at| self.inputs.get_mut(*at));
                input.ok_or_else(unknown)?.move_to(*live_row, self.rows)?;
                self.rows = self.rows.checked_add(1).ok_or_else(too_many)?;
            }
        }
        if !task.states.is_empty() {
            let moves = stage.take(RowKind::TombstoneMoves);
            let merged = MergedTombstones::from_moves(task.states.clone(), outcome.states, moves)?;
            part.tombstones = Some(merged);
        }
        part.inputs.extend(numbers);
        part.edit.extend(outcome.edit);
        part.edit.added.extend(outcome.run);
        self.parts.push(part);
        Ok(())
    }

    /// Checks that every live row was written, once all tasks are done.
    ///
    /// # Errors
    /// `CORRUPT` if a file lacks rows.
    pub(crate) fn complete(&mut self) -> Result<()> {
        // Each part enters the index before the previous one, and shards in key order form a layer.
        self.parts.sort_by_cached_key(|part| {
            let spans = part.edit.added.iter().filter_map(|run| run.keys);
            Reverse(spans.map(|keys| keys.first).min())
        });
        match self.inputs.iter().find(|input| !input.is_complete()) {
            None => Ok(()),
            Some(input) => Err(Error::corrupt(format!(
                "file {}: fewer live rows than its statistics record",
                input.file.path
            ))),
        }
    }

    /// Opens the new index runs, so that no batch of this process has to.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn open_runs(&mut self, table: &TableView) -> Result<()> {
        for run in self.runs() {
            self.open_runs.push(table.index.open_run(&run).await?);
        }
        Ok(())
    }

    /// The index runs that the tasks wrote.
    pub(super) fn runs(&self) -> Vec<RunDescriptor> {
        let merged = self.merged_runs.iter().flat_map(|merged| &merged.runs);
        let moved = self.parts.iter().flat_map(|part| part.edit.runs());
        moved.chain(merged).cloned().collect()
    }
}
