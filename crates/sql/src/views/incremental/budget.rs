//! Stops a refresh whose lookups would cost more than one scan of its inputs.
//!
//! The unit of cost is one value of a scan, which takes about 8 ns. Work is charged before it is done.

use std::sync::atomic::{AtomicU64, Ordering};

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;
use tidegate_query::{Scan, ScanUnit};

use super::{Attempt, Stop};
use crate::dml::live_rows;
use crate::sources::TableRows;

/// The most rows of a page.
const PAGE_ROWS: u32 = 16 << 10;
/// A read by position decodes few values of a page, and is this many times cheaper than a scan of it.
const POINT_READ_RATIO: u64 = 8;
/// A row that a refresh holds is encoded, hashed and copied by each operator.
const ROW_COST: u64 = 100;
/// Takes about as long as planning and committing a refresh, and so is no reason to recompute.
const ALLOWANCE: u64 = 8_000_000;

/// What one step of a refresh may spend on lookups. The default has no limit.
#[derive(Debug, Default)]
pub(crate) struct ReadBudget {
    limit: Option<u64>,
    spent: AtomicU64,
}

impl ReadBudget {
    /// The cost of scanning a plan's tables, and of comparing its result with the stored rows.
    pub(crate) fn of_recomputing(plan: &LogicalPlan, stored: &Scan) -> Attempt<Self> {
        let cost = scan_cost(plan)? + live_rows(stored) * ROW_COST;
        Ok(Self {
            limit: Some(cost + ALLOWANCE),
            ..Self::default()
        })
    }

    pub(super) fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    pub(super) fn charge_scan(&self, plan: &LogicalPlan) -> Attempt<()> {
        self.charge(scan_cost(plan)?)
    }

    pub(super) fn charge_pages(&self, units: &[ScanUnit], columns: usize) -> Attempt<()> {
        self.charge(units.iter().map(column_cost).sum::<u64>() * columns as u64)
    }

    pub(super) fn charge_rows(&self, rows: u64) -> Attempt<()> {
        self.charge(rows * ROW_COST)
    }

    fn charge(&self, cost: u64) -> Attempt<()> {
        let spent = self.spent.fetch_add(cost, Ordering::Relaxed) + cost;
        if self.limit.is_some_and(|limit| spent > limit) {
            let reason = "its changes reach so many other rows that recomputing is cheaper";
            return Err(Stop::Recompute(reason.to_owned()));
        }
        Ok(())
    }
}

fn scan_cost(plan: &LogicalPlan) -> Attempt<u64> {
    let mut cost = 0;
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::TableScan(scan) = node
            && let Some(table) = TableRows::of(scan)
        {
            cost += live_rows(&table.scan) * scan.projected_schema.fields().len() as u64;
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(cost)
}

/// The cost of reading one column of a unit.
fn column_cost(unit: &ScanUnit) -> u64 {
    let mut positions = unit.positions();
    let mut pages = 0;
    while let Some(page) = positions.first().map(|position| position / PAGE_ROWS) {
        positions =
            &positions[positions.partition_point(|position| position / PAGE_ROWS == page)..];
        pages += 1;
    }
    let file_rows = unit.file.num_records().unwrap_or(u64::MAX);
    unit.rows + file_rows.min(pages * u64::from(PAGE_ROWS)) / POINT_READ_RATIO
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn scattered_rows_exhaust_a_budget_that_adjacent_rows_do_not() {
        let fits = |distance: u32| {
            let budget = ReadBudget {
                limit: Some(ALLOWANCE),
                ..ReadBudget::default()
            };
            let positions = (0..1000).map(|row| row * distance).collect();
            let units = [ScanUnit::at(Arc::default(), positions)];
            (0..3).all(|_| budget.charge_pages(&units, 2).is_ok())
        };
        assert!(fits(1));
        assert!(!fits(PAGE_ROWS));
    }
}
