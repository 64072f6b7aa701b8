//! A planned expression with its Spark type.

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, Schema};
use datafusion_common::{DFSchema, Result, ScalarValue, plan_datafusion_err, plan_err};
use datafusion_expr::{Expr, ExprSchemable, Operator, cast, lit};

use super::exact::{self, DECLARATION, NumberOrigin, has_decimal};
use crate::compiled::physical_of;
use crate::spark::cast::{CastMode, convert};
use crate::spark::kernel::{Body, Kernel};
use crate::spark::types::{
    DIGITS_MAX, bounded_decimal, can_cast_implicitly, common_type, digits, display, working_type,
};
use crate::spark::value::{Value, read};

/// An expression and its type.
#[derive(Clone, Debug)]
pub struct Typed {
    /// The expression.
    pub expr: Expr,
    /// Its type.
    pub data_type: DataType,
    /// Whether it may be rounded.
    pub origin: NumberOrigin,
}

impl Typed {
    pub(super) fn new(expr: Expr, data_type: DataType) -> Self {
        Self {
            expr,
            data_type,
            origin: NumberOrigin::Declared,
        }
    }

    pub(super) fn boolean(expr: Expr) -> Self {
        Self::new(expr, DataType::Boolean)
    }

    pub(super) fn literal(value: impl Into<ScalarValue>) -> Self {
        let value = value.into();
        let data_type = value.data_type();
        Self::new(lit(value), data_type)
    }

    pub(super) fn kernel(name: &str, body: Body, arguments: &[Self], result: DataType) -> Self {
        let arguments = arguments
            .iter()
            .map(|argument| argument.expr.clone())
            .collect();
        Self::new(Kernel::call(name, body, arguments, result.clone()), result)
    }

    /// Types an expression that DataFusion has planned. Literals and the results of its functions get Spark's types.
    ///
    /// # Errors
    /// If the expression is invalid for the schema.
    pub fn of(expr: Expr, schema: &DFSchema) -> Result<Self> {
        let data_type = match &expr {
            Expr::Literal(value, _) => return Ok(Self::literal(spark_literal(value))),
            Expr::BinaryExpr(binary) if matches!(binary.op, Operator::And | Operator::Or) => {
                DataType::Boolean
            }
            _ => Kernel::of(&expr)
                .map_or_else(|| expr.get_type(schema), |kernel| Ok(kernel.result.clone()))?,
        };
        let working = working_type(&data_type);
        let typed = Self::new(expr, data_type);
        Ok(if working == typed.data_type {
            typed
        } else {
            typed.converted("cast", CastMode::Strict, &working)
        })
    }

    pub(super) fn all(expressions: &[Expr], schema: &DFSchema) -> Result<Vec<Self>> {
        expressions
            .iter()
            .map(|expr| Self::of(expr.clone(), schema))
            .collect()
    }

    /// The common type of some values.
    ///
    /// # Errors
    /// If they have none.
    pub fn common<'a>(values: impl IntoIterator<Item = &'a Self>) -> Result<DataType> {
        let values = Vec::from_iter(values);
        if let Some(scale) = exact::beyond_common(values.iter().copied()) {
            return Ok(bounded_decimal(DIGITS_MAX, scale));
        }
        values
            .into_iter()
            .try_fold(DataType::Null, |common, value| {
                common_type(&common, &value.data_type).ok_or_else(|| {
                    plan_datafusion_err!(
                        "{} and {} have no common type; add a CAST",
                        display(&common),
                        display(&value.data_type)
                    )
                })
            })
    }

    /// `CAST`.
    ///
    /// # Errors
    /// If Spark has no such cast.
    pub fn to(&self, to: &DataType) -> Result<Self> {
        self.cast(to, CastMode::Strict)
    }

    /// The cast that a function applies to an argument.
    pub(super) fn implicitly(&self, to: &DataType) -> Result<Self> {
        if !can_cast_implicitly(&self.data_type, to) {
            return plan_err!(
                "expected {}, found {}",
                display(to),
                display(&self.data_type)
            );
        }
        self.to(to)
    }

    pub(super) fn cast(&self, to: &DataType, mode: CastMode) -> Result<Self> {
        let from = &self.data_type;
        if !mode.accepts(from, to) {
            return plan_err!("cannot cast {} to {}", display(from), display(to));
        }
        let widens = digits(from)
            .zip(digits(to))
            .is_some_and(|((p1, s1), (p2, s2))| {
                s1 <= s2 && p1 - s1 <= p2 - s2 && (from.is_integer() || !to.is_integer())
            });
        Ok(match mode {
            _ if from == to => self.clone(),
            _ if matches!(self.expr, Expr::Literal(ScalarValue::Null, _)) => {
                Self::literal(ScalarValue::try_from(to)?)
            }
            // The optimizer sees through its own casts, so a filter on a widened column still skips files.
            _ if widens || (from.is_integer() && *to == DataType::Float64) => self.natively(to),
            CastMode::Strict if self.origin == NumberOrigin::Exact && has_decimal(to) => {
                exact::converted(self, to)
            }
            CastMode::Try => self.converted("try_cast", mode, to),
            _ => self.converted(if from.is_string() { "parse" } else { "cast" }, mode, to),
        })
    }

    /// A cast that the statement asks for. DataFusion leaves its own casts out of the names that identify expressions.
    pub(super) fn explicitly(&self, to: &DataType, mode: CastMode) -> Result<Self> {
        if self.origin != NumberOrigin::Declared
            && has_decimal(to)
            && mode.accepts(&self.data_type, to)
        {
            let mode = if mode == CastMode::Strict {
                mode
            } else {
                CastMode::Try
            };
            return Ok(self.converted(&format!("{DECLARATION}{mode:?}"), mode, to));
        }
        let converted = self.cast(to, mode)?;
        let is_unnamed = self.data_type != *to && matches!(converted.expr, Expr::Cast(_));
        Ok(if is_unnamed {
            self.converted("cast", CastMode::Strict, to)
        } else {
            converted
        })
    }

    /// DataFusion's own cast.
    pub(super) fn natively(&self, to: &DataType) -> Self {
        Self::new(cast(self.expr.clone(), to.clone()), to.clone())
    }

    fn converted(&self, name: &str, mode: CastMode, to: &DataType) -> Self {
        let body = match mode {
            CastMode::Try => Body::Columns(|arrays, to| convert(&arrays[0], to, CastMode::Try)),
            _ => Body::Columns(|arrays, to| convert(&arrays[0], to, CastMode::Strict)),
        };
        Self::kernel(
            &format!("{name}<{to}>"),
            body,
            std::slice::from_ref(self),
            to.clone(),
        )
    }

    /// The value of an argument that must be constant.
    pub(super) fn constant(&self) -> Result<Value> {
        if self.expr.any_column_refs() || self.expr.is_volatile() {
            return plan_err!("expected a constant argument");
        }
        let options = RecordBatchOptions::new().with_row_count(Some(1));
        let row = RecordBatch::try_new_with_options(Schema::empty().into(), Vec::new(), &options)?;
        read(
            &physical_of(&self.expr, &DFSchema::empty())?
                .evaluate(&row)?
                .into_array(1)?,
            0,
        )
    }

    pub(super) fn constant_text(&self) -> Result<String> {
        match self.constant()? {
            Value::Text(text) => Ok(text),
            _ => plan_err!(
                "expected a constant string, found {}",
                display(&self.data_type)
            ),
        }
    }
}

/// DataFusion makes every integer literal a `BIGINT`, and every interval literal one type.
fn spark_literal(value: &ScalarValue) -> ScalarValue {
    match *value {
        ScalarValue::Int64(Some(number)) => {
            i32::try_from(number).map_or_else(|_| value.clone(), ScalarValue::from)
        }
        ScalarValue::UInt64(Some(number)) => {
            ScalarValue::Decimal128(Some(number.into()), number.to_string().len() as u8, 0)
        }
        ScalarValue::IntervalMonthDayNano(Some(own)) => {
            match (own.months, own.days, own.nanoseconds) {
                (0, days, 0) if days != 0 => ScalarValue::new_interval_dt(days, 0),
                (months, 0, 0) if months != 0 => ScalarValue::new_interval_ym(0, months),
                _ => value.clone(),
            }
        }
        _ => value.clone(),
    }
}
