//! The functions that statements add to plans: casts to the types of columns, and parameters. Spark's functions are
//! in [`tidegate_expression::spark`].

mod row_ids;
mod structs;

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use datafusion::common::{Result, ScalarValue, exec_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::sql::sqlparser::ast;
use tidegate_change::numbers::element_type;
use tidegate_change::variant::VARIANT;
use tidegate_change::{Code, Error};
use tidegate_expression::spark::{self, CastMode};
pub(crate) use tidegate_expression::spark::{sql_type, table_type};

use crate::error::to_datafusion;
use crate::syntax::ddl::BY_NAME;
use crate::syntax::types::sql_name;
pub(crate) use row_ids::{INCREASING_ID, increasing_id};
use structs::arrange;
pub(crate) use structs::{FieldMatch, check_fields, is_unnamed, position_of};

/// Starts the name of a parameter's function; its index follows.
const PARAMETER: &str = "parameter:";
/// Stands for the name of a view's column in messages.
const OF_VIEW: &str = "of the view";

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Function {
    Cast(DataType),
    TryCast(DataType),
    /// The cast of a value that is stored in this column. `FieldMatch::NameOrStored` also takes the stored value.
    Assign(String, DataType, FieldMatch),
    /// Fails unless this column can store an exact number without rounding it.
    Unrounded(String, DataType),
    /// The cast of a logical view's column to the type of the second argument.
    ByName,
    Parameter(usize, ScalarValue),
}

/// The call that stands for a parameter.
pub(crate) fn parameter(index: usize) -> ast::Expr {
    spark::syntax::call(&format!("{PARAMETER}{index}"), Vec::new())
}

impl Function {
    /// The function that [`parameter`] calls.
    pub(crate) fn parameter(name: &str, values: &[ScalarValue]) -> Option<Self> {
        let index: usize = name.strip_prefix(PARAMETER)?.parse().ok()?;
        Some(Self::Parameter(index, values.get(index)?.clone()))
    }

    pub(crate) fn udf(self) -> ScalarUDF {
        // DataFusion identifies the columns of a plan by their text, so different functions need different names.
        let name = match &self {
            Self::Cast(to) => format!("store<{to}>"),
            Self::TryCast(to) => format!("try_store<{to}>"),
            Self::Assign(column, ..) => format!("assign<{column}>"),
            Self::Unrounded(column, _) => format!("unrounded<{column}>"),
            Self::ByName => BY_NAME.to_owned(),
            Self::Parameter(index, _) => format!("{PARAMETER}{index}"),
        };
        let signature = match self {
            Self::Parameter(..) => Signature::nullary(Volatility::Immutable),
            Self::Assign(..) => Signature::variadic_any(Volatility::Immutable),
            Self::ByName => Signature::any(2, Volatility::Immutable),
            _ => Signature::any(1, Volatility::Immutable),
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
            Function::Cast(to) | Function::TryCast(to) | Function::Unrounded(_, to) => to.clone(),
            Function::Assign(column, to, rule) => {
                check_fields(&arguments[0], column, to, *rule).map_err(to_datafusion)?;
                to.clone()
            }
            Function::ByName => {
                let (from, to) = (&arguments[0], &arguments[1]);
                check_fields(from, OF_VIEW, to, FieldMatch::NameIfAny).map_err(to_datafusion)?;
                to.clone()
            }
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
            (Function::Cast(to), [values]) => {
                let values = arrange(values, ("of the key", to), FieldMatch::NameOrNull, None);
                convert(&values.map_err(to_datafusion)?, to, false)?
            }
            (Function::TryCast(to), [values]) => convert(values, to, true)?,
            (Function::ByName, [values, typed]) => {
                assign(values, OF_VIEW, typed.data_type()).map_err(to_datafusion)?
            }
            (Function::Unrounded(column, to), [values]) => {
                unrounded(values, column, to).map_err(to_datafusion)?
            }
            (Function::Assign(column, to, rule), [values, stored @ ..]) => {
                let values = arrange(values, (column, to), *rule, stored.first());
                values
                    .and_then(|values| store(&values, column, to))
                    .map_err(to_datafusion)?
            }
            _ => return exec_err!("wrong number of arguments for {}", self.name),
        };
        Ok(ColumnarValue::Array(values))
    }
}

/// Casts values to the type of a column, and the fields of structs by position. Those that do not fit become NULL if
/// `or_null` is set, and are an error otherwise.
pub(crate) fn convert(
    values: &ArrayRef,
    to: &DataType,
    or_null: bool,
) -> Result<ArrayRef, ArrowError> {
    Ok(spark::convert(
        values,
        to,
        if or_null {
            CastMode::Try
        } else {
            CastMode::Store
        },
    )?)
}

/// Casts exact numbers to the type of a column, which must hold all their digits.
pub(crate) fn unrounded(values: &ArrayRef, column: &str, to: &DataType) -> Result<ArrayRef, Error> {
    let name = sql_name(to)?;
    spark::unrounded(values, to).ok_or_else(|| {
        let message = format!("column {column}: {name} cannot hold all digits of a number without a declared precision");
        Error::new(Code::InvalidValue, message).with_hint(format!(
            "give the column a wider type with ALTER TABLE, or round the value with CAST(value AS {name})"
        ))
    })
}

/// Whether a cast between two types of exact numbers, or arrays of them, can change a value.
pub(crate) fn may_round(from: &DataType, to: &DataType) -> bool {
    let (from_element, element) = (element_type(from), element_type(to));
    from != to
        && from.is_nested() == to.is_nested()
        && matches!(from_element, DataType::Decimal128(..))
        && (element.is_integer() || matches!(element, DataType::Decimal128(..)))
}

/// Casts the values of a view's query to the type of the column that stores them.
pub(crate) fn assign(values: &ArrayRef, column: &str, to: &DataType) -> Result<ArrayRef, Error> {
    store(
        &arrange(values, (column, to), FieldMatch::NameIfAny, None)?,
        column,
        to,
    )
}

/// Casts values whose fields are in the order of their column. The error quotes no value.
fn store(values: &ArrayRef, column: &str, to: &DataType) -> Result<ArrayRef, Error> {
    let from = sql_type(values.data_type());
    if *values.data_type() == DataType::Utf8 && *to == VARIANT {
        let message = format!("column {column}: expected variant, found string");
        return Err(Error::new(Code::InvalidValue, message).with_hint("convert it with parse_json"));
    }
    let is_ambiguous =
        (from.is_numeric() && to.is_temporal()) || (from.is_temporal() && to.is_numeric());
    match convert(values, to, false) {
        Ok(values) if !is_ambiguous => Ok(values),
        _ => {
            let message = format!(
                "column {column}: expected {}, found a {} value that cannot be converted",
                sql_name(to)?,
                sql_name(&from)?
            );
            Err(Error::new(Code::InvalidValue, message)
                .with_hint("convert it with CAST or TRY_CAST"))
        }
    }
}
