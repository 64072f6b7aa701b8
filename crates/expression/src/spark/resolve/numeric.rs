//! The types of arithmetic and rounding.

use arrow::compute::kernels::numeric;
use arrow::datatypes::DataType;
use bigdecimal::RoundingMode;
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::Expr;

use super::exact::{self, NumberOrigin};
use super::{Typed, call, datetimes, mismatch};
use crate::spark::functions::numbers;
use crate::spark::kernel::{Body, RowFunction};
use crate::spark::types::{
    DIGITS_MAX, adjusted_decimal, bounded_decimal, digits, is_datetime, is_interval,
};

pub(super) const NAMES: &str = "try_add try_subtract try_multiply try_divide try_mod mod pmod div negative \
    positive abs round bround floor ceil ceiling shiftleft shiftright shiftrightunsigned format_number";

pub(super) fn resolve(name: &str, arguments: &[Typed]) -> Result<Option<Typed>> {
    let is_time = |value: &Typed| is_datetime(&value.data_type) || is_interval(&value.data_type);
    let unary = |function: RowFunction, value: Typed| {
        Typed::kernel(
            name,
            Body::Strict(function),
            std::slice::from_ref(&value),
            value.data_type.clone(),
        )
    };
    Ok(Some(match (name, arguments) {
        ("+" | "-" | "*" | "/", [left, right]) if arguments.iter().any(is_time) => {
            datetimes::arithmetic(name, left, right)?
        }
        (
            "+" | "-" | "*" | "/" | "mod" | "pmod" | "div" | "try_add" | "try_subtract"
            | "try_multiply" | "try_divide" | "try_mod",
            [left, right],
        ) => arithmetic(name, left, right)?,
        ("&" | "|" | "^", [_, _]) => bitwise(name, arguments)?,
        ("__invert", [value]) if value.data_type.is_integer() => {
            unary(|a| Ok((!a[0].int()).into()), value.clone())
        }
        ("positive", [value]) => signed(name, value)?,
        ("negative", [value]) => unary(|a| numbers::negate(&a[0]), signed(name, value)?),
        ("abs", [value]) => unary(numbers::absolute, signed(name, value)?),
        ("round" | "bround" | "floor" | "ceil" | "ceiling", [value, scale @ ..])
            if scale.len() < 2 =>
        {
            round(name, value, scale.first())?
        }
        ("shiftleft" | "shiftright" | "shiftrightunsigned", [value, count]) => {
            let function: RowFunction = match name {
                "shiftleft" => |a| numbers::shift(a, i64::wrapping_shl, i32::wrapping_shl),
                "shiftright" => |a| numbers::shift(a, i64::wrapping_shr, i32::wrapping_shr),
                _ => |a| {
                    numbers::shift(
                        a,
                        |x, n| (x as u64).wrapping_shr(n) as i64,
                        |x, n| (x as u32).wrapping_shr(n) as i32,
                    )
                },
            };
            let result = if value.data_type == DataType::Int64 {
                DataType::Int64
            } else {
                DataType::Int32
            };
            Typed::kernel(
                name,
                Body::Strict(function),
                &[
                    value.implicitly(&result)?,
                    count.implicitly(&DataType::Int32)?,
                ],
                result,
            )
        }
        ("format_number", [value, scale]) if scale.data_type.is_integer() => {
            call("__format_number", &[number(value)?, scale.clone()])?
        }
        _ => return Ok(None),
    }))
}

/// A number as it is; a string or NULL as a double.
pub(super) fn number(value: &Typed) -> Result<Typed> {
    if value.data_type.is_numeric() {
        Ok(value.clone())
    } else {
        value.implicitly(&DataType::Float64)
    }
}

fn signed(name: &str, value: &Typed) -> Result<Typed> {
    if is_interval(&value.data_type) {
        return Ok(value.clone());
    }
    number(value).map_err(|_| mismatch(name, std::slice::from_ref(value)))
}

/// Beside a decimal, an integer literal is a decimal with only the digits that it needs.
pub(super) fn beside_decimal(value: &Typed, other: &Typed) -> Typed {
    let literal = match &value.expr {
        Expr::Cast(cast) if value.data_type == DataType::Int64 => cast
            .expr
            .as_literal()
            .filter(|own| own.data_type() == DataType::Int64),
        plain => plain.as_literal(),
    };
    let whole = match literal {
        Some(ScalarValue::Int32(Some(whole))) => i64::from(*whole),
        Some(ScalarValue::Int64(Some(whole))) => *whole,
        _ => return value.clone(),
    };
    if !matches!(other.data_type, DataType::Decimal128(..)) {
        return value.clone();
    }
    let precision = whole.unsigned_abs().to_string().len() as u8;
    Typed::literal(ScalarValue::Decimal128(Some(whole.into()), precision, 0))
}

fn arithmetic(name: &str, left: &Typed, right: &Typed) -> Result<Typed> {
    let operands = [beside_decimal(left, right), beside_decimal(right, left)];
    let common = match Typed::common(&operands) {
        Ok(DataType::Null) if name == "div" => DataType::Int64,
        Ok(DataType::Null) => DataType::Float64,
        // Spark accepts two strings only without ANSI mode.
        Ok(DataType::Utf8) if name != "div" => DataType::Float64,
        Ok(common) if common.is_numeric() && !(name == "div" && common.is_floating()) => common,
        _ => return Err(mismatch(name, &operands)),
    };
    let function: RowFunction = match name {
        "+" | "try_add" => numbers::add,
        "-" | "try_subtract" => numbers::subtract,
        "*" | "try_multiply" => numbers::multiply,
        "/" | "try_divide" => numbers::divide,
        "div" => numbers::quotient,
        "pmod" => numbers::positive_remainder,
        _ => numbers::remainder,
    };
    let (operands, result) = if matches!(common, DataType::Decimal128(..)) {
        let number = |value: &Typed| {
            if value.data_type.is_numeric() {
                Ok(value.clone())
            } else {
                value.to(&common)
            }
        };
        let operands = [number(&operands[0])?, number(&operands[1])?];
        if let Some(result) = exact::arithmetic(name, &operands) {
            return Ok(result);
        }
        let result = decimal_result(name, &operands).ok_or_else(|| mismatch(name, &operands))?;
        (operands, result)
    } else {
        let result = match name {
            "/" | "try_divide" => DataType::Float64,
            "div" => DataType::Int64,
            _ => common.clone(),
        };
        (
            [
                operands[0].to(&common)?.to(&result)?,
                operands[1].to(&common)?.to(&result)?,
            ],
            result,
        )
    };
    let body = match name {
        _ if name.starts_with("try_") => Body::Try(function),
        _ if matches!(result, DataType::Decimal128(..)) => Body::Strict(function),
        "+" => Body::Columns(|arrays, _| Ok(numeric::add(&arrays[0], &arrays[1])?)),
        "-" => Body::Columns(|arrays, _| Ok(numeric::sub(&arrays[0], &arrays[1])?)),
        "*" => Body::Columns(|arrays, _| Ok(numeric::mul(&arrays[0], &arrays[1])?)),
        _ => Body::Strict(function),
    };
    Ok(Typed::kernel(name, body, &operands, result))
}

fn decimal_result(name: &str, [left, right]: &[Typed; 2]) -> Option<DataType> {
    let ((p1, s1), (p2, s2)) = digits(&left.data_type).zip(digits(&right.data_type))?;
    let scale = s1.max(s2);
    Some(match name {
        "+" | "-" | "try_add" | "try_subtract" => {
            adjusted_decimal((p1 - s1).max(p2 - s2) + scale + 1, scale)
        }
        "*" | "try_multiply" => adjusted_decimal(p1 + p2 + 1, s1 + s2),
        "/" | "try_divide" => {
            let scale = (s1 + p2 + 1).max(6);
            // An exact divisor may have more fraction digits than in Spark, which must not cost the quotient any.
            let is_wider = right.origin == NumberOrigin::Exact && p2 == DIGITS_MAX;
            let gained = if is_wider { s2.min(6) } else { s2 };
            adjusted_decimal(p1 - s1 + gained + scale, scale)
        }
        "div" => DataType::Int64,
        _ => adjusted_decimal((p1 - s1).min(p2 - s2) + scale, scale),
    })
}

fn bitwise(name: &str, operands: &[Typed]) -> Result<Typed> {
    let common = Typed::common(operands)
        .ok()
        .filter(DataType::is_integer)
        .ok_or_else(|| mismatch(name, operands))?;
    // DataFusion's operators are simplified without regard to NULL: `n ^ n` becomes 0.
    let body = match name {
        "&" => Body::Strict(|a| Ok((a[0].int() & a[1].int()).into())),
        "|" => Body::Strict(|a| Ok((a[0].int() | a[1].int()).into())),
        _ => Body::Strict(|a| Ok((a[0].int() ^ a[1].int()).into())),
    };
    let converted = [operands[0].to(&common)?, operands[1].to(&common)?];
    Ok(Typed::kernel(name, body, &converted, common))
}

fn round(name: &str, value: &Typed, scale: Option<&Typed>) -> Result<Typed> {
    let function: RowFunction = match name {
        "round" => |a| numbers::round(a, RoundingMode::HalfUp),
        "bround" => |a| numbers::round(a, RoundingMode::HalfEven),
        "floor" => |a| numbers::round(a, RoundingMode::Floor),
        _ => |a| numbers::round(a, RoundingMode::Ceiling),
    };
    let (mut value, is_directed) = (number(value)?, !name.ends_with("round"));
    if is_directed
        && scale.is_none()
        && digits(&value.data_type).is_none_or(|(_, scale)| scale == 0)
    {
        return match value.data_type {
            DataType::Decimal128(..) => Ok(value),
            _ if value.data_type.is_integer() => value.to(&DataType::Int64),
            _ if name == "floor" => Ok(Typed::kernel(
                name,
                Body::Strict(|a| Ok((a[0].double().floor() as i64).into())),
                &[value],
                DataType::Int64,
            )),
            _ => Ok(Typed::kernel(
                name,
                Body::Strict(|a| Ok((a[0].double().ceil() as i64).into())),
                &[value],
                DataType::Int64,
            )),
        };
    }
    if is_directed {
        let (precision, scale) =
            digits(&value.data_type).unwrap_or(if value.data_type == DataType::Float32 {
                (14, 7)
            } else {
                (30, 15)
            });
        value = value.to(&bounded_decimal(precision, scale))?;
    }
    let scale = scale.map_or_else(
        || Ok(Typed::literal(0)),
        |scale| scale.implicitly(&DataType::Int32),
    )?;
    let result = match value.data_type {
        DataType::Decimal128(precision, own) => {
            let (integral, wanted) = (
                i32::from(precision) - i32::from(own) + 1,
                scale.constant()?.int().clamp(-100, 100) as i32,
            );
            let kept = wanted.clamp(0, own.into());
            bounded_decimal((integral + kept).max(1 - wanted), kept)
        }
        ref other => other.clone(),
    };
    Ok(Typed::kernel(
        name,
        Body::Strict(function),
        &[value, scale],
        result,
    ))
}
