//! DataFusion's physical planner takes the first columns above an aggregate to be unique, even after a projection has
//! put others there. It then skips the sort that breaks their ties:
//!
//! ```sql
//! SELECT rank() OVER (ORDER BY n, k DESC) FROM (SELECT count(*) AS n, k FROM t GROUP BY k ORDER BY n LIMIT 100)
//! ```

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, Projection, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Volatility,
};
use datafusion::physical_plan::ExecutionPlan;

/// Hides what is known about those columns from an operator of an optimized plan.
pub(super) fn hide_false_orderings(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if breaks_ties_of_groups(&node)? {
        node.map_children(hide_columns)
    } else {
        Ok(Transformed::no(node))
    }
}

/// Plans again with hidden columns if DataFusion rejects its own plan.
///
/// It shortens a sort by what it knows about one branch of a union, and then misses the order above the union:
///
/// ```sql
/// SELECT * FROM (SELECT g AS a, g AS b, n FROM t UNION ALL SELECT n, g, 1 FROM t) ORDER BY abs(n), a, b
/// ```
pub(crate) async fn physical_plan(
    state: &SessionState,
    plan: &LogicalPlan,
) -> Result<Arc<dyn ExecutionPlan>> {
    let planner = state.query_planner();
    match planner.create_physical_plan(plan, state).await {
        Err(DataFusionError::Context(rule, _)) if rule.contains("SanityCheckPlan") => {}
        planned => return planned,
    }

    let hidden = plan
        .clone()
        .transform_up_with_subqueries(|node| match node {
            LogicalPlan::Sort(_) | LogicalPlan::Window(_) | LogicalPlan::Aggregate(_) => {
                node.map_children(hide_columns)
            }
            other => Ok(Transformed::no(other)),
        });
    planner.create_physical_plan(&hidden?.data, state).await
}

/// Whether an operator sorts by several keys, and its input has groups that are already sorted.
fn breaks_ties_of_groups(node: &LogicalPlan) -> Result<bool> {
    let has_several_keys = |term: &Expr| {
        Ok(
            matches!(term, Expr::WindowFunction(call) if call.params.partition_by.len() + call.params.order_by.len() > 1),
        )
    };
    let input = match node {
        LogicalPlan::Sort(sort) if sort.expr.len() > 1 => &sort.input,
        // The functions of one window operator have the same keys.
        LogicalPlan::Window(window) => match window.window_expr.first() {
            Some(call) if call.exists(has_several_keys)? => &window.input,
            _ => return Ok(false),
        },
        _ => return Ok(false),
    };
    // Joins and unions forget which columns are unique.
    let mut below = std::iter::successors(Some(input.as_ref()), |node| match node.inputs()[..] {
        [input] => Some(input),
        _ => None,
    });
    Ok(below
        .clone()
        .any(|node| matches!(node, LogicalPlan::Aggregate(_)))
        && below.any(|node| matches!(node, LogicalPlan::Sort(_) | LogicalPlan::Window(_))))
}

fn hide_columns(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let opaque = ScalarUDF::new_from_impl(Opaque(Signature::any(1, Volatility::Volatile)));
    let schema = Arc::clone(node.schema());
    let columns = schema.columns().into_iter().map(|column| {
        let value = Expr::Column(column.clone());
        opaque
            .call(vec![value])
            .alias_qualified(column.relation, column.name)
    });
    let projection = Projection::try_new_with_schema(columns.collect(), Arc::new(node), schema)?;
    Ok(Transformed::yes(LogicalPlan::Projection(projection)))
}

/// Returns its argument. It is declared volatile, so the planner assumes nothing about its result.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Opaque(Signature);

impl ScalarUDFImpl for Opaque {
    fn name(&self) -> &str {
        "opaque"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs) -> Result<FieldRef> {
        Ok(Arc::clone(&call.arg_fields[0]))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(call.args[0].clone())
    }
}
