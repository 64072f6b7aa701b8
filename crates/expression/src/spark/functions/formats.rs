//! `format_string` and `format_number`.

use arrow::datatypes::DataType;
use bigdecimal::RoundingMode;
use datafusion_common::{Result, exec_datafusion_err, exec_err};

use super::{Definition, nullable, strict};
use crate::spark::cast::{number, quoted, text};
use crate::spark::kernel::Row;
use crate::spark::value::Value;
use crate::spark::value::size::check_bytes;

/// Most fractional digits that can be requested.
const PRECISION_MAX: usize = 340;

pub(super) const FUNCTIONS: &[Definition] = &[
    nullable("format_string|printf(string, any...) string", format_string),
    strict("__format_number(any, int) string", |a| {
        let Ok(scale) = usize::try_from(a[1].int()) else {
            return Ok(Value::Null);
        };
        let scale = scale.min(PRECISION_MAX);
        Ok(match (&a[0], a[0].double()) {
            (Value::Float(_) | Value::Double(_), value) if !value.is_finite() => {
                text::double(value).replace("Infinity", "∞")
            }
            // Ties are decided by the exact binary value, but only the shortest digits are written.
            (Value::Float(_) | Value::Double(_), value)
                if value
                    .to_string()
                    .split_once('.')
                    .is_some_and(|(_, digits)| digits.len() > scale) =>
            {
                grouped(&format!("{value:.scale$}"))
            }
            (value, _) => grouped(&fixed(value, scale, RoundingMode::HalfEven)),
        }
        .into())
    }),
];

fn fixed(value: &Value, scale: usize, mode: RoundingMode) -> String {
    let Some(exact) = number::exact(value) else {
        return text::double(value.double());
    };
    let is_negative = value.decimal().0 < 0 || value.double().is_sign_negative();
    let digits = exact
        .abs()
        .with_scale_round(scale as i64, mode)
        .to_plain_string();
    format!("{}{digits}", if is_negative { "-" } else { "" })
}

/// Inserts thousands separators.
fn grouped(number: &str) -> String {
    let mut out = number.to_owned();
    let (first, mut end) = (
        usize::from(number.starts_with('-')),
        number.find('.').unwrap_or(number.len()),
    );
    while end > first + 3 && number.ends_with(|c: char| c.is_ascii_digit()) {
        end -= 3;
        out.insert(end, ',');
    }
    out
}

/// `%[index$][flags][width][.precision]conversion`, for the conversions `s`, `d`, `f`, `x`, `b`, `n` and `%`.
fn format_string(a: &Row) -> Result<Value> {
    if a[0].is_null() {
        return Ok(Value::Null);
    }
    let invalid = || exec_datafusion_err!("invalid format {}", quoted(a[0].text()));
    let (mut rest, mut out, mut next) = (a[0].text(), String::new(), 1..);
    while let Some((plain, specifier)) = rest.split_once('%') {
        out.push_str(plain);
        let end = specifier
            .find(|c: char| c == '%' || c.is_ascii_alphabetic())
            .ok_or_else(invalid)?;
        let (options, conversion) = (&specifier[..end], specifier.as_bytes()[end]);
        rest = &specifier[end + 1..];
        if let b'%' | b'n' = conversion {
            out.push(if conversion == b'n' { '\n' } else { '%' });
            continue;
        }
        let (index, options) = match options.split_once('$') {
            Some((index, options)) => (index.parse().ok(), options),
            None => (next.next(), options),
        };
        let index: usize = index
            .filter(|index| (1..a.len()).contains(index))
            .ok_or_else(invalid)?;
        let specifier = Specifier::parse(options, conversion).ok_or_else(invalid)?;
        check_bytes(out.len().saturating_add(specifier.width))?;
        out.push_str(&specifier.apply(&a[index], &a.types[index])?);
    }
    Ok((out + rest).into())
}

struct Specifier<'a> {
    flags: &'a str,
    width: usize,
    precision: Option<usize>,
    conversion: u8,
}

impl<'a> Specifier<'a> {
    fn parse(options: &'a str, conversion: u8) -> Option<Self> {
        let (options, precision) = match options.split_once('.') {
            Some((options, precision)) => (
                options,
                Some(precision.parse().ok().filter(|own| *own <= PRECISION_MAX)?),
            ),
            None => (options, None),
        };
        let width = options.trim_start_matches(['-', '+', '0', ',']);
        Some(Self {
            flags: &options[..options.len() - width.len()],
            width: if width.is_empty() {
                0
            } else {
                width.parse().ok()?
            },
            precision,
            conversion,
        })
    }

    fn apply(&self, value: &Value, data_type: &DataType) -> Result<String> {
        let cut = |text: String| {
            text.chars()
                .take(self.precision.unwrap_or(usize::MAX))
                .collect()
        };
        let mut text: String = match (self.conversion.to_ascii_lowercase(), value) {
            (b'b', _) => cut((!matches!(value, Value::Null | Value::Bool(false))).to_string()),
            (b's' | b'd' | b'f' | b'x', Value::Null) => cut("null".to_owned()),
            (b's', Value::Decimal(unscaled, scale)) => {
                cut(text::scientific_decimal(*unscaled, *scale))
            }
            (b's', Value::Date(_) | Value::Timestamp(_)) => cut(value.int().to_string()),
            (b's', _)
                if data_type.is_numeric() || matches!(value, Value::Text(_) | Value::Bool(_)) =>
            {
                cut(text::of(value, data_type)?)
            }
            (b'd', Value::Int(number)) => number.to_string(),
            (b'f', Value::Float(_) | Value::Double(_) | Value::Decimal(..)) => {
                fixed(value, self.precision.unwrap_or(6), RoundingMode::HalfUp)
            }
            (b'x', Value::Int(number)) => {
                let unused_bits = 64 - 8 * data_type.primitive_width().unwrap_or(8);
                format!("{:x}", (*number as u64) << unused_bits >> unused_bits)
            }
            _ => {
                return exec_err!(
                    "the format %{} is not supported for this argument",
                    char::from(self.conversion)
                );
            }
        };
        let is_number = data_type.is_numeric() && !value.is_null() && value.double().is_finite();
        if self.conversion.is_ascii_uppercase() {
            text = text.to_uppercase();
        }
        if is_number && self.flags.contains(',') {
            text = grouped(&text);
        }
        if is_number && self.flags.contains('+') && !text.starts_with('-') {
            text.insert(0, '+');
        }
        let missing = self.width.saturating_sub(text.chars().count());
        match () {
            () if self.flags.contains('-') => text.push_str(&" ".repeat(missing)),
            () if is_number && self.flags.contains('0') => {
                text.insert_str(text.starts_with(['-', '+']).into(), &"0".repeat(missing));
            }
            () => text.insert_str(0, &" ".repeat(missing)),
        }
        Ok(text)
    }
}
