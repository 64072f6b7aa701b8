//! Conversions that are tried only after the strict one fails (R-K8). Every format ends up here.

use tidegate_change::spec::TimestampEncoding;
use tidegate_change::text::{Failure, Parsed, number, parse_boolean, time};
use tidegate_change::types::DECIMAL_DIGITS_MAX;

use super::cast::print;
use super::dates::{Moment, parse_lenient};
use super::numbers::{fits_double, has_prefix, is_ambiguous, normalize};
use super::{Column, Notes, Scalar, Values, epoch_micros};

impl Column {
    /// Whether text must skip the strict parser, which would accept it with another meaning.
    #[inline]
    pub(super) fn bypasses_strict(&self, text: &str) -> bool {
        let rules = &self.rules;
        match self.values {
            Values::Text(_) | Values::Binary(_) | Values::Boolean(_) => false,
            Values::Date(_) | Values::Timestamp { .. } => rules
                .format
                .as_ref()
                .is_some_and(|format| format.parse(text).is_ok()),
            Values::Decimal { .. } if rules.scale.is_some() => false,
            _ => {
                (rules.decimal_separator == Some(',') && text.contains('.'))
                    || self.would_lose(text)
            }
        }
    }

    /// Whether an inferred numeric type would drop part of the text.
    fn would_lose(&self, text: &str) -> bool {
        self.rules.is_inferred
            && (has_prefix(text)
                || (matches!(self.values, Values::Double(_)) && !fits_double(text)))
    }

    pub(super) fn lenient_text(&mut self, text: &str) -> Parsed<()> {
        let text = text.trim();
        let is_any = |words: &[&str]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
        match self.values {
            Values::Boolean(_) if is_any(&["yes", "y"]) => self.try_append(Scalar::Boolean(true)),
            Values::Boolean(_) if is_any(&["no", "n"]) => self.try_append(Scalar::Boolean(false)),
            Values::Boolean(_) => match parse_boolean(text) {
                Ok(value) => self.try_append(Scalar::Boolean(value)),
                Err(_) => self.lenient_number(text),
            },
            Values::Date(_) | Values::Timestamp { .. } => self.lenient_time(text),
            Values::Decimal { .. } if self.rules.scale.is_some() => Err(Failure::Invalid),
            Values::Binary(_) => Err(Failure::Invalid),
            _ if is_any(&["nan"]) => self.lenient_number(text),
            _ => {
                let separator = self.rules.decimal_separator;
                let is_unsafe =
                    self.rules.may_group_by_point && separator.is_none() && is_ambiguous(text);
                if is_unsafe || (self.rules.is_inferred && has_prefix(text)) {
                    return Err(Failure::Invalid);
                }
                self.lenient_number(&normalize(text, separator).ok_or(Failure::Invalid)?)
            }
        }
    }

    /// Converts a number in JSON notation.
    pub(super) fn lenient_number(&mut self, text: &str) -> Parsed<()> {
        self.is_mistyped |= matches!(self.values, Values::Long(_)) && is_fraction(text);
        let exact = |scale| number::parse_decimal(text, DECIMAL_DIGITS_MAX, scale);
        let whole = |scale| i64::try_from(exact(scale)?).map_err(|_| Failure::Invalid);
        let value = match self.values {
            Values::Boolean(_) => match whole(0)? {
                flag @ (0 | 1) => Scalar::Boolean(flag == 1),
                _ => return Err(Failure::Invalid),
            },
            Values::Byte(_) | Values::Short(_) | Values::Integer(_) | Values::Long(_)
                if !is_rounded(text) =>
            {
                Scalar::Integer(whole(0)?)
            }
            Values::Decimal { scale, .. } => Scalar::Decimal {
                unscaled: exact(scale)?,
                scale: scale.into(),
            },
            Values::Float(_) if fits_double(text) => Scalar::Float(number::parse_float(text)?),
            Values::Double(_) if fits_double(text) => Scalar::Double(number::parse_double(text)?),
            Values::Timestamp { .. } => {
                let nanos = match self.rules.encoding {
                    Some(TimestampEncoding::EpochSeconds) => exact(9)?,
                    Some(TimestampEncoding::EpochMillis) => exact(6)?,
                    Some(TimestampEncoding::EpochMicros) => exact(3)?,
                    Some(TimestampEncoding::EpochNanos) => exact(0)?,
                    _ => return Err(Failure::Invalid),
                };
                let micros =
                    i64::try_from(nanos.div_euclid(1_000)).map_err(|_| Failure::Unrepresentable)?;
                let micros = epoch_micros(micros, TimestampEncoding::EpochMicros)?;
                return self.try_append_rounded(
                    Scalar::Timestamp {
                        micros,
                        zoned: false,
                    },
                    nanos,
                );
            }
            _ => return Err(Failure::Invalid),
        };
        self.try_append(value)
    }

    fn lenient_time(&mut self, text: &str) -> Parsed<()> {
        let declared = self
            .rules
            .format
            .as_ref()
            .and_then(|format| format.parse(text).ok());
        let Moment { time, nanos } = match declared.map_or_else(|| parse_lenient(text), Ok) {
            Err(Failure::Invalid) if self.rules.encoding.is_some() => {
                return self.lenient_number(text);
            }
            moment => moment?,
        };
        let zoned = time.offset_s.is_some() && !(self.rules.stray_z && text.ends_with('Z'));
        let value = Scalar::Timestamp {
            micros: time.micros,
            zoned,
        };
        match self.values {
            Values::Date(_) if nanos == 0 && time.offset_s.unwrap_or(0) == 0 => {
                self.lenient_scalar(value)
            }
            _ => self.try_append_rounded(value, nanos),
        }
    }

    pub(super) fn lenient_scalar(&mut self, value: Scalar<'_>) -> Parsed<()> {
        match (value, &self.values) {
            (Scalar::FineTimestamp { nanos, zoned }, _) => self.try_append_rounded(
                Scalar::Timestamp {
                    micros: nanos.div_euclid(1_000),
                    zoned,
                },
                nanos.into(),
            ),
            (Scalar::FineSpan(nanos), _) => {
                self.try_append_rounded(Scalar::Span(nanos / 1_000), nanos.into())
            }
            (Scalar::Timestamp { micros, .. }, Values::Date(_)) if micros % time::DAY_US == 0 => {
                let days =
                    i32::try_from(micros / time::DAY_US).map_err(|_| Failure::Unrepresentable)?;
                self.try_append(Scalar::Date(days))
            }
            (Scalar::Integer(_), Values::Float(_) | Values::Double(_)) => Err(Failure::Invalid),
            (
                Scalar::Integer(_) | Scalar::Float(_) | Scalar::Double(_) | Scalar::Decimal { .. },
                _,
            ) => {
                let mut text = Vec::new();
                print(value, &mut text)?;
                let text = String::from_utf8_lossy(&text);
                let narrowed = || {
                    text.parse::<f32>()
                        .map(|float| float.to_string().parse::<f64>())
                };
                if matches!(self.values, Values::Float(_)) && narrowed() != Ok(text.parse()) {
                    return Err(Failure::Invalid);
                }
                self.lenient_number(&text)
            }
            _ => Err(Failure::Invalid),
        }
    }

    /// Adds a value whose digits beyond microseconds were dropped; else NULL.
    pub(crate) fn append_truncated(&mut self, value: Scalar<'_>, nanos: i128) -> Parsed<()> {
        self.try_append_rounded(value, nanos)
            .inspect_err(|_| self.append_null())
    }

    fn try_append_rounded(&mut self, value: Scalar<'_>, nanos: i128) -> Parsed<()> {
        self.truncated_nanos = i32::try_from(nanos.rem_euclid(1_000)).unwrap_or(0);
        if self.truncated_nanos != 0 {
            self.notes.add(Notes::TRUNCATED);
            if !self.rules.truncates {
                return Err(Failure::Invalid);
            }
        }
        self.try_append(value)
    }
}

/// Whether a number is not whole, and a double preserves its digits.
fn is_fraction(text: &str) -> bool {
    text.parse::<f64>()
        .is_ok_and(|value| value.fract().abs() > 0.0)
        && fits_double(text)
}

/// Whether a number has an exponent that stands in for digits. Spreadsheets and doubles round long ids that way.
fn is_rounded(text: &str) -> bool {
    /// Excel switches to an exponent at twelve digits.
    const EXPONENT_MIN: usize = 11;
    text.split_once(['e', 'E'])
        .is_some_and(|(mantissa, exponent)| {
            let fraction = mantissa
                .split_once('.')
                .map_or(0, |(_, fraction)| fraction.len());
            exponent.starts_with('+')
                && exponent
                    .parse()
                    .is_ok_and(|power: usize| power >= EXPONENT_MIN && power > fraction)
        })
}
