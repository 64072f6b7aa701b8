//! A scalar subquery without rows is NULL, but DataFusion gives it the nullability of its column. It would then drop
//! the default of `coalesce((SELECT count(*) … GROUP BY …), 0)`.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::utils::take_function_args;
use datafusion::common::{DFSchema, Result};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::expr_rewriter::FunctionRewrite;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility,
};

#[derive(Debug)]
pub(crate) struct NullableSubqueries;

impl FunctionRewrite for NullableSubqueries {
    fn name(&self) -> &str {
        "nullable_subqueries"
    }

    fn rewrite(
        &self,
        term: Expr,
        schema: &DFSchema,
        _: &ConfigOptions,
    ) -> Result<Transformed<Expr>> {
        let may_be_empty = matches!(&term, Expr::ScalarSubquery(rows) if !is_total(&rows.subquery));
        if !may_be_empty || term.nullable(schema)? {
            return Ok(Transformed::no(term));
        }
        let nullable = ScalarUDF::new_from_impl(Nullable(Signature::any(1, Volatility::Immutable)));
        Ok(Transformed::yes(nullable.call(vec![term])))
    }
}

/// Whether a plan is an aggregate without `GROUP BY`, which always has a row.
pub(super) fn is_total(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(node) => is_total(&node.input),
        LogicalPlan::Aggregate(node) => node.group_expr.is_empty(),
        _ => false,
    }
}

/// Returns its argument. A function's result is nullable by default.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Nullable(Signature);

impl ScalarUDFImpl for Nullable {
    fn name(&self) -> &str {
        "nullable"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        take_function_args(self.name(), arguments).map(|[data_type]| data_type.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        take_function_args(self.name(), call.args).map(|[value]| value)
    }
}
