//! What an owner of buckets did, and its way to the node that composes the commit.
//!
//! What has an entry for each row travels as record batches, the rest as one small manifest.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, BinaryArray, FixedSizeBinaryArray, RecordBatch, StringArray, UInt8Array,
    UInt32Array, UInt64Array,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt8Type, UInt32Type, UInt64Type};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::{Error, IndexHash, Result};
use tidegate_delta::dv::DeletionVector;
use tidegate_index::{Change, Changes, FileKind};

use crate::merge::key_changes::KeyChanges;
use crate::merge::merged::Merged;
use crate::merge::plan::BatchTable;
use crate::merge::writing::attempt_output::OwnerFiles;
use crate::merge::writing::dead_rows::{Dead, DeadRows};
use crate::merge::writing::feed_decision::{FeedDecision, FeedOutline};
use crate::merge::writing::slice_output::Placed;
use crate::table::progress::{sequence_from_json, sequence_to_json};

/// Bytes of vectors that travel in one record batch, about.
const VECTORS_BYTES: usize = 4 << 20;
/// Bytes of an index hash.
const HASH_BYTES: i32 = 16;

/// What an owner did to its buckets.
#[derive(Debug)]
pub struct MergePart {
    pub(crate) table: BatchTable,
    pub(crate) merged: Merged,
    /// Whether the rules ask for change rows.
    pub(crate) wants_feed: bool,
    /// Files whose dead rows were not given yet; None before the first.
    dead_paths: Option<BTreeSet<Arc<str>>>,
    /// The same for seen rows.
    seen_paths: Option<BTreeSet<Arc<str>>>,
    /// Index changes that were not given yet; None before the first.
    changes: Option<Changes>,
}

/// The small rest of a part, for the node that composes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PartialManifest {
    /// What was written.
    pub files: OwnerFiles,
    /// Greatest sequence of the events that were taken, as JSON (R-W1).
    pub max_sequence: Value,
    /// The position of an event whose key has a tie.
    pub tie_example: Option<String>,
    /// Unavailable values that could not be carried (R-K6).
    pub unresolved: u64,
    /// What became of key changes.
    #[serde(default)]
    pub key_changes: KeyChanges,
}

/// What a record batch of a part holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartKind {
    /// Dead positions by data file.
    DeadRows,
    /// Where the state of keys is.
    Places,
    /// Quarantined events.
    Rejects,
    /// Floors that rose while their rows stay.
    Floors,
    /// Positions that a sweep must skip, by file.
    SeenRows,
}

/// A record batch of a part.
#[derive(Clone, Debug, PartialEq)]
pub struct PartBatch {
    /// What it holds.
    pub kind: PartKind,
    /// The rows.
    pub rows: RecordBatch,
}

impl PartKind {
    /// All kinds, in the order in which parts are sent.
    pub const ALL: [Self; 5] = [
        Self::DeadRows,
        Self::Places,
        Self::Rejects,
        Self::Floors,
        Self::SeenRows,
    ];
}

impl MergePart {
    pub(crate) fn new(table: BatchTable, merged: Merged, wants_feed: bool) -> Self {
        Self {
            table,
            merged,
            wants_feed,
            dead_paths: None,
            seen_paths: None,
            changes: None,
        }
    }

    /// What the decision on change files must know of this part.
    #[must_use]
    pub fn outline(&self) -> FeedOutline {
        self.merged.outline(self.wants_feed)
    }

    /// Writes the change rows, or forgets them.
    ///
    /// # Errors
    /// Failures of storage.
    pub async fn finish_feed(&mut self, decision: FeedDecision) -> Result<()> {
        let view = Arc::clone(&self.table.view);
        self.merged.output.finish_feed(&view, decision).await
    }

    /// Number of index changes, which are given as [`PartKind::Places`].
    #[must_use]
    pub fn index_changes(&self) -> u64 {
        self.merged.output.index_changes()
    }

    /// Writes the index changes as a run of this owner instead: the node that composes the commit would have those of
    /// all owners to write, and they would wait for it.
    ///
    /// # Errors
    /// Failures of storage.
    pub async fn write_run(&mut self) -> Result<()> {
        let view = Arc::clone(&self.table.view);
        self.merged.output.write_run(&view).await
    }

    /// The next rows of a kind, of bounded size; None behind the last. Rows are given once.
    ///
    /// # Errors
    /// What the disk says.
    pub async fn next_batch(&mut self, kind: PartKind) -> Result<Option<RecordBatch>> {
        match kind {
            PartKind::DeadRows => Self::positions(&self.merged.output.dead, &mut self.dead_paths),
            PartKind::SeenRows => Self::positions(&self.merged.output.seen, &mut self.seen_paths),
            PartKind::Places => {
                let mut changes = match self.changes.take() {
                    Some(changes) => changes,
                    None => self.merged.output.take_run().into_changes().await?,
                };
                let next = changes.next().await?;
                self.changes = Some(changes);
                match next.is_empty() {
                    true => Ok(None),
                    false => places_batch(&next).map(Some),
                }
            }
            PartKind::Rejects => self.merged.rejects.pop(),
            PartKind::Floors => self.merged.output.raised.pop_batch(),
        }
    }

    /// The small rest, once the feed is finished.
    ///
    /// # Errors
    /// `INTERNAL` when a sequence has another type than the table's.
    pub fn manifest(&mut self) -> Result<PartialManifest> {
        let merged = &mut self.merged;
        let encoder = &self.table.view.encoder;
        Ok(PartialManifest {
            files: merged.output.files(),
            max_sequence: sequence_to_json(encoder, merged.max_sequence.as_ref())?,
            tie_example: merged.tie_example.take(),
            unresolved: merged.unresolved,
            key_changes: merged.key_changes.clone(),
        })
    }

    /// Takes the vectors of some files off the list.
    fn positions(
        rows: &DeadRows,
        paths: &mut Option<BTreeSet<Arc<str>>>,
    ) -> Result<Option<RecordBatch>> {
        let paths = paths.get_or_insert_with(|| rows.paths());
        let (mut names, mut vectors, mut named, mut bytes) = (vec![], vec![], vec![], 0);
        while bytes < VECTORS_BYTES
            && let Some(path) = paths.pop_first()
        {
            let dead = rows.of(&path)?;
            let vector = dead.positions.to_bytes()?;
            bytes += vector.len();
            names.push(path);
            vectors.push(vector);
            named.push(dead.named);
        }
        if names.is_empty() {
            return Ok(None);
        }
        let vectors = vectors.iter().map(|vector| vector.as_ref());
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from_iter_values(names)),
            Arc::new(BinaryArray::from_iter_values(vectors)),
            Arc::new(UInt64Array::from(named)),
        ];
        batch(&dead_schema(), columns).map(Some)
    }
}

impl Merged {
    /// What the decision on change files must know.
    pub(crate) fn outline(&self, wants_feed: bool) -> FeedOutline {
        FeedOutline {
            is_wanted: wants_feed,
            has_dead: self.output.has_dead(),
            has_adds: self.output.has_adds(),
            has_changes: self.output.has_feed(),
        }
    }

    /// Takes what a part says beside its rows.
    ///
    /// # Errors
    /// `CORRUPT` when a sequence has another type than the table's.
    pub(crate) fn take_manifest(
        &mut self,
        table: &BatchTable,
        manifest: PartialManifest,
    ) -> Result<()> {
        let greatest = sequence_from_json(&table.view.encoder, &manifest.max_sequence)?;
        self.max_sequence = self.max_sequence.take().max(greatest);
        self.tie_example = self.tie_example.take().or(manifest.tie_example);
        self.unresolved += manifest.unresolved;
        self.key_changes.add(manifest.key_changes);
        self.output.take_files(manifest.files);
        Ok(())
    }

    /// Takes rows of a part.
    ///
    /// # Errors
    /// `CORRUPT` when they have another schema; `STORAGE_FULL` or what else the disk says.
    pub(crate) async fn take_batch(&mut self, own: PartBatch) -> Result<()> {
        match own.kind {
            PartKind::DeadRows => Self::take_positions(&mut self.output.dead, &own.rows),
            PartKind::SeenRows => Self::take_positions(&mut self.output.seen, &own.rows),
            PartKind::Places => self.output.take_places(placed(&own.rows)?).await,
            PartKind::Rejects => self.rejects.push(own.rows),
            PartKind::Floors => self.output.raised.take_batch(&own.rows),
        }
    }

    fn take_positions(into: &mut DeadRows, rows: &RecordBatch) -> Result<()> {
        check(rows, &dead_schema())?;
        let (paths, vectors) = (rows.column(0), rows.column(1));
        let (paths, vectors) = (paths.as_string::<i32>(), vectors.as_binary::<i32>());
        let named = rows.column(2).as_primitive::<UInt64Type>();
        for row in 0..rows.num_rows() {
            let path = paths.value(row);
            let dead = Dead {
                positions: DeletionVector::from_bytes(path, vectors.value(row))?,
                named: named.value(row),
            };
            into.add_dead(path.into(), &dead)?;
        }
        Ok(())
    }
}

fn dead_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("path", DataType::Utf8, false),
        Field::new("positions", DataType::Binary, false),
        Field::new("named", DataType::UInt64, false),
    ]))
}

/// A place of a key: 0 nowhere, 1 a row of a data file, 2 a tombstone of a state file.
fn places_schema() -> SchemaRef {
    let file = DataType::Dictionary(Box::new(DataType::UInt32), Box::new(DataType::Utf8));
    Arc::new(Schema::new(vec![
        Field::new("hash", DataType::FixedSizeBinary(HASH_BYTES), false),
        Field::new("state", DataType::UInt8, false),
        Field::new("file", file, true),
        Field::new("row", DataType::UInt32, false),
    ]))
}

fn places_batch(changes: &[Change]) -> Result<RecordBatch> {
    let hashes = changes.iter().map(|change| change.hash.0.to_be_bytes());
    let hashes = FixedSizeBinaryArray::try_from_iter(hashes)
        .map_err(|e| Error::internal("index hashes cannot be sent").with_source(e))?;
    let file = |change: &Change| {
        change
            .place
            .as_ref()
            .map(|(file, _)| Arc::clone(&file.path))
    };
    let files: arrow::array::DictionaryArray<UInt32Type> = {
        let mut builder = arrow::array::StringDictionaryBuilder::<UInt32Type>::new();
        for change in changes {
            builder.append_option(file(change));
        }
        builder.finish()
    };
    let state = |change: &Change| match &change.place {
        None => 0,
        Some((file, _)) if file.kind == FileKind::Data => 1,
        Some(_) => 2,
    };
    let row = |change: &Change| change.place.as_ref().map_or(0, |(_, row)| *row);
    let columns: Vec<ArrayRef> = vec![
        Arc::new(hashes),
        Arc::new(UInt8Array::from_iter_values(changes.iter().map(state))),
        Arc::new(files),
        Arc::new(UInt32Array::from_iter_values(changes.iter().map(row))),
    ];
    batch(&places_schema(), columns)
}

fn placed(rows: &RecordBatch) -> Result<Vec<(IndexHash, Placed)>> {
    check(rows, &places_schema())?;
    let wrong = || Error::corrupt("a worker sent inconsistent index entries");
    let hashes = rows.column(0).as_fixed_size_binary();
    let states = rows.column(1).as_primitive::<UInt8Type>();
    let files = rows.column(2).as_dictionary::<UInt32Type>();
    let names = cast(files.values(), &DataType::Utf8).map_err(|e| wrong().with_source(e))?;
    let names: Vec<Option<Arc<str>>> = names
        .as_string::<i32>()
        .iter()
        .map(|name| name.map(Arc::from))
        .collect();
    let positions = rows.column(3).as_primitive::<UInt32Type>();
    (0..rows.num_rows())
        .map(|row| {
            let hash = <[u8; 16]>::try_from(hashes.value(row)).map_err(|_| wrong())?;
            let name = || {
                let key = files.key(row).ok_or_else(wrong)?;
                names.get(key).cloned().flatten().ok_or_else(wrong)
            };
            let place = match states.value(row) {
                0 => Placed::Gone,
                1 => Placed::Row(name()?, positions.value(row)),
                2 => Placed::Tombstone(name()?, positions.value(row)),
                _ => return Err(wrong()),
            };
            Ok((IndexHash(u128::from_be_bytes(hash)), place))
        })
        .collect()
}

fn batch(schema: &SchemaRef, columns: Vec<ArrayRef>) -> Result<RecordBatch> {
    RecordBatch::try_new(Arc::clone(schema), columns)
        .map_err(|e| Error::internal("a part cannot be sent").with_source(e))
}

fn check(rows: &RecordBatch, schema: &SchemaRef) -> Result<()> {
    match rows.schema_ref().fields() == schema.fields() {
        true => Ok(()),
        false => Err(Error::corrupt(
            "a worker sent rows with an unexpected schema",
        )),
    }
}
