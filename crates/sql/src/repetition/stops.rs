//! Lets the operators that multiply rows, or call a slow function, stop with their statement.
//!
//! DataFusion yields only when it reads a table. A join of 200,000 rows with as many compares 1.6 billion pairs for each
//! batch that it reads, and returns nothing if none matches. So its condition, input and output all check the statement.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{FieldRef, Schema};
use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::ScalarFunctionExpr;
use datafusion::physical_plan::expressions::Literal;
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{
    HashJoinExec, NestedLoopJoinExec, NestedLoopJoinExecBuilder,
};
use datafusion::physical_plan::unnest::UnnestExec;
use datafusion::physical_plan::windows::BoundedWindowAggExec;
use datafusion::physical_plan::{PhysicalExpr, replace_children_if_necessary};

use super::budget::Budget;
use super::joins::Join;
use super::watch::{Plan, slices, watch};

/// The rows between two checks where each row may take milliseconds.
pub(super) const SLOW_ROWS: usize = 64;

/// An operator with its checks. `finish` may replace it by one of another kind.
pub(super) fn stoppable(
    mut node: Plan,
    budget: &Arc<Budget>,
    finish: impl FnOnce(Plan) -> Result<Plan>,
) -> Result<Plan> {
    if Join::of(&node).is_some() {
        node = with_checked_filter(with_checked_inputs(node, usize::MAX, budget)?, budget)?;
    } else if has_slow_call(&node)? {
        node = with_checked_inputs(node, SLOW_ROWS, budget)?;
    } else if !node.is::<UnnestExec>() && !node.is::<BoundedWindowAggExec>() {
        return finish(node);
    }
    Ok(checked_rows(finish(node)?, usize::MAX, budget))
}

fn has_slow_call(node: &Plan) -> Result<bool> {
    let mut is_found = false;
    node.apply_expressions(&mut |root| {
        is_found |= root.exists(|term| Ok(term.downcast_ref().is_some_and(is_slow)))?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_found)
}

/// Whether a function takes quadratic time, or compiles a pattern for each row.
fn is_slow(call: &ScalarFunctionExpr) -> bool {
    let varies = |pattern: &Arc<dyn PhysicalExpr>| !pattern.is::<Literal>();
    let takes_pattern = call.name().starts_with("regexp") || call.name() == "rlike";
    call.name() == "levenshtein" || (takes_pattern && call.args().get(1).is_some_and(varies))
}

fn with_checked_inputs(node: Plan, rows: usize, budget: &Arc<Budget>) -> Result<Plan> {
    let inputs = node.children().into_iter();
    let inputs = Vec::from_iter(inputs.map(|own| checked_rows(Arc::clone(own), rows, budget)));
    replace_children_if_necessary(node, inputs)
}

/// An operator's output in slices of at most so many rows, with a check before each.
fn checked_rows(node: Plan, rows: usize, budget: &Arc<Budget>) -> Plan {
    let budget = Arc::clone(budget);
    watch(node, move |_| {
        let budget = Arc::clone(&budget);
        move |batch| {
            budget.check_running()?;
            let budget = Arc::clone(&budget);
            let checked = slices(batch, rows).map(move |slice| budget.check_running().and(slice));
            Ok(Box::new(checked) as _)
        }
    })
}

fn with_checked_filter(node: Plan, budget: &Arc<Budget>) -> Result<Plan> {
    let checked = |filter: &JoinFilter| {
        let condition = Arc::new(CheckedCondition {
            inner: Arc::clone(filter.expression()),
            budget: Arc::clone(budget),
        });
        let columns = filter.column_indices().to_vec();
        Some(JoinFilter::new(
            condition,
            columns,
            Arc::clone(filter.schema()),
        ))
    };
    if let Some(join) = node.downcast_ref::<HashJoinExec>()
        && let Some(filter) = join.filter()
    {
        return join.builder().with_filter(checked(filter)).build_exec();
    }
    if let Some(join) = node.downcast_ref::<NestedLoopJoinExec>()
        && let Some(filter) = join.filter()
    {
        let join = NestedLoopJoinExecBuilder::from(join).with_filter(checked(filter));
        return Ok(Arc::new(join.build()?));
    }
    Ok(node)
}

/// A join's condition, which is evaluated for each batch of pairs.
#[derive(Debug)]
struct CheckedCondition {
    inner: Arc<dyn PhysicalExpr>,
    budget: Arc<Budget>,
}

impl PartialEq for CheckedCondition {
    fn eq(&self, other: &Self) -> bool {
        self.inner.eq(&other.inner)
    }
}

impl Eq for CheckedCondition {}

impl Hash for CheckedCondition {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.inner.hash(state);
    }
}

impl fmt::Display for CheckedCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

impl PhysicalExpr for CheckedCondition {
    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        self.budget.check_running()?;
        self.inner.evaluate(batch)
    }

    fn return_field(&self, input: &Schema) -> Result<FieldRef> {
        self.inner.return_field(input)
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.inner]
    }

    fn with_new_children(
        self: Arc<Self>,
        mut children: Vec<Arc<dyn PhysicalExpr>>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(Self {
            inner: children.pop().unwrap_or_else(|| Arc::clone(&self.inner)),
            budget: Arc::clone(&self.budget),
        }))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt_sql(f)
    }
}
