//! Numbers that their database gives no Delta type, such as PostgreSQL's `numeric` without a precision.
//!
//! No fixed decimal type suits them. `1 / 3.0` has 20 fraction digits, but in Spark's arithmetic a product of two wide
//! decimals keeps only six. So they travel as text, and their column has the first type that holds all its values:
//! `decimal(18,6)` for `98.96`, and `decimal(38,20)` once it has received that third.
//!
//! Invariant: no function here rounds. All of them also accept arrays of numbers.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array, ListArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use serde::{Deserialize, Serialize};

use crate::text::number::parse_decimal;
use crate::types::{self, DECIMAL_DIGITS_MAX};
use crate::{Error, Result};

/// The types that are tried in order. The first is stored in 64 bits, and the product of two of them is exact.
pub const VALUE_TYPES: [DataType; 3] = [
    DataType::Decimal128(18, 6),
    DataType::Decimal128(28, 10),
    DataType::Decimal128(38, 20),
];
/// The same for a key or partition column. Its type cannot change later, so it starts with room on both sides.
pub const KEY_TYPES: [DataType; 1] = [DataType::Decimal128(38, 10)];

/// The key in the metadata of a field that marks its decimals as such numbers, for rows that belong to no table.
pub const EXACT_FIELD: &str = "tidegate.exact";

/// The digits that some numbers need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumberDigits {
    /// The most digits before the point.
    pub whole: usize,
    /// The most digits after it, without trailing zeros.
    pub fraction: usize,
    /// Whether any value is not a finite number, such as `NaN`.
    pub has_other: bool,
}

/// The digits before and after the point, without the zeros at either end. None unless the text is a plain number.
fn significant(text: &str) -> Option<(&str, &str)> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let is_plain = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    (!whole.is_empty() && is_plain(whole) && is_plain(fraction)).then(|| {
        (
            whole.trim_start_matches('0'),
            fraction.trim_end_matches('0'),
        )
    })
}

fn failed(error: ArrowError) -> Error {
    Error::internal("failed to convert numbers").with_source(error)
}

impl NumberDigits {
    /// Adds one number.
    pub fn add_text(&mut self, text: &str) {
        match significant(text) {
            Some((whole, fraction)) => {
                self.whole = self.whole.max(whole.len());
                self.fraction = self.fraction.max(fraction.len());
            }
            None => self.has_other = true,
        }
    }

    /// Adds a column of text, integers or decimals.
    ///
    /// # Errors
    /// `INTERNAL` for values without a text.
    pub fn add_values(&mut self, values: &ArrayRef) -> Result<()> {
        if let Some(lists) = values.as_list_opt::<i32>() {
            let mut lists = lists.iter().flatten();
            return lists.try_for_each(|elements| self.add_values(&elements));
        }
        let texts = cast(values, &DataType::Utf8).map_err(failed)?;
        for text in texts.as_string::<i32>().iter().flatten() {
            self.add_text(text);
        }
        Ok(())
    }

    /// Adds the digits of other numbers.
    pub fn include(&mut self, other: Self) {
        self.whole = self.whole.max(other.whole);
        self.fraction = self.fraction.max(other.fraction);
        self.has_other |= other.has_other;
    }

    /// Whether a type is a decimal that holds all these numbers.
    #[must_use]
    pub fn fit(self, data_type: &DataType) -> bool {
        let DataType::Decimal128(precision, scale) = *data_type else {
            return false;
        };
        let scale = usize::from(scale.unsigned_abs());
        !self.has_other && self.fraction <= scale && self.whole + scale <= usize::from(precision)
    }

    /// The first preferred type that holds these numbers, or else any decimal that does. That one has its spare digits
    /// on both sides of the point, so that growing numbers cause few rewrites.
    #[must_use]
    pub fn decimal(self, preferred: &[DataType]) -> Option<DataType> {
        let spare = usize::from(DECIMAL_DIGITS_MAX).checked_sub(self.whole + self.fraction)?;
        let scale = i8::try_from(self.fraction + spare / 2).ok()?;
        let widest = DataType::Decimal128(DECIMAL_DIGITS_MAX, scale);
        let mut candidates = preferred.iter().cloned().chain([widest]);
        candidates.find(|candidate| self.fit(candidate))
    }
}

/// The type of an array's elements, or any other type itself.
#[must_use]
pub fn element_type(data_type: &DataType) -> &DataType {
    match data_type {
        DataType::List(element) => element.data_type(),
        other => other,
    }
}

/// Replaces what [`element_type`] returns.
#[must_use]
pub fn with_element_type(data_type: &DataType, element: DataType) -> DataType {
    match data_type {
        DataType::List(_) => types::list_of(element),
        _ => element,
    }
}

/// Whether a column holds decimals.
#[must_use]
pub fn has_decimals(data_type: &DataType) -> bool {
    matches!(element_type(data_type), DataType::Decimal128(..))
}

/// Whether two primitive types are different ways to store such numbers.
#[must_use]
pub fn is_conversion(from: &DataType, to: &DataType) -> bool {
    let stores_numbers =
        |data_type: &DataType| matches!(data_type, DataType::Utf8 | DataType::Decimal128(..));
    from != to && stores_numbers(from) && stores_numbers(to)
}

/// What [`convert`] does with a value that the new type cannot hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NonNumbers {
    /// It stays as it is in text, and fails the conversion to a decimal.
    Keep,
    /// `NaN` and the infinities become NULL.
    Null,
}

/// Converts text or decimals to decimals, or to the shortest text of each number. None if a value does not fit.
///
/// # Errors
/// `INTERNAL` for other types.
pub fn convert(values: &ArrayRef, to: &DataType, others: NonNumbers) -> Result<Option<ArrayRef>> {
    if let (Some(lists), DataType::List(element)) = (values.as_list_opt::<i32>(), to) {
        let Some(elements) = convert(lists.values(), element.data_type(), others)? else {
            return Ok(None);
        };
        let offsets = lists.offsets().clone();
        let lists = ListArray::try_new(
            Arc::clone(element),
            offsets,
            elements,
            lists.nulls().cloned(),
        );
        return Ok(Some(Arc::new(lists.map_err(failed)?)));
    }

    let texts = cast(values, &DataType::Utf8).map_err(failed)?;
    let is_kept = |text: &&str| others == NonNumbers::Keep || significant(text).is_some();
    let texts = texts.as_string::<i32>().iter();
    let texts = texts.map(|text| text.filter(is_kept));
    let DataType::Decimal128(precision, scale) = *to else {
        let shortest: StringArray = texts.map(|text| text.map(shortest_text)).collect();
        return Ok(Some(Arc::new(shortest)));
    };
    let parse = |text| parse_decimal(text, precision, scale);
    let decimals: Result<Decimal128Array, _> =
        texts.map(|text| text.map(parse).transpose()).collect();
    Ok(decimals
        .ok()
        .map(|decimals| Arc::new(decimals.with_data_type(to.clone())) as ArrayRef))
}

/// The shortest text of each number, by which equal numbers compare equal whatever their types are.
///
/// # Errors
/// `INTERNAL` for values without a text.
pub fn to_text(values: &ArrayRef, others: NonNumbers) -> Result<ArrayRef> {
    let to = with_element_type(values.data_type(), DataType::Utf8);
    convert(values, &to, others)?.ok_or_else(|| Error::internal("a number has no text"))
}

/// One number without the zeros at either end. Any other text stays as it is.
#[must_use]
pub fn shortest_text(text: &str) -> String {
    let sign = if text.starts_with('-') { "-" } else { "" };
    match significant(text) {
        None => text.to_owned(),
        Some(("", "")) => "0".to_owned(),
        Some(("", fraction)) => [sign, "0.", fraction].concat(),
        Some((whole, "")) => [sign, whole].concat(),
        Some((whole, fraction)) => [sign, whole, ".", fraction].concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_gets_the_first_type_that_holds_all_its_numbers() {
        let third = "0.33333333333333333333";
        let long = "0.123456789012345678901234567891";
        for (texts, expected) in [
            (&[][..], Some((18, 6))),
            (&["98.96", "-999999999999.500000000000"], Some((18, 6))),
            (&["1000000000000"], Some((28, 10))),
            (&["0.0000001"], Some((28, 10))),
            (&[third, "123456789012345.5"], Some((38, 20))),
            (&[long, "-1234567.5"], Some((38, 30))),
            (&["10000000000000000000"], Some((38, 9))),
            (&[long, "123456789"], None),
            (&["1", "NaN"], None),
            (&[""], None),
        ] {
            let mut digits = NumberDigits::default();
            for text in texts {
                digits.add_text(text);
            }
            let expected =
                expected.map(|(precision, scale)| DataType::Decimal128(precision, scale));
            assert_eq!(digits.decimal(&VALUE_TYPES), expected, "{texts:?}");
        }
    }

    #[test]
    fn a_conversion_fails_instead_of_rounding() {
        let texts: ArrayRef = Arc::new(StringArray::from(vec![Some("1.250"), None]));
        let to = |values, scale| {
            convert(values, &DataType::Decimal128(9, scale), NonNumbers::Keep).unwrap()
        };
        let decimals = to(&texts, 2).unwrap();
        assert!(to(&texts, 1).is_none());
        assert!(to(&decimals, 1).is_none());
    }

    #[test]
    fn equal_numbers_have_one_shortest_text() {
        for (text, expected) in [
            ("100.00", "100"),
            ("0010.50", "10.5"),
            ("-0.000", "0"),
            ("-0.10", "-0.1"),
            ("-Infinity", "-Infinity"),
        ] {
            assert_eq!(shortest_text(text), expected);
        }
    }
}
