//! Warns if a view's rows change for another reason than new input.

use datafusion::common::tree_node::TreeNode;
use datafusion::logical_expr::LogicalPlan;
use tidegate_change::{Counters, Result, Warning, WarningCode};
use tidegate_engine::lineage::{Lineage, LineageInput};

use super::appended;
use crate::error::from_datafusion;
use crate::plan::Planner;

/// What decides whether an update of a streaming table keeps the results of its earlier input.
#[derive(Clone, Debug, Default)]
pub(super) struct StreamShape {
    pub(super) appends: bool,
    aggregates: bool,
    has_other_inputs: bool,
    lookups: Vec<LineageInput>,
}

impl StreamShape {
    pub(super) fn of(planner: &Planner<'_>, plan: &LogicalPlan, lineage: &Lineage) -> Result<Self> {
        let aggregates = plan.exists(|node| Ok(matches!(node, LogicalPlan::Aggregate(_))));
        let mut lookups = lineage.inputs.clone();
        lookups.retain(|input| !planner.streams.has_table(&input.name));
        Ok(Self {
            appends: appended::applies(planner, plan)?,
            aggregates: aggregates.map_err(from_datafusion)?,
            has_other_inputs: lineage.has_other_inputs,
            lookups,
        })
    }

    /// Why an update that changed rows may have changed those of earlier runs. A total that only grows by new input is
    /// expected to change.
    pub(super) fn rewrite_reason(
        &self,
        previous: &Lineage,
        recompute_reason: Option<String>,
        counts: &Counters,
    ) -> Option<String> {
        if self.appends {
            return recompute_reason;
        }
        let has_changed = |lookup: &LineageInput| {
            previous
                .input(&lookup.id)
                .is_none_or(|read| read.version != lookup.version)
        };
        let reason = if self.lookups.iter().any(has_changed) {
            "a lookup table changed"
        } else if counts.deleted > 0 && self.has_other_inputs {
            "its query depends on more than tables, such as the clock"
        } else if counts.deleted > 0 && !self.aggregates {
            "its query does not only add rows"
        } else {
            return None;
        };
        Some(reason.to_owned())
    }
}

pub(super) fn rewritten(table: &str, reason: &str) -> Warning {
    let message = format!(
        "the rows of earlier runs of streaming table {table} were computed again and may have changed, because {reason}"
    );
    Warning::new(WarningCode::ViewInexact, message)
}

pub(super) fn undone(view: &str) -> Warning {
    let message = format!(
        "the refresh of {view} undid changes that were made outside of a refresh; erased rows are back if an input still has them"
    );
    Warning::new(WarningCode::ViewInexact, message)
}
