//! Remembers the warnings that are raised only once. An acknowledgement deletes a warning, so its absence says nothing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidegate_change::WarningCode;

/// The warnings that a table or a pipeline has received, and whose cause has not ended.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "StoredRaised", into = "StoredRaised")]
pub(crate) struct RaisedWarnings(BTreeSet<RaisedWarning>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct RaisedWarning {
    code: String,
    column: Option<String>,
}

/// The stored form of [`RaisedWarnings`]. Five codes have a field of their own, and all others are in `raised_warnings`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredRaised {
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    numeric_strings: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    exposed: BTreeSet<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_key_grant_warning: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_wal_warning: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_trigger_warning: bool,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    raised_warnings: BTreeSet<RaisedWarning>,
}

impl RaisedWarning {
    fn new(code: WarningCode, column: Option<&str>) -> Self {
        Self {
            code: code.as_str().to_owned(),
            column: column.map(str::to_owned),
        }
    }
}

impl RaisedWarnings {
    pub(crate) fn contains(&self, code: WarningCode, column: Option<&str>) -> bool {
        self.0.contains(&RaisedWarning::new(code, column))
    }

    pub(crate) fn insert(&mut self, code: WarningCode, column: Option<&str>) {
        self.0.insert(RaisedWarning::new(code, column));
    }

    /// Lets all warnings with a code be raised again.
    pub(crate) fn forget(&mut self, code: WarningCode) {
        self.0.retain(|raised| raised.code != code.as_str());
    }

    /// Returns the columns that have received a warning with a code.
    pub(crate) fn columns(&self, code: WarningCode) -> impl Iterator<Item = &str> {
        let raised = self
            .0
            .iter()
            .filter(move |raised| raised.code == code.as_str());
        raised.filter_map(|raised| raised.column.as_deref())
    }

    /// Replaces the columns that have received a warning with a code.
    pub(crate) fn set_columns(&mut self, code: WarningCode, columns: &BTreeSet<String>) {
        self.forget(code);
        for column in columns {
            self.insert(code, Some(column));
        }
    }
}

impl From<StoredRaised> for RaisedWarnings {
    fn from(stored: StoredRaised) -> Self {
        let mut raised = Self(stored.raised_warnings);
        raised.set_columns(WarningCode::NumericAsString, &stored.numeric_strings);
        raised.set_columns(WarningCode::NewClearColumn, &stored.exposed);

        let flags = [
            (WarningCode::KeyIndexUnusable, stored.has_key_grant_warning),
            (WarningCode::UnlimitedWal, stored.has_wal_warning),
            (WarningCode::MissingEventTrigger, stored.has_trigger_warning),
        ];
        for (code, is_raised) in flags {
            if is_raised {
                raised.insert(code, None);
            }
        }
        raised
    }
}

impl From<RaisedWarnings> for StoredRaised {
    fn from(all: RaisedWarnings) -> Self {
        let mut stored = Self::default();
        for raised in all.0 {
            match (WarningCode::from_name(&raised.code), &raised.column) {
                (Some(WarningCode::NumericAsString), Some(column)) => {
                    stored.numeric_strings.insert(column.clone());
                }
                (Some(WarningCode::NewClearColumn), Some(column)) => {
                    stored.exposed.insert(column.clone());
                }
                (Some(WarningCode::KeyIndexUnusable), None) => stored.has_key_grant_warning = true,
                (Some(WarningCode::UnlimitedWal), None) => stored.has_wal_warning = true,
                (Some(WarningCode::MissingEventTrigger), None) => stored.has_trigger_warning = true,
                _ => {
                    stored.raised_warnings.insert(raised);
                }
            }
        }
        stored
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::progress::{DatabaseTableProgress, postgres};

    #[test]
    fn the_fields_of_a_table_are_read_and_stored_unchanged() {
        let stored = json!({
            "numeric_strings": ["price", "total"],
            "numbers_digest": u64::MAX,
            "has_key_grant_warning": true,
            "exposed": ["initials"],
        });

        let progress: DatabaseTableProgress = serde_json::from_str(&stored.to_string()).unwrap();

        let raised = &progress.raised;
        assert!(
            raised
                .columns(WarningCode::NumericAsString)
                .eq(["price", "total"])
        );
        assert!(raised.contains(WarningCode::NewClearColumn, Some("initials")));
        assert!(raised.contains(WarningCode::KeyIndexUnusable, None));
        assert_eq!(serde_json::to_value(&progress).unwrap(), stored);
    }

    #[test]
    fn the_fields_of_a_log_are_read_and_stored_unchanged() {
        let mut stored = serde_json::to_value(postgres::Log::default()).unwrap();
        stored["has_wal_warning"] = Value::Bool(true);
        stored["has_trigger_warning"] = Value::Bool(true);

        let log: postgres::Log = serde_json::from_str(&stored.to_string()).unwrap();

        assert!(log.raised.contains(WarningCode::UnlimitedWal, None));
        assert!(log.raised.contains(WarningCode::MissingEventTrigger, None));
        assert_eq!(serde_json::to_value(&log).unwrap(), stored);
    }

    #[test]
    fn a_code_without_a_field_of_its_own_is_stored_too() {
        let mut raised = RaisedWarnings::default();
        raised.insert(WarningCode::ValueRounded, Some("price"));

        let stored = serde_json::to_string(&raised).unwrap();

        assert_eq!(
            serde_json::from_str::<RaisedWarnings>(&stored).unwrap(),
            raised
        );
    }

    #[test]
    fn forgetting_a_code_keeps_the_others() {
        let mut raised = RaisedWarnings::default();
        raised.insert(WarningCode::NumericAsString, Some("price"));
        raised.insert(WarningCode::NewClearColumn, Some("price"));

        raised.forget(WarningCode::NumericAsString);

        assert!(!raised.contains(WarningCode::NumericAsString, Some("price")));
        assert!(raised.contains(WarningCode::NewClearColumn, Some("price")));
    }
}
