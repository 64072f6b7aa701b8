//! DataFusion compares floats by their bits. A NaN with a sign, which arithmetic gives on x86, is then less than every
//! number and differs from other NaNs, and sorts and windows separate the two zeros:
//!
//! ```sql
//! SELECT x > 1, count(*) OVER (PARTITION BY x * 0) FROM VALUES (-1D), (1D), (-double('NaN')) t (x)
//! ```
//!
//! In Spark, all NaNs are equal and greater than every number, and the zeros are equal.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, FieldRef, Float32Type, Float64Type};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlan, Operator, ReturnFieldArgs, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

/// Gives equal floats equal bits wherever an optimized plan compares them. Earlier, it would hide filters from scans.
pub(super) fn compare_by_value(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let inputs = node.inputs();
    if inputs.is_empty() {
        return Ok(Transformed::no(node));
    }
    let schema = merge_schema(&inputs);

    // The expressions of these operators start with their keys.
    let mut keys = match &node {
        LogicalPlan::Sort(sort) => sort.expr.len(),
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.len(),
        LogicalPlan::Join(join) => 2 * join.on.len(),
        _ => 0,
    };
    let names = NamePreserver::new(&node);
    node.map_expressions(|value| {
        let name = names.save(&value);
        let mut value = value.transform_up(|term| with_canonical_operands(term, &schema))?;
        if keys > 0 {
            keys -= 1;
            value = value.transform_data(|key| Ok(canonical(key, &schema)))?;
        }
        Ok(value.update_data(|value| name.restore(value)))
    })
}

fn with_canonical_operands(term: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let compares = match &term {
        Expr::BinaryExpr(test) => is_comparison(test.op),
        Expr::InList(_) | Expr::Between(_) => true,
        Expr::AggregateFunction(call) => {
            call.params.distinct || ["min", "max"].contains(&call.func.name())
        }
        Expr::WindowFunction(_) => return Ok(with_canonical_keys(term, schema)),
        _ => false,
    };
    if !compares {
        return Ok(Transformed::no(term));
    }
    term.map_children(|operand| Ok(canonical(operand, schema)))
}

fn with_canonical_keys(mut window: Expr, schema: &DFSchema) -> Transformed<Expr> {
    let mut is_changed = false;
    if let Expr::WindowFunction(call) = &mut window {
        let order = call.params.order_by.iter_mut().map(|key| &mut key.expr);
        for key in call.params.partition_by.iter_mut().chain(order) {
            let replaced = canonical(std::mem::take(key), schema);
            is_changed |= replaced.transformed;
            *key = replaced.data;
        }
    }
    Transformed::new_transformed(window, is_changed)
}

fn is_comparison(operator: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(
        operator,
        Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom
    )
}

fn canonical(value: Expr, schema: &DFSchema) -> Transformed<Expr> {
    let is_plain = match &value {
        Expr::Literal(ScalarValue::Float32(number), _) => !number.is_some_and(f32::is_nan),
        Expr::Literal(ScalarValue::Float64(number), _) => !number.is_some_and(f64::is_nan),
        other => !matches!(
            other.get_type(schema),
            Ok(DataType::Float32 | DataType::Float64)
        ),
    };
    if is_plain {
        return Transformed::no(value);
    }
    let function = ScalarUDF::new_from_impl(Canonical(Signature::any(1, Volatility::Immutable)));
    Transformed::yes(function.call(vec![value]))
}

/// Replaces every NaN with the same one, and -0.0 with 0.0.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Canonical(Signature);

impl ScalarUDFImpl for Canonical {
    fn name(&self) -> &str {
        "canonical"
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
        let values = call.args[0].to_array(call.number_rows)?;
        let values: ArrayRef = if let Some(floats) = values.as_primitive_opt::<Float32Type>() {
            Arc::new(
                floats.unary::<_, Float32Type>(|x| if x.is_nan() { f32::NAN } else { x + 0.0 }),
            )
        } else {
            let doubles = values.as_primitive::<Float64Type>();
            Arc::new(
                doubles.unary::<_, Float64Type>(|x| if x.is_nan() { f64::NAN } else { x + 0.0 }),
            )
        };
        Ok(ColumnarValue::Array(values))
    }
}
