//! Limits on the size of computed values, so that one statement cannot exhaust a node's memory.

use arrow::array::Array;
use datafusion_common::{DataFusionError, Result};
use tidegate_change::{Code, Error};

use super::Value;

/// Longest string or binary value that a function may assemble, bytes.
const VALUE_BYTES_MAX: usize = 64 << 20;
/// Most elements of an array that a function may assemble.
const ELEMENTS_MAX: usize = 2_000_000;
/// By how much a function's result for a batch of rows may exceed its largest argument, bytes.
const GROWTH_BYTES_MAX: usize = 128 << 20;
/// Largest total of a function's arguments, and largest result, for a batch of rows, bytes.
const BATCH_BYTES_MAX: usize = 1 << 30;

fn too_large(message: String) -> DataFusionError {
    let error = Error::new(Code::ResourceExhausted, message).with_hint("compute smaller values");
    DataFusionError::External(Box::new(error))
}

pub(crate) fn check_bytes(bytes: usize) -> Result<()> {
    if bytes > VALUE_BYTES_MAX {
        let limit = VALUE_BYTES_MAX >> 20;
        return Err(too_large(format!(
            "a computed value is larger than {limit} MiB"
        )));
    }
    Ok(())
}

pub(crate) fn check_elements(count: usize) -> Result<()> {
    if count > ELEMENTS_MAX {
        return Err(too_large(format!(
            "a computed array has more than {ELEMENTS_MAX} elements"
        )));
    }
    Ok(())
}

/// The bytes that one function call may produce for a batch of rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget(usize);

impl Budget {
    /// The budget for arguments of these sizes.
    pub(crate) fn new(arguments: &[usize], rows: usize) -> Result<Self> {
        let total: usize = arguments.iter().sum();
        check_bytes(total / rows.max(1) / 4)?;
        Self(BATCH_BYTES_MAX).check(total)?;
        let largest = arguments.iter().max().copied().unwrap_or(0);
        Ok(Self((largest + GROWTH_BYTES_MAX).min(BATCH_BYTES_MAX)))
    }

    pub(crate) fn check(self, bytes: usize) -> Result<()> {
        if bytes > self.0 {
            let limit = self.0 >> 20;
            return Err(too_large(format!(
                "the values computed for one batch of rows are larger than {limit} MiB"
            )));
        }
        Ok(())
    }
}

pub(crate) fn of_array(array: &dyn Array) -> usize {
    let size = array.to_data().get_slice_memory_size();
    size.unwrap_or_else(|_| array.get_array_memory_size())
}

/// The approximate size in an Arrow array.
pub(crate) fn of_value(value: &Value) -> usize {
    8 + match value {
        Value::List(items) | Value::Struct(items) => items.iter().map(of_value).sum(),
        Value::Map(entries) => entries
            .iter()
            .map(|(key, value)| of_value(key) + of_value(value))
            .sum(),
        other => other.bytes().len(),
    }
}
