//! Reads the objects in which MongoDB's Extended JSON wraps numbers and dates, such as `{"$numberDecimal": "7.25"}`.
//!
//! Spark cannot convert any object to a number or a time, so this replaces only its errors and NULLs.

use arrow::datatypes::DataType;
use datafusion_common::Result;
use tidegate_change::types::timestamp_utc;

use super::{Json, variant};
use crate::spark::cast::{self, CastMode};
use crate::spark::types::is_datetime;
use crate::spark::value::Value;

/// The wrapped value in a numeric or time type. None if the JSON does not wrap a value of that kind.
pub(super) fn unwrapped(json: &Json<'_>, to: &DataType) -> Option<Result<Value>> {
    let Json::Object(members) = json else {
        return None;
    };
    let [(name, inner)] = members.as_slice() else {
        return None;
    };

    match (name.as_ref(), inner) {
        ("$numberDecimal" | "$numberDouble" | "$numberLong" | "$numberInt", Json::Text(digits))
            if to.is_numeric() =>
        {
            Some(variant::convert(
                &Json::Number(digits),
                to,
                CastMode::Strict,
            ))
        }
        _ if !is_datetime(to) => None,
        ("$date", Json::Text(_)) => Some(variant::convert(inner, to, CastMode::Strict)),
        ("$date", Json::Number(digits)) => from_milliseconds(digits, to),
        ("$date", _) => unwrapped(inner, to),
        // The relaxed form, which tables store, has this wrapper only inside a date.
        ("$numberLong", Json::Text(digits)) => from_milliseconds(digits, to),
        _ => None,
    }
}

fn from_milliseconds(digits: &str, to: &DataType) -> Option<Result<Value>> {
    let time = Value::Timestamp(digits.parse::<i64>().ok()?.checked_mul(1000)?);
    Some(cast::cast(&time, &timestamp_utc(), to, CastMode::Strict))
}
