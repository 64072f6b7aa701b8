//! Values from and to Arrow arrays.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, LargeStringArray, ListArray, MapArray,
    NullArray, PrimitiveArray, StringArray, StructArray,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Date32Type, Decimal128Type, DurationMicrosecondType, Fields,
    Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, IntervalDayTime,
    IntervalDayTimeType, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit,
    IntervalYearMonthType, TimeUnit, TimestampMicrosecondType,
};
use datafusion_common::{Result, not_impl_err};
use tidegate_change::variant::VARIANT;

use super::{Value, overflow};
use crate::spark::time::DAY;

pub(in crate::spark) fn read(array: &dyn Array, row: usize) -> Result<Value> {
    fn at<T: ArrowPrimitiveType>(array: &dyn Array, row: usize) -> T::Native {
        array.as_primitive::<T>().value(row)
    }
    let range = |offsets: &[i32]| offsets[row] as usize..offsets[row + 1] as usize;
    let interval = |months, days: i32, micros: i64| {
        let total = i64::from(days)
            .checked_mul(DAY)
            .and_then(|days| days.checked_add(micros));
        total
            .map(|micros| Value::Interval(months, micros))
            .ok_or_else(overflow)
    };
    Ok(match array.data_type() {
        DataType::Null => Value::Null,
        _ if array.is_null(row) => Value::Null,
        DataType::Boolean => array.as_boolean().value(row).into(),
        DataType::Int8 => Value::Int(at::<Int8Type>(array, row).into()),
        DataType::Int16 => Value::Int(at::<Int16Type>(array, row).into()),
        DataType::Int32 => at::<Int32Type>(array, row).into(),
        DataType::Int64 => at::<Int64Type>(array, row).into(),
        DataType::Float32 => Value::Float(at::<Float32Type>(array, row)),
        DataType::Float64 => at::<Float64Type>(array, row).into(),
        DataType::Decimal128(_, scale) => Value::Decimal(at::<Decimal128Type>(array, row), *scale),
        DataType::Utf8 => array.as_string::<i32>().value(row).into(),
        &VARIANT => array.as_string::<i64>().value(row).into(),
        DataType::Binary => array.as_binary::<i32>().value(row).to_vec().into(),
        DataType::Date32 => Value::Date(at::<Date32Type>(array, row)),
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            Value::Timestamp(at::<TimestampMicrosecondType>(array, row))
        }
        DataType::Duration(TimeUnit::Microsecond) => {
            Value::Interval(0, at::<DurationMicrosecondType>(array, row))
        }
        DataType::Interval(IntervalUnit::YearMonth) => {
            Value::Interval(at::<IntervalYearMonthType>(array, row), 0)
        }
        DataType::Interval(IntervalUnit::DayTime) => {
            let value = at::<IntervalDayTimeType>(array, row);
            interval(0, value.days, i64::from(value.milliseconds) * 1000)?
        }
        DataType::Interval(IntervalUnit::MonthDayNano) => {
            let value = at::<IntervalMonthDayNanoType>(array, row);
            interval(value.months, value.days, value.nanoseconds / 1000)?
        }
        DataType::List(_) => {
            let list = array.as_list::<i32>();
            let items = range(list.value_offsets()).map(|item| read(list.values(), item));
            Value::List(items.collect::<Result<_>>()?)
        }
        DataType::Struct(_) => {
            let fields = array
                .as_struct()
                .columns()
                .iter()
                .map(|field| read(field, row));
            Value::Struct(fields.collect::<Result<_>>()?)
        }
        DataType::Map(..) => {
            let map = array.as_map();
            let entry = |entry| Ok((read(map.keys(), entry)?, read(map.values(), entry)?));
            Value::Map(
                range(map.value_offsets())
                    .map(entry)
                    .collect::<Result<_>>()?,
            )
        }
        other => return not_impl_err!("values of type {other} are not supported here"),
    })
}

fn each<'a, T>(
    values: &'a [&'a Value],
    get: impl Fn(&'a Value) -> T,
) -> impl Iterator<Item = Option<T>> {
    values
        .iter()
        .map(move |value| (!value.is_null()).then(|| get(value)))
}

fn primitive<T: ArrowPrimitiveType>(
    values: &[&Value],
    to: &DataType,
    get: fn(&Value) -> T::Native,
) -> ArrayRef {
    Arc::new(
        each(values, get)
            .collect::<PrimitiveArray<T>>()
            .with_data_type(to.clone()),
    )
}

fn months(value: &Value) -> i32 {
    match value {
        Value::Interval(months, _) => *months,
        _ => 0,
    }
}

/// Builds an array of values that fit the type.
pub(in crate::spark) fn build(values: &[&Value], to: &DataType) -> Result<ArrayRef> {
    Ok(match to {
        DataType::Null => Arc::new(NullArray::new(values.len())),
        DataType::Boolean => Arc::new(each(values, Value::is_true).collect::<BooleanArray>()),
        DataType::Int8 => primitive::<Int8Type>(values, to, |value| value.int() as i8),
        DataType::Int16 => primitive::<Int16Type>(values, to, |value| value.int() as i16),
        DataType::Int32 => primitive::<Int32Type>(values, to, |value| value.int() as i32),
        DataType::Int64 => primitive::<Int64Type>(values, to, Value::int),
        DataType::Float32 => primitive::<Float32Type>(values, to, |value| value.double() as f32),
        DataType::Float64 => primitive::<Float64Type>(values, to, Value::double),
        DataType::Decimal128(..) => {
            primitive::<Decimal128Type>(values, to, |value| value.decimal().0)
        }
        DataType::Utf8 => Arc::new(each(values, Value::text).collect::<StringArray>()),
        &VARIANT => Arc::new(each(values, Value::text).collect::<LargeStringArray>()),
        DataType::Binary => Arc::new(each(values, Value::bytes).collect::<BinaryArray>()),
        DataType::Date32 => primitive::<Date32Type>(values, to, |value| value.int() as i32),
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            primitive::<TimestampMicrosecondType>(values, to, Value::int)
        }
        DataType::Duration(TimeUnit::Microsecond) => {
            primitive::<DurationMicrosecondType>(values, to, Value::int)
        }
        DataType::Interval(IntervalUnit::YearMonth) => {
            primitive::<IntervalYearMonthType>(values, to, months)
        }
        DataType::Interval(IntervalUnit::DayTime) => {
            primitive::<IntervalDayTimeType>(values, to, |value| {
                IntervalDayTime::new((value.int() / DAY) as i32, 0)
            })
        }
        DataType::Interval(IntervalUnit::MonthDayNano) => {
            primitive::<IntervalMonthDayNanoType>(values, to, |value| {
                let (days, micros) = (value.int() / DAY, value.int() % DAY);
                IntervalMonthDayNano::new(months(value), days as i32, micros * 1000)
            })
        }
        _ => build_nested(values, to)?,
    })
}

fn build_nested(values: &[&Value], to: &DataType) -> Result<ArrayRef> {
    let nulls: NullBuffer = values.iter().map(|value| !value.is_null()).collect();
    let nulls = (nulls.null_count() > 0).then_some(nulls);
    Ok(match to {
        DataType::List(item) => {
            let offsets =
                OffsetBuffer::from_lengths(values.iter().map(|value| value.items().len()));
            let items: Vec<_> = values.iter().flat_map(|value| value.items()).collect();
            Arc::new(ListArray::try_new(
                Arc::clone(item),
                offsets,
                build(&items, item.data_type())?,
                nulls,
            )?)
        }
        DataType::Struct(fields) => {
            let column = |index: usize| {
                values
                    .iter()
                    .map(|value| value.items().get(index).unwrap_or(&Value::Null))
                    .collect()
            };
            Arc::new(build_struct(fields, &column, nulls, values.len())?)
        }
        DataType::Map(entry, is_sorted) => {
            let DataType::Struct(pair) = entry.data_type() else {
                return not_impl_err!("values of type {to} are not supported here");
            };
            let offsets =
                OffsetBuffer::from_lengths(values.iter().map(|value| value.entries().len()));
            let entries: Vec<_> = values.iter().flat_map(|value| value.entries()).collect();
            let column = |index: usize| {
                entries
                    .iter()
                    .map(|entry| if index == 0 { &entry.0 } else { &entry.1 })
                    .collect()
            };
            let entries = build_struct(pair, &column, None, entries.len())?;
            Arc::new(MapArray::try_new(
                Arc::clone(entry),
                offsets,
                entries,
                nulls,
                *is_sorted,
            )?)
        }
        _ => return not_impl_err!("values of type {to} are not supported here"),
    })
}

fn build_struct<'a>(
    fields: &Fields,
    column: &dyn Fn(usize) -> Vec<&'a Value>,
    nulls: Option<NullBuffer>,
    rows: usize,
) -> Result<StructArray> {
    let columns = fields
        .iter()
        .enumerate()
        .map(|(index, field)| build(&column(index), field.data_type()));
    Ok(StructArray::try_new_with_length(
        fields.clone(),
        columns.collect::<Result<_>>()?,
        nulls,
        rows,
    )?)
}
