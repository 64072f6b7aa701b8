//! DataFusion compares maps entry by entry, so it puts equal maps into different groups:
//!
//! ```sql
//! SELECT count(*) FROM VALUES (map(1, 1, 2, 2)), (map(2, 2, 1, 1)) t (m) GROUP BY m
//! ```

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Aggregate, Distinct, Expr, ExprSchemable, LogicalPlan, Projection};
use datafusion::optimizer::AnalyzerRule;
use tidegate_expression::spark::{has_map, with_sorted_maps};

use super::any_node;

/// Sorts the entries of the maps in the keys of `GROUP BY` and `DISTINCT`.
#[derive(Debug)]
pub(crate) struct SortedMapGroups;

impl AnalyzerRule for SortedMapGroups {
    fn name(&self) -> &str {
        "sorted_map_groups"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        if !any_node(&plan, may_group_maps)? {
            return Ok(plan);
        }
        Ok(plan.transform_up_with_subqueries(sort_keys)?.data)
    }
}

fn may_group_maps(node: &LogicalPlan) -> bool {
    let mut fields = node.schema().fields().iter();
    matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(_))
        && fields.any(|field| has_map(field.data_type()))
}

fn sort_keys(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let sorted = match &node {
        _ if !may_group_maps(&node) => return Ok(Transformed::no(node)),
        LogicalPlan::Aggregate(aggregate) => {
            let keys = all_sorted(aggregate.group_expr.clone(), aggregate.input.schema())?;
            let input = Arc::clone(&aggregate.input);
            LogicalPlan::Aggregate(Aggregate::try_new(
                input,
                keys,
                aggregate.aggr_expr.clone(),
            )?)
        }
        LogicalPlan::Distinct(Distinct::All(input)) => {
            let columns = input.schema().columns().into_iter().map(Expr::Column);
            let keys = all_sorted(columns.collect(), input.schema())?;
            let keys = LogicalPlan::Projection(Projection::try_new(keys, Arc::clone(input))?);
            LogicalPlan::Distinct(Distinct::All(Arc::new(keys)))
        }
        _ => return Ok(Transformed::no(node)),
    };
    Ok(Transformed::yes(sorted))
}

fn all_sorted(keys: Vec<Expr>, schema: &DFSchema) -> Result<Vec<Expr>> {
    let keys = keys.into_iter();
    keys.map(|key| Ok(sorted(key, schema)?.data)).collect()
}

fn sorted(key: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    if matches!(key, Expr::GroupingSet(_)) {
        return key.map_children(|member| sorted(member, schema));
    }
    let data_type = key.get_type(schema)?;
    if !has_map(&data_type) {
        return Ok(Transformed::no(key));
    }
    let name = NamePreserver::new_for_projection().save(&key);
    let key = with_sorted_maps(key.unalias(), data_type);
    Ok(Transformed::yes(name.restore(key)))
}
