//! Keeps the values of rows out of logs and stored errors, which no erasure or mask reaches.

use tidegate_change::{Code, Error};

/// Words after which a number is a position.
const POSITIONS: [&str; 6] = ["line", "column", "row", "record", "offset", "version"];

/// The message of an error, without the quoted text and the numbers at which a cast or function failed.
#[must_use]
pub fn redacted_message(error: &Error) -> String {
    let mut message = error.to_string();
    if error.code() != Code::InvalidValue {
        return message;
    }
    if let Some((before, quoted)) = message.split_once(" '") {
        let after = quoted
            .strip_suffix('\'')
            .map_or_else(|| quoted.rsplit_once("' ").unwrap_or_default().1, |_| "");
        message = format!("{before} '…' {after}");
    }
    let mut previous = "";
    let words = message.trim_end().split(' ').map(|word| {
        let is_value = is_number(word) && !POSITIONS.contains(&previous);
        previous = word;
        if is_value { "…" } else { word }
    });
    Vec::from_iter(words).join(" ")
}

/// Dates and times count as numbers.
fn is_number(word: &str) -> bool {
    word.contains(|own: char| own.is_ascii_digit())
        && word
            .chars()
            .all(|own| own.is_ascii_digit() || "+-.,:;eETZ".contains(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_go_and_positions_and_types_stay() {
        for (message, expected) in [
            (
                "cannot cast 'O' Neil' to decimal(4,2)",
                "cannot cast '…' to decimal(4,2)",
            ),
            ("failed to parse 'O' Neil'", "failed to parse '…'"),
            (
                "line 1, column 8: Can't cast value -4915112 to type int",
                "line 1, column 8: Can't cast value … to type int",
            ),
            (
                "1.csv:3: 1980-02-30 is not a date",
                "1.csv:3: … is not a date",
            ),
        ] {
            assert_eq!(
                redacted_message(&Error::new(Code::InvalidValue, message)),
                expected
            );
            assert_eq!(
                redacted_message(&Error::new(Code::InvalidSpec, message)),
                message
            );
        }
    }
}
