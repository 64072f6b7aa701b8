//! Finds where a query compares a mirrored column differently from its database, or compares with the clock.
//!
//! A mirror marks such columns, and a materialized view records the marks that it passes on. `trace` follows them through
//! a plan, `rules` decides which uses can change the result, and `numbers` makes comparisons with a number exact.

mod numbers;
mod rules;
mod trace;

use datafusion::logical_expr::LogicalPlan;
use tidegate_change::{Result, Warning, WarningCode};

use super::Planner;
pub(super) use numbers::NumericText;
pub(crate) use trace::{RowOrder, Trace};

impl Planner<'_> {
    /// Adds the warnings about a plan's comparisons to those of the statement.
    pub(crate) fn warn_of_comparisons(&self, plan: &LogicalPlan, order: RowOrder) -> Result<()> {
        for message in Trace::of(plan, order)?.messages() {
            self.context
                .warnings
                .add_once(Warning::new(WarningCode::ViewInexact, message));
        }
        Ok(())
    }
}
