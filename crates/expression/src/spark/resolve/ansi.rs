//! `spark.sql.ansi.enabled = false`, as two steps around the rules of ANSI mode.
//!
//! Operands are first converted by Spark's older rules, so that those of ANSI mode find nothing left to convert. The
//! kernels of the result are then replaced by ones that return NULL, or wrap around, instead of failing.

use arrow::compute::kernels::numeric::{add_wrapping, mul_wrapping, sub_wrapping};
use arrow::datatypes::DataType;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::Expr;
use tidegate_change::TableSpec;
use tidegate_change::types::{list_of, map_of};

use super::conditionals::cast_target;
use super::{Typed, call, comparison_operator, exact};
use crate::spark::cast::lenient::wrapped;
use crate::spark::cast::{CastMode, convert};
use crate::spark::functions::numbers::wrapping_quotient;
use crate::spark::kernel::{Body, Kernel};
use crate::spark::types::{common_type, is_datetime, is_interval, map_parts, struct_of};

/// The property of a table whose conditions and expectations are evaluated without ANSI mode, if it is `false`.
const PROPERTY: &str = "dialect.ansi";

const ARITHMETIC: [&str; 9] = ["+", "-", "*", "/", "mod", "pmod", "div", "negative", "abs"];

/// The other kernels that return NULL for an invalid value.
const NULL_IF_INVALID: [&str; 11] = [
    "__index",
    "element_at",
    "__parse_timestamp",
    "__parse_timestamp_ntz",
    "unix_timestamp",
    "to_unix_timestamp",
    "make_date",
    "make_timestamp",
    "make_timestamp_ntz",
    "next_day",
    "mean",
];

/// The value of `spark.sql.ansi.enabled`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnsiMode {
    /// An invalid value or an overflow is an error.
    On,
    /// An invalid value gives NULL, and integers wrap around.
    Off,
}

impl AnsiMode {
    /// The mode of a table's conditions and expectations.
    #[must_use]
    pub fn of(spec: &TableSpec) -> Self {
        match spec.properties.get(PROPERTY).map(String::as_str) {
            Some("false") => Self::Off,
            _ => Self::On,
        }
    }

    /// Makes this the mode of a table's conditions and expectations.
    pub fn store(self, spec: &mut TableSpec) {
        match self {
            Self::On => spec.properties.remove(PROPERTY),
            Self::Off => spec
                .properties
                .insert(PROPERTY.to_owned(), "false".to_owned()),
        };
    }

    /// Prepares values that must get one type, such as the branches of `CASE` or the sides of a union.
    ///
    /// # Errors
    /// If Spark has no such cast.
    pub fn widened(self, values: &[Typed]) -> Result<Vec<Typed>> {
        if self == Self::On || exact::beyond_common(values).is_some() {
            return Ok(values.to_vec());
        }
        // Strings come first, because they combine with types that have nothing else in common.
        let mut types: Vec<_> = values.iter().map(|value| &value.data_type).collect();
        types.sort_by_key(|data_type| **data_type != DataType::Utf8);
        let wider = types
            .into_iter()
            .try_fold(DataType::Null, |wider, next| wider_type(&wider, next));
        match wider {
            Some(wider) if Typed::common(values).ok().as_ref() != Some(&wider) => values
                .iter()
                .map(|value| self.cast(value, &wider))
                .collect(),
            _ => Ok(values.to_vec()),
        }
    }

    fn cast(self, value: &Typed, to: &DataType) -> Result<Typed> {
        Ok(Typed::new(self.finish(value.to(to)?.expr)?, to.clone()))
    }

    /// Resolves a function or an operator, with this mode's conversions of its operands.
    pub(super) fn call(self, name: &str, arguments: &[Typed]) -> Result<Typed> {
        if self == Self::On {
            return call(name, arguments);
        }
        let compare =
            |operator: &str, left: &Typed, right: &Typed| call(operator, &compared(left, right)?);
        let null = Typed::literal(ScalarValue::Null);
        match (name, arguments) {
            (_, [left, right]) if comparison_operator(name).is_some() => compare(name, left, right),
            (_, [value, ..]) if let Some(to) = cast_target(name, arguments)? => {
                value.explicitly(&to, CastMode::Lenient)
            }
            ("__between", [value, low, high]) => {
                let is_above = compare(">=", value, low)?.expr;
                Ok(Typed::boolean(
                    is_above.and(compare("<=", value, high)?.expr),
                ))
            }
            ("nullif", [value, other]) => {
                call("if", &[compare("=", value, other)?, null, value.clone()])
            }
            ("nullifzero", [value]) => self.call("nullif", &[value.clone(), Typed::literal(0)]),
            ("zeroifnull", [value]) => self.call("coalesce", &[value.clone(), Typed::literal(0)]),
            ("decode", [value, rest @ ..]) if rest.len() > 1 => {
                let (pairs, default) = rest.as_chunks::<2>();
                let mut results: Vec<_> = pairs.iter().map(|[_, result]| result.clone()).collect();
                results.push(default.first().unwrap_or(&null).clone());
                let mut results = self.widened(&results)?;
                let mut chosen = results.pop().unwrap_or(null);
                for ([key, _], result) in pairs.iter().zip(results).rev() {
                    chosen = call("if", &[compare("equal_null", value, key)?, result, chosen])?;
                }
                Ok(chosen)
            }
            ("size" | "cardinality", [_]) => {
                call("coalesce", &[call(name, arguments)?, Typed::literal(-1)])
            }
            // An invalid literal is a syntax error in both modes.
            ("__literal" | "__number", _) => {
                let literal = call(name, arguments)?;
                literal.constant()?;
                Ok(literal)
            }
            _ => call(name, &self.operands(name, arguments)?),
        }
    }

    fn operands(self, name: &str, arguments: &[Typed]) -> Result<Vec<Typed>> {
        let has =
            |test: fn(&DataType) -> bool| arguments.iter().any(|value| test(&value.data_type));
        match (name, arguments) {
            ("__in" | "coalesce" | "nvl" | "ifnull" | "array" | "map_concat", _) => {
                self.widened(arguments)
            }
            ("concat", _) if has(DataType::is_nested) => self.widened(arguments),
            ("greatest" | "least", _) if !has(DataType::is_string) => self.widened(arguments),
            ("if" | "iff" | "nvl2", [test, results @ ..]) => {
                Ok([vec![test.clone()], self.widened(results)?].concat())
            }
            ("map", _) if arguments.len().is_multiple_of(2) => {
                let pairs = arguments.as_chunks::<2>().0.iter();
                let (keys, values): (Vec<_>, Vec<_>) = pairs
                    .map(|[key, value]| (key.clone(), value.clone()))
                    .unzip();
                let pairs = self.widened(&keys)?.into_iter().zip(self.widened(&values)?);
                Ok(pairs.flat_map(|(key, value)| [key, value]).collect())
            }
            (
                "+" | "-" | "*" | "/" | "mod" | "pmod" | "try_add" | "try_subtract"
                | "try_multiply" | "try_divide" | "try_mod",
                [_, _],
            ) if !has(is_datetime) && !has(is_interval) => {
                let numbers = arguments.iter().map(|value| match value.data_type {
                    DataType::Utf8 => value.to(&DataType::Float64),
                    _ => Ok(value.clone()),
                });
                let numbers = numbers.collect::<Result<Vec<_>>>()?;
                if matches!(name, "/" | "try_divide") {
                    Ok(numbers)
                } else {
                    self.widened(&numbers)
                }
            }
            _ => Ok(arguments.to_vec()),
        }
    }

    /// Gives the kernels of a resolved expression this mode's treatment of invalid values.
    pub(super) fn finish(self, expression: Expr) -> Result<Expr> {
        if self == Self::On {
            return Ok(expression);
        }
        let replaced = expression.transform_up(|node| {
            let lenient = Kernel::of(&node).and_then(|kernel| {
                Some((
                    lenient_body(kernel)?,
                    format!("lenient_{}", kernel.name),
                    kernel.result.clone(),
                ))
            });
            Ok(match (lenient, node) {
                (Some((body, name, result)), Expr::ScalarFunction(strict)) => {
                    Transformed::yes(Kernel::call(&name, body, strict.args, result))
                }
                (_, node) => Transformed::no(node),
            })
        });
        Ok(replaced?.data)
    }
}

/// None for a kernel that is the same in both modes.
fn lenient_body(kernel: &Kernel) -> Option<Body> {
    let name = kernel.name.as_str();
    let wraps = kernel.result.is_integer();
    let is_arithmetic = ARITHMETIC.contains(&name) && kernel.result.is_numeric();
    Some(match (name, kernel.body) {
        _ if name.starts_with("cast<") || name.starts_with("parse<") => {
            Body::Columns(|arrays, to| convert(&arrays[0], to, CastMode::Lenient))
        }
        ("+", _) if wraps => Body::Columns(|arrays, _| Ok(add_wrapping(&arrays[0], &arrays[1])?)),
        ("-", _) if wraps => Body::Columns(|arrays, _| Ok(sub_wrapping(&arrays[0], &arrays[1])?)),
        ("*", _) if wraps => Body::Columns(|arrays, _| Ok(mul_wrapping(&arrays[0], &arrays[1])?)),
        ("negative", _) if wraps => {
            Body::Strict(|a| Ok(wrapped(a[0].int().wrapping_neg(), &a.result)))
        }
        ("abs", _) if wraps => Body::Strict(|a| Ok(wrapped(a[0].int().wrapping_abs(), &a.result))),
        ("div", _) => Body::Try(wrapping_quotient),
        ("elt", _) => Body::Nullable(|a| {
            let index = usize::try_from(a[0].int()).ok().filter(|index| *index > 0);
            Ok(index
                .and_then(|index| a.get(index))
                .cloned()
                .unwrap_or_default())
        }),
        (_, Body::Strict(function)) if is_arithmetic || NULL_IF_INVALID.contains(&name) => {
            Body::Try(function)
        }
        _ => return None,
    })
}

/// The operands of a comparison. A string takes the type of the other side, so `'1.5' = 1` is true.
fn compared(left: &Typed, right: &Typed) -> Result<Vec<Typed>> {
    use DataType as T;
    let to = match (&left.data_type, &right.data_type) {
        (T::Utf8, T::Decimal128(..)) | (T::Decimal128(..), T::Utf8) => &T::Float64,
        (T::Utf8 | T::Boolean, other) | (other, T::Utf8 | T::Boolean) if other.is_numeric() => {
            other
        }
        (T::Float32, other) | (other, T::Float32) if other.is_integer() => &T::Float32,
        _ => return Ok(vec![left.clone(), right.clone()]),
    };
    Ok(vec![left.to(to)?, right.to(to)?])
}

/// Like [`common_type`], but a string stays a string, and a float a float.
fn wider_type(first: &DataType, second: &DataType) -> Option<DataType> {
    use DataType as T;
    Some(match (first, second) {
        _ if first == second => first.clone(),
        (T::Utf8, other) | (other, T::Utf8) if other.is_numeric() || is_datetime(other) => T::Utf8,
        (T::Float32, other) | (other, T::Float32) if other.is_integer() => T::Float32,
        (T::List(first), T::List(second)) => {
            list_of(wider_type(first.data_type(), second.data_type())?)
        }
        (T::Struct(first), T::Struct(second)) if first.len() == second.len() => {
            let fields = first.iter().zip(second).map(|(first, second)| {
                Some((
                    first.name().as_str(),
                    wider_type(first.data_type(), second.data_type())?,
                ))
            });
            struct_of(fields.collect::<Option<Vec<_>>>()?)
        }
        _ => match map_parts(first).zip(map_parts(second)) {
            Some((first, second)) => map_of(
                wider_type(first.0, second.0)?,
                wider_type(first.1, second.1)?,
            ),
            None => common_type(first, second)?,
        },
    })
}
