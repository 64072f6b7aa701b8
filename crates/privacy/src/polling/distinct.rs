//! Compares the numbers of distinct values that hidden columns had before and after a change.
//!
//! `DROP note`, `RENAME ssn TO note` and `ADD ssn` can leave the definition as it was. If `ssn` is excluded, only its
//! earlier count tells that from an update of `note` beside a column that was always empty.

use crate::identity::{Age, ColumnHistory, DistinctCounts};

/// The earlier counts of the columns that have lost at least half of their values.
pub fn emptied(before: &DistinctCounts, now: &DistinctCounts) -> DistinctCounts {
    let mut emptied = before.clone();
    emptied
        .retain(|name, count| *count > 1 && now.get(name).is_some_and(|left| left * 2 <= *count));
    emptied
}

/// Whether only its position makes a new column a suspect, because the hidden columns have kept their values.
pub fn is_suspect_by_position(
    history: &ColumnHistory,
    before: &DistinctCounts,
    now: &DistinctCounts,
) -> bool {
    let has_kept_values = |name: &String| {
        let both = before.get(name).zip(now.get(name));
        both.is_some_and(|(before, now)| *before > 1 && now * 2 > *before)
    };
    history.age == Age::Fresh
        && history.is_unreviewed
        && !history.is_redefined
        && !history.suspected.is_empty()
        && history.suspected.iter().all(has_kept_values)
}
