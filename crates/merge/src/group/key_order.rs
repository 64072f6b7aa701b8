//! Checks whether keys are already in the order of [`key_rows`].

use arrow::array::{Array, ArrayRef};
use arrow::buffer::BooleanBuffer;
use arrow::compute::kernels::cmp::{eq, gt};
use arrow::datatypes::DataType;
use arrow::error::ArrowError;

use super::order::key_rows;
use crate::{Error, Result};

/// Keys that are checked first, so that unsorted input costs almost nothing.
const FIRST_KEYS: usize = 32;

/// How keys follow each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOrder {
    /// Some key is less than the one before it.
    Unsorted,
    /// They ascend, and some repeat.
    Repeating,
    /// Each is greater than the one before it.
    Distinct,
}

impl KeyOrder {
    /// Compares every key with the next.
    ///
    /// # Errors
    /// `INTERNAL` for keys without an order.
    pub fn of(keys: &[ArrayRef]) -> Result<Self> {
        let count = keys.first().map_or(0, |column| column.len());
        if count < 2 {
            return Ok(Self::Distinct);
        }
        if count > FIRST_KEYS {
            let first: Vec<_> = keys.iter().map(|key| key.slice(0, FIRST_KEYS)).collect();
            if !Self::of(&first)?.is_sorted() {
                return Ok(Self::Unsorted);
            }
        }
        if !keys.iter().all(has_comparison_kernel) {
            return Self::by_rows(keys);
        }
        Self::by_columns(keys, count - 1)
            .map_err(|e| Error::internal("failed to compare keys").with_source(e))
    }

    /// Whether no key is less than the one before it.
    #[must_use]
    pub fn is_sorted(self) -> bool {
        self != Self::Unsorted
    }

    fn by_columns(keys: &[ArrayRef], pairs: usize) -> Result<Self, ArrowError> {
        let mut tied = BooleanBuffer::new_set(pairs);
        for column in keys {
            let earlier = column.slice(0, pairs);
            let later = column.slice(1, pairs);
            if (&tied & gt(&earlier, &later)?.values()).count_set_bits() > 0 {
                return Ok(Self::Unsorted);
            }
            tied = &tied & eq(&earlier, &later)?.values();
            if tied.count_set_bits() == 0 {
                return Ok(Self::Distinct);
            }
        }
        Ok(Self::Repeating)
    }

    fn by_rows(keys: &[ArrayRef]) -> Result<Self> {
        let rows = key_rows(keys)?;
        Ok(if rows.iter().is_sorted_by(|a, b| a < b) {
            Self::Distinct
        } else if rows.iter().is_sorted() {
            Self::Repeating
        } else {
            Self::Unsorted
        })
    }
}

fn has_comparison_kernel(column: &ArrayRef) -> bool {
    let data_type = column.data_type();
    column.null_count() == 0
        && (data_type.is_primitive() || matches!(data_type, DataType::Utf8 | DataType::Binary))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{BooleanArray, Float64Array, Int64Array, StringArray};

    use super::*;

    #[test]
    fn one_repeated_or_descending_key_is_found_at_any_position() {
        let order = |numbers: &[i64]| {
            let tens = Int64Array::from_iter_values(numbers.iter().map(|n| n / 10 - 5));
            let ones = StringArray::from_iter_values(numbers.iter().map(|n| (n % 10).to_string()));
            let mut keys: Vec<ArrayRef> = vec![Arc::new(tens), Arc::new(ones)];
            let by_columns = KeyOrder::of(&keys).unwrap();
            keys.push(Arc::new(BooleanArray::from(vec![true; numbers.len()])));
            assert_eq!(KeyOrder::of(&keys).unwrap(), by_columns);
            by_columns
        };
        let ascending: Vec<i64> = (0..130).collect();
        assert_eq!(order(&ascending), KeyOrder::Distinct);
        for position in 1..ascending.len() {
            let mut numbers = ascending.clone();
            numbers.swap(position - 1, position);
            assert_eq!(order(&numbers), KeyOrder::Unsorted);
            numbers[position] = numbers[position - 1];
            assert_eq!(order(&numbers), KeyOrder::Repeating);
        }
    }

    #[test]
    fn nan_is_the_greatest_key_and_equals_itself() {
        let order = |values: Vec<f64>| {
            let column: ArrayRef = Arc::new(Float64Array::from(values));
            KeyOrder::of(&[column]).unwrap()
        };
        assert_eq!(order(vec![f64::INFINITY, f64::NAN]), KeyOrder::Distinct);
        assert_eq!(order(vec![f64::NAN, f64::NAN]), KeyOrder::Repeating);
        assert_eq!(order(vec![f64::NAN, 1.0]), KeyOrder::Unsorted);
    }
}
