//! Refuses a tie without an order if it decides a visible row (R-T7).
//!
//! Suppose that a query returns `paid` and `closed` at sequence 5, and nothing tells which came later. That does not matter
//! if the key also has a whole row or a delete at 6, in the batch or in the table.

use crate::group::instants::{Instant, replaces_earlier};
use crate::resolve::state::State;
use crate::sequences::position;
use crate::{Grouped, MergeMode, MergeRules, Result, Stored, StoredRef};

/// # Errors
/// `TABLE_WOULD_DIFFER`.
pub(super) fn refuse(
    rules: &MergeRules,
    grouped: &Grouped,
    stored: &Stored<'_>,
    state: &State,
) -> Result<()> {
    let is_hidden = |instant: &Instant| {
        let group = position(instant.group);
        let is_above = |sequence| state.pool.is_below(instant.row, sequence);
        let is_replaced = grouped.event_rows(group).any(|event| {
            is_above(event) && replaces_earlier(rules, &grouped.events, &grouped.leaves, event)
        });
        let is_outdated = match stored.refs[group] {
            StoredRef::Newer | StoredRef::Raised => true,
            StoredRef::Row(row) => is_above(state.rows.sequence(row)) && state.rows.is_full(row),
            StoredRef::Tombstone(row) => {
                is_above(state.tombstones.sequence(row)) && rules.mode == MergeMode::Last
            }
            StoredRef::Absent | StoredRef::Unread | StoredRef::Floored(_) => false,
        };
        is_replaced || is_outdated || is_above(state.truncates(group).before)
    };
    let mut undecided = grouped
        .instants
        .list
        .iter()
        .filter(|instant| instant.is_undecided);
    if undecided.all(is_hidden) {
        return Ok(());
    }
    Err(rules.ties.unordered())
}
