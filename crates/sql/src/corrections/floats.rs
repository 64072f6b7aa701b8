//! DataFusion compares floats by their bits. A NaN with a sign, which arithmetic gives on x86, is then less than every
//! number and differs from other NaNs, and sorts and windows separate the two zeros:
//!
//! ```sql
//! SELECT x > 1, count(*) OVER (PARTITION BY x * 0) FROM VALUES (-1D), (1D), (-double('NaN')) t (x)
//! ```
//!
//! In Spark, all NaNs are equal and greater than every number, and the zeros are equal, also in nested values.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, make_array};
use arrow::datatypes::{DataType, FieldRef, Float32Type, Float64Type};
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlan, Operator, ReturnFieldArgs, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use tidegate_change::types::contains;

/// The aggregate and window functions that compare their arguments even without `DISTINCT`.
const COMPARING_FUNCTIONS: [&str; 3] = ["min", "max", "approx_distinct"];

/// Gives equal floats equal bits wherever an optimized plan compares them. Earlier, it would hide filters from scans.
pub(super) fn compare_by_value(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let inputs = node.inputs();
    if inputs.is_empty() {
        return Ok(Transformed::no(node));
    }
    let schema = merge_schema(&inputs);

    let names = NamePreserver::new(&node);
    let correct = |value: Expr, is_key: bool| {
        let name = names.save(&value);
        let mut value = value.transform_up(|term| with_canonical_operands(term, &schema))?;
        if is_key {
            value = value.transform_data(|key| canonical(key, &schema))?;
        }
        Ok(value.update_data(|value| name.restore(value)))
    };
    let mut keys = 0..key_count(&node);
    node.map_expressions(|value| {
        let is_key = keys.next().is_some();
        match value {
            Expr::GroupingSet(_) => value.map_children(|member| correct(member, true)),
            other => correct(other, is_key),
        }
    })
}

/// Corrects the comparisons of constants, which the optimizer evaluates by itself.
pub(super) fn compare_constants(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let search = node.apply_expressions(|value| Ok(stop_if(value.exists(compares_constants)?)))?;
    if search != TreeNodeRecursion::Stop {
        return Ok(Transformed::no(node));
    }

    let names = NamePreserver::new(&node);
    let correct = |value: Expr| {
        let name = names.save(&value);
        let value = value.transform_up(|term| {
            if !compares_constants(&term)? {
                return Ok(Transformed::no(term));
            }
            with_canonical_operands(term, &DFSchema::empty())
        })?;
        Ok(value.update_data(|value| name.restore(value)))
    };
    node.map_expressions(|value| match value {
        Expr::GroupingSet(_) => value.map_children(&correct),
        other => correct(other),
    })
}

fn compares_constants(term: &Expr) -> Result<bool> {
    let first = match term {
        Expr::BinaryExpr(test) if is_comparison(test.op) => &test.left,
        Expr::InList(test) => &test.expr,
        Expr::Between(test) => &test.expr,
        Expr::Case(case) if let Some(operand) = &case.expr => operand,
        _ => return Ok(false),
    };
    if term.any_column_refs() || !has_floats(first, &DFSchema::empty()) {
        return Ok(false);
    }
    let varies = term.exists(|part| {
        Ok(matches!(
            part,
            Expr::ScalarSubquery(_)
                | Expr::OuterReferenceColumn(..)
                | Expr::LambdaVariable(_)
                | Expr::AggregateFunction(_)
                | Expr::WindowFunction(_)
        ))
    })?;
    Ok(!varies && !term.is_volatile())
}

fn stop_if(is_found: bool) -> TreeNodeRecursion {
    if is_found {
        TreeNodeRecursion::Stop
    } else {
        TreeNodeRecursion::Continue
    }
}

/// The expressions of these operators start with their keys.
fn key_count(node: &LogicalPlan) -> usize {
    match node {
        LogicalPlan::Sort(sort) => sort.expr.len(),
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.len(),
        LogicalPlan::Join(join) => 2 * join.on.len(),
        _ => 0,
    }
}

fn with_canonical_operands(mut term: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let mut is_changed = false;
    for operand in compared_operands(&mut term) {
        let replaced = canonical(std::mem::take(operand), schema)?;
        is_changed |= replaced.transformed;
        *operand = replaced.data;
    }
    Ok(Transformed::new_transformed(term, is_changed))
}

/// The operands that a term compares, sorts or groups.
fn compared_operands(term: &mut Expr) -> Vec<&mut Expr> {
    let mut operands: Vec<&mut Expr> = Vec::new();
    match term {
        Expr::BinaryExpr(test) if is_comparison(test.op) => {
            operands.extend([&mut *test.left, &mut *test.right]);
        }
        Expr::InList(test) => operands.extend(test.list.iter_mut().chain([&mut *test.expr])),
        Expr::Between(test) => operands.extend([&mut *test.expr, &mut *test.low, &mut *test.high]),
        Expr::Case(case) if case.expr.is_some() => {
            operands.extend(case.expr.as_deref_mut());
            operands.extend(case.when_then_expr.iter_mut().map(|(key, _)| &mut **key));
        }
        Expr::AggregateFunction(call) => {
            if compares_arguments(call.func.name(), call.params.distinct) {
                operands.extend(&mut call.params.args);
            }
            operands.extend(call.params.order_by.iter_mut().map(|key| &mut key.expr));
        }
        Expr::WindowFunction(call) => {
            if compares_arguments(call.fun.name(), call.params.distinct) {
                operands.extend(&mut call.params.args);
            }
            operands.extend(&mut call.params.partition_by);
            operands.extend(call.params.order_by.iter_mut().map(|key| &mut key.expr));
        }
        _ => {}
    }
    operands
}

fn compares_arguments(function: &str, is_distinct: bool) -> bool {
    is_distinct || COMPARING_FUNCTIONS.contains(&function)
}

fn is_comparison(operator: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(
        operator,
        Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom
    )
}

fn has_floats(value: &Expr, schema: &DFSchema) -> bool {
    let data_type = value.get_type(schema);
    data_type.is_ok_and(|found| contains(&found, &DataType::is_floating))
}

fn canonical(value: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    Ok(match &value {
        _ if !has_floats(&value, schema) => Transformed::no(value),
        Expr::ScalarFunction(call) if call.func.inner().downcast_ref::<Canonical>().is_some() => {
            Transformed::no(value)
        }
        Expr::Literal(constant, metadata) => {
            let plain = ScalarValue::try_from_array(&canonical_values(constant.to_array()?)?, 0)?;
            let is_changed = plain != *constant;
            Transformed::new_transformed(Expr::Literal(plain, metadata.clone()), is_changed)
        }
        _ => {
            let function = Canonical(Signature::any(1, Volatility::Immutable));
            Transformed::yes(ScalarUDF::new_from_impl(function).call(vec![value]))
        }
    })
}

fn canonical_values(values: ArrayRef) -> Result<ArrayRef> {
    Ok(match values.data_type() {
        DataType::Float32 => {
            let floats = values.as_primitive::<Float32Type>();
            Arc::new(
                floats.unary::<_, Float32Type>(|x| if x.is_nan() { f32::NAN } else { x + 0.0 }),
            )
        }
        DataType::Float64 => {
            let doubles = values.as_primitive::<Float64Type>();
            Arc::new(
                doubles.unary::<_, Float64Type>(|x| if x.is_nan() { f64::NAN } else { x + 0.0 }),
            )
        }
        nested if nested.is_nested() => {
            let data = values.to_data();
            let children = data.child_data().iter().cloned().map(make_array);
            let children = children.map(|child| Ok(canonical_values(child)?.to_data()));
            let children = children.collect::<Result<Vec<_>>>()?;
            make_array(data.into_builder().child_data(children).build()?)
        }
        _ => values,
    })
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
        canonical_values(call.args[0].to_array(call.number_rows)?).map(ColumnarValue::Array)
    }
}
