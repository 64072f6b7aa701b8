//! The functions with a lambda that DataFusion lacks, and that cannot be written in terms of its own.

mod fold;
mod sort;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion_expr::{HigherOrderSignature, HigherOrderUDF, Volatility};

pub(super) use sort::NAME as SORT_BY;

/// The higher-order function that a planner's catalog must return for this name, if any.
#[must_use]
pub fn higher_order(name: &str) -> Option<Arc<HigherOrderUDF>> {
    let signature = |count| HigherOrderSignature::any(count, Volatility::Immutable);
    Some(Arc::new(match name {
        fold::NAME => HigherOrderUDF::new_from_impl(fold::Fold(signature(3))),
        sort::NAME => HigherOrderUDF::new_from_impl(sort::Sort(signature(2))),
        _ => return None,
    }))
}

fn nullable(data_type: &DataType) -> FieldRef {
    Arc::new(Field::new("", data_type.clone(), true))
}
