//! Replaces the casts that give exact sums their width. Arrow's cast takes longer than the sum itself.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use tidegate_expression::spark::to_decimals;

pub(super) fn widen_quickly(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let schema = match &node {
        LogicalPlan::Aggregate(aggregate) => Arc::clone(aggregate.input.schema()),
        LogicalPlan::Window(window) => Arc::clone(window.input.schema()),
        // It holds the casts that several sums have in common.
        LogicalPlan::Projection(projection) => Arc::clone(projection.input.schema()),
        _ => return Ok(Transformed::no(node)),
    };
    let replace = |term: Expr| match term {
        Expr::Cast(cast)
            if (cast.expr.get_type(&schema))
                .is_ok_and(|from| widens(&from, cast.field.data_type())) =>
        {
            let function = DecimalWidening {
                to: cast.field.data_type().clone(),
                signature: Signature::any(1, Volatility::Immutable),
            };
            Ok(Transformed::yes(
                ScalarUDF::new_from_impl(function).call(vec![*cast.expr]),
            ))
        }
        other => Ok(Transformed::no(other)),
    };

    let names = NamePreserver::new(&node);
    node.map_expressions(|value| {
        if let Expr::GroupingSet(_) = value {
            return Ok(Transformed::no(value));
        }
        let name = names.save(&value);
        let value = value.transform_up(replace)?;
        Ok(value.update_data(|value| name.restore(value)))
    })
}

fn widens(from: &DataType, to: &DataType) -> bool {
    matches!(
        (from, to),
        (DataType::Int32 | DataType::Int64, DataType::Decimal128(..))
            | (DataType::Decimal128(..), DataType::Decimal256(..))
    )
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct DecimalWidening {
    to: DataType,
    signature: Signature,
}

impl ScalarUDFImpl for DecimalWidening {
    fn name(&self) -> &str {
        "widen"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.to.clone())
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs) -> Result<FieldRef> {
        let is_nullable = call.arg_fields[0].is_nullable();
        Ok(Arc::new(Field::new(
            self.name(),
            self.to.clone(),
            is_nullable,
        )))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let values = call.args[0].to_array(call.number_rows)?;
        Ok(ColumnarValue::Array(to_decimals(&values, &self.to)?))
    }
}
