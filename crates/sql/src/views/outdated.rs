//! Finds the views whose rows an earlier release may have computed wrongly.
//!
//! A correction of the planner changes the plans that had the fault, and with them the digest that a refresh records.
//! Such a view is not current until it is recomputed, even if it has read all changes of its inputs.

use std::sync::Arc;

use datafusion::common::Result as PlanResult;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan};
use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_engine::Reader;
use tidegate_engine::access::Caller;
use tidegate_engine::lineage::Lineage;
use tidegate_query::QueryMemory;

use super::operations::MaterializedViews;
use super::query::ViewQuery;
use crate::context::Engine;
use crate::corrections::{any_node, has_changed_results, has_total, may_group_maps};
use crate::error::from_datafusion;
use crate::execution::spawn;
use crate::plan::comparisons::ignores_padding;
use crate::plan::session_state;
use crate::subqueries::{is_shared_cte, is_subquery};

/// Whether this release plans a view differently from the refresh that recorded this lineage. It reads no rows.
pub fn has_outdated_plan(
    reader: Reader,
    view: String,
    recorded: Lineage,
) -> BoxFuture<'static, Result<bool>> {
    spawn(compare_plans(reader, view, recorded).boxed())
}

async fn compare_plans(reader: Reader, view: String, recorded: Lineage) -> Result<bool> {
    let Some(last) = &recorded.refresh else {
        return Ok(false);
    };
    let engine = Engine {
        host: Arc::new(reader),
        state: Arc::new(session_state(QueryMemory::default(), None)?),
        views: &MaterializedViews,
    };
    let view = ViewQuery::open(&engine.context(Caller::unrestricted()), &view).await?;
    let mut planned = view.plan(&recorded.inputs).await?;

    // The text of such a plan has the time of its refresh, so the digests always differ.
    if recorded.has_other_inputs {
        return has_corrections_after(last.planner, &planned.query).map_err(from_datafusion);
    }
    planned.keep_view_origins(last);
    Ok(view.record(&planned.strategy.plan, &planned)?.plan != last.plan)
}

/// Whether a plan has a form that was corrected after this revision of the planner.
fn has_corrections_after(revision: u32, plan: &LogicalPlan) -> PlanResult<bool> {
    if revision < REVISION_OF_0_7 && (has_corrected_form(plan)? || ignores_padding(plan)?) {
        return Ok(true);
    }
    Ok(has_changed_results(plan)? || any_node(plan, has_changed_plan)?)
}

/// Whether an operator has `min_by` or `max_by` over a window, or `IN (subquery)` in a join's condition.
fn has_changed_plan(node: &LogicalPlan) -> bool {
    let is_changed = |term: &Expr| {
        Ok(match term {
            Expr::WindowFunction(call) => matches!(call.fun.name(), "last_min" | "last_max"),
            Expr::InSubquery(_) => matches!(node, LogicalPlan::Join(_)),
            _ => false,
        })
    };
    let values = node.expressions();
    values
        .iter()
        .any(|value| matches!(value.exists(is_changed), Ok(true)))
}

/// The revision of the planner in release 0.7.0.
const REVISION_OF_0_7: u32 = 2;

/// The aggregate functions whose results have been corrected.
const CORRECTED_FUNCTIONS: [&str; 2] = ["regr_r2", "__joined_bytes"];

/// Whether a plan has one of the forms whose results release 0.7.0 corrected. Not every such plan was wrong.
fn has_corrected_form(plan: &LogicalPlan) -> PlanResult<bool> {
    let is_total =
        |node: &LogicalPlan| matches!(node, LogicalPlan::Aggregate(total) if has_total(total));
    let mut has_form = false;
    let mut lists = 0;
    plan.apply_with_subqueries(|node| {
        has_form |= match node {
            LogicalPlan::Window(_) | LogicalPlan::Limit(_) => true,
            LogicalPlan::Filter(_) | LogicalPlan::Join(_) => any_node(node, is_total)?,
            _ => is_subquery(node) || is_shared_cte(node) || may_group_maps(node),
        };
        node.apply_expressions(|value| {
            value.apply(|term| {
                lists += usize::from(matches!(term, Expr::InList(_)));
                has_form |= match term {
                    Expr::AggregateFunction(call) => {
                        CORRECTED_FUNCTIONS.contains(&call.func.name())
                    }
                    Expr::ScalarFunction(call) => CORRECTED_FUNCTIONS.contains(&call.name()),
                    Expr::Column(column) => column.name.eq_ignore_ascii_case("all"),
                    _ => false,
                };
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    Ok(has_form || lists > 1)
}
