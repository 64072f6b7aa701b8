//! Functions with Spark's semantics. `spark` maps calls to them, or to DataFusion's equivalents.

mod cast;
mod json;
pub(crate) mod spark;
mod widened;

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Float64Array};
use arrow::compute::kernels::numeric;
use arrow::compute::try_binary;
use arrow::datatypes::{DataType, Float64Type};
use arrow::error::ArrowError;
use datafusion::common::{Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::binary::BinaryTypeCoercer;
use datafusion::logical_expr::{
    ColumnarValue, Expr, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use tidegate_change::types::parse_type;

use crate::error::to_datafusion;
pub(crate) use cast::{convert, table_type};
pub(crate) use widened::{FloatsWin, widened};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Function {
    Cast(DataType),
    TryCast(DataType),
    /// The cast of a value that is stored in this column.
    Assign(String, DataType),
    /// Fails on overflow and division by zero.
    Arithmetic(Arithmetic),
    FromJson(DataType),
    /// Bytes as lowercase hexadecimal digits.
    Hex,
    ToJson,
    GetJsonObject,
    Parameter(usize, ScalarValue),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    IntegerDivide,
}

impl Function {
    /// The function that a rewritten call names. A type or an index follows a colon: `cast:long`.
    pub(crate) fn named(name: &str, parameters: &[ScalarValue]) -> Option<Self> {
        match name.split_once(':').unwrap_or((name, "")) {
            ("cast", to) => parse_type(to).ok().map(Self::Cast),
            ("try_cast", to) => parse_type(to).ok().map(Self::TryCast),
            ("from_json", to) => parse_type(to).ok().map(Self::FromJson),
            ("hex", "lower") => Some(Self::Hex),
            ("to_json", "") => Some(Self::ToJson),
            ("get_json_object", "") => Some(Self::GetJsonObject),
            ("parameter", index) => {
                let index: usize = index.parse().ok()?;
                Some(Self::Parameter(index, parameters.get(index)?.clone()))
            }
            _ => None,
        }
    }

    pub(crate) fn udf(self) -> ScalarUDF {
        // DataFusion identifies the columns of a plan by their text, so different functions need different names.
        let (name, arguments) = match &self {
            Self::Cast(to) => (format!("cast<{to}>"), 1),
            Self::TryCast(to) => (format!("try_cast<{to}>"), 1),
            Self::Assign(column, _) => (format!("assign<{column}>"), 1),
            Self::Arithmetic(operation) => (format!("{operation:?}"), 2),
            Self::FromJson(to) => (format!("from_json<{to}>"), 1),
            Self::Hex => ("hex".to_owned(), 1),
            Self::ToJson => ("to_json".to_owned(), 1),
            Self::GetJsonObject => ("get_json_object".to_owned(), 2),
            Self::Parameter(index, _) => (format!("parameter<{index}>"), 0),
        };
        let signature = match arguments {
            0 => Signature::nullary(Volatility::Immutable),
            _ => Signature::any(arguments, Volatility::Immutable),
        };
        ScalarUDF::new_from_impl(Udf {
            function: self,
            name,
            signature,
        })
    }

    pub(crate) fn call(self, arguments: Vec<Expr>) -> Expr {
        self.udf().call(arguments)
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Udf {
    function: Function,
    name: String,
    signature: Signature,
}

impl ScalarUDFImpl for Udf {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(match &self.function {
            Function::Cast(to)
            | Function::TryCast(to)
            | Function::Assign(_, to)
            | Function::FromJson(to) => to.clone(),
            Function::Arithmetic(operation) => {
                let [.., result] = operation.types(&arguments[0], &arguments[1])?;
                result
            }
            Function::Hex | Function::ToJson | Function::GetJsonObject => DataType::Utf8,
            Function::Parameter(_, value) => value.data_type(),
        })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arguments = call
            .args
            .iter()
            .map(|argument| argument.to_array(call.number_rows));
        let values = match (
            &self.function,
            arguments.collect::<Result<Vec<_>>>()?.as_slice(),
        ) {
            (Function::Parameter(_, value), []) => return Ok(ColumnarValue::Scalar(value.clone())),
            (Function::Cast(to), [values]) => convert(values, to, false)?,
            (Function::TryCast(to), [values]) => convert(values, to, true)?,
            (Function::Assign(column, to), [values]) => {
                cast::assign(values, column, to).map_err(to_datafusion)?
            }
            (Function::Arithmetic(operation), [left, right]) => operation.apply(left, right)?,
            (Function::FromJson(to), [texts]) => {
                json::from_json(texts, to).map_err(to_datafusion)?
            }
            (Function::Hex, [bytes]) => cast::hex(bytes)?,
            (Function::ToJson, [values]) => json::to_json(values).map_err(to_datafusion)?,
            (Function::GetJsonObject, [texts, paths]) => {
                json::get_object(texts, paths).map_err(to_datafusion)?
            }
            _ => return exec_err!("wrong number of arguments for {}", self.name),
        };
        Ok(ColumnarValue::Array(values))
    }
}

impl Arithmetic {
    /// The types of both operands and of the result. Type coercion can still widen an operand that looked like an
    /// integer, such as `CASE` or a `UNION` column.
    fn types(self, left: &DataType, right: &DataType) -> Result<[DataType; 3]> {
        let all = |own: DataType| Ok([own.clone(), own.clone(), own]);
        let are_integers = left.is_integer() && right.is_integer();
        let operator = match self {
            Self::Divide if are_integers => return all(DataType::Float64),
            _ if are_integers => return all(DataType::Int64),
            Self::IntegerDivide => return plan_err!("DIV expects integers"),
            _ if left.is_floating() || right.is_floating() => return all(DataType::Float64),
            Self::Add => Operator::Plus,
            Self::Subtract => Operator::Minus,
            Self::Multiply => Operator::Multiply,
            Self::Divide => Operator::Divide,
        };
        let coercer = BinaryTypeCoercer::new(left, &operator, right);
        let (left, right) = coercer.get_input_types()?;
        Ok([left, right, coercer.get_result_type()?])
    }

    fn apply(self, left: &ArrayRef, right: &ArrayRef) -> Result<ArrayRef> {
        let [left_type, right_type, result] = self.types(left.data_type(), right.data_type())?;
        let (left, right) = (
            convert(left, &left_type, false)?,
            convert(right, &right_type, false)?,
        );
        Ok(match self {
            Self::Add => numeric::add(&left, &right)?,
            Self::Subtract => numeric::sub(&left, &right)?,
            Self::Multiply => numeric::mul(&left, &right)?,
            Self::Divide if result == DataType::Float64 => {
                let divide = |a: f64, b: f64| {
                    if b == 0.0 {
                        Err(ArrowError::DivideByZero)
                    } else {
                        Ok(a / b)
                    }
                };
                let quotients: Float64Array = try_binary(
                    left.as_primitive::<Float64Type>(),
                    right.as_primitive::<Float64Type>(),
                    divide,
                )?;
                Arc::new(quotients)
            }
            Self::Divide | Self::IntegerDivide => numeric::div(&left, &right)?,
        })
    }
}
