//! The result of a merge task, and its way to the node that composes the commit.
//!
//! What has an entry for each row travels as record batches, the rest as one small manifest.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, BinaryArray, FixedSizeBinaryArray, RecordBatch, StringArray, UInt8Array,
    UInt32Array, UInt64Array,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt8Type, UInt32Type, UInt64Type};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::source::OldImages;
use tidegate_change::{Error, IndexHash, Result};
use tidegate_delta::dv::DeletionVector;
use tidegate_index::{Change, FileKind};

use crate::merge::key_changes::KeyChanges;
use crate::merge::merged::Merged;
use crate::merge::plan::BatchTable;
use crate::merge::writing::attempt_output::OwnerFiles;
use crate::merge::writing::dead_rows::{Dead, DeadRows};
use crate::merge::writing::feed_decision::FeedOutline;
use crate::merge::writing::slice_output::Placed;
use crate::resources::stage::{RowKind, Stage, require_schema, rows_of};
use crate::table::progress::{sequence_from_json, sequence_to_json};

/// Bytes of vectors that travel in one record batch, about.
const VECTORS_BYTES: usize = 4 << 20;
/// Bytes of an index hash.
const HASH_BYTES: i32 = 16;

/// What a merge task did.
#[derive(Debug)]
pub(crate) struct MergePart {
    pub table: BatchTable,
    pub merged: Merged,
    /// Whether the rules ask for change rows.
    pub wants_feed: bool,
}

/// The small rest of a part, for the node that composes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PartialManifest {
    /// What was written.
    pub files: OwnerFiles,
    /// Greatest sequence of the events that were taken, as JSON (R-W1).
    pub max_sequence: Value,
    /// The position of an event whose key has a tie.
    pub tie_example: Option<String>,
    /// What the tied deletes have shown (R-T8).
    #[serde(default)]
    pub old_images: OldImages,
    /// Unavailable values that could not be carried (R-K6).
    pub unresolved: u64,
    /// What became of key changes.
    #[serde(default)]
    pub key_changes: KeyChanges,
    /// [`TableView::downloaded_bytes`](crate::table::TableView::downloaded_bytes) of its task.
    #[serde(default)]
    pub downloaded_bytes: u64,
}

impl MergePart {
    /// What the decision on change files must know of this part.
    pub(crate) fn outline(&self) -> FeedOutline {
        self.merged.outline(self.wants_feed)
    }

    /// Takes out everything but the change rows, for another node.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) async fn export(&mut self, stage: &mut Stage) -> Result<PartialManifest> {
        let merged = &mut self.merged;
        stage_positions(&merged.output.dead, RowKind::DeadRows, stage)?;
        stage_positions(&merged.output.seen, RowKind::SeenRows, stage)?;
        let mut changes = merged.output.take_run().into_changes().await?;
        loop {
            match changes.next().await?.as_slice() {
                [] => break,
                next => stage.push(RowKind::Places, places_batch(next)?)?,
            }
        }
        while let Some(floors) = merged.output.raised.pop_batch()? {
            stage.push(RowKind::Floors, floors)?;
        }
        for rejects in merged.rejects.take_each() {
            stage.push(RowKind::Rejects, rejects?)?;
        }
        for departures in merged.departures.take_each() {
            stage.push(RowKind::Departures, departures?)?;
        }
        Ok(PartialManifest {
            files: merged.output.files(),
            max_sequence: sequence_to_json(&self.table.view.encoder, merged.max_sequence.as_ref())?,
            tie_example: merged.tie_example.take(),
            old_images: std::mem::take(&mut merged.old_images),
            unresolved: merged.unresolved,
            key_changes: std::mem::take(&mut merged.key_changes),
            downloaded_bytes: self.table.view.downloaded_bytes(),
        })
    }
}

fn stage_positions(rows: &DeadRows, kind: RowKind, stage: &mut Stage) -> Result<()> {
    let mut paths = rows.paths();
    while !paths.is_empty() {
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
        let vectors = vectors.iter().map(|vector| vector.as_ref());
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from_iter_values(names)),
            Arc::new(BinaryArray::from_iter_values(vectors)),
            Arc::new(UInt64Array::from(named)),
        ];
        stage.push(kind, rows_of(&dead_schema(), columns)?)?;
    }
    Ok(())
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
        self.old_images.add(manifest.old_images);
        self.unresolved += manifest.unresolved;
        self.key_changes.add(manifest.key_changes);
        table.view.count_download(manifest.downloaded_bytes);
        self.output.take_files(manifest.files);
        Ok(())
    }

    /// Takes the rows of a task.
    ///
    /// # Errors
    /// `CORRUPT` when they have another schema; disk failures.
    pub(crate) async fn take_stage(&mut self, mut stage: Stage) -> Result<()> {
        for kind in stage.kinds() {
            for rows in stage.take(kind) {
                let rows = rows?;
                match kind {
                    RowKind::DeadRows => Self::take_positions(&mut self.output.dead, &rows),
                    RowKind::SeenRows => Self::take_positions(&mut self.output.seen, &rows),
                    RowKind::Places => self.output.take_places(placed(&rows)?).await,
                    RowKind::Rejects => self.rejects.push(rows),
                    RowKind::Floors => self.output.raised.take_batch(&rows),
                    RowKind::Departures => self.departures.push(rows),
                    RowKind::Moves | RowKind::TombstoneMoves | RowKind::Exported => {
                        Err(Error::internal("a batch has rows of another kind of job"))
                    }
                }?;
            }
        }
        Ok(())
    }

    fn take_positions(into: &mut DeadRows, rows: &RecordBatch) -> Result<()> {
        require_schema(rows, &dead_schema())?;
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
    rows_of(&places_schema(), columns)
}

fn placed(rows: &RecordBatch) -> Result<Vec<(IndexHash, Placed)>> {
    require_schema(rows, &places_schema())?;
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
