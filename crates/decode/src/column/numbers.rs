//! Numbers as spreadsheets and exports write them: padded, grouped, or with a decimal comma.

/// Thousands separators that are never decimal separators.
const SPACES: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];
/// Significant digits that every double preserves.
pub(super) const DOUBLE_DIGITS: usize = 15;
/// Significant digits that identify any double.
const DOUBLE_DIGITS_MAX: usize = 17;

/// Rewrites a number without grouping and with a decimal point. None if it is malformed or, like `1,234` with an
/// unknown separator, ambiguous.
pub(crate) fn normalize(text: &str, separator: Option<char>) -> Option<String> {
    if let Some(separator) = separator {
        return read_with(text, separator);
    }
    match (read_with(text, '.'), read_with(text, ',')) {
        (Some(_), Some(_)) if text.contains(',') => None,
        (point, comma) => point.or(comma),
    }
}

/// The decimal separator of a number that can be read in only one way.
pub(crate) fn decimal_separator_of(text: &str) -> Option<char> {
    match (read_with(text, '.'), read_with(text, ',')) {
        (Some(_), None) if text.contains('.') => Some('.'),
        (None, Some(_)) if text.contains(',') => Some(','),
        _ => None,
    }
}

/// Whether the value depends on the decimal separator.
pub(crate) fn is_ambiguous(text: &str) -> bool {
    matches!((read_with(text, '.'), read_with(text, ',')), (Some(point), Some(comma)) if point != comma)
}

fn read_with(text: &str, separator: char) -> Option<String> {
    let text = text.trim();
    let (sign, text) = match text.strip_prefix(['-', '−']) {
        Some(rest) => ("-", rest),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let (mantissa, exponent) = text.split_at(text.find(['e', 'E']).unwrap_or(text.len()));
    let (whole, fraction) = mantissa.split_once(separator).unwrap_or((mantissa, ""));
    let groups: Vec<&str> = whole
        .split(|c| c == '.' || c == ',' || SPACES.contains(&c))
        .collect();
    let (first, others) = groups.split_first()?;
    let is_grouped = (1..=3).contains(&first.len())
        && !first.starts_with('0')
        && others.iter().all(|group| group.len() == 3);
    let whole = groups.concat();
    let is_valid = (others.is_empty() || is_grouped)
        && whole.len() + fraction.len() > 0
        && whole
            .bytes()
            .chain(fraction.bytes())
            .all(|b| b.is_ascii_digit())
        && exponent
            .get(1..)
            .is_none_or(|power| power.parse::<i32>().is_ok());
    let point = if fraction.is_empty() { "" } else { "." };
    is_valid.then(|| format!("{sign}{whole}{point}{fraction}{exponent}"))
}

/// Whether the text starts with a zero or plus sign that a number would lose, as postal codes and phone numbers do.
pub(crate) fn has_prefix(text: &str) -> bool {
    matches!(
        text.as_bytes().trim_ascii_start(),
        [b'+', b'0'..=b'9', ..] | [b'0', b'0'..=b'9', ..] | [b'-', b'0', b'0'..=b'9', ..]
    )
}

/// Whether a double preserves all digits of a number.
pub(crate) fn fits_double(text: &str) -> bool {
    if text.len() <= DOUBLE_DIGITS && !text.contains(['e', 'E']) {
        return true;
    }
    let digits = significant_digits(text);
    let Some(precision) = digits.len().checked_sub(1) else {
        return true;
    };
    digits.len() <= DOUBLE_DIGITS_MAX
        && text.parse::<f64>().is_ok_and(|value| {
            significant_digits(&format!("{value:e}")) == digits
                || significant_digits(&format!("{value:.precision$e}")) == digits
        })
}

fn significant_digits(text: &str) -> String {
    let mantissa = text.chars().take_while(|c| !matches!(c, 'e' | 'E'));
    let digits: String = mantissa.filter(char::is_ascii_digit).collect();
    digits.trim_matches('0').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unambiguous_numbers_are_normalized() {
        for (text, expected) in [
            ("12,50", "12.50"),
            ("0,125", "0.125"),
            ("1.234,5", "1234.5"),
            (" -1,234,567 ", "-1234567"),
            ("1 234", "1234"),
            ("1,5E3", "1.5E3"),
        ] {
            assert_eq!(normalize(text, None).as_deref(), Some(expected));
        }
        for text in ["1,234", "1,2,3", "12 34", "", ",", "1e", "1.2.3"] {
            assert_eq!(normalize(text, None), None, "{text}");
        }
        assert_eq!(normalize("1,234", Some(',')).unwrap(), "1.234");
        assert_eq!(normalize("1,234", Some('.')).unwrap(), "1234");
    }

    #[test]
    fn long_decimals_do_not_fit_a_double() {
        for text in [
            "0.30000000000000004",
            "0.10000000000000001",
            "1.50000000000000000000",
            "5e-324",
            "NaN",
        ] {
            assert!(fits_double(text), "{text}");
        }
        for text in [
            "9007199254740993",
            "0.123456789012345678",
            "1e-400",
            "1e400",
        ] {
            assert!(!fits_double(text), "{text}");
        }
    }
}
