//! Tombstones that the index may lack, because a truncate hides everything that they hide (R-X2).
//!
//! When a deleted key returns, its tombstone stays in its state file until a compaction, and the row supersedes it. If a
//! truncate then drops that row's file whole, the key has no state, although the files still have the tombstone. An index
//! that is rebuilt from the files points to it again. Both indexes are correct.

use std::sync::Arc;

use arrow::datatypes::{Field, Schema};
use tidegate_change::{Result, hidden};
use tidegate_delta::dv::DeletionVector;

use crate::table::progress::sequence_from_json;
use crate::table::{TableView, state_files};

/// The positions of such tombstones in a state file.
pub(super) async fn positions(table: &TableView, path: &str) -> Result<DeletionVector> {
    // With history or soft deletes, a truncate drops no file, and older deletes still matter.
    let drops_files = table.layout.history.is_none() && !table.layout.soft_delete;
    let Some(truncate) = table.progress.truncates.last().filter(|_| drops_files) else {
        return Ok(DeletionVector::default());
    };
    let truncate = sequence_from_json(&table.encoder, truncate)?;
    let field = Field::new(hidden::SEQUENCE, table.encoder.data_type().clone(), true);
    let schema = Arc::new(Schema::new(vec![field]));
    let tombstones = state_files::read_state(&table.root, path, &schema, None).await?;
    let sequences = table.encoder.encode(tombstones.column(0))?;
    let is_below = |sequence: &[u8]| {
        truncate
            .as_ref()
            .is_some_and(|truncate| *sequence < *truncate.0)
    };
    let below = (0u32..)
        .zip(&sequences)
        .filter(|(_, sequence)| is_below(sequence.data()));
    Ok(DeletionVector::from_positions(below.map(|(row, _)| row)))
}
