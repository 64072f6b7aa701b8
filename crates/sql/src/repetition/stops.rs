//! Lets the operators that multiply rows stop with their statement.
//!
//! DataFusion yields only when it reads a table. A join of 200,000 rows with as many compares 1.6 billion pairs for each
//! batch that it reads, and returns nothing if none matches. So its condition, input and output all check the statement.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{FieldRef, Schema};
use datafusion::common::Result;
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{
    HashJoinExec, NestedLoopJoinExec, NestedLoopJoinExecBuilder,
};
use datafusion::physical_plan::unnest::UnnestExec;
use datafusion::physical_plan::windows::BoundedWindowAggExec;
use datafusion::physical_plan::{PhysicalExpr, replace_children_if_necessary};

use super::budget::Budget;
use super::joins::Join;
use super::watch::{Plan, watch, whole};

/// An operator with its checks. `finish` may replace it by one of another kind.
pub(super) fn stoppable(
    mut node: Plan,
    budget: &Arc<Budget>,
    finish: impl FnOnce(Plan) -> Result<Plan>,
) -> Result<Plan> {
    if Join::of(&node).is_some() {
        let inputs = node.children().into_iter();
        let inputs = inputs
            .map(|input| checked_rows(Arc::clone(input), budget))
            .collect();
        node = with_checked_filter(replace_children_if_necessary(node, inputs)?, budget)?;
    } else if !node.is::<UnnestExec>() && !node.is::<BoundedWindowAggExec>() {
        return finish(node);
    }
    Ok(checked_rows(finish(node)?, budget))
}

fn checked_rows(node: Plan, budget: &Arc<Budget>) -> Plan {
    let budget = Arc::clone(budget);
    watch(node, move |_| {
        let budget = Arc::clone(&budget);
        move |batch| budget.check_running().map(|()| whole(batch))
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
