//! `monotonically_increasing_id()`

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use arrow::array::Int64Array;
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

pub(crate) const INCREASING_ID: &str = "monotonically_increasing_id";

/// One call in one statement. Each batch of rows takes the next numbers, so they are unique, and rise within a partition.
#[derive(Debug)]
struct IncreasingId {
    signature: Signature,
    next: AtomicI64,
}

/// A new call, which counts from zero.
pub(crate) fn increasing_id() -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::new_from_impl(IncreasingId {
        signature: Signature::nullary(Volatility::Volatile),
        next: AtomicI64::new(0),
    }))
}

impl PartialEq for IncreasingId {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for IncreasingId {}

impl Hash for IncreasingId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        INCREASING_ID.hash(state);
    }
}

impl ScalarUDFImpl for IncreasingId {
    fn name(&self) -> &str {
        INCREASING_ID
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Int64)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let rows = i64::try_from(call.number_rows).unwrap_or(i64::MAX);
        let first = self.next.fetch_add(rows, Ordering::Relaxed);
        let ids = Int64Array::from_iter_values(first..first + rows);
        Ok(ColumnarValue::Array(Arc::new(ids)))
    }
}
