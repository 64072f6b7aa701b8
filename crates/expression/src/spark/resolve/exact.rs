//! Keeps the digits of numbers whose decimal type nobody chose, such as those of PostgreSQL's plain `numeric`.
//!
//! Spark gives up fraction digits whenever a result's type would exceed 38 digits, so `19.99 * 2.5 * 1.08375` keeps six if its
//! columns are `DECIMAL(18,6)`. That is right only for a declared type. An exact result keeps the scale instead, and fails for
//! a value that does not fit.

use std::collections::HashMap;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, i256};
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, DFSchema, DataFusionError, Result};
use datafusion_expr::Expr;
use tidegate_change::types::contains;
use tidegate_change::{Code, Error};

use super::Typed;
use crate::spark::cast::number::shift;
use crate::spark::cast::{CastMode, convert};
use crate::spark::kernel::{Body, Kernel, Row};
use crate::spark::syntax::LAMBDA_PREFIX;
use crate::spark::types::{DIGITS_MAX, bounded_decimal, digits, display};
use crate::spark::value::Value;

/// A product keeps this many fraction digits, which leaves 12 whole ones. It holds `DECIMAL(38,20) * DECIMAL(18,6)`.
pub(super) const PRODUCT_SCALE_MAX: i32 = 26;
/// Starts the name of the cast by which a statement chooses the type of an exact number.
pub(super) const DECLARATION: &str = "declare";

/// Whether a decimal may be rounded. A result has the greatest of its operands, unless it is computed from a quotient.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum NumberOrigin {
    /// Someone chose its type, so it follows Spark's rules.
    #[default]
    Declared,
    /// It is rounded already, so it follows Spark's rules again.
    Quotient,
    /// It is never rounded.
    Exact,
}

/// The origin of each column at any level of a plan, unless it is declared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ColumnOrigins(HashMap<Column, NumberOrigin>);

/// Whether a type has a decimal at any depth.
#[must_use]
pub fn has_decimal(data_type: &DataType) -> bool {
    contains(data_type, &|leaf| {
        matches!(leaf, DataType::Decimal128(..) | DataType::Decimal256(..))
    })
}

impl NumberOrigin {
    /// The origin of a planned expression, from that of its columns.
    pub fn of(value: &Expr, of_column: &dyn Fn(&Column) -> Self) -> Self {
        let greatest = |values: &mut dyn Iterator<Item = &Expr>| {
            let origins = values.map(|value| Self::of(value, of_column));
            origins.max().unwrap_or_default()
        };
        if let Some(kernel) = Kernel::of(value) {
            match kernel.name.trim_start_matches("lenient_") {
                name if name.starts_with(DECLARATION) || !has_decimal(&kernel.result) => {
                    return Self::Declared;
                }
                "/" | "try_divide" | "mean" | "try_mean" => return Self::Quotient,
                "+" | "-" | "*" | "try_add" | "try_subtract" | "try_multiply"
                    if let Expr::ScalarFunction(call) = value =>
                {
                    return Self::of_arithmetic(
                        call.args.iter().map(|own| Self::of(own, of_column)),
                    );
                }
                _ => {}
            }
        }
        match value {
            Expr::Column(column) | Expr::OuterReferenceColumn(_, column) => of_column(column),
            Expr::LambdaVariable(_) => of_column(&Column::from_name(LAMBDA_PREFIX)),
            Expr::ScalarSubquery(query) => {
                let columns = query.subquery.schema().columns();
                columns.first().map(of_column).unwrap_or_default()
            }
            Expr::Case(case) => {
                let results = case.when_then_expr.iter().map(|(_, result)| result);
                greatest(&mut results.chain(&case.else_expr).map(AsRef::as_ref))
            }
            Expr::AggregateFunction(call) if call.func.name() != "count" => {
                greatest(&mut call.params.args.iter())
            }
            Expr::WindowFunction(call) if call.fun.name() != "count" => {
                greatest(&mut call.params.args.iter())
            }
            Expr::Alias(_)
            | Expr::Cast(_)
            | Expr::TryCast(_)
            | Expr::Negative(_)
            | Expr::ScalarFunction(_)
            | Expr::HigherOrderFunction(_)
            | Expr::Lambda(_) => {
                let mut origin = Self::Declared;
                let visited = value.apply_children(|operand| {
                    origin = origin.max(Self::of(operand, of_column));
                    Ok(TreeNodeRecursion::Continue)
                });
                visited.map_or(Self::Declared, |_| origin)
            }
            _ => Self::Declared,
        }
    }

    fn of_arithmetic(operands: impl Iterator<Item = Self>) -> Self {
        let greatest = operands.max_by_key(|origin| (*origin == Self::Quotient, *origin));
        greatest.unwrap_or_default()
    }
}

impl ColumnOrigins {
    /// Adds a column. If several levels have its name, it stays exact, which never gives a wrong value.
    pub fn insert(&mut self, column: Column, origin: NumberOrigin) {
        if origin != NumberOrigin::Declared && self.get(&column) != NumberOrigin::Exact {
            self.0.insert(column, origin);
        }
    }

    /// Adds the columns of another plan.
    pub fn extend(&mut self, other: Self) {
        for (column, origin) in other.0 {
            self.insert(column, origin);
        }
    }

    /// The origin of a column.
    #[must_use]
    pub fn get(&self, column: &Column) -> NumberOrigin {
        self.0.get(column).copied().unwrap_or_default()
    }

    /// Whether any column is exact.
    #[must_use]
    pub fn has_exact(&self) -> bool {
        self.0.values().any(|own| *own == NumberOrigin::Exact)
    }

    /// Like [`Typed::of`], with the value's origin.
    ///
    /// # Errors
    /// If the expression is invalid for the schema.
    pub fn typed(&self, value: &Expr, schema: &DFSchema) -> Result<Typed> {
        let mut typed = Typed::of(value.clone(), schema)?;
        if !self.0.is_empty() && has_decimal(&typed.data_type) {
            // A lambda is planned without its array, so its parameter is exact if any column is.
            let is_parameter = |column: &Column| column.name == LAMBDA_PREFIX && self.has_exact();
            typed.origin = NumberOrigin::of(value, &|column| match is_parameter(column) {
                true => NumberOrigin::Exact,
                false => self.get(column),
            });
        }
        Ok(typed)
    }

    pub(super) fn all(&self, values: &[Expr], schema: &DFSchema) -> Result<Vec<Typed>> {
        let typed = values.iter().map(|value| self.typed(value, schema));
        typed.collect()
    }
}

/// The greatest scale of some values, if one is exact and Spark's common type has a smaller scale.
pub(super) fn beyond_common<'a>(values: impl IntoIterator<Item = &'a Typed>) -> Option<i32> {
    let (mut whole, mut scale, mut is_exact) = (0, 0, false);
    for value in values.into_iter().filter(|own| !own.data_type.is_null()) {
        let own = digits(&value.data_type)?;
        (whole, scale) = (whole.max(own.0 - own.1), scale.max(own.1));
        is_exact |= value.origin == NumberOrigin::Exact;
    }
    (is_exact && whole + scale > DIGITS_MAX).then_some(scale)
}

/// A sum, a difference or a product for which Spark's type would be too wide; None for any other operation.
pub(super) fn arithmetic(name: &str, operands: &[Typed; 2]) -> Option<Typed> {
    let ((p1, s1), (p2, s2)) =
        digits(&operands[0].data_type).zip(digits(&operands[1].data_type))?;
    let scale = s1.max(s2);
    let (precision, scale) = match name {
        "+" | "-" | "try_add" | "try_subtract" => ((p1 - s1).max(p2 - s2) + scale + 1, scale),
        "*" | "try_multiply" => (p1 + p2 + 1, (s1 + s2).min(scale.max(PRODUCT_SCALE_MAX))),
        _ => return None,
    };
    if precision <= DIGITS_MAX
        || NumberOrigin::of_arithmetic(operands.iter().map(|own| own.origin)) != NumberOrigin::Exact
    {
        return None;
    }
    let (name, body) = match name {
        "+" | "try_add" => ("exact+", Body::Strict(|a| add(a, i256::checked_add))),
        "-" | "try_subtract" => ("exact-", Body::Strict(|a| add(a, i256::checked_sub))),
        _ => ("exact*", Body::Strict(multiply)),
    };
    let result = bounded_decimal(precision, scale);
    Some(Typed::kernel(name, body, operands, result))
}

fn add(a: &Row, operation: fn(i256, i256) -> Option<i256>) -> Result<Value> {
    let ((left, left_scale), (right, right_scale)) = (a[0].decimal(), a[1].decimal());
    let scale = left_scale.max(right_scale);
    let aligned = |value, own: i8| shift(i256::from_i128(value), (scale - own).into());
    let total = operation(aligned(left, left_scale)?, aligned(right, right_scale)?);
    fitted(total, scale.into(), &a.result)
}

fn multiply(a: &Row) -> Result<Value> {
    let ((left, left_scale), (right, right_scale)) = (a[0].decimal(), a[1].decimal());
    let product = i256::from_i128(left).checked_mul(i256::from_i128(right));
    fitted(product, (left_scale + right_scale).into(), &a.result)
}

/// An unscaled value in a type whose scale is not greater.
fn fitted(unscaled: Option<i256>, scale: i32, to: &DataType) -> Result<Value> {
    let (_, kept) = digits(to).unwrap_or_default();
    let factor = shift(i256::ONE, scale - kept)?;
    let whole = unscaled.filter(|value| *value % factor == i256::ZERO);
    let value = whole.and_then(|value| (value / factor).to_i128());
    let fitting = value.and_then(|value| Value::Decimal(value, kept as i8).fit(to).ok());
    fitting.ok_or_else(|| too_many_digits(to))
}

/// This is not an Arrow error, so no mode turns it into NULL.
fn too_many_digits(to: &DataType) -> DataFusionError {
    let message = format!(
        "an exact result of a number without a declared precision does not fit {}",
        display(to)
    );
    let hint = "to choose how it is rounded, write its operands as CAST(value AS DECIMAL(precision, scale))";
    DataFusionError::External(Box::new(
        Error::new(Code::InvalidValue, message).with_hint(hint),
    ))
}

/// Converts an exact number to the common type of several values.
pub(super) fn converted(value: &Typed, to: &DataType) -> Typed {
    let body =
        Body::Columns(|arrays, to| unrounded(&arrays[0], to).ok_or_else(|| too_many_digits(to)));
    let name = format!("exact<{to}>");
    Typed::kernel(&name, body, std::slice::from_ref(value), to.clone())
}

/// The values in another type, unless that changes any.
#[must_use]
pub fn unrounded(values: &ArrayRef, to: &DataType) -> Option<ArrayRef> {
    let converted = convert(values, to, CastMode::Store).ok()?;
    let back = convert(&converted, values.data_type(), CastMode::Store).ok()?;
    (*back == **values).then_some(converted)
}
