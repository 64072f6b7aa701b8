//! Files of tombstones, merged into one that holds those that still are the state of their key.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch, UInt32Array, UInt64Array};
use arrow::compute::{concat_batches, filter_record_batch, take_record_batch};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef, UInt32Type, UInt64Type};
use tidegate_change::{Error, Result};
use tidegate_index::{DeadPlaces, FileRef, IndexHash, Located, Location};

use super::sorted::SortKeys;
use crate::merge::writing::attempt_output::AttemptOutput;
use crate::merge::writing::slice_output::Output;
use crate::resources::stage::{require_schema, rows_of};
use crate::table::progress::StateFile;
use crate::table::state_files::arrivals;
use crate::table::{TableView, state_files};

/// What became of some files of tombstones.
#[derive(Debug)]
pub(super) struct MergedTombstones {
    /// The files.
    pub(super) inputs: Vec<StateFile>,
    /// The file that takes their place; None where no tombstone was left.
    pub(super) written: Option<StateFile>,
    /// By row of that file: the key, and where its tombstone was. The coordinator of a divided table has none.
    origins: Vec<(IndexHash, FileRow)>,
}

/// A position in one of the inputs.
type FileRow = (Arc<str>, u32);

/// Merges files of tombstones. Those that are purged (R-G2), or whose key has another state by now, are left
/// out.
///
/// # Errors
/// Failures of storage; `CORRUPT` when a file lacks a column.
pub(super) async fn merge(
    table: &TableView,
    inputs: &[StateFile],
    output: &mut AttemptOutput,
) -> Result<MergedTombstones> {
    let schema = state_files::stored_schema(&table.layout);
    let (mut parts, mut origins) = (Vec::new(), Vec::new());
    for input in inputs {
        let all = state_files::read_state(&table.root, &input.path, &schema, None).await?;
        let hashes = hashes(table, &all)?;
        let located = table.locate(&table.keys_of(&all)?, &hashes).await?;
        let arrived = arrivals(&all)?;
        let arrived = arrived.as_primitive::<Int64Type>().values();
        // Only what earlier batches purged: what the next one purges tells it its horizon (R-G4).
        let purged_before = table.progress.purged_before_ms.unwrap_or(i64::MIN);
        let path: Arc<str> = input.path.as_str().into();
        let mut kept = Vec::with_capacity(hashes.len());
        for (row, ((hash, location), arrived)) in
            (0u32..).zip(hashes.iter().zip(&located.locations).zip(arrived))
        {
            let stands = *arrived >= purged_before && is_at(&located, location, (&path, row));
            kept.push(Some(stands));
            if stands {
                origins.push((*hash, (Arc::clone(&path), row)));
            }
        }
        let kept = filter_record_batch(&all, &BooleanArray::from(kept)).map_err(unmerged)?;
        parts.push(kept);
    }
    let rows = concat_batches(&schema, &parts).map_err(unmerged)?;
    let (rows, origins) = in_order(table, &rows, &origins)?;
    let hashes: Vec<IndexHash> = origins.iter().map(|(hash, _)| *hash).collect();
    let mut own = Output::default();
    own.write_tombstones(table, &rows, &hashes).await?;
    let written = own.states.pop();
    output.take(own).await?;
    Ok(MergedTombstones {
        inputs: inputs.to_vec(),
        written,
        origins,
    })
}

fn moves_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("hash_high", DataType::UInt64, false),
        Field::new("hash_low", DataType::UInt64, false),
        Field::new("file", DataType::UInt32, false),
        Field::new("row", DataType::UInt32, false),
    ]))
}

impl MergedTombstones {
    /// Where each tombstone came from, as the rows of a task's result.
    pub(super) fn moves(&self) -> Result<RecordBatch> {
        let files: HashMap<&str, u32> = self
            .inputs
            .iter()
            .map(|file| file.path.as_str())
            .zip(0..)
            .collect();
        let hashes = || self.origins.iter().map(|(hash, _)| hash.0);
        let places = || self.origins.iter().map(|(_, place)| place);
        let columns: Vec<ArrayRef> = vec![
            Arc::new(UInt64Array::from_iter_values(
                hashes().map(|hash| (hash >> 64) as u64),
            )),
            Arc::new(UInt64Array::from_iter_values(
                hashes().map(|hash| hash as u64),
            )),
            Arc::new(
                places()
                    .map(|(path, _)| files.get(&**path).copied())
                    .collect::<UInt32Array>(),
            ),
            Arc::new(UInt32Array::from_iter_values(places().map(|(_, row)| *row))),
        ];
        rows_of(&moves_schema(), columns)
    }

    /// The merge that a task reported.
    pub(super) fn from_moves(
        inputs: Vec<StateFile>,
        written: Option<StateFile>,
        moves: impl Iterator<Item = Result<RecordBatch>>,
    ) -> Result<Self> {
        let paths: Vec<Arc<str>> = inputs
            .iter()
            .map(|file| file.path.as_str().into())
            .collect();
        let mut origins = Vec::new();
        for rows in moves {
            let rows = rows?;
            require_schema(&rows, &moves_schema())?;
            let [high, low] = [0, 1].map(|at| rows.column(at).as_primitive::<UInt64Type>());
            let [file, row] = [2, 3].map(|at| rows.column(at).as_primitive::<UInt32Type>());
            for at in 0..rows.num_rows() {
                let hash = IndexHash(u128::from(high.value(at)) << 64 | u128::from(low.value(at)));
                let path = paths.get(file.value(at) as usize);
                let path = path.ok_or_else(|| Error::internal("a tombstone has no origin"))?;
                origins.push((hash, (Arc::clone(path), row.value(at))));
            }
        }
        Ok(Self {
            inputs,
            written,
            origins,
        })
    }

    /// Whether another job has merged one of the inputs since they were read.
    pub(super) fn is_overtaken(&self, table: &TableView) -> bool {
        let purged_before = table.progress.purged_before_ms.unwrap_or(i64::MIN);
        self.inputs.iter().any(|input| {
            input.arrived_max_ms >= purged_before && !table.states.files.contains(input)
        })
    }

    /// Whether every key that got another state since has a newer entry in the index.
    pub(super) fn is_current(&self, table: &TableView) -> bool {
        let is_present = |input: &StateFile| table.state_file(&input.path).is_ok();
        if table.ranges.is_divided() {
            // The tombstones of a purged input count as absent in the merged file too.
            self.inputs.iter().any(is_present) && !self.is_overtaken(table)
        } else {
            self.inputs.iter().all(is_present)
        }
    }

    /// Notes the tombstones whose key got another state since; returns how many stand.
    ///
    /// # Errors
    /// Failures of storage.
    pub(super) async fn find_dead(&self, table: &TableView, dead: &mut DeadPlaces) -> Result<u64> {
        let Some(written) = &self.written else {
            return Ok(0);
        };
        let file = FileRef::state(written.path.as_str());
        let hashes: Vec<IndexHash> = self.origins.iter().map(|(hash, _)| *hash).collect();
        let schema = state_files::state_schema(&table.layout);
        let keys = match table.index.has_shards() {
            true => table.keys_of(
                &state_files::read_state(&table.root, &written.path, &schema, None).await?,
            )?,
            false => Vec::new(),
        };
        let located = table.locate(&keys, &hashes).await?;
        let mut standing = 0;
        for (row, (location, (_, (path, old)))) in
            (0u32..).zip(located.locations.iter().zip(&self.origins))
        {
            match is_at(&located, location, (path, *old)) {
                true => standing += 1,
                false => dead.add(&file, row),
            }
        }
        Ok(standing)
    }

    /// The files of a version with the merged one in the place of those that it was made of.
    ///
    /// Later files say what earlier ones no longer do, and the merged one says nothing that a later one
    /// contradicts: it takes the place of the last.
    pub(super) fn replace_in(&self, files: &[StateFile], stands: bool) -> Vec<StateFile> {
        let is_input = |file: &StateFile| self.inputs.iter().any(|own| own.path == file.path);
        let last = files.iter().rposition(is_input);
        let mut replaced = Vec::with_capacity(files.len());
        for (position, file) in files.iter().enumerate() {
            if !is_input(file) {
                replaced.push(file.clone());
            }
            if Some(position) == last {
                replaced.extend(self.written.clone().filter(|_| stands));
            }
        }
        replaced
    }
}

fn in_order(
    table: &TableView,
    rows: &RecordBatch,
    origins: &[(IndexHash, FileRow)],
) -> Result<(RecordBatch, Vec<(IndexHash, FileRow)>)> {
    if rows.num_rows() == 0 {
        return Ok((rows.clone(), Vec::new()));
    }
    let keys = SortKeys::of(table, rows)?;
    let count = u32::try_from(rows.num_rows())
        .map_err(|_| Error::internal("a file has more than 2^32 rows"))?;
    let mut order: Vec<u32> = (0..count).collect();
    order.sort_unstable_by(|a, b| keys.compare(*a as usize, &keys, *b as usize));
    let origins = order
        .iter()
        .filter_map(|row| origins.get(*row as usize).cloned());
    let origins = origins.collect();
    let rows = take_record_batch(rows, &UInt32Array::from(order)).map_err(unmerged)?;
    Ok((rows, origins))
}

fn hashes(table: &TableView, rows: &RecordBatch) -> Result<Vec<IndexHash>> {
    match rows.num_rows() {
        0 => Ok(Vec::new()),
        _ => Ok(SortKeys::of(table, rows)?.into_hashes()),
    }
}

fn is_at(located: &Located, location: &Location, (path, row): (&Arc<str>, u32)) -> bool {
    match location {
        Location::Tombstone { file, row: own } => {
            let file = located.files.get(*file as usize);
            *own == row && file.is_some_and(|file| file.path == *path)
        }
        Location::Absent | Location::Live { .. } => false,
    }
}

fn unmerged(error: arrow::error::ArrowError) -> Error {
    Error::internal("tombstones cannot be merged").with_source(error)
}
