//! Corrects the faults of DataFusion's planner that give wrong results.
//!
//! A view's state is named by the text of its optimized plan. A correction therefore changes only plans that have the
//! fault: their views are recomputed once, and the others keep their state.

mod distinct_pairs;
mod floats;
mod laterals;
mod map_groups;
mod null_safe_joins;
mod orderings;
mod physical;
mod ties;
mod totals;
mod uniqueness;

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};

pub(crate) use distinct_pairs::DistinctPairs;
pub(crate) use map_groups::SortedMapGroups;
pub(crate) use orderings::physical_plan;
pub(crate) use physical::physical_rules;
pub(crate) use totals::has_total;
pub(crate) use uniqueness::correct as correct_dependencies;

type Rule = Arc<dyn OptimizerRule + Send + Sync>;
type Correction = fn(LogicalPlan) -> Result<Transformed<LogicalPlan>>;

/// Each correction runs before the rule of that name. It skips the rule for a node by returning `Jump`.
const CORRECTIONS: [(&str, Correction); 8] = [
    ("simplify_expressions", floats::compare_constants),
    ("eliminate_join", uniqueness::correct),
    ("optimize_projections", uniqueness::correct),
    (
        "replace_distinct_aggregate",
        uniqueness::correct_distinct_or_sort,
    ),
    (
        "eliminate_duplicated_expr",
        uniqueness::correct_distinct_or_sort,
    ),
    (
        "extract_equijoin_predicate",
        null_safe_joins::move_keys_to_filter,
    ),
    ("decorrelate_lateral_join", laterals::unmark),
    ("push_down_filter", totals::keep_filter),
];

/// DataFusion's rules, each with the correction that its input needs.
pub(crate) fn optimizer_rules() -> Vec<Rule> {
    let corrected = |rule: Rule| -> Rule {
        match CORRECTIONS.iter().find(|(name, _)| *name == rule.name()) {
            Some(&(_, correction)) => Arc::new(CorrectedRule { rule, correction }),
            None => rule,
        }
    };
    Optimizer::new().rules.into_iter().map(corrected).collect()
}

/// Corrects an optimized plan for the faults of the physical planner and of its operators.
pub(crate) fn correct_optimized(plan: LogicalPlan) -> Result<LogicalPlan> {
    let corrected = plan.transform_up_with_subqueries(|node| {
        floats::compare_by_value(node)?
            .transform_data(ties::prefer_last_row)?
            .transform_data(orderings::hide_false_orderings)
    });
    Ok(corrected?.data)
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
        let corrected = (self.correction)(plan)?;
        if corrected.tnr == TreeNodeRecursion::Jump {
            return Ok(Transformed::new_transformed(
                corrected.data,
                corrected.transformed,
            ));
        }
        corrected.transform_data(|plan| self.rule.rewrite(plan, config))
    }
}

/// Whether any operator of a plan or of its subqueries passes a test.
pub(crate) fn any_node(
    plan: &LogicalPlan,
    mut test: impl FnMut(&LogicalPlan) -> bool,
) -> Result<bool> {
    let end = plan.apply_with_subqueries(|node| {
        Ok(if test(node) {
            TreeNodeRecursion::Stop
        } else {
            TreeNodeRecursion::Continue
        })
    })?;
    Ok(end == TreeNodeRecursion::Stop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_corrected_rule_exists() {
        let rules = Optimizer::new().rules;
        for (name, _) in CORRECTIONS {
            assert!(rules.iter().any(|rule| rule.name() == name), "{name}");
        }
    }
}
