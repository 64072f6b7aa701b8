//! Conditions that the submitter of a batch should know about. Most do not fail it; [`crate::stop`] lists those that do.

mod code;
mod lasting;

use std::fmt;

use crate::quoting::printable;
use serde::{Deserialize, Serialize};

pub use code::WarningCode;
pub use lasting::{LastingWarning, LastingWarnings};

/// Most warnings kept for one code. Results are stored in the Delta log, so they must stay small.
const PER_CODE_MAX: usize = 20;

/// One condition in one column. It never contains a row's values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// The name of a [`WarningCode`]. It is text because a later release may have stored or sent one that is unknown here.
    pub code: String,
    /// What happened, and which setting changes it.
    pub message: String,
    /// The affected column.
    pub column: Option<String>,
    /// An example, such as `day-2.jsonl line 7`.
    pub position: Option<String>,
    /// The number of occurrences.
    pub count: u64,
    /// The end of the message, if that says how to continue a table that the warning stops.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// Identifies the event or the source that stops a table, if its column does not. Only the check of stops needs it.
    #[serde(skip)]
    pub subject: Option<String>,
}

impl Warning {
    /// The message of `ALL_FILTERED` for a batch of heartbeats, tombstones and ignored events.
    pub const NO_ROW_EVENTS: &str =
        "every record was filtered out; see `other` and `ignored` in the result";

    /// A condition that occurred once.
    #[must_use]
    pub fn new(code: WarningCode, message: impl Into<String>) -> Self {
        Self {
            code: code.as_str().to_owned(),
            message: message.into(),
            column: None,
            position: None,
            count: 1,
            remedy: None,
            subject: None,
        }
    }

    /// Adds to the message how to get the right rows. If that discards or rewrites rows, the text must say which.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        let remedy = remedy.into();
        self.message = format!("{}; {remedy}", self.message);
        self.remedy = Some(remedy);
        self
    }

    /// The message without its remedy.
    #[must_use]
    pub fn cause(&self) -> &str {
        let appended = self
            .remedy
            .as_ref()
            .map_or(0, |text| "; ".len() + text.len());
        let end = self.message.len().saturating_sub(appended);
        self.message.get(..end).unwrap_or(&self.message)
    }

    /// Whether it has this code.
    #[must_use]
    pub fn is(&self, code: WarningCode) -> bool {
        self.code == code.as_str()
    }

    /// Sets the column.
    #[must_use]
    pub fn in_column(mut self, column: impl Into<String>) -> Self {
        self.column = Some(column.into());
        self
    }

    /// Sets what an acceptance is limited to. It must be the same in every attempt, and differ for a later event.
    #[must_use]
    pub fn about(mut self, subject: impl Into<String>) -> Self {
        self.subject = Some(subject.into());
        self
    }

    /// Sets the example position.
    #[must_use]
    pub fn at(mut self, position: impl Into<String>) -> Self {
        self.position = Some(position.into());
        self
    }

    /// Sets the number of occurrences.
    #[must_use]
    pub fn times(mut self, count: u64) -> Self {
        self.count = count;
        self
    }

    /// Whether the table keeps it until it is acknowledged. Two conditions are routine in a stream: a batch without
    /// row events, and the events that a connector resends after a restart. If its log positions had restarted instead,
    /// the batch would fail with `SOURCE_RESET`; only a sequence column has no such check.
    #[must_use]
    pub fn is_lasting(&self) -> bool {
        let is_log_replay = self.is(WarningCode::AllLate) && self.column.is_none();
        self.message != Self::NO_ROW_EVENTS && !is_log_replay
    }

    fn identity(&self) -> (&str, Option<&str>, &str) {
        (&self.code, self.column.as_deref(), &self.message)
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "warning[{}]: ", self.code)?;
        if let Some(column) = &self.column {
            write!(f, "column {}: ", printable(column))?;
        }
        // A newline in a name must not start what looks like another message.
        f.write_str(&self.message.replace('\n', "\n  "))?;
        match (self.count, self.position.as_deref().map(printable)) {
            (0 | 1, None) => Ok(()),
            (0 | 1, Some(position)) => write!(f, " ({position})"),
            (count, None) => write!(f, " ({count} times)"),
            (count, Some(position)) => write!(f, " ({count} times, for example {position})"),
        }
    }
}

/// A bounded set of warnings that does not depend on the order in which they were added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Warnings(Vec<Warning>);

impl Warnings {
    /// Adds a warning, or merges it into the one with the same code, column, message and subject.
    pub fn push(&mut self, warning: Warning) {
        if let Some(known) = self.0.iter_mut().find(|known| {
            known.identity() == warning.identity() && known.subject == warning.subject
        }) {
            known.count += warning.count;
            // Shorter first, so that line 9 precedes line 10.
            let positions = known.position.take().into_iter().chain(warning.position);
            known.position = positions.min_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
            return;
        }
        let start = self.0.partition_point(|known| known.code < warning.code);
        let end = self.0.partition_point(|known| known.code <= warning.code);
        let at = self
            .0
            .partition_point(|known| known.identity() < warning.identity());
        self.0.insert(at, warning);
        if end - start >= PER_CODE_MAX {
            self.0.remove(end);
        }
    }

    /// Adds all warnings of another set.
    pub fn add(&mut self, other: &Self) {
        for warning in &other.0 {
            self.push(warning.clone());
        }
    }

    /// Merges the warnings that differ only in their subject, as a result shows them.
    pub fn forget_subjects(&mut self) {
        for warning in std::mem::take(&mut self.0) {
            self.push(Warning {
                subject: None,
                ..warning
            });
        }
    }

    /// Keeps only the warnings for which a condition holds.
    pub fn retain(&mut self, holds: impl FnMut(&Warning) -> bool) {
        self.0.retain(holds);
    }

    /// The warnings, ordered by code and column.
    #[must_use]
    pub fn as_slice(&self) -> &[Warning] {
        &self.0
    }

    /// As [`Self::as_slice`].
    #[must_use]
    pub fn into_vec(self) -> Vec<Warning> {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collect(lines: impl Iterator<Item = u32>) -> Vec<Warning> {
        let mut warnings = Warnings::default();
        for line in lines {
            let warning =
                Warning::new(WarningCode::Ties, "text").in_column(format!("c{}", line % 50));
            warnings.push(warning.at(format!("line {line}")));
        }
        warnings.into_vec()
    }

    #[test]
    fn a_code_of_a_later_release_is_loaded_and_stored_unchanged() {
        let stored = r#"{"code":"LATER","message":"text","column":null,"position":null,"count":1}"#;
        let warning: Warning = serde_json::from_str(stored).unwrap();
        assert_eq!(WarningCode::from_name(&warning.code), None);
        assert_eq!(serde_json::to_string(&warning).unwrap(), stored);
        for code in WarningCode::ALL {
            let known = serde_json::to_string(&Warning::new(*code, "text")).unwrap();
            assert_eq!(known, stored.replace("LATER", code.as_str()));
            assert_eq!(WarningCode::from_name(code.as_str()), Some(*code));
        }
    }

    #[test]
    fn warnings_are_merged_and_bounded_in_any_order() {
        let warnings = collect(1..=100);
        assert_eq!(warnings, collect((1..=100).rev()));
        assert_eq!(warnings.len(), PER_CODE_MAX);
        assert_eq!(
            warnings[0].to_string(),
            "warning[TIES]: column c0: text (2 times, for example line 50)"
        );
    }
}
