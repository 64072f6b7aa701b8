//! Row group skipping by the statistics in a file's footer, which cover more columns than those in the log.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, UInt64Array};
use datafusion_common::{Column, ScalarValue};
use datafusion_physical_expr::utils::collect_columns;
use datafusion_pruning::{PruningPredicate, PruningStatistics};
use tidegate_change::Result;
use tidegate_delta::data::{RowGroupBounds, RowSelection, row_group_bounds};
use tidegate_delta::schema::conform;

use super::{Scan, ScanUnit, pruning};

/// The parts of a unit that may satisfy its predicate, in order.
pub(super) async fn matching(scan: &Scan, unit: &ScanUnit) -> Result<Vec<RowSelection>> {
    let whole = vec![unit.selection.clone()];
    // Other writers differ in how they order strings, decimals and NaN.
    let Some(predicate) = unit.predicate.as_ref().filter(|_| unit.file.is_own()) else {
        return Ok(whole);
    };
    let statistics = GroupStatistics::read(scan, unit, predicate).await?;
    let keep = pruning::evaluate(predicate, &statistics);
    let within = match &unit.selection {
        _ if !keep.contains(&false) => return Ok(whole),
        RowSelection::Positions(_) => return Ok(whole),
        RowSelection::Range(rows) => rows.clone(),
        RowSelection::All => 0..u32::MAX,
    };
    let ranges = kept_ranges(statistics.groups(), &keep, &within);
    Ok(ranges.into_iter().map(RowSelection::Range).collect())
}

/// The rows of the kept groups inside a range, with adjacent groups joined.
fn kept_ranges(groups: &[Range<u32>], keep: &[bool], within: &Range<u32>) -> Vec<Range<u32>> {
    let mut ranges: Vec<Range<u32>> = Vec::new();
    for (group, _) in groups.iter().zip(keep).filter(|(_, keep)| **keep) {
        let rows = group.start.max(within.start)..group.end.min(within.end);
        match ranges.last_mut() {
            _ if rows.is_empty() => {}
            Some(last) if last.end == rows.start => last.end = rows.end,
            _ => ranges.push(rows),
        }
    }
    ranges
}

/// By column name, with bounds of the table's current types.
struct GroupStatistics(HashMap<String, RowGroupBounds>);

impl GroupStatistics {
    async fn read(scan: &Scan, unit: &ScanUnit, predicate: &PruningPredicate) -> Result<Self> {
        let table = scan.snapshot.schema();
        let mut columns = HashMap::new();
        for column in collect_columns(predicate.orig_expr()) {
            let name = column.name();
            let Ok(field) = table.arrow().field_with_name(name) else {
                continue;
            };
            let data_type = field.data_type();
            // Early releases wrote bounds for a float key even if it had NaN.
            let may_omit_nan = data_type.is_floating() && !unit.file.is_ordinary();
            if data_type.is_nested() || may_omit_nan || table.is_partition_column(name) {
                continue;
            }
            if let Some(mut bounds) =
                row_group_bounds(&scan.root, &unit.file, table.physical_name(name)).await?
            {
                bounds.min = conform(&bounds.min, data_type)?;
                bounds.max = conform(&bounds.max, data_type)?;
                columns.insert(name.to_owned(), bounds);
            }
        }
        Ok(Self(columns))
    }

    /// Empty if the file has none of the columns.
    fn groups(&self) -> &[Range<u32>] {
        self.0
            .values()
            .next()
            .map(|bounds| bounds.rows.as_slice())
            .unwrap_or_default()
    }
}

impl PruningStatistics for GroupStatistics {
    fn min_values(&self, column: &Column) -> Option<ArrayRef> {
        Some(Arc::clone(&self.0.get(&column.name)?.min))
    }

    fn max_values(&self, column: &Column) -> Option<ArrayRef> {
        Some(Arc::clone(&self.0.get(&column.name)?.max))
    }

    fn num_containers(&self) -> usize {
        self.groups().len()
    }

    fn null_counts(&self, column: &Column) -> Option<ArrayRef> {
        Some(Arc::new(self.0.get(&column.name)?.nulls.clone()))
    }

    fn row_counts(&self) -> Option<ArrayRef> {
        let counts = self
            .groups()
            .iter()
            .map(|rows| u64::from(rows.end - rows.start));
        Some(Arc::new(UInt64Array::from_iter_values(counts)))
    }

    fn contained(&self, _: &Column, _: &HashSet<ScalarValue>) -> Option<BooleanArray> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_groups_are_joined_and_limited_to_the_unit() {
        let groups = [0..10, 10..20, 20..30, 30..40, 40..50];
        let keep = [true, true, false, true, true];
        assert_eq!(kept_ranges(&groups, &keep, &(5..35)), [5..20, 30..35]);
        assert!(kept_ranges(&groups, &keep, &(20..30)).is_empty());
    }
}
