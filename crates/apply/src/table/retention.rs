//! Purge of tombstones (R-G2, R-G4): a logical step at the start of each batch.
//!
//! Nothing is rewritten: a tombstone that arrived before the purge counts as absent wherever it is met, and
//! a state file whose tombstones all did is dropped. What must be found exactly is the horizon, the greatest
//! sequence among the purged tombstones that still were the state of their key.

use std::ops::Range;

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Int64Type;
use tidegate_change::key::{CanonicalKeys, KeyRank};
use tidegate_change::sequence::{SequenceBytes, normalize_floats};
use tidegate_change::{Error, Result, hidden};
use tidegate_index::Location;

use crate::table::progress::{StateFile, sequence_from_json};
use crate::table::{TableView, state_files};

/// The purge horizon of this batch.
///
/// # Errors
/// Failures of storage; `CORRUPT` when a state file contradicts the table.
pub(crate) async fn horizon(table: &TableView) -> Result<Option<SequenceBytes>> {
    horizon_in(table, &(0..table.ranges.count())).await
}

/// The purge horizon of the keys in some of the table's ranges.
///
/// # Errors
/// As [`horizon`].
pub(crate) async fn horizon_in(
    table: &TableView,
    ranges: &Range<usize>,
) -> Result<Option<SequenceBytes>> {
    let mut horizon = sequence_from_json(&table.encoder, &table.progress.horizon)?;
    for file in expiring(table, ranges) {
        let greatest = purged_in(table, file, ranges).await?;
        horizon = horizon.max(greatest);
    }
    Ok(horizon)
}

/// The state files in which this batch may purge tombstones of some ranges.
pub(crate) fn expiring<'a>(table: &'a TableView, ranges: &Range<usize>) -> Vec<&'a StateFile> {
    let purged = purged_arrivals(table);
    let is_due = |file: &&StateFile| {
        let touched = table.ranges.boundaries().ranges_of(file.keys);
        file.arrived_min_ms < purged.end
            && file.arrived_max_ms >= purged.start
            && touched.start < ranges.end
            && ranges.start < touched.end
    };
    table.states.files.iter().filter(is_due).collect()
}

/// The arrival times of the tombstones that this batch purges.
fn purged_arrivals(table: &TableView) -> Range<i64> {
    table.progress.purged_before_ms.unwrap_or(i64::MIN)..table.purged_before_ms.unwrap_or(i64::MIN)
}

/// The state files that still hold tombstones which are not purged.
#[must_use]
pub(crate) fn surviving(table: &TableView) -> Vec<StateFile> {
    let survives = |file: &&StateFile| {
        table
            .purged_before_ms
            .is_none_or(|before| file.arrived_max_ms >= before)
    };
    table
        .states
        .files
        .iter()
        .filter(survives)
        .cloned()
        .collect()
}

async fn purged_in(
    table: &TableView,
    file: &StateFile,
    ranges: &Range<usize>,
) -> Result<Option<SequenceBytes>> {
    let schema = state_files::state_schema(&table.layout);
    // A merged file has arrivals of hours, of which each batch purges few.
    let arrived = state_files::read_arrivals(&table.root, &file.path).await?;
    let arrived = (0u32..).zip(arrived.as_primitive::<Int64Type>().values());
    let due = arrived.filter(|(_, ms)| purged_arrivals(table).contains(*ms));
    let mut positions: Vec<u32> = due.map(|(position, _)| position).collect();
    if positions.is_empty() {
        return Ok(None);
    }
    let wanted = Some(positions.clone());
    let mut rows = state_files::read_state(&table.root, &file.path, &schema, wanted).await?;
    if ranges.len() < table.ranges.count() {
        rows = retain_ranges(table, ranges, &rows, &mut positions)?;
    }
    let live = still_state(table, &file.path, &rows, &positions).await?;
    let sequences = rows.column_by_name(hidden::SEQUENCE).ok_or_else(|| {
        Error::corrupt(format!(
            "state file {}: the sequence column is missing",
            file.path
        ))
    })?;
    let encoded = table.encoder.encode(sequences)?;
    let purged = encoded.iter().zip(live).filter(|(_, live)| *live);
    Ok(purged
        .map(|(row, _)| row)
        .max()
        .map(SequenceBytes::from_row))
}

/// Keeps the tombstones of some ranges, with their positions.
fn retain_ranges(
    table: &TableView,
    ranges: &Range<usize>,
    rows: &RecordBatch,
    positions: &mut Vec<u32>,
) -> Result<RecordBatch> {
    let is_inside = |rank: &KeyRank| ranges.contains(&table.ranges.boundaries().range_of(rank));
    let kept: Vec<bool> = KeyRank::of(&keys_of(table, rows))?
        .iter()
        .map(is_inside)
        .collect();
    let mut flags = kept.iter();
    positions.retain(|_| flags.next() == Some(&true));
    filter_record_batch(rows, &BooleanArray::from(kept))
        .map_err(|e| Error::internal("failed to filter tombstones").with_source(e))
}

fn keys_of(table: &TableView, rows: &RecordBatch) -> Vec<ArrayRef> {
    table
        .layout
        .key_columns()
        .filter_map(|key| rows.column_by_name(&key.name).map(normalize_floats))
        .collect()
}

/// Which tombstones the index still names as the state of their key.
async fn still_state(
    table: &TableView,
    path: &str,
    rows: &RecordBatch,
    positions: &[u32],
) -> Result<Vec<bool>> {
    let keys = keys_of(table, rows);
    let hashes = CanonicalKeys::encode(&keys)?.index_hashes(table.index.manifest().seed());
    let located = table.locate(&keys, &hashes).await?;
    let here = |location: &Location, position: u32| match location {
        Location::Tombstone { file, row } => {
            *row == position
                && located
                    .files
                    .get(*file as usize)
                    .is_some_and(|file| *file.path == *path)
        }
        Location::Absent | Location::Live { .. } => false,
    };
    Ok(located
        .locations
        .iter()
        .zip(positions)
        .map(|(l, position)| here(l, *position))
        .collect())
}
