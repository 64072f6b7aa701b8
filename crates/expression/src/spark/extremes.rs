//! `min_by` and `max_by` over a window. Of the rows with an equal key, Spark takes the last.
//!
//! The function reads structs of a key and a value, and keeps a queue of those that can still become the result. For
//! example, after the keys 5, 3, 4, the queue of `min_by` has 3 and 4, because 4 wins when 3 leaves the frame. Every key
//! in the queue beats all later ones, so the result is at its front.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use datafusion_common::{Result, ScalarValue, internal_err};
use datafusion_expr::function::AccumulatorArgs;
use datafusion_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility};

use super::value::{Value, build, read, size};

/// The window function that returns the last struct with the least (`Less`) or the greatest first field.
pub(super) fn last_extreme(better: Ordering) -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::new_from_impl(LastExtreme {
        better,
        signature: Signature::any(1, Volatility::Immutable),
    }))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct LastExtreme {
    better: Ordering,
    signature: Signature,
}

impl LastExtreme {
    fn queue(&self, call: &AccumulatorArgs, rows_max: usize) -> Box<dyn Accumulator> {
        Box::new(ExtremeQueue {
            better: self.better,
            data_type: call.return_field.data_type().clone(),
            rows: VecDeque::new(),
            rows_max,
            added: 0,
            retracted: 0,
        })
    }
}

impl AggregateUDFImpl for LastExtreme {
    fn name(&self) -> &str {
        if self.better.is_lt() {
            "last_min"
        } else {
            "last_max"
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    /// No row leaves a frame that only grows, so the best one is enough.
    fn accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(self.queue(&call, 1))
    }

    fn create_sliding_accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(self.queue(&call, usize::MAX))
    }
}

#[derive(Debug)]
struct ExtremeQueue {
    better: Ordering,
    data_type: DataType,
    /// Each struct has the number of rows that were added before it.
    rows: VecDeque<(usize, Value)>,
    rows_max: usize,
    added: usize,
    retracted: usize,
}

impl Accumulator for ExtremeQueue {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for row in 0..values[0].len() {
            let pair = read(&values[0], row)?;
            if pair.is_null() {
                continue;
            }
            while let Some((_, earlier)) = self.rows.back()
                && earlier.items().first().cmp(&pair.items().first()) != self.better
            {
                self.rows.pop_back();
            }
            if self.rows.len() < self.rows_max {
                self.rows.push_back((self.added + row, pair));
            }
        }
        self.added += values[0].len();
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.retracted += values[0].len();
        let gone = self.rows.partition_point(|(row, _)| *row < self.retracted);
        self.rows.drain(..gone);
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let best = self.rows.front().map_or(&Value::Null, |(_, pair)| pair);
        ScalarValue::try_from_array(&build(&[best], &self.data_type)?, 0)
    }

    fn size(&self) -> usize {
        let pairs = self.rows.iter().map(|(_, pair)| size::of_value(pair));
        size_of_val(self) + pairs.sum::<usize>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window function has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a window function has no partial state")
    }
}
