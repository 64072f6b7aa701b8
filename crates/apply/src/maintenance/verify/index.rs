//! Compares the key index with the table (invariant 4).
//!
//! Files are ordered by key and the index by hash, so no task has both sides of a key. Each side is summed up in any order
//! instead. A tombstone counts only if the index points to it. Otherwise the index must point to a row or to a later
//! tombstone, and equal checksums prove that this exists. A tombstone below a truncate may also have no entry.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};
use tidegate_delta::dv::DeletionVector;
use tidegate_index::{Checksum, Difference, FileRef, Index, KeySpan, Location, Position};

use super::{Findings, TableCheck, is_finding, truncated};
use crate::maintenance::index_rebuild::{self, IndexTask};
use crate::resources::limits::Limits;
use crate::resources::spill::SpillDirectory;
use crate::table::progress::StateFile;
use crate::table::{TableView, state_files};

/// Positions by state file.
type Purged = HashMap<Arc<str>, DeletionVector>;

/// One of several equal shares of the index's hashes, and of the state files.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct IndexShare {
    pub(crate) number: usize,
    pub(crate) count: usize,
}

impl IndexShare {
    pub(super) async fn run(self, table: &TableView, findings: &mut Findings) -> Result<()> {
        let start = |number: usize| table.states.files.len() * number / self.count;
        let states = table
            .states
            .files
            .get(start(self.number)..start(self.number + 1));
        let states = states.ok_or_else(|| Error::internal("invalid share of an index"))?;
        let tombstones = tombstones_of(states.to_vec(), None);
        self.sum(table, &table.index, tombstones, findings).await
    }

    async fn sum(
        self,
        table: &TableView,
        index: &Index,
        tombstones: IndexTask,
        findings: &mut Findings,
    ) -> Result<()> {
        let purged = purged_places(table).await?;
        let presence = table.presence_of();
        let is_forgotten = |file: &FileRef, row| is_purged(&purged, file, row);
        findings.indexed =
            Checksum::of_index(index, self.number, self.count, &presence, &is_forgotten).await?;
        sum_tombstones(table, index, tombstones, &purged, findings).await
    }
}

/// Sums up the runs and tombstones of consecutive key ranges, which no run may cross.
pub(super) async fn sum_ranges(
    table: &TableView,
    ranges: Range<usize>,
    findings: &mut Findings,
) -> Result<()> {
    let boundaries = table.ranges.boundaries();
    let last = boundaries.span_of(ranges.end.saturating_sub(1));
    let span = boundaries.span_of(ranges.start).union(last);
    let mut states = table.states.files.clone();
    states.retain(|file| file.keys.is_none_or(|keys| keys.overlaps(&span)));
    let tombstones = tombstones_of(states, Some(span));
    let index = table.index.within(&span);
    let all_hashes = IndexShare {
        number: 0,
        count: 1,
    };
    all_hashes.sum(table, &index, tombstones, findings).await
}

fn tombstones_of(states: Vec<StateFile>, ranks: Option<KeySpan>) -> IndexTask {
    IndexTask {
        files: Vec::new(),
        states,
        shard: None,
        ranks,
    }
}

/// Adds the current tombstones of some state files to the checksum, and checks that the others are superseded.
async fn sum_tombstones(
    table: &TableView,
    index: &Index,
    task: IndexTask,
    purged: &Purged,
    findings: &mut Findings,
) -> Result<()> {
    let states = &table.states.files;
    let ages: HashMap<&str, usize> = states
        .iter()
        .map(|file| file.path.as_str())
        .zip(0..)
        .collect();
    let presence = table.presence_of();
    let mut parts = task.keys(table, 1).boxed();
    while let Some(part) = parts.try_next().await? {
        let located = index.locate(&part.hashes, &presence).await?;
        let age = ages.get(&*part.file.path);
        let truncated = truncated::positions(table, &part.file.path).await?;
        let mut current = Vec::new();
        for ((hash, position), location) in part
            .hashes
            .into_iter()
            .zip(part.rows)
            .zip(located.locations)
        {
            match location {
                Location::Live { .. } => {}
                Location::Absent => findings.has_mismatch |= !truncated.contains(position.into()),
                Location::Tombstone { file, row } => {
                    let file = &located.files[file as usize];
                    let indexed = (ages.get(&*file.path), row);
                    findings.has_mismatch |=
                        indexed < (age, position) || is_purged(purged, file, row);
                    if indexed == (age, position) {
                        current.push((hash, position));
                    }
                }
            }
        }
        findings.stored.add_rows(&part.file, current);
    }
    Ok(())
}

/// Sorts all keys of the table by hash, and lists those on which the index differs.
pub(super) async fn compare(table: &TableView, limits: &Limits) -> Result<TableCheck> {
    match list_differences(table, limits).await {
        Err(error) if is_finding(&error) => {
            let mut check = TableCheck::default();
            check.differ(error.to_string());
            Ok(check)
        }
        listed => listed,
    }
}

async fn list_differences(table: &TableView, limits: &Limits) -> Result<TableCheck> {
    let directory = SpillDirectory::new(limits, table.attempt);
    let spill = index_rebuild::sorting_place(limits, &directory)?;
    let rows = index_rebuild::rows_of(table);
    let presence = table.presence_of();
    let mut forgotten = purged_places(table).await?;
    for file in &table.states.files {
        let truncated = truncated::positions(table, &file.path).await?;
        forgotten
            .entry(file.path.as_str().into())
            .or_default()
            .merge(&truncated);
    }
    let is_forgotten = |position: &Position| is_purged(&forgotten, &position.file, position.row);
    let report =
        tidegate_index::verify(&table.index, rows, spill, &presence, &is_forgotten).await?;
    Ok(TableCheck {
        rows: Some(report.live),
        tombstones: Some(report.tombstones),
        differences: report.differences.iter().map(describe).collect(),
        differences_count: report.difference_count,
        ..TableCheck::default()
    })
}

fn is_purged(purged: &Purged, file: &FileRef, row: u32) -> bool {
    purged
        .get(&file.path)
        .is_some_and(|rows| rows.contains(u64::from(row)))
}

/// Purged tombstones in files that hold others too (R-G2), by file.
async fn purged_places(table: &TableView) -> Result<Purged> {
    let mut purged = HashMap::new();
    let Some(before) = table.progress.purged_before_ms else {
        return Ok(purged);
    };
    let files = table.states.files.iter();
    for file in files.filter(|file| file.arrived_min_ms < before) {
        let arrived = state_files::read_arrivals(&table.root, &file.path).await?;
        let arrived = (0u32..).zip(arrived.as_primitive::<Int64Type>().values());
        let gone = arrived.filter(|(_, ms)| **ms < before).map(|(row, _)| row);
        let gone = DeletionVector::from_positions(gone);
        purged.insert(Arc::from(file.path.as_str()), gone);
    }
    Ok(purged)
}

fn describe(difference: &Difference) -> String {
    let place = |position: &Option<Position>| match position {
        Some(position) => format!("row {} of {}", position.row, position.file.path),
        None => "nowhere".to_owned(),
    };
    let (table, index) = (place(&difference.table), place(&difference.index));
    format!("index mismatch for a key: table: {table}; index: {index}")
}
