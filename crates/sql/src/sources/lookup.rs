//! Finds the parts of a table that may have given values in some columns: through the key index, or else by the bounds
//! of its files and row groups.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, Scalar};
use arrow::compute::kernels::cmp::{gt_eq, lt_eq};
use arrow::compute::{SortOptions, and, sort_limit};
use arrow::datatypes::{DataType, Field};
use datafusion::common::{DFSchema, Result as PlanResult, ScalarValue};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{ident, lit};
use datafusion::physical_expr::PhysicalExpr;
use roaring::RoaringTreemap;
use tidegate_change::Result;
use tidegate_change::variant::has_variant;
use tidegate_delta::data::{ROW_GROUP_ROWS, RowGroupBounds, row_group_bounds};
use tidegate_query::{Scan, ScanUnit};

use super::{TableRows, file_numbers, row_id};
use crate::error::{from_arrow, from_datafusion};

/// Adjacent row groups that are read together, because each read also loads the deletion vector.
const UNIT_GROUPS: usize = 8;

/// Whether values of a type are equal in SQL exactly if their bytes are.
pub(crate) fn is_searchable(data_type: &DataType) -> bool {
    !data_type.is_floating() && !data_type.is_nested() && !has_variant(data_type)
}

/// The rows with the keys of the wanted ones. None if those lack a key column, or if the index cannot be used.
pub(crate) async fn indexed_units(
    scan: &Scan,
    wanted: &RecordBatch,
) -> Result<Option<Vec<ScanUnit>>> {
    let values_of = |key: &Field| wanted.column_by_name(key.name()).cloned();
    let keys: Option<Vec<_>> = scan.indexed_keys()?.iter().map(values_of).collect();
    let Some(keys) = keys else {
        return Ok(None);
    };
    Ok(scan.plan_keys(&keys).await?.map(|plan| plan.units))
}

/// The ids of the rows with these keys, which have one array for each indexed column. None if the index cannot be used.
pub(crate) async fn indexed_row_ids(
    scan: &Scan,
    keys: &[ArrayRef],
) -> Result<Option<RoaringTreemap>> {
    let Some(plan) = scan.plan_keys(keys).await? else {
        return Ok(None);
    };
    let numbers = file_numbers(scan);
    let mut ids = RoaringTreemap::new();
    for unit in plan.units {
        let file = numbers[unit.file.path.as_str()];
        let positions = unit.positions();
        ids.extend(positions.iter().map(|position| row_id(file, *position)));
    }
    Ok(Some(ids))
}

/// The minimum and maximum of an array that is not empty. They are NULL only if all values are.
pub(crate) fn value_range(values: &ArrayRef) -> PlanResult<(ScalarValue, ScalarValue)> {
    let first = |descending| {
        let sorted = sort_limit(values, Some(SortOptions::new(descending, false)), Some(1))?;
        ScalarValue::try_from_array(&sorted, 0)
    };
    Ok((first(false)?, first(true)?))
}

/// The parts whose bounds allow a row of `keys`: the positions of searchable columns, each with values of its type.
pub(crate) async fn within_bounds(
    state: &SessionState,
    table: &TableRows,
    keys: &[(usize, ArrayRef)],
) -> Result<Vec<ScanUnit>> {
    // Bounds do not cover NULLs.
    let keys: Vec<_> = keys
        .iter()
        .filter(|(_, values)| values.null_count() == 0)
        .cloned()
        .collect();
    let scan = &table.scan;
    let predicate = range_predicate(state, table, &keys).map_err(from_datafusion)?;
    let mut whole = scan
        .plan(Some((&predicate, &table.columns)))
        .await?
        .units
        .into_iter()
        .peekable();
    let mut units = Vec::new();
    while let Some(unit) = whole.next() {
        let mut ranges: Option<Vec<_>> = None;
        if unit.file.is_own() && unit.rows > ROW_GROUP_ROWS as u64 {
            for (column, values) in &keys {
                let name = scan
                    .snapshot
                    .schema()
                    .physical_name(table.columns.field(*column).name());
                if let Some(bounds) = row_group_bounds(&scan.root, &unit.file, name).await? {
                    let possible = possible_groups(&bounds, values)?;
                    ranges
                        .get_or_insert(bounds.rows)
                        .retain(|rows| possible.contains(&rows.start));
                }
            }
        }
        let Some(ranges) = ranges else {
            units.push(unit);
            continue;
        };
        // The row groups replace all units of their file.
        while whole
            .next_if(|next| next.file.path == unit.file.path)
            .is_some()
        {}
        let adjacent = ranges.chunk_by(|first, second| first.end == second.start);
        for groups in adjacent.flat_map(|groups| groups.chunks(UNIT_GROUPS)) {
            let rows = groups[0].start..groups[groups.len() - 1].end;
            units.push(ScanUnit::range(Arc::clone(&unit.file), rows));
        }
    }
    Ok(units)
}

fn range_predicate(
    state: &SessionState,
    table: &TableRows,
    keys: &[(usize, ArrayRef)],
) -> PlanResult<Arc<dyn PhysicalExpr>> {
    let mut predicate = lit(true);
    for (column, values) in keys {
        let (min, max) = value_range(values)?;
        let column = ident(table.columns.field(*column).name());
        predicate = predicate
            .and(column.clone().gt_eq(lit(min)))
            .and(column.lt_eq(lit(max)));
    }
    state.create_physical_expr(predicate, &DFSchema::try_from(Arc::clone(&table.columns))?)
}

/// The first position of each row group that may have one of the values.
fn possible_groups(bounds: &RowGroupBounds, values: &ArrayRef) -> Result<Vec<u32>> {
    let mut possible = Vec::new();
    for (group, rows) in bounds.rows.iter().enumerate() {
        if bounds.min.data_type() == values.data_type()
            && bounds.min.is_valid(group)
            && bounds.max.is_valid(group)
        {
            let above =
                gt_eq(values, &Scalar::new(bounds.min.slice(group, 1))).map_err(from_arrow)?;
            let below =
                lt_eq(values, &Scalar::new(bounds.max.slice(group, 1))).map_err(from_arrow)?;
            if and(&above, &below).map_err(from_arrow)?.true_count() == 0 {
                continue;
            }
        }
        possible.push(rows.start);
    }
    Ok(possible)
}

#[cfg(test)]
mod tests {
    use arrow::array::Int64Array;

    use super::*;

    #[test]
    fn a_row_group_is_skipped_only_if_its_bounds_exclude_every_value() {
        let bounds = RowGroupBounds {
            rows: vec![0..10, 10..20, 20..30, 30..40],
            nulls: vec![0_u64; 4].into(),
            min: Arc::new(Int64Array::from(vec![Some(1), Some(6), None, Some(9)])),
            max: Arc::new(Int64Array::from(vec![Some(5), Some(8), None, Some(12)])),
        };
        let values: ArrayRef = Arc::new(Int64Array::from(vec![9, 5]));
        assert_eq!(possible_groups(&bounds, &values).unwrap(), [0, 20, 30]);
    }
}
