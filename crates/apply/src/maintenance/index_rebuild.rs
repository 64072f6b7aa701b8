//! The index of a table whose runs are lost or damaged, made anew from its data and state files.
//!
//! The new run carries the attempt's name and becomes the table's with the batch's commit, so that a batch
//! that fails leaves nothing and the next one begins again.

use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{Array, AsArray, BooleanArray, RecordBatch};
use arrow::compute::{filter_record_batch, is_not_null};
use arrow::datatypes::{Field, Int64Type, Schema, SchemaRef};
use arrow::error::ArrowError;
use futures::stream::{self, Stream};
use object_store::memory::InMemory;
use object_store::path::Path;
use tidegate_change::key::{CanonicalKeys, IndexHash};
use tidegate_change::{Error, Result, hidden, history};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{FileBatch, ReadOptions, read_file};
use tidegate_delta::{TableRoot, TableSchema};
use tidegate_index::{FileRef, KeyRows, Spill};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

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
    table.index = table.index.with_manifest(manifest);
    table.has_own_index = true;
    Ok(())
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
    stream::try_unfold(Rows::new(table), |mut rows| async move {
        Ok(rows.next().await?.map(|part| (part, rows)))
    })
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
    fn new(table: &TableView) -> Self {
        let keys = Arc::new(Keys::new(table));
        let files: Vec<_> = table.snapshot.files.iter().cloned().collect();
        let readers_count = rayon::current_num_threads().min(files.len());
        let files = Arc::new(Mutex::new(files.into_iter()));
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
            states: table.states.files.clone().into_iter(),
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
        let rows = (0u32..)
            .zip(kept.values().iter())
            .filter_map(|(row, kept)| kept.then_some(row))
            .collect();
        let kept = filter_record_batch(&all, &kept).map_err(unfiltered)?;
        Ok(KeyRows {
            file: FileRef::state(state.path.as_str()),
            rows,
            hashes: self.keys.hashes(&kept)?,
        })
    }
}

/// Files that nobody reads yet.
type Waiting = Arc<Mutex<std::vec::IntoIter<Arc<AddFile>>>>;

/// What readers of keys share.
struct Keys {
    root: TableRoot,
    schema: TableSchema,
    columns: SchemaRef,
    seed: u64,
}

impl Keys {
    fn new(table: &TableView) -> Self {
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
        }
    }

    /// Reads one file after the other until none waits, a read fails, or nobody listens.
    async fn read(self: Arc<Self>, files: Waiting, to: mpsc::Sender<Result<KeyRows>>) {
        let next = || files.lock().unwrap_or_else(PoisonError::into_inner).next();
        while let Some(file) = next() {
            if let Err(error) = self.read_file(&file, &to).await {
                // Whoever no longer listens has failed already.
                let _ = to.send(Err(error)).await;
                return;
            }
        }
    }

    async fn read_file(&self, add: &AddFile, to: &mpsc::Sender<Result<KeyRows>>) -> Result<()> {
        let options = ReadOptions {
            batch_rows: BATCH_ROWS,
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
            return Ok(KeyRows {
                file,
                hashes: self.hashes(&batch.rows)?,
                rows: batch.positions,
            });
        };
        let known = is_not_null(places).map_err(unfiltered)?;
        let positions = batch.positions.iter().zip(known.values().iter());
        let rows = filter_record_batch(&batch.rows, &known).map_err(unfiltered)?;
        Ok(KeyRows {
            file,
            rows: positions
                .filter_map(|(at, known)| known.then_some(*at))
                .collect(),
            hashes: self.hashes(&rows)?,
        })
    }

    fn hashes(&self, rows: &RecordBatch) -> Result<Vec<IndexHash>> {
        let names = self.columns.fields().iter().map(|key| key.name().as_str());
        let keys = key_columns(
            &self.schema,
            names.filter(|name| *name != hidden::SLOT),
            rows,
        )?;
        Ok(history::row_hashes(
            &CanonicalKeys::encode(&keys)?,
            rows,
            self.seed,
        ))
    }
}

fn unfiltered(error: ArrowError) -> Error {
    Error::internal("rows cannot be filtered").with_source(error)
}
