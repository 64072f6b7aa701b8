//! Durations as specs write them: `forever`, `100s`, `7d`.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// How long something is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Retention {
    /// Without end.
    #[default]
    Forever,
    /// For a time.
    For {
        /// Milliseconds.
        ms: i64,
    },
}

impl Retention {
    /// The time in milliseconds, if there is an end.
    #[must_use]
    pub fn ms(self) -> Option<i64> {
        match self {
            Self::Forever => None,
            Self::For { ms } => Some(ms),
        }
    }
}

const UNITS: [(&str, i64); 6] = [
    ("ms", 1),
    ("s", 1_000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
    ("w", 604_800_000),
];

/// Parses a duration such as `90s`, `1h30m` or `7 days`. Returns `None` unless it is a whole number of
/// milliseconds.
#[must_use]
pub fn parse_duration_ms(text: &str) -> Option<i64> {
    // The parser reads `30M` as months, where a user is as likely to mean minutes.
    if text.contains('M') {
        return None;
    }
    let duration = humantime::parse_duration(text.trim()).ok()?;
    let is_whole = duration.subsec_nanos().is_multiple_of(1_000_000);
    i64::try_from(duration.as_millis())
        .ok()
        .filter(|_| is_whole)
}

impl Serialize for Retention {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.ms() {
            None => serializer.serialize_str("forever"),
            Some(ms) => {
                let (unit, scale) = UNITS
                    .iter()
                    .rev()
                    .find(|(_, scale)| ms % scale == 0)
                    .unwrap_or(&UNITS[0]);
                serializer.serialize_str(&format!("{}{unit}", ms / scale))
            }
        }
    }
}

crate::written_as!(Retention, {"type": "string", "pattern": "^(forever$| *[0-9])"});

impl<'de> Deserialize<'de> for Retention {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text == "forever" {
            return Ok(Self::Forever);
        }
        parse_duration_ms(&text)
            .map(|ms| Self::For { ms })
            .ok_or_else(|| {
                D::Error::custom("expected `forever` or a duration such as 90s, 1h30m or 7d")
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_may_combine_and_spell_out_units() {
        for (text, ms) in [
            ("5ms", 5),
            (" 90 s", 90_000),
            ("1h30m", 5_400_000),
            ("7 days", 604_800_000),
            ("1w", 604_800_000),
        ] {
            assert_eq!(parse_duration_ms(text), Some(ms), "{text}");
        }
        for text in ["", "7", "-1s", "1us", "30M", "99999999999999999w"] {
            assert_eq!(parse_duration_ms(text), None, "{text}");
        }
    }
}
