//! One SQL value, as the functions that work row by row see it.

mod arrays;
pub(super) mod size;

use std::cmp::Ordering;

use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use datafusion_common::{DataFusionError, Result};

pub(super) use arrays::{build, read};

/// A value. Its SQL type is kept separately.
#[derive(Clone, Debug, Default)]
pub(super) enum Value {
    #[default]
    Null,
    Bool(bool),
    /// An integer of any width.
    Int(i64),
    Float(f32),
    Double(f64),
    /// The unscaled value and the scale.
    Decimal(i128, i8),
    Text(String),
    Bytes(Vec<u8>),
    /// Days since 1970.
    Date(i32),
    /// Microseconds since 1970.
    Timestamp(i64),
    /// Months and microseconds. A day is always 24 hours, because the session time zone is UTC.
    Interval(i32, i64),
    List(Vec<Value>),
    Struct(Vec<Value>),
    Map(Vec<(Value, Value)>),
}

/// The accessors return an empty or zero value for other variants: arguments have been cast to the expected type.
impl Value {
    pub(super) fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    pub(super) fn is_true(&self) -> bool {
        matches!(self, Self::Bool(true))
    }

    pub(super) fn int(&self) -> i64 {
        match *self {
            Self::Int(value) | Self::Timestamp(value) | Self::Interval(_, value) => value,
            Self::Date(days) => days.into(),
            _ => 0,
        }
    }

    pub(super) fn double(&self) -> f64 {
        match *self {
            Self::Double(value) => value,
            Self::Float(value) => value.into(),
            _ => self.int() as f64,
        }
    }

    pub(super) fn decimal(&self) -> (i128, i8) {
        match *self {
            Self::Decimal(unscaled, scale) => (unscaled, scale),
            _ => (self.int().into(), 0),
        }
    }

    pub(super) fn text(&self) -> &str {
        match self {
            Self::Text(text) => text,
            _ => "",
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            _ => self.text().as_bytes(),
        }
    }

    /// The elements of an array, or the fields of a struct.
    pub(super) fn items(&self) -> &[Self] {
        match self {
            Self::List(items) | Self::Struct(items) => items,
            _ => &[],
        }
    }

    pub(super) fn entries(&self) -> &[(Self, Self)] {
        match self {
            Self::Map(entries) => entries,
            _ => &[],
        }
    }

    /// The value, if it is in the range of a numeric type.
    pub(super) fn fit(self, data_type: &DataType) -> Result<Self> {
        let fits = match (&self, data_type) {
            (Self::Int(value), DataType::Int8) => i8::try_from(*value).is_ok(),
            (Self::Int(value), DataType::Int16) => i16::try_from(*value).is_ok(),
            (Self::Int(value), DataType::Int32) => i32::try_from(*value).is_ok(),
            (Self::Decimal(unscaled, _), DataType::Decimal128(precision, _)) => {
                unscaled.unsigned_abs() < 10_u128.pow((*precision).into())
            }
            _ => true,
        };
        if fits { Ok(self) } else { Err(overflow()) }
    }
}

/// Spark's order: NULL is least, NaN is greatest and equals itself, and the two zeros are equal.
impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Null, _) | (_, Self::Null) => other.is_null().cmp(&self.is_null()),
            (Self::Bool(a), Self::Bool(b)) => a.cmp(b),
            (Self::Float(_) | Self::Double(_), _) => {
                let (a, b) = (self.double(), other.double());
                a.partial_cmp(&b)
                    .unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
            }
            (Self::Decimal(a, _), Self::Decimal(b, _)) => a.cmp(b),
            (Self::Text(_) | Self::Bytes(_), _) => self.bytes().cmp(other.bytes()),
            (Self::Interval(a, b), Self::Interval(c, d)) => (a, b).cmp(&(c, d)),
            (Self::List(_) | Self::Struct(_), _) => self.items().cmp(other.items()),
            (Self::Map(a), Self::Map(b)) => a.cmp(b),
            _ => self.int().cmp(&other.int()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

macro_rules! value_from {
    ($($source:ty => $variant:ident),*) => {
        $(impl From<$source> for Value {
            fn from(value: $source) -> Self {
                Self::$variant(value.into())
            }
        })*
    };
}

value_from!(bool => Bool, i64 => Int, i32 => Int, u32 => Int, f64 => Double);
value_from!(String => Text, &str => Text, Vec<u8> => Bytes);

impl From<usize> for Value {
    fn from(count: usize) -> Self {
        Self::Int(i64::try_from(count).unwrap_or(i64::MAX))
    }
}

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

impl<T: Into<Self>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::List(items.into_iter().map(Into::into).collect())
    }
}

// Errors that a row's values cause are Arrow errors. The `try_` functions turn these, and no others, into NULL.

pub(super) fn overflow() -> DataFusionError {
    ArrowError::ArithmeticOverflow("the result is out of range for its type".to_owned()).into()
}

pub(super) fn division_by_zero() -> DataFusionError {
    ArrowError::DivideByZero.into()
}

pub(super) fn invalid_value(message: impl Into<String>) -> DataFusionError {
    ArrowError::InvalidArgumentError(message.into()).into()
}

pub(super) fn null_on_error(result: Result<Value>) -> Result<Value> {
    match result {
        Err(DataFusionError::ArrowError(..)) => Ok(Value::Null),
        other => other,
    }
}
