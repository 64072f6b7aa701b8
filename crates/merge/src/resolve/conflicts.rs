//! Events that an insert-only table would skip, although they differ from the row that it keeps (R-I1).

use arrow::array::{Array, ArrayRef, AsArray, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use tidegate_change::variant::have_same_value;

use crate::resolve::state::State;
use crate::values::equal;
use crate::{Error, Grouped, MergeRules, Result, Stored, StoredRef};

/// Finds the first event that differs from the stored row of its key or, if the key is new, from its first event.
///
/// `stored` must hold the rows of all keys that have one. `is_variant` tells the columns whose text is JSON.
///
/// # Errors
/// `INTERNAL` when the stored parts disagree with the layout.
pub fn first_conflict(
    rules: &MergeRules,
    grouped: &Grouped,
    stored: &Stored<'_>,
    is_variant: impl Fn(&str) -> bool,
) -> Result<Option<u32>> {
    let mut with_row = Vec::new();
    let mut with_event = Vec::new();
    for (group, reference) in stored.refs.iter().enumerate() {
        let events = grouped.rows(group);
        if let StoredRef::Row(row) = *reference {
            with_row.extend(events.iter().map(|event| (*event, row)));
        } else if let [first, others @ ..] = events {
            with_event.extend(others.iter().map(|event| (*event, *first)));
        }
    }
    if with_row.is_empty() && with_event.is_empty() {
        return Ok(None);
    }

    let keys = (grouped.key_columns(), grouped.len());
    let state = State::new(rules, &grouped.events, keys, stored)?;
    let (repeating, rows): (Vec<u32>, Vec<u32>) = with_row.into_iter().unzip();
    let (later, first): (Vec<u32>, Vec<u32>) = with_event.into_iter().unzip();
    let rows = UInt32Array::from(rows);
    let mut conflict = None;
    for (number, (leaf, column)) in rules.leaves.iter().zip(&state.rows.values).enumerate() {
        let values_of = |events: &[u32]| {
            let values = grouped
                .leaves
                .authored_values(&grouped.events, number, events);
            values.map(|values| values.map(|values| rules.as_stored(leaf.column, &values)))
        };
        let (Some(repeated), Some(later_values), Some(first_values)) = (
            values_of(&repeating)?,
            values_of(&later)?,
            values_of(&first)?,
        ) else {
            continue;
        };
        let kept = take(column, &rows, None)
            .map_err(|e| Error::internal("failed to gather stored values").with_source(e))?;
        let equal = if is_variant(&rules.payload[leaf.column].name) {
            equal_variants
        } else {
            equal
        };
        let equals_row = equal(&repeated, &kept)?;
        let equals_event = equal(&later_values, &first_values)?;

        // Skipping an event loses nothing of a column that the event does not set.
        let against_rows = repeating.iter().zip(&equals_row);
        let against_rows =
            against_rows.filter(|(event, _)| grouped.leaves.authors(number, **event));
        let compared = against_rows.chain(later.iter().zip(&equals_event));
        let differing = compared.filter_map(|(event, is_equal)| (!is_equal).then_some(*event));
        conflict = differing.chain(conflict).min();
    }
    Ok(conflict)
}

/// Which variants have the same value, whatever the order of their members.
fn equal_variants(left: &ArrayRef, right: &ArrayRef) -> Result<BooleanBuffer> {
    let same = equal(left, right)?;
    let Some((left, right)) = left
        .as_string_opt::<i32>()
        .zip(right.as_string_opt::<i32>())
    else {
        return Ok(same);
    };
    Ok(BooleanBuffer::collect_bool(same.len(), |row| {
        same.value(row)
            || (left.is_valid(row)
                && right.is_valid(row)
                && have_same_value(left.value(row), right.value(row)))
    }))
}
