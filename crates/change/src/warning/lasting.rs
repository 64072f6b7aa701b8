//! Warnings that are kept until an operator acknowledges them.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Warning;
use crate::text::time::write_timestamp;

/// Most entries for one code. The set is stored again with every batch that adds to it.
const PER_CODE_MAX: usize = 8;
/// Longest stored message or position, in characters.
const TEXT_CHARS_MAX: usize = 1_000;
/// The message of the entry that counts the warnings beyond [`PER_CODE_MAX`].
const OVERFLOW: &str = "further warnings with this code; the log and the batch results list them";

/// All occurrences of one warning since it was last acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastingWarning {
    /// The warning, with the total count and the first example position.
    #[serde(flatten)]
    pub warning: Warning,
    /// Time of the first occurrence, in milliseconds since the epoch.
    pub first_seen_ms: i64,
    /// Time of the last occurrence, in milliseconds since the epoch.
    pub last_seen_ms: i64,
}

impl LastingWarning {
    /// A warning that is derived when it is asked for, and not stored.
    #[must_use]
    pub fn at(warning: Warning, now_ms: i64) -> Self {
        Self {
            warning,
            first_seen_ms: now_ms,
            last_seen_ms: now_ms,
        }
    }
}

impl fmt::Display for LastingWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |ms: i64| {
            let mut text = Vec::new();
            write_timestamp(ms.saturating_mul(1_000), true, &mut text);
            String::from_utf8_lossy(&text).into_owned()
        };
        let (first, last) = (time(self.first_seen_ms), time(self.last_seen_ms));
        write!(f, "{} [first {first}, last {last}]", self.warning)
    }
}

/// The unacknowledged warnings of a table or pipeline, oldest first. Its size is bounded for each code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LastingWarnings(Vec<LastingWarning>);

impl LastingWarnings {
    /// The Delta domain in which a table stores its warnings.
    pub const DOMAIN: &str = "tidegate.warnings";

    /// Records an occurrence. Returns whether it is the first of its kind.
    pub fn record(&mut self, warning: &Warning, now_ms: i64) -> bool {
        let cut = |text: &str| text.chars().take(TEXT_CHARS_MAX).collect::<String>();
        let mut warning = Warning {
            message: cut(&warning.message),
            position: warning.position.as_deref().map(cut),
            remedy: None,
            ..warning.clone()
        };
        let is_full = self.with_code(&warning.code).count() >= PER_CODE_MAX;
        if is_full && self.find(&warning).is_none() {
            (warning.column, warning.message) = (None, OVERFLOW.to_owned());
        }
        let Some(known) = self.find(&warning) else {
            self.0.push(LastingWarning {
                warning,
                first_seen_ms: now_ms,
                last_seen_ms: now_ms,
            });
            return true;
        };
        known.warning.count = known.warning.count.saturating_add(warning.count);
        known.warning.position = known.warning.position.take().or(warning.position);
        known.last_seen_ms = known.last_seen_ms.max(now_ms);
        false
    }

    /// Removes and returns the warnings with one of the codes, or all if no code is given.
    pub fn acknowledge(&mut self, codes: &[String]) -> Vec<LastingWarning> {
        let is_named = |code: &str| codes.iter().any(|named| named.eq_ignore_ascii_case(code));
        self.0
            .extract_if(.., |known| {
                codes.is_empty() || is_named(&known.warning.code)
            })
            .collect()
    }

    /// Removes a warning whose condition has ended without any effect on the data.
    pub fn withdraw(&mut self, warning: &Warning) {
        self.withdraw_if(|known| known.identity() == warning.identity());
    }

    /// Removes the warnings whose cause has ended.
    pub fn withdraw_if(&mut self, has_ended: impl Fn(&Warning) -> bool) {
        self.0.retain(|known| !has_ended(&known.warning));
    }

    /// Whether there is nothing to acknowledge.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The warnings, oldest first.
    #[must_use]
    pub fn into_vec(self) -> Vec<LastingWarning> {
        self.0
    }

    fn with_code(&self, code: &str) -> impl Iterator<Item = &LastingWarning> {
        self.0
            .iter()
            .filter(move |known| known.warning.code == code)
    }

    fn find(&mut self, warning: &Warning) -> Option<&mut LastingWarning> {
        self.0
            .iter_mut()
            .find(|known| known.warning.identity() == warning.identity())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WarningCode;

    #[test]
    fn occurrences_add_up_and_survive_storage() {
        let mut warnings = LastingWarnings::default();
        assert!(
            warnings.record(
                &Warning::new(WarningCode::Ties, "text")
                    .at("a line 1")
                    .times(2),
                1_000
            )
        );
        let stored = serde_json::to_string(&warnings).unwrap();
        let mut warnings: LastingWarnings = serde_json::from_str(&stored).unwrap();
        assert!(!warnings.record(
            &Warning::new(WarningCode::Ties, "text").at("b line 1"),
            5_000
        ));
        let expected = LastingWarning {
            warning: Warning::new(WarningCode::Ties, "text")
                .at("a line 1")
                .times(3),
            first_seen_ms: 1_000,
            last_seen_ms: 5_000,
        };
        assert_eq!(warnings.into_vec(), [expected]);
    }

    #[test]
    fn a_frequent_code_is_bounded_and_displaces_no_other() {
        let mut warnings = LastingWarnings::default();
        for column in 0..100 {
            warnings.record(
                &Warning::new(WarningCode::Ties, "text").in_column(format!("c{column}")),
                0,
            );
        }
        warnings.record(&Warning::new(WarningCode::AllLate, "text"), 0);
        let frequent = warnings.acknowledge(&["ties".to_owned()]);
        assert_eq!(frequent.len(), PER_CODE_MAX + 1);
        let counts = frequent.iter().map(|known| known.warning.count);
        assert_eq!(counts.sum::<u64>(), 100);
        assert_eq!(warnings.acknowledge(&[])[0].warning.code, "ALL_LATE");
        assert!(warnings.is_empty());
    }
}
