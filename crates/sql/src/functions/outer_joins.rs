//! DataFusion takes a column that is constant on one side of an outer join to be constant after it, although the
//! join adds NULLs. It would then skip sorting by that column.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{
    ColumnarValue, Expr, JoinType, LogicalPlan, Projection, ReturnFieldArgs, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, TypeSignature, Volatility,
};

/// Hides what is known about the padded columns of each outer join, in an optimized plan that depends on order.
pub(crate) fn hide_padded_constants(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut uses_order = false;
    plan.apply_with_subqueries(|node| {
        uses_order |= matches!(
            node,
            LogicalPlan::Sort(_) | LogicalPlan::Window(_) | LogicalPlan::Aggregate(_)
        );
        Ok(TreeNodeRecursion::Continue)
    })?;
    if uses_order {
        Ok(plan.transform_up_with_subqueries(hide)?.data)
    } else {
        Ok(plan)
    }
}

fn hide(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Join(join) = &node else {
        return Ok(Transformed::no(node));
    };
    let left = join.left.schema().fields().len();
    let padded = match join.join_type {
        JoinType::Left => left..usize::MAX,
        JoinType::Right => 0..left,
        JoinType::Full => 0..usize::MAX,
        _ => return Ok(Transformed::no(node)),
    };
    let arities = vec![TypeSignature::Nullary, TypeSignature::Any(2)];
    let opaque = ScalarUDF::new_from_impl(Opaque(Signature::one_of(arities, Volatility::Volatile)));
    let schema = Arc::clone(node.schema());
    let columns = schema
        .columns()
        .into_iter()
        .enumerate()
        .map(|(index, column)| {
            let value = Expr::Column(column.clone());
            if !padded.contains(&index) {
                return value;
            }
            // A function of only constants would count as constant, so it gets an argument without any.
            opaque
                .call(vec![value, opaque.call(Vec::new())])
                .alias_qualified(column.relation, column.name)
        });
    let projection = Projection::try_new_with_schema(columns.collect(), Arc::new(node), schema)?;
    Ok(Transformed::yes(LogicalPlan::Projection(projection)))
}

/// Returns its first argument, or NULL.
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
        Ok(arguments.first().cloned().unwrap_or(DataType::Null))
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs) -> Result<FieldRef> {
        let null = || Arc::new(Field::new(self.name(), DataType::Null, true));
        Ok(call.arg_fields.first().map_or_else(null, Arc::clone))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(call
            .args
            .into_iter()
            .next()
            .unwrap_or(ColumnarValue::Scalar(ScalarValue::Null)))
    }
}
