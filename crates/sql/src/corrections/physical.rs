//! Corrects two of DataFusion's physical rules.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::config::ConfigOptions;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::projection::{ProjectionExec, ProjectionExpr, update_expr};

type Plan = Arc<dyn ExecutionPlan>;
type Rule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;
/// Gets a plan, and the rule to run on it.
type Correction = fn(Plan, &dyn Fn(Plan) -> Result<Plan>) -> Result<Plan>;

const CORRECTIONS: [(&str, Correction); 2] = [
    ("aggregate_statistics", skip_filtered_totals),
    ("ProjectionPushdown", |plan, rule| {
        Ok(rule(plan)?.transform_down(filter_first)?.data)
    }),
];

/// DataFusion's rules, each with the correction that it needs.
pub(crate) fn physical_rules() -> Vec<Rule> {
    let corrected = |rule: Rule| -> Rule {
        match CORRECTIONS.iter().find(|(name, _)| *name == rule.name()) {
            Some(&(_, correction)) => Arc::new(PhysicalCorrection { rule, correction }),
            None => rule,
        }
    };
    Vec::from_iter(PhysicalOptimizer::new().rules.into_iter().map(corrected))
}

/// The rule answers a total from statistics. If the total has a `FILTER`, it takes one further down instead:
///
/// ```sql
/// SELECT count(*) FILTER (WHERE n > 1) FROM (SELECT count(*) AS n FROM t WHERE false)
/// ```
fn skip_filtered_totals(plan: Plan, rule: &dyn Fn(Plan) -> Result<Plan>) -> Result<Plan> {
    let has_filter = plan.exists(|node| {
        let aggregate = node.downcast_ref::<AggregateExec>();
        Ok(aggregate.is_some_and(|own| own.filter_expr().iter().any(Option::is_some)))
    })?;
    if has_filter { Ok(plan) } else { rule(plan) }
}

/// The rule computes a narrower projection before its filter, which must guard it. This puts the filter first again:
///
/// ```sql
/// SELECT b, a / b + id FROM t WHERE b <> 0
/// ```
fn filter_first(node: Plan) -> Result<Transformed<Plan>> {
    let is_copy = |item: &ProjectionExpr| item.expr.downcast_ref::<Column>().is_some();
    if let Some(filter) = node.downcast_ref::<FilterExec>()
        && filter.projection().is_none()
        && let Some(projection) = filter.input().downcast_ref::<ProjectionExec>()
        && !projection.expr().iter().all(is_copy)
        && collect_columns(filter.predicate())
            .iter()
            .all(|column| is_copy(&projection.expr()[column.index()]))
        && let Some(predicate) = update_expr(filter.predicate(), projection.expr(), true)?
    {
        let filter = FilterExecBuilder::from(filter)
            .with_input(Arc::clone(projection.input()))
            .with_predicate(predicate);
        let swapped =
            ProjectionExec::try_new(projection.expr().to_vec(), Arc::new(filter.build()?))?;
        return Ok(Transformed::yes(Arc::new(swapped)));
    }
    Ok(Transformed::no(node))
}

#[derive(Debug)]
struct PhysicalCorrection {
    rule: Rule,
    correction: Correction,
}

impl PhysicalOptimizerRule for PhysicalCorrection {
    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        (self.correction)(plan, &|plan| self.rule.optimize(plan, config))
    }

    fn name(&self) -> &str {
        self.rule.name()
    }

    fn schema_check(&self) -> bool {
        self.rule.schema_check()
    }
}
