//! `min_by` and `max_by` are planned as `first_value` in the order of their key, which takes the first of the rows with
//! an equal key:
//!
//! ```sql
//! SELECT min_by(d, v) FROM VALUES (1, 5), (2, 5) t (d, v)
//! ```
//!
//! Spark takes the last. Neither promises an order of rows, so the views of earlier releases stay as they are.

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::UInt64Array;
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use tidegate_expression::spark::EXTREME_BY;

/// Orders the rows with an equal key by their arrival, latest first.
pub(super) fn prefer_last_row(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !matches!(node, LogicalPlan::Aggregate(_)) {
        return Ok(Transformed::no(node));
    }

    let names = NamePreserver::new(&node);
    node.map_expressions(|value| {
        let name = names.save(&value);
        let value = value.transform_up(|term| match term {
            Expr::AggregateFunction(mut call)
                if !call.params.distinct
                    && call.func.aliases().iter().any(|alias| alias == EXTREME_BY) =>
            {
                let arrival = ScalarUDF::new_from_impl(ArrivalNumber {
                    signature: Signature::nullary(Volatility::Volatile),
                    next: AtomicU64::new(0),
                });
                call.params
                    .order_by
                    .push(arrival.call(Vec::new()).sort(false, false));
                Ok(Transformed::yes(Expr::AggregateFunction(call)))
            }
            other => Ok(Transformed::no(other)),
        })?;
        Ok(value.update_data(|value| name.restore(value)))
    })
}

/// Returns a greater number for each row than for all earlier ones.
#[derive(Debug)]
struct ArrivalNumber {
    signature: Signature,
    next: AtomicU64,
}

impl PartialEq for ArrivalNumber {
    fn eq(&self, other: &Self) -> bool {
        self.signature == other.signature
    }
}

impl Eq for ArrivalNumber {}

impl Hash for ArrivalNumber {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.signature.hash(state);
    }
}

impl ScalarUDFImpl for ArrivalNumber {
    fn name(&self) -> &str {
        "arrival_number"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::UInt64)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let rows = call.number_rows as u64;
        let first = self.next.fetch_add(rows, Ordering::Relaxed);
        let numbers = UInt64Array::from_iter_values(first..first + rows);
        Ok(ColumnarValue::Array(Arc::new(numbers)))
    }
}
