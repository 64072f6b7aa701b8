//! Prepares the rows of a snapshot that resyncs a streamed table (R-P7).

use std::sync::Arc;

use arrow::array::RecordBatch;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::{Result, hidden};
use tidegate_merge::{Events, Stored, StoredRef, inherit};

use super::Seen;
use crate::merge::lookup::need::Need;
use crate::merge::lookup::{self, Found};
use crate::merge::slice::SliceMeans;
use crate::table::TableView;

/// The upserts to apply, and their rows among `events`, whose keys are distinct.
pub(super) async fn upserts(
    means: &SliceMeans,
    position: &SequenceBytes,
    events: &Events,
) -> Result<(Events, Vec<u32>, Seen)> {
    let table = &means.table;
    let found = lookup::find(table, &events.keys, Need::All).await?;
    let mut seen = Seen::new();
    for (path, row) in (0..events.len()).filter_map(|key| found.row_of(key)) {
        seen.entry(Arc::clone(path)).or_default().push(row);
    }
    // The truncate at the position would clear the columns that the snapshot lacks, so each key carries its own (R-N5).
    let stored = Stored {
        refs: &found.refs,
        rows: &found.rows,
        tombstones: &found.tombstones,
    };
    let events = inherit(&means.rules, events.clone(), &stored)?;
    let kept = not_outranked(table, position, &found)?;
    Ok((events.take(&kept)?, kept, seen))
}

/// The keys for which the stream has neither a delete nor a whole row exactly at the position.
fn not_outranked(table: &TableView, position: &SequenceBytes, found: &Found) -> Result<Vec<u32>> {
    let at_position = |rows: &RecordBatch, name: Option<&str>| -> Result<Vec<bool>> {
        Ok(match name.and_then(|name| rows.column_by_name(name)) {
            Some(column) => table
                .encoder
                .encode(column)?
                .iter()
                .map(|own| *own.data() == *position.0)
                .collect(),
            None => vec![false; rows.num_rows()],
        })
    };
    let upserted = at_position(&found.rows, Some(hidden::SEQUENCE))?;
    let flagged = at_position(
        &found.rows,
        table.layout.soft_delete.then_some("deleted_at"),
    )?;
    let deleted = at_position(&found.tombstones, Some(hidden::SEQUENCE))?;
    let partial = [hidden::LEAVES, hidden::INHERITED].map(|name| found.rows.column_by_name(name));
    let is_whole = |row| partial.iter().flatten().all(|column| column.is_null(row));
    let is_outranked = |own: &StoredRef| match *own {
        StoredRef::Row(row) => {
            flagged[row as usize] || (upserted[row as usize] && is_whole(row as usize))
        }
        StoredRef::Tombstone(row) => deleted[row as usize],
        _ => false,
    };
    let keys = (0u32..).zip(&found.refs);
    Ok(keys
        .filter(|(_, own)| !is_outranked(own))
        .map(|(key, _)| key)
        .collect())
}
