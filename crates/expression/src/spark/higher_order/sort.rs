//! `array_sort(array, (left, right) -> order)`: a stable merge sort that compares for all rows at once.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, UInt32Array};
use arrow::compute::{take, take_arrays};
use arrow::datatypes::{DataType, FieldRef, Int64Type};
use datafusion_common::{Result, plan_err};
use datafusion_expr::{
    ColumnarValue, HigherOrderFunctionArgs, HigherOrderReturnFieldArgs, HigherOrderSignature,
    HigherOrderUDFImpl, LambdaParametersProgress, ValueOrLambda,
};

use super::nullable;
use crate::spark::value::invalid_value;
use crate::spark::{CastMode, convert};

pub(in crate::spark) const NAME: &str = "__sort_by";

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Sort(pub(super) HigherOrderSignature);

fn misused<T>() -> Result<T> {
    plan_err!(
        "array_sort expects an array, and a lambda with two parameters that returns an integer"
    )
}

impl HigherOrderUDFImpl for Sort {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &HigherOrderSignature {
        &self.0
    }

    fn lambda_parameters(
        &self,
        _step: usize,
        fields: &[ValueOrLambda<FieldRef, Option<FieldRef>>],
    ) -> Result<LambdaParametersProgress> {
        match fields {
            [ValueOrLambda::Value(array), _] if let DataType::List(item) = array.data_type() => {
                Ok(LambdaParametersProgress::Complete(vec![vec![
                    nullable(item.data_type()),
                    nullable(item.data_type()),
                ]]))
            }
            _ => misused(),
        }
    }

    fn return_field_from_args(&self, args: HigherOrderReturnFieldArgs) -> Result<FieldRef> {
        match args.arg_fields {
            [ValueOrLambda::Value(array), ValueOrLambda::Lambda(order)]
                if order.data_type().is_integer() =>
            {
                Ok(nullable(array.data_type()))
            }
            _ => misused(),
        }
    }

    fn invoke_with_args(&self, args: HigherOrderFunctionArgs) -> Result<ColumnarValue> {
        let [ValueOrLambda::Value(arrays), ValueOrLambda::Lambda(compare)] = &args.args[..] else {
            return misused();
        };
        let arrays = arrays.to_array(args.number_rows)?;
        let Some(arrays) = arrays.as_list_opt::<i32>() else {
            return misused();
        };
        let (item, offsets, values, nulls) = arrays.clone().into_parts();
        let ranges = (0..arrays.len()).map(|row| match arrays.is_valid(row) {
            true => offsets[row] as usize..offsets[row + 1] as usize,
            false => 0..0,
        });
        let order = sorted(values.len(), &Vec::from_iter(ranges), |pairs| {
            let part = |at: usize| UInt32Array::from_iter_values(pairs.iter().map(|own| own[at]));
            let pick = |at| Ok(take(&values, &part(at), None)?);
            let spread = |captured: &[ArrayRef]| Ok(take_arrays(captured, &part(0), None)?);
            let signs = compare.evaluate(&[&|| pick(1), &|| pick(2)], spread)?;
            let signs = convert(
                &signs.into_array(pairs.len())?,
                &DataType::Int64,
                CastMode::Strict,
            )?;
            let is_less = signs
                .as_primitive::<Int64Type>()
                .iter()
                .map(|sign| Some(sign? < 0));
            let is_less: Option<Vec<bool>> = is_less.collect();
            is_less.ok_or_else(|| {
                invalid_value("the comparator of array_sort returned NULL".to_owned())
            })
        })?;
        let values = take(&values, &UInt32Array::from(order), None)?;
        Ok(ColumnarValue::Array(Arc::new(ListArray::try_new(
            item, offsets, values, nulls,
        )?)))
    }
}

/// The permutation that sorts each row's range. `is_less` answers for a list of `[row, element, other element]`.
fn sorted(
    count: usize,
    ranges: &[Range<usize>],
    is_less: impl Fn(&[[u32; 3]]) -> Result<Vec<bool>>,
) -> Result<Vec<u32>> {
    let (mut order, mut width) = (Vec::from_iter(0..count as u32), 1);
    while ranges.iter().any(|range| range.len() > width) {
        // Each element of every second run searches the run before it for the element that it goes in front of.
        let mut searches = Vec::new();
        for (row, range) in (0_u32..).zip(ranges) {
            for start in range.clone().step_by(2 * width) {
                let second = start + width..range.end.min(start + 2 * width);
                searches.extend(second.map(|at| (row, at, start..start + width)));
            }
        }
        let mut places = Vec::from_iter((0..count).map(|at| (2 * at + 1, at)));
        while !searches.is_empty() {
            let middle = |open: &Range<usize>| open.start.midpoint(open.end);
            let pairs = searches
                .iter()
                .map(|(row, at, open)| [*row, order[*at], order[middle(open)]]);
            let answers = is_less(&Vec::from_iter(pairs))?;
            for ((_, at, open), is_before) in searches.iter_mut().zip(answers) {
                match is_before {
                    true => open.end = middle(open),
                    false => open.start = middle(open) + 1,
                }
                places[*at].0 = 2 * open.start;
            }
            searches.retain(|(_, _, open)| open.start < open.end);
        }
        places.sort_unstable();
        order = places.iter().map(|(_, at)| order[*at]).collect();
        width *= 2;
    }
    Ok(order)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_range_is_sorted_stably() {
        let (key, ranges) = (|at: u32| at * at % 11, [2..2, 2..3, 3..10, 12..75, 75..91]);
        let order = sorted(93, &ranges, |pairs| {
            Ok(pairs.iter().map(|own| key(own[1]) < key(own[2])).collect())
        });
        let mut expected = Vec::from_iter(0..93);
        for range in ranges {
            expected[range].sort_by_key(|at| key(*at));
        }
        assert_eq!(order.unwrap(), expected);
    }
}
