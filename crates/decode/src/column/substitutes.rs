//! What a column stores, by default, in place of a value that Delta cannot hold (R-K9).
//!
//! Only values that mean "no value" or "beyond every date" have a substitute, as in a mirror. Any other value outside the
//! calendar is more likely a number in the wrong unit, such as milliseconds for seconds, and makes its event invalid.

use tidegate_change::text::{Failure, Parsed, time};

use super::dates::is_zero_date;
use super::{Column, Notes, Scalar, Values};

/// The PostgreSQL JDBC driver's `infinity`, which Debezium sends in any unit. Its `-infinity`, and the limits of a long,
/// which other tools use, have a greater magnitude.
pub(crate) const INFINITE_TIME: u64 = 9_223_372_036_825_200_000;

/// How spellings of `infinity` start: Debezium's dates as days and as text, from 3.7 and before it, its timestamp as text,
/// DuckDB's date, and the last day in a zone west of UTC.
const AFTER_ALL: [&str; 8] = [
    "infinity",
    "2146033979",
    "+5877611-06-21",
    "-2147472692",
    "-5877611-06-21",
    "+294247-01-10t04:00:25",
    "2147483647",
    "9999-12-31",
];
/// As [`AFTER_ALL`], for `-infinity`.
const BEFORE_ALL: [&str; 6] = [
    "-infinity",
    "-2147472691",
    "-5877611-06-22",
    "-290308-12-21t19:59:27",
    "-2147483647",
    "0001-01-01",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ValueSubstitute {
    Null,
    First,
    Last,
}

impl ValueSubstitute {
    fn of(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        let number = text.parse::<i64>().ok();
        let is_any = |spellings: &[&str]| match number {
            Some(_) => spellings.contains(&text.as_str()),
            None => spellings.iter().any(|start| text.starts_with(start)),
        };
        let is_infinite = number.is_some_and(|number| number.unsigned_abs() >= INFINITE_TIME);

        if text == "nan" || text.starts_with("0000-") || is_zero_date(&text) {
            Some(Self::Null)
        } else if is_any(&BEFORE_ALL) || (is_infinite && text.starts_with('-')) {
            Some(Self::First)
        } else {
            (is_any(&AFTER_ALL) || is_infinite).then_some(Self::Last)
        }
    }
}

impl Column {
    /// Adds the substitute of a value that failed to convert, or else NULL.
    ///
    /// # Errors
    /// The failure, if the value has no substitute.
    #[cold]
    pub(crate) fn substitute(&mut self, text: &str, failure: Failure) -> Parsed<()> {
        let may_substitute =
            failure == Failure::Unrepresentable && self.rules.substitutes && !self.never_null;
        let substitute = may_substitute.then(|| ValueSubstitute::of(text)).flatten();
        let is_last = substitute == Some(ValueSubstitute::Last);
        let day = if is_last {
            time::DATE_MAX
        } else {
            time::DATE_MIN
        };

        match (substitute, &mut self.values) {
            (Some(ValueSubstitute::Null), _) => {
                self.append_null();
                self.notes.add(Notes::SET_TO_NULL);
            }
            (Some(_), Values::Date(values)) => values.append_value(day),
            (Some(_), Values::Timestamp { values, .. }) => {
                let clock = i64::from(is_last) * (time::DAY_US - 1);
                values.append_value(i64::from(day) * time::DAY_US + clock);
            }
            (Some(_), Values::Text(values)) => {
                values.append_value(if is_last { "infinity" } else { "-infinity" });
            }
            _ => {
                self.append_null();
                return Err(failure);
            }
        }
        Ok(())
    }

    /// As [`Self::substitute`], for a typed value.
    #[cold]
    pub(super) fn substitute_scalar(&mut self, value: Scalar<'_>, failure: Failure) -> Parsed<()> {
        let text = match value {
            Scalar::Date(days) => days.to_string(),
            Scalar::Integer(number) | Scalar::Timestamp { micros: number, .. } => {
                number.to_string()
            }
            Scalar::Float(number) if number.is_nan() => number.to_string(),
            Scalar::Double(number) if number.is_nan() => number.to_string(),
            _ => String::new(),
        };
        self.substitute(&text, failure)
    }
}
