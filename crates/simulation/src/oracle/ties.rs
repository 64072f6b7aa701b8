//! Which deletes remove the upserts with their own sequence (R-T8).

use super::columns::Columns;
use super::events::{Event, Kind};
use crate::scenario::ScenarioSpec;

/// The leaves that describe a row rather than its event.
pub(super) fn compared_leaves(spec: &ScenarioSpec, columns: &Columns) -> Vec<usize> {
    let of_event = spec.event_columns();
    let name = |leaf: usize| &columns.source[columns.leaves[leaf].source].name;
    let leaves = 0..columns.leaves.len();
    leaves
        .filter(|leaf| !of_event.contains(name(*leaf)))
        .collect()
}

/// Whether a delete applies after the tied events among the `earlier` ones of its key.
pub(super) fn removes(
    delete: &Event,
    earlier: &[Event],
    compared: &[usize],
    keeps_history: bool,
) -> bool {
    let is_upsert = |event: &&Event| event.kind == Kind::Upsert;
    let mut upserts = earlier.iter().filter(is_upsert);
    if !keeps_history && upserts.any(|own| own.sequence > delete.sequence) {
        return false;
    }
    let tied = || {
        earlier
            .iter()
            .rev()
            .filter(|own| own.sequence == delete.sequence)
    };
    let remaining = tied().take_while(|own| !own.removes_tied);
    let remaining: Vec<&Event> = remaining.filter(is_upsert).collect();
    if remaining.is_empty() {
        // It repeats a delete that removed them, or else it precedes all of them.
        return tied().any(|own| own.removes_tied);
    }
    compared.iter().all(|leaf| {
        let value = delete.leaves[*leaf].as_ref().filter(|own| !own.is_null());
        let set = remaining.iter().find_map(|own| own.leaves[*leaf].as_ref());
        value.zip(set).is_none_or(|(value, set)| value == set)
    })
}
