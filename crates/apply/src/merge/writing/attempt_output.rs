//! What an attempt has written so far, and the actions of the commit that names it.
//!
//! It grows with the batch while slices come and go, so that every list that has an entry for each row is
//! bounded: index changes, dead rows, change rows and rejects go to files beyond their share of memory.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::key::KeySpan;
use tidegate_change::{Counters, Result};
use tidegate_delta::actions::{Action, AddFile, CdcFile};
use tidegate_index::{
    Entry, FileRef, IndexHash, MergePermits, MergedRuns, RunDescriptor, RunWriter,
};

use crate::merge::writing::dead_rows::DeadRows;
use crate::merge::writing::feed_decision::FeedDecision;
use crate::merge::writing::index_changes::{IndexChanges, WrittenIndex};
use crate::merge::writing::raised_floors::RaisedFloors;
use crate::merge::writing::slice_output::{Output, Placed};
use crate::merge::writing::vectors::{VectorsTask, WrittenVectors};
use crate::resources::limits::Limits;
use crate::resources::spill::SpillDirectory;
use crate::resources::spill::index_spill::run_spill;
use crate::resources::spill::kept_batches::KeptBatches;
use crate::table::TableView;
use crate::table::progress::StateFile;

/// What a merge task wrote, as data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct OwnerFiles {
    /// New data files.
    pub adds: Vec<AddFile>,
    /// New change data files.
    pub changes: Vec<CdcFile>,
    /// New files of tombstones.
    pub states: Vec<StateFile>,
    /// Counts.
    pub counters: Counters,
    /// Paths of all files written.
    pub written: Vec<String>,
    /// Paths of new data and state files, as the index names them.
    pub new_files: BTreeSet<String>,
    /// Index runs of keys that no other task has.
    #[serde(default)]
    pub runs: Vec<RunDescriptor>,
    /// The small runs of its ranges that it has merged with its entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub merged: Vec<MergedRuns>,
}

/// Everything that an attempt wrote and found.
#[derive(Debug)]
pub(crate) struct AttemptOutput {
    adds: Vec<AddFile>,
    changes: Vec<CdcFile>,
    /// New state files.
    pub states: Vec<StateFile>,
    /// Dead positions.
    pub dead: DeadRows,
    /// The vectors that tasks have written, for files that are no longer in `dead`.
    pub vectors: WrittenVectors,
    /// Positions that a sweep must skip, because a slice had their keys.
    pub seen: DeadRows,
    /// Floors that rose while their rows stay.
    pub raised: RaisedFloors,
    /// Data files that die whole without their rows being named.
    dropped: Vec<Arc<str>>,
    run: RunWriter,
    /// Change rows, until it is decided what becomes of them.
    pub feed: KeptBatches,
    /// Counts.
    pub counters: Counters,
    /// Paths of all files written.
    pub written: Vec<String>,
    new_files: HashSet<String>,
    /// Index runs that tasks wrote.
    runs: Vec<RunDescriptor>,
    merged: Vec<MergedRuns>,
}

impl AttemptOutput {
    /// Nothing yet.
    ///
    /// # Errors
    /// `INTERNAL` when the place for temporary files is none.
    pub(crate) fn new(limits: &Limits, directory: &Arc<SpillDirectory>) -> Result<Self> {
        let bytes = limits.list_bytes();
        Ok(Self {
            adds: Vec::new(),
            changes: Vec::new(),
            states: Vec::new(),
            dead: DeadRows::new(directory, bytes),
            vectors: WrittenVectors::default(),
            seen: DeadRows::new(directory, bytes),
            raised: RaisedFloors::default(),
            dropped: Vec::new(),
            run: match run_spill(directory, bytes)? {
                Some(spill) => RunWriter::with_spill(spill),
                None => RunWriter::new(),
            },
            feed: KeptBatches::new(directory, bytes),
            counters: Counters::default(),
            written: Vec::new(),
            new_files: HashSet::new(),
            runs: Vec::new(),
            merged: Vec::new(),
        })
    }

    /// The same for work behind batches, which need the other threads.
    #[must_use]
    pub(crate) fn on_own_thread(mut self) -> Self {
        self.run = self.run.on_own_thread();
        self
    }

    /// Takes what a slice did.
    ///
    /// # Errors
    /// `STORAGE_FULL` or what else the disk says; `INTERNAL` when a key is placed twice.
    pub(crate) async fn take(&mut self, mut output: Output) -> Result<()> {
        output.index_into(&mut self.run)?;
        self.adds.append(&mut output.adds);
        self.changes.append(&mut output.changes);
        self.states.append(&mut output.states);
        for (path, rows) in output.dead {
            self.dead.add(path, rows)?;
        }
        for (path, floors) in output.raised {
            self.raised.add(path, floors);
        }
        self.counters.add(&output.counters);
        self.written.append(&mut output.written);
        self.new_files.extend(output.new_files);
        for changes in output.feed {
            self.feed.push(changes)?;
        }
        for changes in output.kept_feed.iter_mut().flat_map(KeptBatches::take_each) {
            self.feed.push(changes?)?;
        }
        for (path, rows) in output.seen {
            self.seen.add(path, rows)?;
        }
        self.run.relieve().await
    }

    fn place(&mut self, placed: Vec<(IndexHash, Placed)>) -> Result<()> {
        self.run.reserve(placed.len());
        // Rows of one file follow each other: its name is looked up once.
        let mut last: Option<(Arc<str>, Entry)> = None;
        for (hash, placed) in placed {
            let entry = match placed {
                Placed::Row(path, row) => match &last {
                    Some((known, Entry::Live { file, .. })) if Arc::ptr_eq(known, &path) => {
                        Entry::Live { file: *file, row }
                    }
                    _ => {
                        let file = self.run.file(&FileRef::data(Arc::clone(&path)));
                        let entry = Entry::Live { file, row };
                        last = Some((path, entry));
                        entry
                    }
                },
                Placed::Tombstone(path, row) => match &last {
                    Some((known, Entry::Tombstone { file, .. })) if Arc::ptr_eq(known, &path) => {
                        Entry::Tombstone { file: *file, row }
                    }
                    _ => {
                        let file = self.run.file(&FileRef::state(Arc::clone(&path)));
                        let entry = Entry::Tombstone { file, row };
                        last = Some((path, entry));
                        entry
                    }
                },
                Placed::Gone => Entry::Gone,
            };
            self.run.push_unranked(hash, entry)?;
        }
        Ok(())
    }

    /// Takes what a task wrote and noted, its rows apart.
    pub(crate) fn take_files(&mut self, files: OwnerFiles) {
        self.adds.extend(files.adds);
        self.changes.extend(files.changes);
        self.states.extend(files.states);
        self.counters.add(&files.counters);
        self.written.extend(files.written);
        self.new_files.extend(files.new_files);
        self.runs.extend(files.runs);
        self.merged.extend(files.merged);
    }

    /// What this task wrote and noted, its rows apart.
    pub(crate) fn files(&mut self) -> OwnerFiles {
        OwnerFiles {
            adds: std::mem::take(&mut self.adds),
            changes: std::mem::take(&mut self.changes),
            states: std::mem::take(&mut self.states),
            counters: std::mem::take(&mut self.counters),
            written: std::mem::take(&mut self.written),
            new_files: self.new_files.drain().collect(),
            merged: std::mem::take(&mut self.merged),
            runs: std::mem::take(&mut self.runs),
        }
    }

    /// Writes the index changes of a task as a run, which the commit only names.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn write_run(&mut self, table: &TableView) -> Result<()> {
        let mut names = table.run_names.clone();
        let run = table.index.prepare(self.take_run(), &mut names).await?;
        self.runs.extend(run);
        Ok(())
    }

    /// Writes the index changes of a task as one run for each range, and merges the small runs of the permitted ranges.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn write_range_runs(
        &mut self,
        table: &TableView,
        permits: &MergePermits,
    ) -> Result<()> {
        let changes = self.take_index();
        self.new_files.clone_from(&changes.new_files);
        let edit = changes.write_edit(table, permits).await?;
        self.runs = edit.added;
        self.merged = edit.merged;
        Ok(())
    }

    /// Writes the index changes so far as a shard. Later changes must have other keys.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn write_shard(&mut self, table: &TableView) -> Result<()> {
        let mut names = table.run_names.clone();
        let shard = table.index.prepare(self.run.take(), &mut names).await?;
        self.runs.extend(shard);
        Ok(())
    }

    /// Makes the index run a shard that spans these keys too.
    pub(crate) fn cover(&mut self, keys: Option<KeySpan>) {
        self.run.cover(keys);
    }

    /// Takes index changes of another node.
    ///
    /// # Errors
    /// `STORAGE_FULL` or what else the disk says; `INTERNAL` when a key is placed twice.
    pub(crate) async fn take_places(&mut self, placed: Vec<(IndexHash, Placed)>) -> Result<()> {
        self.place(placed)?;
        self.run.relieve().await
    }

    /// Number of index changes.
    pub(crate) fn index_changes(&self) -> u64 {
        self.run.len() as u64
    }

    /// Takes the index changes out.
    pub(crate) fn take_run(&mut self) -> RunWriter {
        std::mem::take(&mut self.run)
    }

    /// Notes a data file that dies whole.
    ///
    /// # Errors
    /// What the disk says; `CORRUPT` for a file without statistics.
    pub(crate) fn drop_file(&mut self, file: &AddFile) -> Result<()> {
        let replaced = self.dead.remove(&file.path)?;
        let live = file.num_records()?.saturating_sub(file.deleted_count());
        self.counters.deleted += live.saturating_sub(replaced);
        self.dropped.push(file.path.as_str().into());
        Ok(())
    }

    /// Whether rows die.
    pub(crate) fn has_dead(&self) -> bool {
        !self.dead.is_empty() || !self.vectors.next.is_empty() || !self.dropped.is_empty()
    }

    /// Whether rows are added.
    pub(crate) fn has_adds(&self) -> bool {
        !self.adds.is_empty()
    }

    /// Whether there are change rows.
    pub(crate) fn has_feed(&self) -> bool {
        self.feed.rows() > 0 || !self.changes.is_empty()
    }

    /// Writes the collected change rows, files by partition, or forgets them.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn finish_feed(
        &mut self,
        table: &TableView,
        decision: FeedDecision,
    ) -> Result<()> {
        let groups = self.feed.take_groups();
        if decision != FeedDecision::Write {
            return Ok(());
        }
        for group in groups {
            let mut output = Output::default();
            output.write_changes(table, &group.load()?).await?;
            self.take(output).await?;
        }
        Ok(())
    }

    /// The `remove`s and `add`s of touched and new files, in an order that does not depend on threads.
    ///
    /// # Errors
    /// Failures of storage; `CORRUPT` when a deletion vector contradicts its file.
    pub(crate) async fn file_actions(
        &mut self,
        table: &TableView,
        data_change: bool,
    ) -> Result<Vec<Action>> {
        let mut actions = Vec::new();
        let mut touched = Vec::new();
        for path in &self.dropped {
            let remove = table.file(path)?.to_remove(table.now_ms, data_change);
            actions.push(Action::Remove(remove));
        }
        let paths = self.dead.paths().into_iter().collect();
        let rest = VectorsTask::new(paths, Arc::new(self.dead.take()));
        let writing = rest.write(&table.root, &table.snapshot, table.attempt, || {
            table.next_file()
        });
        let mut vectors = writing.await?;
        vectors.add(std::mem::take(&mut self.vectors));
        for (path, next) in vectors.next {
            let file = table.file(&path)?;
            actions.push(Action::Remove(file.to_remove(table.now_ms, data_change)));
            touched.extend(next.map(|vector| file.with_deletion_vector(vector, data_change)));
        }
        self.counters.files_touched += actions.len() as u64;
        for (path, bytes) in vectors.files {
            self.counters.files_written += 1;
            self.counters.bytes_written += bytes;
            self.written.push(path);
        }
        for file in self.raised.put_beside(table, &mut touched).await? {
            self.counters.files_written += 1;
            self.counters.bytes_written += file.bytes;
            self.written.push(file.path);
        }
        actions.extend(touched.into_iter().map(Action::Add));
        self.adds.sort_by(|a, b| a.path.cmp(&b.path));
        for mut add in std::mem::take(&mut self.adds) {
            add.data_change = data_change;
            actions.push(Action::Add(add));
        }
        let changes = std::mem::take(&mut self.changes);
        actions.extend(changes.into_iter().map(Action::Cdc));
        Ok(actions)
    }

    /// The index changes, to be written beside what else the commit needs.
    pub(crate) fn take_index(&mut self) -> IndexChanges {
        IndexChanges {
            run: self.take_run(),
            dropped: self.dropped.iter().cloned().collect(),
            new_files: std::mem::take(&mut self.new_files),
            merged: std::mem::take(&mut self.merged),
            runs: std::mem::take(&mut self.runs),
        }
    }

    /// Counts what was written of the index, and returns the action that names it.
    pub(crate) fn take_written_index(&mut self, written: WrittenIndex) -> Option<Action> {
        self.written.extend(written.paths);
        self.counters.bytes_written += written.bytes;
        written.action
    }

    /// Writes the index changes, see [`IndexChanges::write`].
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn write_index(&mut self, table: &TableView) -> Result<Option<Action>> {
        let written = self.take_index().write(table).await?;
        Ok(self.take_written_index(written))
    }
}
