//! `aggregate(array, start, (accumulator, element) -> merged)`.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, UInt32Array};
use arrow::compute::{interleave, is_null, nullif, take, take_arrays};
use arrow::datatypes::{DataType, FieldRef};
use datafusion_common::{Result, plan_err};
use datafusion_expr::{
    ColumnarValue, HigherOrderFunctionArgs, HigherOrderReturnFieldArgs, HigherOrderSignature,
    HigherOrderUDFImpl, LambdaParametersProgress, ValueOrLambda,
};

use super::nullable;
use crate::spark::{CastMode, common_type, convert, types};

pub(super) const NAME: &str = "aggregate";

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Fold(pub(super) HigherOrderSignature);

fn misused<T>() -> Result<T> {
    plan_err!("{NAME} expects an array, a start value and a lambda with two parameters")
}

impl HigherOrderUDFImpl for Fold {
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
        let [
            ValueOrLambda::Value(array),
            ValueOrLambda::Value(start),
            ValueOrLambda::Lambda(_),
        ] = fields
        else {
            return misused();
        };
        let DataType::List(element) = array.data_type() else {
            return misused();
        };
        Ok(LambdaParametersProgress::Complete(vec![vec![
            nullable(start.data_type()),
            nullable(element.data_type()),
        ]]))
    }

    fn return_field_from_args(&self, args: HigherOrderReturnFieldArgs) -> Result<FieldRef> {
        let [
            _,
            ValueOrLambda::Value(start),
            ValueOrLambda::Lambda(merged),
        ] = args.arg_fields
        else {
            return misused();
        };
        let (start, merged) = (start.data_type(), merged.data_type());
        // Converting each step would round it, or cut it off.
        if common_type(start, merged).is_none_or(|common| common != *start) {
            let name = types::display;
            return plan_err!(
                "{NAME}: expected the lambda to return {}, found {}; cast the start value",
                name(start),
                name(merged)
            );
        }
        Ok(nullable(start))
    }

    /// Merges the first elements of all rows, then the second, and so on.
    fn invoke_with_args(&self, args: HigherOrderFunctionArgs) -> Result<ColumnarValue> {
        let [
            ValueOrLambda::Value(arrays),
            ValueOrLambda::Value(start),
            ValueOrLambda::Lambda(merge),
        ] = &args.args[..]
        else {
            return misused();
        };
        let (arrays, mut state) = (
            arrays.to_array(args.number_rows)?,
            start.to_array(args.number_rows)?,
        );
        let Some(arrays) = arrays.as_list_opt::<i32>() else {
            return misused();
        };
        // The rows that are still merged, the steps so far, and for each row the step and the place of its last value.
        let mut rows =
            Vec::from_iter((0..arrays.len() as u32).filter(|row| arrays.is_valid(*row as usize)));
        let (mut steps, mut places) = (
            vec![Arc::clone(&state)],
            Vec::from_iter((0..arrays.len()).map(|row| (0, row))),
        );
        for position in 0.. {
            rows.retain(|row| position < arrays.value_length(*row as usize));
            if rows.is_empty() {
                break;
            }
            let pick = |values: &ArrayRef, place: &dyn Fn(usize) -> u32| {
                Ok(take(
                    values,
                    &UInt32Array::from_iter_values(rows.iter().map(|row| place(*row as usize))),
                    None,
                )?)
            };
            let accumulators = || pick(&state, &|row| places[row].1 as u32);
            let elements = || {
                pick(arrays.values(), &|row| {
                    (arrays.value_offsets()[row] + position).unsigned_abs()
                })
            };
            let spread = |captured: &[ArrayRef]| {
                Ok(take_arrays(
                    captured,
                    &UInt32Array::from(rows.clone()),
                    None,
                )?)
            };
            let merged = merge
                .evaluate(&[&accumulators, &elements], spread)?
                .into_array(rows.len())?;
            state = convert(&merged, state.data_type(), CastMode::Strict)?;
            let has_ended = rows
                .iter()
                .any(|row| position + 1 == arrays.value_length(*row as usize));
            steps.extend(has_ended.then(|| Arc::clone(&state)));
            rows.iter()
                .enumerate()
                .for_each(|(place, row)| places[*row as usize] = (steps.len() - 1, place));
        }
        let results = interleave(&Vec::from_iter(steps.iter().map(AsRef::as_ref)), &places)?;
        Ok(ColumnarValue::Array(nullif(&results, &is_null(arrays)?)?))
    }
}
