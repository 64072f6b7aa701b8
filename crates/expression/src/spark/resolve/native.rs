//! DataFusion's own functions. They keep their meaning, within the limits on the size of values.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use datafusion_common::{DFSchema, Result};
use datafusion_expr::{Expr, ExprSchemable};
use tidegate_change::variant::{VARIANT, stored_type};

use super::{Typed, mismatch};
use crate::catalog::Catalog;
use crate::spark::kernel::{Body, ColumnFunction, Kernel, by_row};
use crate::spark::time::DAY;
use crate::spark::types::working_type;
use crate::spark::value::Value;
use crate::spark::value::size::{self, Budget, check_bytes, check_elements};

/// Calls DataFusion's function of this name, if it accepts the arguments.
pub(super) fn call(name: &str, arguments: &[Typed]) -> Result<Typed> {
    let function = Catalog::function(name).ok_or_else(|| mismatch(name, arguments))?;
    let stand_in = |argument: &Typed| match &argument.expr {
        literal @ Expr::Literal(..) => Ok(literal.clone()),
        _ => argument
            .data_type
            .clone()
            .try_into()
            .map(|null| Expr::Literal(null, None)),
    };
    let probe = function.call(arguments.iter().map(stand_in).collect::<Result<_>>()?);
    let data_type = probe
        .get_type(&DFSchema::empty())
        .map_err(|_| mismatch(name, arguments))?;
    let result = function.call(
        arguments
            .iter()
            .map(|argument| argument.expr.clone())
            .collect(),
    );
    Ok(Typed::new(result, data_type.clone()).natively(&stored_type(&working_type(&data_type))))
}

/// Checks the size of a function's result, and beforehand the counts that it is given.
pub(super) fn bounded(whole: &Expr, schema: &DFSchema) -> Result<Expr> {
    let mut whole = whole.clone().unalias();
    let Expr::ScalarFunction(call) = &mut whole else {
        return Ok(whole);
    };
    let check: Option<ColumnFunction> = match call.name() {
        "range" | "generate_series" => Some(|arrays, _| check_each(arrays, series_length)),
        "array_resize" => Some(|arrays, _| {
            check_each(arrays, |a| {
                (
                    a.get(1).map_or(0, count),
                    a.get(2).map_or(8, size::of_value),
                )
            })
        }),
        "array_to_string" | "array_replace_n" | "array_replace_all" => Some(|arrays, _| {
            check_each(arrays, |a| {
                (a[0].items().len(), a[1..].iter().map(size::of_value).sum())
            })
        }),
        _ => None,
    };
    if let Some(check) = check.filter(|_| !call.args.is_empty()) {
        let arguments = Typed::all(&call.args, schema)?;
        let name = format!("checked_for_{}", call.name());
        call.args[0] = Typed::kernel(
            &name,
            Body::Columns(check),
            &arguments,
            arguments[0].data_type.clone(),
        )
        .expr;
    }
    // The long strings of DataFusion's functions are not variants.
    if whole.get_type(schema)? == VARIANT {
        whole = whole.cast_to(&DataType::Utf8, schema)?;
    }
    let data_type = whole.get_type(schema)?;
    if !data_type.is_nested() && !data_type.is_string() {
        return Ok(whole);
    }
    let check = |arrays: &[ArrayRef], _: &DataType| {
        let bytes = size::of_array(&arrays[0]);
        check_bytes(bytes / arrays[0].len().max(1))?;
        Budget::new(&[], 1)?
            .check(bytes / 2)
            .map(|()| Arc::clone(&arrays[0]))
    };
    Ok(Kernel::call(
        "bounded",
        Body::Columns(check),
        vec![whole],
        data_type,
    ))
}

fn count(value: &Value) -> usize {
    usize::try_from(value.int()).unwrap_or(0)
}

fn series_length(a: &[Value]) -> (usize, usize) {
    let micros = |value: &Value| match *value {
        Value::Date(days) => i128::from(days) * i128::from(DAY),
        Value::Interval(months, micros) => {
            i128::from(months) * i128::from(28 * DAY) + i128::from(micros)
        }
        _ => value.int().into(),
    };
    let (start, stop) = if a.len() == 1 {
        (0, micros(&a[0]))
    } else {
        (micros(&a[0]), micros(&a[1]))
    };
    let length = (stop - start)
        .checked_div(a.get(2).map_or(1, micros))
        .unwrap_or(0);
    (usize::try_from(length.max(0)).unwrap_or(usize::MAX), 8)
}

/// Returns the first argument, if the elements and their size that `measure` expects of each row are within limits.
fn check_each(arrays: &[ArrayRef], measure: fn(&[Value]) -> (usize, usize)) -> Result<ArrayRef> {
    let (total, budget) = (
        std::cell::Cell::new(0),
        Budget::new(&[size::of_array(&arrays[0])], arrays[0].len())?,
    );
    by_row(arrays, arrays[0].len(), &DataType::Null, &|row| {
        let (elements, bytes) = measure(row);
        check_elements(elements)?;
        total.set(total.get() + elements * bytes);
        budget.check(total.get()).map(|()| Value::Null)
    })?;
    Ok(Arc::clone(&arrays[0]))
}
