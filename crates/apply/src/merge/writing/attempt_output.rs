//! What an attempt has written so far, and the actions of the commit that names it.
//!
//! It grows with the batch while slices come and go, so that every list that has an entry for each row is
//! bounded: index changes, dead rows, change rows and rejects go to files beyond their share of memory.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::key::KeySpan;
use tidegate_change::{Counters, Error, Result};
use tidegate_delta::actions::{Action, AddFile, CdcFile};
use tidegate_delta::dv::{self, DeletionVector, Remains};
use tidegate_index::{Entry, FileRef, IndexHash, RunDescriptor, RunNames, RunWriter};

use crate::merge::writing::dead_rows::DeadRows;
use crate::merge::writing::feed_decision::FeedDecision;
use crate::merge::writing::index_changes::{IndexChanges, WrittenIndex};
use crate::merge::writing::raised_floors::RaisedFloors;
use crate::merge::writing::slice_output::{Output, Placed, PlacedRows};
use crate::resources::limits::Limits;
use crate::resources::spill::SpillDirectory;
use crate::resources::spill::index_spill::run_spill;
use crate::resources::spill::kept_batches::KeptBatches;
use crate::table::TableView;
use crate::table::progress::StateFile;

/// Bytes of deletion vectors that are written into one file, about.
const VECTORS_BYTES: usize = 64 << 20;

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
        for rows in output.placed_rows {
            self.place_rows(&rows)?;
        }
        self.place(output.placed)?;
        self.run.relieve().await
    }

    /// Notes the rows of keys, which follow each other in a data file; [`Self::take`] bounds what that takes.
    ///
    /// # Errors
    /// `INTERNAL` when there are too many.
    fn place_rows(&mut self, rows: &PlacedRows) -> Result<()> {
        let file = self.run.file(&FileRef::data(Arc::clone(&rows.path)));
        self.run.push_rows(file, rows.first, &rows.hashes)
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
            self.run.push(hash, entry)?;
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

    /// Writes the index changes so far as a shard. Later changes must have other keys.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn write_shard(&mut self, table: &TableView) -> Result<()> {
        // The writer's first number is that of its last run.
        let mut names = RunNames::new(table.attempt, table.next_file() + 1);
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

    /// Puts index changes in, of which there are none yet.
    pub(crate) fn put_run(&mut self, run: RunWriter) {
        self.run = run;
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
        !self.dead.is_empty() || !self.dropped.is_empty()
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
        let mut vectors = Vectors::default();
        for path in &self.dropped {
            let remove = table.file(path)?.to_remove(table.now_ms, data_change);
            actions.push(Action::Remove(remove));
        }
        let files = self.dead.paths();
        let files = files.iter().map(|path| table.file(path).map(Arc::clone));
        let files = files.collect::<Result<Vec<_>>>()?;
        for group in dv::groups(&files) {
            let known = dv::of_files(&table.root, group).await?;
            for (file, vector) in group.iter().zip(known) {
                let dead = self.dead.of(&file.path)?;
                match vector.delete_all(&dead.positions, file.num_records()?)? {
                    Remains::Some(vector, died) if died == dead.named => {
                        vectors.add(Arc::clone(file), vector);
                    }
                    Remains::Nothing => {}
                    Remains::Some(..) | Remains::Unchanged => {
                        let message = format!("file {}: a row is deleted twice", file.path);
                        return Err(Error::corrupt(message));
                    }
                }
                let remove = file.to_remove(table.now_ms, data_change);
                actions.push(Action::Remove(remove));
                if vectors.bytes >= VECTORS_BYTES {
                    let written = self.write_vectors(table, &mut vectors, data_change);
                    touched.append(&mut written.await?);
                }
            }
        }
        self.counters.files_touched += actions.len() as u64;
        touched.append(&mut self.write_vectors(table, &mut vectors, data_change).await?);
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

    async fn write_vectors(
        &mut self,
        table: &TableView,
        vectors: &mut Vectors,
        data_change: bool,
    ) -> Result<Vec<AddFile>> {
        let Vectors { files, vectors, .. } = std::mem::take(vectors);
        if vectors.is_empty() {
            return Ok(Vec::new());
        }
        let n = table.next_file();
        let descriptors = dv::write_packed(&table.root, table.attempt, n, &vectors).await?;
        let bytes = descriptors.last().map_or(0, |last| {
            i64::from(last.offset.unwrap_or(0)) + i64::from(last.size_in_bytes) + 8
        });
        self.counters.files_written += 1;
        self.counters.bytes_written += u64::try_from(bytes).unwrap_or_default();
        self.written
            .push(dv::file_name(dv::file_uuid(table.attempt, n)?));
        let touched = files.iter().zip(descriptors);
        let add = |(file, descriptor): (&Arc<AddFile>, _)| {
            file.with_deletion_vector(descriptor, data_change)
        };
        Ok(touched.map(add).collect())
    }

    /// The index changes, to be written beside what else the commit needs.
    pub(crate) fn take_index(&mut self) -> IndexChanges {
        IndexChanges {
            run: self.take_run(),
            dropped: self.dropped.iter().cloned().collect(),
            new_files: std::mem::take(&mut self.new_files),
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

/// Deletion vectors that are to be written into one file.
#[derive(Default)]
struct Vectors {
    files: Vec<Arc<AddFile>>,
    vectors: Vec<DeletionVector>,
    bytes: usize,
}

impl Vectors {
    fn add(&mut self, file: Arc<AddFile>, vector: DeletionVector) {
        self.bytes += vector.encoded_bytes();
        self.files.push(file);
        self.vectors.push(vector);
    }
}
