//! Spark's types as Arrow types, and its rules for combining them in ANSI mode.

use arrow::datatypes::{DataType, Field, IntervalUnit, TimeUnit};
use tidegate_change::types::{contains, list_of, map_of, sql_type_name, timestamp_utc};
use tidegate_change::variant::{VARIANT, stored_type};

pub(super) const TIMESTAMP_NTZ: DataType = DataType::Timestamp(TimeUnit::Microsecond, None);
/// `INTERVAL YEAR TO MONTH`, or one of the two.
pub(super) const MONTHS: DataType = DataType::Interval(IntervalUnit::YearMonth);
/// `INTERVAL DAY`. It is the only day-time interval that leaves a date a date.
pub(super) const DAYS: DataType = DataType::Interval(IntervalUnit::DayTime);
/// `INTERVAL DAY TO SECOND`.
pub(super) const DURATION: DataType = DataType::Duration(TimeUnit::Microsecond);
/// Any other interval. Its units are unknown, so it cannot be cast.
pub(super) const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);

pub(super) const DIGITS_MAX: i32 = 38;
/// The scale that arithmetic keeps when it has to give up digits.
const ADJUSTED_SCALE_MIN: i32 = 6;

/// The table column type that holds values of an Arrow type; text where Delta has none.
#[must_use]
pub fn table_type(data_type: &DataType) -> DataType {
    stored_type(&sql_type(data_type))
}

/// Like [`table_type`], but keeps variants.
#[must_use]
pub fn sql_type(data_type: &DataType) -> DataType {
    normalized(data_type, false)
}

/// Like [`sql_type`], but keeps intervals and the type of NULL.
pub(super) fn working_type(data_type: &DataType) -> DataType {
    normalized(data_type, true)
}

fn normalized(data_type: &DataType, is_working: bool) -> DataType {
    use DataType as T;
    let inner = |nested: &DataType| normalized(nested, is_working);
    match data_type {
        T::Null | T::Interval(_) if is_working => data_type.clone(),
        T::Duration(_) if is_working => DURATION,
        T::UInt8 | T::UInt16 | T::UInt32 | T::UInt64 => T::Int64,
        T::BinaryView | T::LargeBinary | T::FixedSizeBinary(_) => T::Binary,
        T::Date64 => T::Date32,
        T::Timestamp(_, Some(_)) => timestamp_utc(),
        T::Timestamp(_, None) => TIMESTAMP_NTZ,
        T::Decimal128(_, ..0) | T::Decimal256(..) | T::Float16 => T::Float64,
        T::Dictionary(_, values) => inner(values),
        T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _) => {
            list_of(inner(item.data_type()))
        }
        T::Struct(fields) => struct_of(
            fields
                .iter()
                .map(|field| (field.name().as_str(), inner(field.data_type()))),
        ),
        T::Map(..) => {
            map_parts(data_type).map_or(T::Utf8, |(key, value)| map_of(inner(key), inner(value)))
        }
        other if sql_type_name(other).is_ok() => other.clone(),
        _ => T::Utf8,
    }
}

pub(super) fn struct_of<'a>(fields: impl IntoIterator<Item = (&'a str, DataType)>) -> DataType {
    DataType::Struct(
        fields
            .into_iter()
            .map(|(name, data_type)| Field::new(name, data_type, true))
            .collect(),
    )
}

pub(super) fn map_parts(data_type: &DataType) -> Option<(&DataType, &DataType)> {
    let DataType::Map(entry, _) = data_type else {
        return None;
    };
    let DataType::Struct(pair) = entry.data_type() else {
        return None;
    };
    Some((pair.first()?.data_type(), pair.get(1)?.data_type()))
}

/// The type's name in messages and in `typeof`.
pub(super) fn display(data_type: &DataType) -> String {
    match data_type {
        DataType::Null => "void".to_owned(),
        DataType::Int8 => "tinyint".to_owned(),
        DataType::Int16 => "smallint".to_owned(),
        DataType::Int32 => "int".to_owned(),
        DataType::Int64 => "bigint".to_owned(),
        DataType::List(item) => format!("array<{}>", display(item.data_type())),
        DataType::Struct(fields) => {
            let fields = fields
                .iter()
                .map(|field| format!("{}:{}", field.name(), display(field.data_type())));
            format!("struct<{}>", fields.collect::<Vec<_>>().join(","))
        }
        _ if is_interval(data_type) => "interval".to_owned(),
        _ => match map_parts(data_type) {
            Some((key, value)) => format!("map<{},{}>", display(key), display(value)),
            None => sql_type_name(data_type).unwrap_or_else(|_| data_type.to_string()),
        },
    }
}

pub(super) fn is_interval(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_) | DataType::Duration(_))
}

pub(super) fn is_datetime(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Date32 | DataType::Timestamp(..))
}

/// The precision and scale of a decimal, or of the decimal that holds an integer.
pub(super) fn digits(data_type: &DataType) -> Option<(i32, i32)> {
    Some(match data_type {
        DataType::Int8 => (3, 0),
        DataType::Int16 => (5, 0),
        DataType::Int32 => (10, 0),
        DataType::Int64 => (20, 0),
        DataType::Decimal128(precision, scale) => ((*precision).into(), (*scale).into()),
        _ => return None,
    })
}

/// A decimal type, cut to the largest precision.
pub(super) fn bounded_decimal(precision: i32, scale: i32) -> DataType {
    DataType::Decimal128(
        precision.clamp(1, DIGITS_MAX) as u8,
        scale.clamp(0, DIGITS_MAX) as i8,
    )
}

/// The type of an arithmetic result, which gives up fractional digits for integral ones.
pub(super) fn adjusted_decimal(precision: i32, scale: i32) -> DataType {
    let excess = (precision - DIGITS_MAX).max(0);
    bounded_decimal(
        precision,
        (scale - excess).max(scale.min(ADJUSTED_SCALE_MIN)),
    )
}

/// The type that values of two types are compared or combined in.
#[must_use]
pub fn common_type(a: &DataType, b: &DataType) -> Option<DataType> {
    use DataType as T;
    Some(match (a, b) {
        _ if a == b => a.clone(),
        (T::Null, other) | (other, T::Null) => other.clone(),
        (T::Utf8, other) | (other, T::Utf8) => match other {
            _ if other.is_integer() => T::Int64,
            _ if other.is_numeric() => T::Float64,
            _ if other.is_nested() || is_interval(other) => return None,
            _ => other.clone(),
        },
        _ if a.is_integer() && b.is_integer() => {
            (if digits(a) > digits(b) { a } else { b }).clone()
        }
        _ if a.is_numeric() && b.is_numeric() => match digits(a).zip(digits(b)) {
            Some(((p1, s1), (p2, s2))) => {
                let (scale, integral) = (s1.max(s2), (p1 - s1).max(p2 - s2));
                bounded_decimal(integral + scale, scale.min(DIGITS_MAX - integral))
            }
            None => T::Float64,
        },
        (T::Date32, other @ T::Timestamp(..)) | (other @ T::Timestamp(..), T::Date32) => {
            other.clone()
        }
        (T::Timestamp(..), T::Timestamp(..)) => timestamp_utc(),
        _ if is_interval(a) && is_interval(b) && *a != MONTHS && *b != MONTHS => DURATION,
        (T::List(a), T::List(b)) => list_of(common_type(a.data_type(), b.data_type())?),
        (T::Struct(a), T::Struct(b)) if a.len() == b.len() => {
            let fields = a.iter().zip(b).map(|(a, b)| {
                Some((
                    a.name().as_str(),
                    common_type(a.data_type(), b.data_type())?,
                ))
            });
            struct_of(fields.collect::<Option<Vec<_>>>()?)
        }
        _ => {
            let (a, b) = map_parts(a).zip(map_parts(b))?;
            map_of(common_type(a.0, b.0)?, common_type(a.1, b.1)?)
        }
    })
}

/// Whether `CAST` accepts the pair of types.
pub(super) fn can_cast(from: &DataType, to: &DataType) -> bool {
    use DataType as T;
    match (from, to) {
        _ if from == to => true,
        (T::Null, _) => true,
        _ if is_interval(from) => {
            (*to == DURATION && *from != MONTHS)
                || ((*from == DAYS || *from == DURATION) && (to.is_integer() || *to == T::Utf8))
        }
        (_, T::Utf8) => true,
        // JSON text could not tell bytes from a string.
        (_, &VARIANT) => !contains(from, &|own| *own == T::Binary),
        (&VARIANT, _) => !is_interval(to),
        (T::Utf8, _) => !to.is_nested() && !is_interval(to),
        (T::Boolean, other) | (other, T::Boolean) => other.is_numeric(),
        (T::Timestamp(_, Some(_)), other) | (other, T::Timestamp(_, Some(_)))
            if other.is_numeric() =>
        {
            true
        }
        (T::List(a), T::List(b)) => can_cast(a.data_type(), b.data_type()),
        (T::Struct(a), T::Struct(b)) => {
            a.len() == b.len()
                && a.iter()
                    .zip(b)
                    .all(|(a, b)| can_cast(a.data_type(), b.data_type()))
        }
        _ => match map_parts(from).zip(map_parts(to)) {
            Some((a, b)) => can_cast(a.0, b.0) && can_cast(a.1, b.1),
            None => {
                (from.is_numeric() && to.is_numeric()) || (is_datetime(from) && is_datetime(to))
            }
        },
    }
}

/// Whether a function that expects `to` accepts an argument of type `from`.
pub(super) fn can_cast_implicitly(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::Null, _) => true,
        (DataType::List(a), DataType::List(b)) => can_cast_implicitly(a.data_type(), b.data_type()),
        _ if from.is_nested() || to.is_nested() => from == to,
        (DataType::Utf8, _) | (_, DataType::Utf8) => can_cast(from, to),
        _ => is_same_kind(from, to),
    }
}

/// Whether both types are numbers, both are points in time, or they are equal.
pub(super) fn is_same_kind(from: &DataType, to: &DataType) -> bool {
    from == to || (from.is_numeric() && to.is_numeric()) || (is_datetime(from) && is_datetime(to))
}
