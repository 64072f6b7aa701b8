//! The warnings that stop a table, because its rows would otherwise be wrong.
//!
//! A detector reports a [`Warning`] whose message has the form `cause; remedy`. If its code is in [`STOPPING`], the batch
//! fails before its commit, whatever `on_invalid` says. Once an operator has accepted the code, it is an ordinary warning.
//! Only new warnings are checked, so those that a table has stored stop nothing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Warning, WarningCode};
use crate::quoting::printable;
use crate::{Code, Error, Result};

const ACCEPT_START: &str = "to accept this and continue, run `tidegate table acknowledge ";

/// These codes report a fact. A guess that is often false must not be listed.
const STOPPING: &[WarningCode] = &[
    WarningCode::ColumnReused,
    WarningCode::ColumnSkipped,
    WarningCode::ColumnSplit,
    WarningCode::CompactedDeletes,
    WarningCode::DocumentMoved,
    WarningCode::IncompleteExport,
    WarningCode::IncompleteHistory,
    WarningCode::KeyExtended,
    WarningCode::LegacyCalendar,
    WarningCode::NullAsText,
    WarningCode::NullsLost,
    WarningCode::OffsetOrder,
    WarningCode::PartialRecord,
    WarningCode::RowsRemain,
    WarningCode::SecondSnapshot,
    WarningCode::SecondSource,
    WarningCode::StaleValues,
    WarningCode::TextSequence,
    WarningCode::TombstoneSkipped,
];

impl WarningCode {
    /// Whether it stops a table that has not accepted it.
    #[must_use]
    pub fn stops_table(self) -> bool {
        STOPPING.contains(&self)
    }
}

/// The stopping codes that an operator has acknowledged by name for one table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AcceptedCauses(BTreeSet<String>);

impl AcceptedCauses {
    /// Accepts those of the codes that stop a table, and returns whether any is new.
    pub fn accept(&mut self, codes: &[String]) -> bool {
        let count = self.0.len();
        let names = codes.iter().map(|code| code.to_ascii_uppercase());
        self.0.extend(names.filter(|name| is_stopping(name)));
        self.0.len() > count
    }

    /// Whether the code has been accepted.
    #[must_use]
    pub fn contains(&self, code: WarningCode) -> bool {
        self.0.contains(code.as_str())
    }

    /// The code whose acceptance the hint of a stop offers. The command ends the hint, so no name in it can pass for one.
    #[must_use]
    pub fn offered_by(hint: &str) -> Option<&str> {
        let (_, command) = hint.rsplit_once(ACCEPT_START)?;
        let (_, code) = command.strip_suffix('`')?.rsplit_once(" --code ")?;
        is_stopping(code).then_some(code)
    }

    /// Rejects the first warning that stops the table.
    ///
    /// # Errors
    /// `TABLE_WOULD_DIFFER`, or `RESNAPSHOT` for a second snapshot.
    pub fn check<'a>(
        &self,
        table: &str,
        warnings: impl IntoIterator<Item = &'a Warning>,
    ) -> Result<()> {
        let stops =
            |warning: &&Warning| is_stopping(&warning.code) && !self.0.contains(&warning.code);
        match warnings.into_iter().find(stops) {
            Some(warning) => Err(stop(table, warning)),
            None => Ok(()),
        }
    }
}

fn is_stopping(name: &str) -> bool {
    WarningCode::from_name(name).is_some_and(WarningCode::stops_table)
}

fn stop(table: &str, warning: &Warning) -> Error {
    let accept = format!("{ACCEPT_START}{table} --code {}`", warning.code);
    let message = printable(&warning.message);
    let (cause, hint) = match message.split_once("; ") {
        Some((cause, remedy)) => (cause, format!("{remedy}; {accept}")),
        None => (message.as_str(), accept),
    };
    let column = warning.column.as_ref().map(|name| format!("column {name}"));
    let table = format!("table {table}");
    let parts = [
        Some(table.as_str()),
        warning.position.as_deref(),
        column.as_deref(),
        Some(cause),
    ];
    let message = Vec::from_iter(parts.into_iter().flatten()).join(": ");
    let code = match warning.is(WarningCode::SecondSnapshot) {
        true => Code::Resnapshot,
        false => Code::TableWouldDiffer,
    };
    Error::new(code, printable(&message)).with_hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn skipped() -> Warning {
        let warning = Warning::new(WarningCode::ColumnSkipped, "it has no type; exclude it");
        warning.in_column("c").at("a.parquet")
    }

    #[test]
    fn a_stop_names_its_cause_and_how_to_continue() {
        let warnings = [Warning::new(WarningCode::AllLate, "a guess"), skipped()];
        let error = AcceptedCauses::default().check("t", &warnings).unwrap_err();
        assert_eq!(
            error.to_string(),
            "table t: a.parquet: column c: it has no type"
        );
        assert_eq!(
            error.hint(),
            Some(
                "exclude it; to accept this and continue, run `tidegate table acknowledge t --code COLUMN_SKIPPED`"
            )
        );
        let offered = error.hint().and_then(AcceptedCauses::offered_by);
        assert_eq!(offered, Some("COLUMN_SKIPPED"));
    }

    #[test]
    fn only_the_named_code_is_accepted() {
        let mut accepted = AcceptedCauses::default();
        assert!(!accepted.accept(&[]) && !accepted.accept(&["ALL_LATE".to_owned()]));
        assert!(accepted.accept(&["NULLS_LOST".to_owned()]));
        assert!(accepted.check("t", [&skipped()]).is_err());
        assert!(accepted.accept(&["column_skipped".to_owned()]));
        accepted.check("t", [&skipped()]).unwrap();
    }
}
