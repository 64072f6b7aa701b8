//! Finds where a query compares a mirrored column differently from its database, or compares with the clock.
//!
//! A mirror marks such columns, and a materialized view records the marks that it passes on. `trace` follows them through
//! a plan as `facts`, and `rules` decides which uses can change the result. `numbers` makes comparisons with a number
//! exact, and `padding` those of a `char(n)`.

mod facts;
mod numbers;
mod padding;
mod rules;
mod trace;

use datafusion::common::DFSchema;
use datafusion::logical_expr::LogicalPlan;
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_expression::spark::NumberOrigin;

use super::Planner;
use crate::error::from_datafusion;
pub(super) use numbers::NumericText;
pub(crate) use padding::{IgnoredPadding, Rewriter as PaddingRewriter, Spaces};
pub(crate) use trace::{RowOrder, Trace};

impl Trace {
    /// Traces a plan as it will run, so that the comparisons that are corrected do not warn.
    pub(crate) fn of_corrected(plan: &LogicalPlan, order: RowOrder) -> Result<Self> {
        let corrected = padding::ignore_padding(plan.clone()).map_err(from_datafusion)?;
        Self::of(&corrected, order)
    }
}

impl Planner<'_> {
    /// Lets later expressions know the origins of a plan's columns, under the names that `schema` gives them.
    pub(crate) fn note_origins(&mut self, plan: &LogicalPlan, schema: &DFSchema) -> Result<()> {
        let columns = Trace::of(plan, RowOrder::Ignored)?.columns;
        for (column, facts) in schema.columns().into_iter().zip(columns) {
            self.origins.insert(column, facts.origin);
        }
        Ok(())
    }

    /// The result columns that are exact numbers.
    pub(crate) fn exact_columns(&self, plan: &LogicalPlan) -> Result<Vec<String>> {
        let (schema, trace) = (
            self.result_schema(plan)?,
            Trace::of(plan, RowOrder::Ignored)?,
        );
        let columns = schema.fields().iter().zip(trace.columns);
        let exact = columns.filter(|(_, facts)| facts.origin == NumberOrigin::Exact);
        Ok(Vec::from_iter(exact.map(|(field, _)| field.name().clone())))
    }

    /// Adds the warnings about a plan's comparisons to those of the statement.
    pub(crate) fn warn_of_comparisons(&self, plan: &LogicalPlan, order: RowOrder) -> Result<()> {
        self.warn_of_differences(Trace::of_corrected(plan, order)?.messages());
        Ok(())
    }

    pub(crate) fn warn_of_differences(&self, messages: Vec<String>) {
        for message in messages {
            let warning = Warning::new(WarningCode::ViewInexact, message);
            self.context.warnings.add_once(warning);
        }
    }
}
