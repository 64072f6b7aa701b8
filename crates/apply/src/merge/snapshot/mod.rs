//! Batches that are a complete snapshot of the source (R-P1 to R-P10).
//!
//! The rows of a snapshot are read as upserts at one sequence and shuffled like any events.
//!
//! - `mode: snapshot`: each slice drops the rows that equal the stored ones (`compare`) and marks the stored rows that it
//!   saw. A sweep then deletes the unseen ones (`missing`). `known_rows` drops most equal rows even earlier.
//! - `mode: cdc`: a resync at position P is those upserts plus a truncate at P (`resync`). That removes the missing
//!   keys and also suppresses their late events, so the result does not depend on arrival order.

mod compare;
pub(crate) mod missing;
mod resync;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::buffer::BooleanBuffer;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::spec::TableMode;
use tidegate_change::{Code, Error, Result, Warning, WarningCode, hidden};
use tidegate_merge::{Grouped, group};

use crate::events::event_part::Places;
use crate::events::partition::Slice;
use crate::merge::history;
use crate::merge::slice::{SliceMeans, SliceOutput};
use crate::table::TableView;

/// Positions of the stored rows whose keys are in the snapshot, by file.
type Seen = BTreeMap<Arc<str>, Vec<u32>>;

/// Merges one slice of a snapshot.
///
/// # Errors
/// `DUPLICATE_KEY`; storage failures.
pub(crate) async fn merge(
    means: &SliceMeans,
    sequence: &SequenceBytes,
    mut slice: Slice,
) -> Result<SliceOutput> {
    let grouped = group(&means.rules, slice.take_events()?)?;
    require_unique(&means.table, &grouped, &slice.places)?;
    let (events, kept, seen) = match means.table.resolved.spec.mode {
        TableMode::Snapshot => {
            let (kept, seen) = compare::changed(means, sequence, &grouped, &slice.places).await?;
            (grouped.events().take(&kept)?, kept, seen)
        }
        _ => resync::upserts(means, sequence, grouped.events()).await?,
    };
    let unchanged = grouped.len() - kept.len();
    drop(grouped);
    let places = slice.places.take(&kept)?;
    let changes = Slice {
        events: Some(events),
        places,
    };
    let mut result = history::merge_whole(means, changes).await?;
    result.output.counters.unchanged += unchanged as u64;
    if means.table.resolved.spec.mode == TableMode::Snapshot {
        // A key ties only if it has moved between the scopes of this version (R-P8), or is corrected (R-P9).
        (result.output.counters.ties, result.tie_example) = (0, None);
    }
    for (path, rows) in seen {
        result.output.seen.entry(path).or_default().extend(rows);
    }
    Ok(result)
}

fn require_unique(table: &TableView, grouped: &Grouped, places: &Places) -> Result<()> {
    if grouped.len() == grouped.events().len() {
        return Ok(());
    }
    let key = (0..grouped.len()).find(|key| grouped.event_rows(*key).nth(1).is_some());
    let events = key.into_iter().flat_map(|key| grouped.event_rows(key));
    Err(duplicate_key(
        table,
        events.filter_map(|event| places.get(event as usize)),
    ))
}

/// The error for records with the same key (R-P3), given as source and record number.
pub(crate) fn duplicate_key(table: &TableView, records: impl Iterator<Item = (u32, u64)>) -> Error {
    let describe = |(source, row): (u32, u64)| {
        Some(format!(
            "{} record {}",
            table.sources.get(source as usize)?,
            row + 1
        ))
    };
    let records = records
        .filter_map(describe)
        .chain(["another record".into()]);
    let records: Vec<String> = records.take(2).collect();
    let (name, records) = (&table.resolved.spec.name, records.join(" and "));
    Error::new(
        Code::DuplicateKey,
        format!("table {name}: {records} have the same key"),
    )
    .with_hint("a snapshot must have one row per key; check `keys` and the export")
}

/// Rejects a change to the stored rows that an earlier snapshot of the same version wrote: the two would tie (R-P8).
fn check_unwritten(
    means: &SliceMeans,
    version: &SequenceBytes,
    rows: &RecordBatch,
    changing: &BooleanBuffer,
) -> Result<()> {
    if means.is_correction {
        return Ok(());
    }
    let table = &means.table;
    let sequences = rows.column_by_name(hidden::SEQUENCE);
    let sequences = sequences.ok_or_else(|| Error::internal("rows lack their sequence"))?;
    let sequences = table.encoder.encode(sequences)?;
    let is_tied = |row| *sequences.row(row).data() == *version.0;
    if !changing.set_indices().any(is_tied) {
        return Ok(());
    }
    let message = format!(
        "table {}: the snapshot changes a row that another snapshot of the same version wrote",
        table.resolved.spec.name
    );
    Err(Error::new(Code::OutOfOrderSnapshotVersion, message).with_hint(
        "a corrected export needs a new version, and the scopes of one version must not share a key",
    ))
}

/// The error for a second resync at one position. It would add new keys, but neither change nor delete any row.
pub(crate) fn repeated_position(table: &str) -> Error {
    let message = format!("table {table}: it was already resynced or truncated at this position");
    Error::new(Code::OutOfOrderSnapshotVersion, message)
        .with_hint("use a greater position, or restore the table to the version before that resync")
}

/// The warning for a resync that an earlier resync or truncate outranks.
pub(crate) fn stale_position() -> Warning {
    Warning::new(
        WarningCode::StaleSnapshotPosition,
        "the table was already resynced or truncated after this position, so the dump replaces none of its current rows",
    )
    .with_remedy("use a greater position")
}
