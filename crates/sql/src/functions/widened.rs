//! Spark's common type for functions that choose one of their arguments, as in `coalesce(updated_at, '1900-01-01')`.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::expr_rewriter::FunctionRewrite;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, cast,
};

/// The function with Spark's argument types, where they differ.
pub(crate) fn widened(function: Arc<ScalarUDF>) -> Arc<ScalarUDF> {
    match function.name() {
        "coalesce" | "greatest" | "least" => Arc::new(ScalarUDF::new_from_impl(Widened(function))),
        _ => function,
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Widened(Arc<ScalarUDF>);

impl ScalarUDFImpl for Widened {
    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        let timestamp = arguments
            .iter()
            .find(|own| matches!(own, DataType::Timestamp(..)));
        let temporal = timestamp.or_else(|| arguments.iter().find(|own| **own == DataType::Date32));
        let widen = |own: &DataType| match (own, temporal) {
            (DataType::Utf8 | DataType::Date32, Some(temporal)) => temporal.clone(),
            (DataType::Decimal128(..), _) if arguments.iter().any(DataType::is_floating) => {
                DataType::Float64
            }
            _ => own.clone(),
        };
        self.0
            .coerce_types(&arguments.iter().map(widen).collect::<Vec<_>>())
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn return_field_from_args(&self, arguments: ReturnFieldArgs) -> Result<FieldRef> {
        self.0.return_field_from_args(arguments)
    }

    fn short_circuits(&self) -> bool {
        self.0.short_circuits()
    }

    fn simplify(
        &self,
        arguments: Vec<Expr>,
        context: &SimplifyContext,
    ) -> Result<ExprSimplifyResult> {
        self.0.simplify(arguments, context)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.0.invoke_with_args(call)
    }
}

/// Makes `CASE` and `IN` over a float and a decimal, such as the literal `0.0`, use `DOUBLE`. DataFusion would round
/// the float to a decimal.
#[derive(Debug)]
pub(crate) struct FloatsWin;

impl FunctionRewrite for FloatsWin {
    fn name(&self) -> &str {
        "floats_win"
    }

    fn rewrite(
        &self,
        mut expression: Expr,
        schema: &DFSchema,
        _: &ConfigOptions,
    ) -> Result<Transformed<Expr>> {
        let mut values: Vec<&mut Expr> = Vec::new();
        match &mut expression {
            Expr::Case(case) => {
                values.extend(case.when_then_expr.iter_mut().map(|(_, then)| &mut **then));
                values.extend(case.else_expr.as_deref_mut());
            }
            Expr::InList(test) => {
                values.push(&mut *test.expr);
                values.extend(test.list.iter_mut());
            }
            _ => {}
        }
        let has_float = values
            .iter()
            .any(|value| value.get_type(schema).is_ok_and(|own| own.is_floating()));
        let mut is_changed = false;
        for value in values {
            if has_float && matches!(value.get_type(schema), Ok(DataType::Decimal128(..))) {
                *value = cast(std::mem::take(value), DataType::Float64);
                is_changed = true;
            }
        }
        Ok(Transformed::new_transformed(expression, is_changed))
    }
}
