//! Reads the files of earlier versions under today's column names.

use std::collections::HashMap;

use tidegate_change::Result;
use tidegate_change::spec::{ChangeKind, ColumnChange};

use crate::schema::TableSchema;

/// The name that a column has after some changes. A column that was merged into another counts as dropped, because
/// the commit of the merge records the values that moved.
pub(super) fn current_name<'a>(changes: &'a [ColumnChange], name: &'a str) -> Option<&'a str> {
    changes
        .iter()
        .try_fold(name, |name, change| match &change.kind {
            _ if change.name != name => Some(name),
            ChangeKind::Renamed(to) => Some(to.as_str()),
            ChangeKind::Added => Some(name),
            ChangeKind::Merged(_) | ChangeKind::Dropped => None,
        })
}

/// The changes that lead from one history of columns to another. Those that a restore has undone are reversed first.
pub(super) fn between(earlier: &[ColumnChange], latest: &[ColumnChange]) -> Vec<ColumnChange> {
    let pairs = earlier.iter().zip(latest);
    let shared = pairs.take_while(|(old, new)| old == new).count();
    let undone = earlier.iter().skip(shared).rev().filter_map(reversed);
    undone.chain(latest.iter().skip(shared).cloned()).collect()
}

/// None for a drop or a merge, after which the files lack the column.
fn reversed(change: &ColumnChange) -> Option<ColumnChange> {
    let mut reversed = change.clone();
    match &change.kind {
        ChangeKind::Renamed(to) => {
            reversed.name.clone_from(to);
            reversed.kind = ChangeKind::Renamed(change.name.clone());
        }
        ChangeKind::Added => reversed.kind = ChangeKind::Dropped,
        ChangeKind::Merged(_) | ChangeKind::Dropped => return None,
    }
    Some(reversed)
}

/// The latest schema, with the names that its columns have in the files of `then`.
pub(super) fn located(
    latest: &TableSchema,
    then: &TableSchema,
    changes: &[ColumnChange],
) -> Result<TableSchema> {
    let mut columns = latest.columns().to_vec();
    let by_current_name: HashMap<_, _> = then
        .columns()
        .iter()
        .rev()
        .filter_map(|column| Some((current_name(changes, &column.name)?, column)))
        .collect();
    for (position, column) in columns.iter_mut().enumerate() {
        match by_current_name.get(column.name.as_str()) {
            Some(earlier) => {
                if earlier.data_type.arrow(false) == column.data_type.arrow(false) {
                    column.data_type = earlier.data_type.clone();
                }
                column.set_physical_name(earlier.physical_name());
            }
            // The files may have a dropped column of the same name.
            None => column.set_physical_name(&format!("__tidegate_absent_{position}")),
        }
    }
    TableSchema::new(columns, latest.partition_columns().to_vec())
}
