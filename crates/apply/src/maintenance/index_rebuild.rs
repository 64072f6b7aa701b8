//! Builds the index of a table, or one shard of it, from its data and state files.
//!
//! The new runs carry the attempt's name and become the table's with its commit, so that an attempt that fails leaves
//! nothing.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::{filter_record_batch, is_not_null};
use arrow::datatypes::{Field, Int64Type, Schema, SchemaRef};
use arrow::error::ArrowError;
use futures::stream::{self, Stream};
use object_store::memory::InMemory;
use object_store::path::Path;
use serde::{Deserialize, Serialize};
use tidegate_change::key::{CanonicalKeys, KeyRank, KeySpan};
use tidegate_change::{Error, Result, hidden, history};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{FileBatch, ReadOptions, RowSelection, read_file};
use tidegate_delta::{TableRoot, TableSchema};
use tidegate_index::{FileRef, KeyRows, RunDescriptor, Spill};
use tidegate_merge::key_rows;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::key_map::selection;
use crate::events::ranges::key::KeyRange;
use crate::resources::limits::Limits;
use crate::resources::spill::SpillDirectory;
use crate::resources::spill::index_spill::run_spill;
use crate::table::progress::StateFile;
use crate::table::state_files::arrivals;
use crate::table::{TableView, key_columns, state_files};

/// Rows that are decoded at a time.
const BATCH_ROWS: usize = 64 * 1024;

/// Replaces the index of the view by one that is made from the version's files.
///
/// # Errors
/// `CORRUPT` when two live rows have one key or a file is damaged; failures of storage.
pub(crate) async fn rebuild(
    table: &mut TableView,
    limits: &Limits,
    directory: &Arc<SpillDirectory>,
) -> Result<()> {
    let (rows, spill) = (rows_of(table), sorting_place(limits, directory)?);
    let manifest = tidegate_index::rebuild(&table.index, rows, spill, &mut table.run_names).await?;
    table.use_index(manifest);
    Ok(())
}

/// The keys that one task indexes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IndexTask {
    /// The data files that may have such keys, each with the positions that may; None for all of them.
    pub files: Vec<(Arc<AddFile>, Option<Range<u32>>)>,
    /// The files of tombstones that may have such keys, oldest first.
    pub states: Vec<StateFile>,
    /// The keys of a shard; None for a run of all keys.
    pub shard: Option<KeyRange>,
    /// Limits the run to the keys with these ranks. Only workers that know key ranges obey it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ranks: Option<KeySpan>,
}

impl IndexTask {
    /// All keys of a version, as one run.
    pub(crate) fn whole(table: &TableView) -> Self {
        let files = table.snapshot.files.iter();
        Self {
            files: files.map(|file| (Arc::clone(file), None)).collect(),
            states: table.states.files.clone(),
            shard: None,
            ranks: None,
        }
    }

    /// The keys with some ranks, from all data files and the files of tombstones that may have such keys.
    pub(crate) fn of_span(table: &TableView, span: KeySpan) -> Self {
        let mut task = Self::whole(table);
        task.states
            .retain(|file| file.keys.is_none_or(|keys| keys.overlaps(&span)));
        task.ranks = Some(span);
        task
    }

    /// Its keys with their positions, read on so many threads.
    pub(crate) fn keys(
        self,
        table: &TableView,
        threads: usize,
    ) -> impl Stream<Item = Result<KeyRows>> + use<> {
        Rows::new(table, self, threads).into_stream()
    }

    /// Writes the run; None if there is no key.
    ///
    /// # Errors
    /// As [`rebuild`].
    pub(crate) async fn run(
        &self,
        table: &TableView,
        limits: &Limits,
    ) -> Result<Option<RunDescriptor>> {
        let directory = SpillDirectory::new(limits, table.attempt);
        let rows = self.clone().keys(table, limits.at_once());
        let (spill, mut names) = (sorting_place(limits, &directory)?, table.run_names.clone());
        let mut manifest = tidegate_index::rebuild(&table.index, rows, spill, &mut names).await?;
        Ok(manifest.runs.pop())
    }
}

/// Where the keys of a table are sorted.
///
/// # Errors
/// `INTERNAL` when the place for temporary files is none.
pub(crate) fn sorting_place(limits: &Limits, directory: &SpillDirectory) -> Result<Spill> {
    let spill = run_spill(directory, limits.held_bytes())?;
    // A worker without temporary space sorts in memory.
    Ok(spill.unwrap_or_else(|| Spill {
        store: Arc::new(InMemory::new()),
        prefix: Path::default(),
        memory_bytes: usize::MAX,
    }))
}

/// The keys of a table, as an index is made from them.
pub(crate) fn rows_of(table: &TableView) -> impl Stream<Item = Result<KeyRows>> + use<> {
    IndexTask::whole(table).keys(table, rayon::current_num_threads())
}

/// The keys of all live rows, from several files at once, then those of all tombstones.
struct Rows {
    keys: Arc<Keys>,
    live: mpsc::Receiver<Result<KeyRows>>,
    readers: JoinSet<()>,
    state_schema: SchemaRef,
    /// Tombstones that arrived before are gone since an earlier batch. Those that this batch purges are
    /// still asked for, to find its horizon (R-G4).
    purged_before_ms: Option<i64>,
    states: std::vec::IntoIter<StateFile>,
}

impl Rows {
    fn into_stream(self) -> impl Stream<Item = Result<KeyRows>> + use<> {
        stream::try_unfold(self, |mut rows| async move {
            Ok(rows.next().await?.map(|part| (part, rows)))
        })
    }

    fn new(table: &TableView, task: IndexTask, threads: usize) -> Self {
        let keys = Arc::new(Keys::new(table, task.shard, task.ranks));
        let readers_count = threads.min(task.files.len());
        let files = Arc::new(Mutex::new(task.files.into_iter()));
        let (to, live) = mpsc::channel(readers_count.max(1));
        let mut readers = JoinSet::new();
        for _ in 0..readers_count {
            readers.spawn(Arc::clone(&keys).read(Arc::clone(&files), to.clone()));
        }
        Self {
            keys,
            live,
            readers,
            state_schema: state_files::state_schema(&table.layout),
            purged_before_ms: table.progress.purged_before_ms,
            states: task.states.into_iter(),
        }
    }

    async fn next(&mut self) -> Result<Option<KeyRows>> {
        if let Some(part) = self.live.recv().await {
            return part.map(Some);
        }
        // A reader that died has left rows out.
        while let Some(ended) = self.readers.join_next().await {
            ended.map_err(|e| Error::internal("a reader of keys died").with_source(e))?;
        }
        match self.states.next() {
            Some(state) => self.tombstones(&state).await.map(Some),
            None => Ok(None),
        }
    }

    async fn tombstones(&self, state: &StateFile) -> Result<KeyRows> {
        let root = &self.keys.root;
        let all = state_files::read_state(root, &state.path, &self.state_schema, None).await?;
        let arrived = arrivals(&all)?;
        let arrived = arrived.as_primitive::<Int64Type>().values().iter();
        let remains = |ms: &i64| self.purged_before_ms.is_none_or(|before| *ms >= before);
        let kept: BooleanArray = arrived.map(|ms| Some(remains(ms))).collect();
        let positions = (0u32..).take(all.num_rows()).collect();
        let batch = retained(
            FileBatch {
                rows: all,
                positions,
            },
            &kept,
        )?;
        self.keys
            .indexed(FileRef::state(state.path.as_str()), batch)
    }
}

/// Files that nobody reads yet.
type Waiting = Arc<Mutex<std::vec::IntoIter<(Arc<AddFile>, Option<Range<u32>>)>>>;

/// What readers of keys share.
struct Keys {
    root: TableRoot,
    schema: TableSchema,
    columns: SchemaRef,
    seed: u64,
    shard: Option<KeyRange>,
    ranks: Option<KeySpan>,
}

impl Keys {
    fn new(table: &TableView, shard: Option<KeyRange>, ranks: Option<KeySpan>) -> Self {
        let columns = table.layout.key_columns();
        let columns: Vec<Field> = columns
            .map(|key| Field::new(&key.name, key.data_type.clone(), true))
            .chain(table.layout.history.as_ref().map(|_| history::slot_field()))
            .collect();
        Self {
            root: table.root.clone(),
            schema: table.schema.clone(),
            columns: Arc::new(Schema::new(columns)),
            seed: table.index.seed(),
            shard,
            ranks,
        }
    }

    /// Reads one file after the other until none waits, a read fails, or nobody listens.
    async fn read(self: Arc<Self>, files: Waiting, to: mpsc::Sender<Result<KeyRows>>) {
        let next = || files.lock().unwrap_or_else(PoisonError::into_inner).next();
        while let Some((file, rows)) = next() {
            if let Err(error) = self.read_file(&file, rows, &to).await {
                // Whoever no longer listens has failed already.
                let _ = to.send(Err(error)).await;
                return;
            }
        }
    }

    async fn read_file(
        &self,
        add: &AddFile,
        rows: Option<Range<u32>>,
        to: &mpsc::Sender<Result<KeyRows>>,
    ) -> Result<()> {
        let options = ReadOptions {
            batch_rows: BATCH_ROWS,
            rows: rows.map_or(Ok(RowSelection::All), |rows| selection(add, rows))?,
            ..ReadOptions::live(Arc::clone(&self.columns))
        };
        let file = FileRef::data(add.path.as_str());
        let mut stream = read_file(&self.root, &self.schema, add, &options).await?;
        while let Some(batch) = stream.next_batch().await? {
            let part = self.live(file.clone(), batch)?;
            if to.send(Ok(part)).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    }

    fn live(&self, file: FileRef, batch: FileBatch) -> Result<KeyRows> {
        // Rows that another engine appended to a table without key have no place in the source.
        let places = batch.rows.column_by_name(hidden::POSITION);
        let Some(places) = places.filter(|places| places.null_count() > 0) else {
            return self.indexed(file, batch);
        };
        let known = is_not_null(places).map_err(unfiltered)?;
        self.indexed(file, retained(batch, &known)?)
    }

    /// The entries of the rows that belong to the run.
    fn indexed(&self, file: FileRef, mut batch: FileBatch) -> Result<KeyRows> {
        if let Some(range) = self.shard.as_ref().filter(|range| !range.is_everything()) {
            let keys = key_rows(&self.keys(&batch.rows)?)?;
            let inside = keys.iter().map(|key| Some(range.contains(key.data())));
            batch = retained(batch, &inside.collect())?;
        }
        let mut span = None;
        if self.shard.is_some() || self.ranks.is_some() {
            let wanted = self.ranks.unwrap_or(KeySpan::ALL);
            let is_wanted = |rank: &KeyRank| (wanted.first..=wanted.last).contains(rank);
            let mut ranks = KeyRank::of(&self.keys(&batch.rows)?)?;
            let inside = ranks.iter().map(|rank| Some(is_wanted(rank)));
            batch = retained(batch, &inside.collect())?;
            ranks.retain(is_wanted);
            let ends = ranks.iter().min().zip(ranks.iter().max());
            span = ends.map(|(&first, &last)| KeySpan { first, last });
        }
        let keys = self.keys(&batch.rows)?;
        Ok(KeyRows {
            file,
            hashes: history::row_hashes(&CanonicalKeys::encode(&keys)?, &batch.rows, self.seed),
            rows: batch.positions,
            keys: span,
        })
    }

    fn keys(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let names = self.columns.fields().iter().map(|key| key.name().as_str());
        key_columns(
            &self.schema,
            names.filter(|name| *name != hidden::SLOT),
            rows,
        )
    }
}

fn retained(batch: FileBatch, kept: &BooleanArray) -> Result<FileBatch> {
    let positions = batch.positions.into_iter().zip(kept.values().iter());
    Ok(FileBatch {
        rows: filter_record_batch(&batch.rows, kept).map_err(unfiltered)?,
        positions: positions
            .filter_map(|(at, is_kept)| is_kept.then_some(at))
            .collect(),
    })
}

fn unfiltered(error: ArrowError) -> Error {
    Error::internal("rows cannot be filtered").with_source(error)
}
