//! Corrects the faults of DataFusion's planner that give wrong results.
//!
//! A view's state is named by the text of its optimized plan. A correction therefore changes only plans that have the
//! fault: their views are recomputed once, and the others keep their state.

mod null_safe_joins;
mod orderings;
mod scalar_subqueries;
mod subqueries;
mod uniqueness;

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};

pub(crate) use null_safe_joins::has_mixed_joins;
pub(crate) use orderings::{breaks_ties_of_groups, hide_false_orderings};
pub(crate) use scalar_subqueries::NullableSubqueries;
pub(crate) use uniqueness::CorrectedRelations;

type Rule = Arc<dyn OptimizerRule + Send + Sync>;
type Correction = fn(LogicalPlan) -> Result<Transformed<LogicalPlan>>;

/// DataFusion's rules, each with the correction that its input needs.
pub(crate) fn optimizer_rules() -> Vec<Rule> {
    let corrected = |rule: Rule| -> Rule {
        let correction: Correction = match rule.name() {
            "eliminate_join" | "optimize_projections" => uniqueness::correct,
            "replace_distinct_aggregate" | "eliminate_duplicated_expr" => {
                uniqueness::correct_distinct_or_sort
            }
            "decorrelate_predicate_subquery" => subqueries::correct,
            "extract_equijoin_predicate" => null_safe_joins::move_keys_to_filter,
            "eliminate_cross_join" => null_safe_joins::separate,
            _ => return rule,
        };
        Arc::new(CorrectedRule { rule, correction })
    };
    Optimizer::new().rules.into_iter().map(corrected).collect()
}

#[derive(Debug)]
struct CorrectedRule {
    rule: Rule,
    correction: Correction,
}

impl OptimizerRule for CorrectedRule {
    fn name(&self) -> &str {
        self.rule.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.rule.apply_order()
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        (self.correction)(plan)?.transform_data(|plan| self.rule.rewrite(plan, config))
    }
}

/// Whether any operator of a plan or of its subqueries passes a test.
fn any_node(plan: &LogicalPlan, mut test: impl FnMut(&LogicalPlan) -> bool) -> Result<bool> {
    let end = plan.apply_with_subqueries(|node| {
        Ok(if test(node) {
            TreeNodeRecursion::Stop
        } else {
            TreeNodeRecursion::Continue
        })
    })?;
    Ok(end == TreeNodeRecursion::Stop)
}
