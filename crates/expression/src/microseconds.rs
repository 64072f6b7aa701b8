//! Evaluates timestamps in microseconds, as Delta stores them.
//!
//! DataFusion casts to nanoseconds, which cannot represent sentinels such as 9999-12-31.

use arrow::datatypes::{DataType, TimeUnit};
use datafusion_common::Result;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::{Cast, Expr};

/// Replaces casts to nanosecond timestamps. A changed expression must be coerced again.
pub(crate) fn narrow_casts(expression: Expr) -> Result<Transformed<Expr>> {
    expression.transform_up(|node| {
        if let Expr::Cast(cast) = &node
            && let DataType::Timestamp(TimeUnit::Nanosecond, zone) = cast.field.data_type()
        {
            let target = DataType::Timestamp(TimeUnit::Microsecond, zone.clone());
            return Ok(Transformed::yes(Expr::Cast(Cast::new(
                cast.expr.clone(),
                target,
            ))));
        }
        Ok(Transformed::no(node))
    })
}
