//! A function whose argument and result types have been resolved, as DataFusion evaluates it.

use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef};
use arrow::compute::concat;
use arrow::datatypes::{DataType, FieldRef};
use arrow::error::ArrowError;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{DataFusionError, Result, ScalarValue};
use datafusion_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use tidegate_change::Digest;

use super::shortcuts::{self, ArrayShortcut};
use super::value::size::{self, Budget};
use super::value::{Value, build, null_on_error, read};

/// Results are moved into an array whenever this many bytes have accumulated.
const CHUNK_BYTES: usize = 1 << 20;
/// Constants above this size are checked against the number of rows that repeat them.
const LARGE_CONSTANT_BYTES: usize = 32 << 10;
/// DataFusion names every level of an expression whenever it needs a type, which would make the planning of a long sum cubic.
/// A deeper call is therefore named by a digest.
const NAMED_DEPTH_MAX: usize = 16;

/// The arguments of one row.
#[derive(Debug)]
pub(super) struct Row {
    values: Vec<Value>,
    pub(super) types: Vec<DataType>,
    pub(super) result: DataType,
}

impl Deref for Row {
    type Target = [Value];

    fn deref(&self) -> &[Value] {
        &self.values
    }
}

impl Row {
    pub(super) fn int_or(&self, index: usize, default: i64) -> i64 {
        self.get(index).map_or(default, Value::int)
    }

    pub(super) fn text_or<'a>(&'a self, index: usize, default: &'a str) -> &'a str {
        self.get(index).map_or(default, Value::text)
    }
}

pub(super) type RowFunction = fn(&Row) -> Result<Value>;
pub(super) type ColumnFunction = fn(&[ArrayRef], &DataType) -> Result<ArrayRef>;

#[derive(Clone, Copy, Debug)]
pub(super) enum Body {
    /// The result is NULL if any argument is.
    Strict(RowFunction),
    /// Like `Strict`, and an invalid value gives NULL.
    Try(RowFunction),
    /// Also called for NULL arguments.
    Nullable(RowFunction),
    /// Works on whole arrays, and receives the result type.
    Columns(ColumnFunction),
}

#[derive(Debug)]
pub(super) struct Kernel {
    /// DataFusion identifies expressions by their text, so the name and the arguments must determine the result.
    pub(super) name: String,
    pub(super) result: DataType,
    pub(super) body: Body,
    shortcut: Option<ArrayShortcut>,
    signature: Signature,
    /// The column that a cast of text reads, for its errors.
    parsed_column: Option<String>,
    /// The most kernels on a path from this one down.
    depth: usize,
    /// What stands for the text of the arguments, if this call is deep.
    digest: Option<String>,
}

impl Kernel {
    pub(super) fn call(name: &str, body: Body, arguments: Vec<Expr>, result: DataType) -> Expr {
        let signature = match arguments.len() {
            0 => Signature::nullary(Volatility::Immutable),
            _ => Signature::variadic_any(Volatility::Immutable),
        };
        let parsed = arguments.first().filter(|_| name.starts_with("parse<"));
        let parsed_column = parsed.and_then(only_column);
        let depth = 1 + arguments.iter().map(depth_of).max().unwrap_or_default();
        let digest =
            (depth > NAMED_DEPTH_MAX).then(|| Digest::of(names_of(&arguments).as_bytes()).to_hex());
        ScalarUDF::new_from_impl(Self {
            depth,
            digest,
            name: name.to_owned(),
            shortcut: shortcuts::find(name),
            result,
            body,
            signature,
            parsed_column,
        })
        .call(arguments)
    }

    pub(super) fn of(expression: &Expr) -> Option<&Self> {
        match expression {
            Expr::ScalarFunction(call) => call.func.inner().downcast_ref(),
            _ => None,
        }
    }

    fn with_column(&self, mut error: DataFusionError) -> DataFusionError {
        if let (DataFusionError::ArrowError(cause, _), Some(column)) =
            (&mut error, &self.parsed_column)
            && let ArrowError::CastError(message) = cause.as_mut()
        {
            message.extend([" in column ", column.as_str()]);
        }
        error
    }
}

fn depth_of(expression: &Expr) -> usize {
    match expression {
        Expr::Cast(cast) => depth_of(&cast.expr),
        other => Kernel::of(other).map_or(0, |kernel| kernel.depth),
    }
}

fn names_of(arguments: &[Expr]) -> String {
    Vec::from_iter(arguments.iter().map(|own| own.schema_name().to_string())).join(",")
}

fn only_column(expression: &Expr) -> Option<String> {
    let columns = expression.column_refs();
    let column = columns.iter().next().filter(|_| columns.len() == 1)?;
    Some(column.name.clone())
}

impl PartialEq for Kernel {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && self.result == other.result
    }
}

impl Eq for Kernel {}

impl Hash for Kernel {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for Kernel {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn schema_name(&self, arguments: &[Expr]) -> Result<String> {
        let arguments = self.digest.clone().unwrap_or_else(|| names_of(arguments));
        Ok(format!("{}({arguments})", self.name))
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let is_constant = call
            .args
            .iter()
            .all(|argument| matches!(argument, ColumnarValue::Scalar(_)));
        let rows = if is_constant {
            call.number_rows.min(1)
        } else {
            call.number_rows
        };
        let arrays = |length| {
            call.args
                .iter()
                .map(|argument| argument.to_array(length))
                .collect::<Result<Vec<_>>>()
        };
        let values = match self.body {
            Body::Columns(function) => {
                function(&arrays(rows)?, &self.result).map_err(|error| self.with_column(error))?
            }
            Body::Strict(function) | Body::Try(function) | Body::Nullable(function) => {
                let compact = call.args.iter().map(|argument| match argument {
                    ColumnarValue::Array(array) => Ok(Arc::clone(array)),
                    ColumnarValue::Scalar(value) => value.to_array(),
                });
                let evaluate = |row: &Row| match self.body {
                    Body::Nullable(_) => function(row)?.fit(&row.result),
                    _ if row.iter().any(Value::is_null) => Ok(Value::Null),
                    Body::Try(_) => {
                        null_on_error(function(row).and_then(|value| value.fit(&row.result)))
                    }
                    _ => function(row)?.fit(&row.result),
                };
                let compact = compact.collect::<Result<Vec<_>>>()?;
                let shortcut = self.shortcut.filter(|_| rows > 1);
                match shortcut.and_then(|shortcut| shortcut(&compact, &self.result)) {
                    Some(values) if values.len() == rows => values,
                    _ => by_row(&compact, rows, &self.result, &evaluate)?,
                }
            }
        };
        if is_constant && rows == 1 {
            return repeated(ScalarValue::try_from_array(&values, 0)?, call.number_rows);
        }
        Ok(ColumnarValue::Array(values))
    }
}

/// Evaluates a function for each row. An array with one element is a constant.
pub(super) fn by_row(
    arguments: &[ArrayRef],
    rows: usize,
    result: &DataType,
    function: &dyn Fn(&Row) -> Result<Value>,
) -> Result<ArrayRef> {
    let sizes: Vec<_> = arguments
        .iter()
        .map(|array| size::of_array(array))
        .collect();
    let budget = Budget::new(&sizes, rows)?;
    let mut row = Row {
        values: vec![Value::Null; arguments.len()],
        types: arguments
            .iter()
            .map(|array| array.data_type().clone())
            .collect(),
        result: result.clone(),
    };
    let flush = |pending: &[Value]| build(&pending.iter().collect::<Vec<_>>(), result);
    let (mut chunks, mut pending, mut bytes) = (Vec::new(), Vec::new(), 0);
    for index in 0..rows {
        for (value, array) in row.values.iter_mut().zip(arguments) {
            if index < array.len() {
                *value = read(array, index)?;
            }
        }
        let value = function(&row)?;
        bytes += size::of_value(&value);
        budget.check(bytes)?;
        pending.push(value);
        if bytes / CHUNK_BYTES > chunks.len() {
            chunks.push(flush(&std::mem::take(&mut pending))?);
        }
    }
    chunks.push(flush(&pending)?);
    Ok(concat(
        &chunks.iter().map(AsRef::as_ref).collect::<Vec<_>>(),
    )?)
}

/// A constant, unless a copy for each row would be too large.
fn repeated(value: ScalarValue, rows: usize) -> Result<ColumnarValue> {
    let bytes = value.size();
    if rows > 1 && bytes > LARGE_CONSTANT_BYTES {
        Budget::new(&[bytes], 1)?.check(bytes.saturating_mul(rows))?;
    }
    Ok(ColumnarValue::Scalar(value))
}

/// A large constant that fails when it is repeated for too many rows. It is volatile so that it is not folded.
#[derive(Debug, PartialEq, Eq, Hash)]
struct LargeConstant(Signature);

impl ScalarUDFImpl for LargeConstant {
    fn name(&self) -> &str {
        "large_constant"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs) -> Result<FieldRef> {
        Ok(Arc::clone(&call.arg_fields[0]))
    }

    fn invoke_with_args(&self, mut call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match call.args.swap_remove(0) {
            ColumnarValue::Scalar(value) => repeated(value, call.number_rows),
            array => Ok(array),
        }
    }
}

/// Guards the large constants of an optimized expression, which DataFusion would copy for each row without a limit.
///
/// # Errors
/// If the expression cannot be traversed.
pub fn guard_constants(expression: Expr) -> Result<Transformed<Expr>> {
    expression.transform_up(|node| match &node {
        Expr::Literal(value, _) if value.size() > LARGE_CONSTANT_BYTES => {
            let guard = LargeConstant(Signature::any(1, Volatility::Volatile));
            Ok(Transformed::yes(
                ScalarUDF::new_from_impl(guard).call(vec![node]),
            ))
        }
        _ => Ok(Transformed::no(node)),
    })
}
