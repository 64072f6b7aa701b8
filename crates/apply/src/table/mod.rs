//! The table as one batch sees it: layout, rules' numbers, index and the files that rows are read from.

pub(crate) mod context;
pub(crate) mod digests;
pub(crate) mod key_span;
pub(crate) mod progress;
pub(crate) mod ranges;
pub(crate) mod rank_values;
pub(crate) mod reader_features;
pub(crate) mod retention;
pub(crate) mod state_files;
pub(crate) mod timing;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringArray};
use arrow::datatypes::SchemaRef;
use tidegate_change::sequence::{SequenceEncoder, normalize_floats};
use tidegate_change::spec::{ResolvedSpec, TableLayout};
use tidegate_change::{AttemptId, Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::{TableRoot, TableSchema, TableSnapshot};
use tidegate_index::{
    FileKind, FileRef, Index, IndexHash, IndexKeys, IndexManifest, KeyRank, Located, OpenIndexes,
    Presence, RunNames,
};
use tidegate_merge::FileBounds;

use crate::table::progress::{Progress, StateFile, StateManifest, sequence_from_json};
use crate::table::ranges::TableRanges;

pub(crate) use progress::index_seed;

/// Floors that one attempt puts beside data files at most, and that a file has beside it when it gets more. Rows with
/// others are written again.
const LATER_FLOORS_MAX: u32 = 1 << 17;

/// Everything that the parts of one attempt share.
#[derive(Debug)]
pub(crate) struct TableView {
    /// Where the table lies.
    pub root: TableRoot,
    /// The version that the batch builds on.
    pub snapshot: Arc<TableSnapshot>,
    /// The schema that files are written by: the batch's own where it evolved.
    pub schema: TableSchema,
    /// The spec.
    pub resolved: ResolvedSpec,
    /// The layout.
    pub layout: TableLayout,
    /// Schema of data files with hidden columns.
    pub file_schema: SchemaRef,
    /// Sequences.
    pub encoder: SequenceEncoder,
    /// The numbers before the batch.
    pub progress: Progress,
    /// Hidden state before the batch.
    pub states: StateManifest,
    /// Computes the generated columns of every row that is written.
    pub generated: tidegate_expression::GeneratedColumns,
    /// The index before the batch.
    pub index: Index,
    /// The key ranges before the batch.
    pub ranges: TableRanges,
    /// Whether the index is not that of the version but one that the attempt rebuilt or merged.
    pub has_own_index: bool,
    /// Names of the runs that the attempt writes, and the numbers of all its files.
    pub run_names: RunNames,
    /// Tombstones that arrived before this moment are purged (R-G2).
    pub purged_before_ms: Option<i64>,
    /// The attempt.
    pub attempt: AttemptId,
    /// The batch's clock.
    pub now_ms: i64,
    /// Names of the batch's sources.
    pub sources: Vec<Arc<str>>,
    /// Floors that may still go beside their data files.
    floors_left: AtomicU32,
    /// An estimate of the bytes that were downloaded to read whole rows.
    downloaded_bytes: AtomicU64,
}

/// What the attempt is, beside the table.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    /// Its id.
    pub id: AttemptId,
    /// The batch's clock, ms.
    pub now_ms: i64,
    /// Names of the batch's sources.
    pub sources: Vec<Arc<str>>,
    /// Number of its first file on this node.
    pub first_file: u32,
    /// Indexes that this node has open.
    pub indexes: OpenIndexes,
}

impl TableView {
    /// Reads what the version says of itself.
    ///
    /// # Errors
    /// `CORRUPT` when a domain of the table contradicts the spec.
    pub(crate) fn open(
        root: &TableRoot,
        snapshot: &Arc<TableSnapshot>,
        schema: TableSchema,
        spec: (ResolvedSpec, TableLayout),
        attempt: Attempt,
    ) -> Result<Self> {
        let (resolved, layout) = spec;
        let sequence = layout
            .sequence_type
            .clone()
            .unwrap_or(arrow::datatypes::DataType::Int64);
        let progress: Progress = snapshot.domain(progress::PROGRESS)?;
        let manifest = progress::index_of(snapshot);
        let (store, place) = (Arc::clone(root.store()), root.path().clone());
        let keyed_layout = (!resolved.spec.keys.is_empty()).then_some(&layout);
        let ranges = TableRanges::read(snapshot, keyed_layout, &manifest);
        if let Some(cache) = root.disk_cache() {
            attempt.indexes.sync_with_cache(cache, &place, &manifest);
        }
        let index = attempt.indexes.open(store, place, manifest);
        let retention = resolved.spec.tombstone_retention.ms();
        // Deletes that a clock which was set back dates before the last purge would be purged unseen: the
        // table's time does not run backwards.
        let reached = progress
            .purged_before_ms
            .map(|before| before.saturating_add(retention.unwrap_or(0)));
        let now_ms = reached.map_or(attempt.now_ms, |reached| reached.max(attempt.now_ms));
        let cutoff = retention.map(|ms| now_ms.saturating_sub(ms));
        Ok(Self {
            generated: tidegate_expression::GeneratedColumns::new(&resolved.spec, &layout)?,
            file_schema: layout.file_schema(),
            encoder: SequenceEncoder::new(&sequence)?,
            purged_before_ms: cutoff.max(progress.purged_before_ms),
            states: snapshot.domain(progress::STATE)?,
            index: index.with_boundaries(ranges.boundaries().clone()),
            ranges,
            has_own_index: false,
            run_names: RunNames::new(attempt.id, attempt.first_file),
            root: root.clone(),
            snapshot: Arc::clone(snapshot),
            schema,
            resolved,
            layout,
            progress,
            attempt: attempt.id,
            now_ms,
            sources: attempt.sources,
            floors_left: AtomicU32::new(LATER_FLOORS_MAX),
            downloaded_bytes: AtomicU64::new(0),
        })
    }

    /// A number for the next file of the attempt.
    pub(crate) fn next_file(&self) -> u32 {
        self.run_names.next_number()
    }

    /// Continues the file numbers of an attempt that has used those below `first_file`.
    pub(crate) fn number_files_from(&mut self, first_file: u32) {
        self.run_names = RunNames::new(self.attempt, first_file);
    }

    /// What the version says of a file that the index names.
    #[must_use]
    pub(crate) fn presence(&self, file: &FileRef) -> Presence {
        match file.kind {
            FileKind::Data if self.snapshot.files.contains(&file.path) => Presence::Present,
            FileKind::State if self.states.files.iter().any(|f| f.path == *file.path) => {
                Presence::Present
            }
            // A truncate drops whole files, and a purge whole state files, without naming each key.
            FileKind::Data | FileKind::State => Presence::Dropped,
        }
    }

    /// Whether a truncate hides the lowest sequences of some or all keys.
    pub(crate) fn is_truncated(&self) -> bool {
        let domains = &self.snapshot.domains;
        !self.progress.truncates.is_empty() || domains.contains_key(progress::SOURCE_TRUNCATES)
    }

    /// [`Self::presence`] as the index takes it.
    pub(crate) fn presence_of(&self) -> impl Fn(&FileRef) -> Presence + Send + Sync + '_ {
        |file| self.presence(file)
    }

    /// Finds keys, given with their index hashes.
    ///
    /// # Errors
    /// Storage failures; `CORRUPT` for a damaged index.
    pub(crate) async fn locate(&self, keys: &[ArrayRef], hashes: &[IndexHash]) -> Result<Located> {
        if self.index.has_shards()
            && let Some(span) = key_span::span_of_ends(keys)?
        {
            let near = self.index.within(&span);
            if !near.has_disjoint_runs() {
                return near.locate(hashes, &self.presence_of()).await;
            }
        }
        let (ranks, presence) = (self.ranks(keys)?, self.presence_of());
        self.index.locate_ranked(hashes, &ranks, &presence).await
    }

    /// The ranks by which the index picks the shards of these keys; none if it has no shards.
    ///
    /// # Errors
    /// `UNSUPPORTED` for a type that cannot be a key.
    pub(crate) fn ranks(&self, keys: &[ArrayRef]) -> Result<Vec<KeyRank>> {
        match self.index.has_shards() {
            true => KeyRank::of(keys),
            false => Ok(Vec::new()),
        }
    }

    /// Prepares keys, given with their index hashes, for a run writer.
    ///
    /// # Errors
    /// `UNSUPPORTED` for a type that cannot be a key.
    pub(crate) fn index_keys(
        &self,
        keys: &[ArrayRef],
        hashes: Vec<IndexHash>,
    ) -> Result<IndexKeys> {
        if hashes.is_empty() || !self.ranges.is_divided() {
            return Ok(IndexKeys::unranked(hashes));
        }
        key_span::cut(keys, hashes, self.ranges.boundaries())
    }

    /// As [`Self::index_keys`], for stored rows or tombstones.
    ///
    /// # Errors
    /// `INTERNAL` when the rows lack a key column.
    pub(crate) fn index_keys_of(
        &self,
        rows: &RecordBatch,
        hashes: Vec<IndexHash>,
    ) -> Result<IndexKeys> {
        if !self.ranges.is_divided() {
            return Ok(IndexKeys::unranked(hashes));
        }
        self.index_keys(&self.keys_of(rows)?, hashes)
    }

    /// Replaces the index by one that the attempt built.
    pub(crate) fn use_index(&mut self, manifest: IndexManifest) {
        self.index = self.index.with_manifest(manifest);
        self.has_own_index = true;
    }

    /// Limits this view to one of so many shares of the floors that an attempt holds in memory.
    pub(crate) fn share_floors(&self, shares: u32) {
        let share = LATER_FLOORS_MAX / shares.max(1);
        self.floors_left.store(share, Ordering::Relaxed);
    }

    /// Adds to [`Self::downloaded_bytes`].
    pub(crate) fn count_download(&self, bytes: u64) {
        self.downloaded_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// An estimate of the bytes that the attempt has downloaded because the disk cache lacked the rows that it replaces.
    pub(crate) fn downloaded_bytes(&self) -> u64 {
        self.downloaded_bytes.load(Ordering::Relaxed)
    }

    /// Key columns of stored rows, as events have them.
    ///
    /// # Errors
    /// `INTERNAL` when the rows lack one.
    pub(crate) fn keys_of(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let names = self.layout.key_columns().map(|key| key.name.as_str());
        key_columns(&self.schema, names, rows)
    }

    /// The live file of that path.
    ///
    /// # Errors
    /// `CORRUPT` when the version has none.
    pub(crate) fn file(&self, path: &str) -> Result<&Arc<AddFile>> {
        self.snapshot.files.get(path).ok_or_else(|| {
            Error::corrupt(format!(
                "table {} version {}: file {path} is not live",
                self.resolved.spec.name, self.snapshot.version
            ))
        })
    }

    /// The state file of that path.
    ///
    /// # Errors
    /// `CORRUPT` when the version has none.
    pub(crate) fn state_file(&self, path: &str) -> Result<&StateFile> {
        let file = self.states.files.iter().find(|file| file.path == path);
        file.ok_or_else(|| Error::corrupt(format!("state file {path} is not part of this version")))
    }

    /// Whether one more floor may go beside the data file of its row. They are held in memory until the commit, and
    /// all later floors of a file are written again with each.
    pub(crate) fn takes_floor(&self, file: &AddFile) -> bool {
        let known = file.floors().ok().flatten();
        let has_room = known.is_none_or(|part| part.count < LATER_FLOORS_MAX);
        let left = |left: u32| left.checked_sub(1);
        let order = Ordering::Relaxed;
        has_room && self.floors_left.try_update(order, order, left).is_ok()
    }

    /// What is known of a file's rows without reading them.
    ///
    /// # Errors
    /// `CORRUPT` when the file's tags are no sequence of the table.
    pub(crate) fn bounds(&self, file: &AddFile) -> Result<FileBounds> {
        let sequence = |text: Option<&str>| match text {
            Some(text) => {
                let value = serde_json::from_str(text).map_err(|e| {
                    Error::corrupt(format!("file {}: invalid sequence bounds", file.path))
                        .with_source(e)
                })?;
                sequence_from_json(&self.encoder, &value)
            }
            None => Ok(None),
        };
        Ok(FileBounds {
            min_sequence: sequence(file.min_sequence())?,
            max_sequence: sequence(file.max_sequence())?,
            has_sparse_hidden: file.is_sparse(),
        })
    }
}

/// Key columns of stored rows, as events have them.
///
/// # Errors
/// `INTERNAL` when the rows lack one.
pub(crate) fn key_columns<'a>(
    schema: &TableSchema,
    names: impl Iterator<Item = &'a str>,
    rows: &RecordBatch,
) -> Result<Vec<ArrayRef>> {
    let column = |name: &str| {
        let column = rows.column_by_name(name);
        let column = column.ok_or_else(|| Error::internal("rows lack a key column"))?;
        // A key is never NULL, and Delta stores an empty string in a partition column as NULL.
        if schema.is_partition_column(name)
            && column.null_count() > 0
            && let Some(text) = column.as_string_opt::<i32>()
        {
            let text = text.iter().map(|value| Some(value.unwrap_or_default()));
            let text: ArrayRef = Arc::new(text.collect::<StringArray>());
            return Ok(text);
        }
        Ok(normalize_floats(column))
    };
    names.map(column).collect()
}
