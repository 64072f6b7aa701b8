//! The warnings that stop a table, and the check of a batch's warnings against what has been accepted.

use std::collections::BTreeSet;

use super::StopRemedy;
use crate::quoting::printable;
use crate::{Code, Error, Result, Warning, WarningCode};

/// The further places that an error lists beside its first.
const LISTED_MAX: usize = 8;

/// How long the acceptance of a cause lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CauseKind {
    /// Something happened once. It is accepted for one batch.
    Event,
    /// An event that leaves deleted rows in the table. A resync removes them, and so ends the stop.
    MissedDeletes,
    /// It describes a column or a source, so every batch would have it. It stays accepted for that column or source.
    Standing,
}

impl CauseKind {
    /// These codes report a fact. A guess that is often false must not be listed. Each needs a row in the test of remedies.
    pub(super) fn of(code: &str) -> Option<Self> {
        match WarningCode::from_name(code)? {
            WarningCode::ChangedFile
            | WarningCode::ColumnReused
            | WarningCode::ColumnSplit
            | WarningCode::FileRowsDeleted
            | WarningCode::IncompleteExport
            | WarningCode::LateHistory
            | WarningCode::OffsetOrder
            | WarningCode::PartialRecord
            | WarningCode::RepeatedExport
            | WarningCode::StaleSnapshotPosition
            | WarningCode::StaleValues => Some(Self::Event),
            WarningCode::CompactedDeletes
            | WarningCode::IncompleteHistory
            | WarningCode::RowsRemain
            | WarningCode::SecondSnapshot => Some(Self::MissedDeletes),
            WarningCode::ColumnSkipped
            | WarningCode::DocumentMoved
            | WarningCode::KeyExtended
            | WarningCode::LegacyCalendar
            | WarningCode::NullAsText
            | WarningCode::NullsLost
            | WarningCode::SecondSource
            | WarningCode::TextSequence
            | WarningCode::TombstoneSkipped => Some(Self::Standing),
            _ => None,
        }
    }
}

impl WarningCode {
    /// Whether it stops a table that has not accepted it.
    #[must_use]
    pub fn stops_table(self) -> bool {
        CauseKind::of(self.as_str()).is_some()
    }

    /// Whether it describes a column or a source, so that its acceptance stays for that column or source.
    #[must_use]
    pub fn stays_accepted(self) -> bool {
        CauseKind::of(self.as_str()) == Some(CauseKind::Standing)
    }
}

/// What an acceptance of the warning is limited to: an event, a source table or a column. Empty for the whole table.
fn subject_of(warning: &Warning) -> &str {
    let subject = warning.subject.as_ref().or(warning.column.as_ref());
    subject.map_or("", String::as_str)
}

/// The causes that do not stop one batch. [`super::StopRecord::accepted_for`] provides them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcceptedCauses {
    /// The codes that are accepted whatever their subject.
    pub(super) codes: BTreeSet<String>,
    /// Codes, each with one subject for which it is accepted.
    pub(super) subjects: BTreeSet<(String, String)>,
    /// The same, for the causes that stopped the batch before the table was resynced.
    pub(super) resynced: BTreeSet<(String, String)>,
}

impl AcceptedCauses {
    /// Whether the cause has been accepted for a column or another subject.
    #[must_use]
    pub fn contains(&self, code: &str, subject: &str) -> bool {
        self.codes.contains(code)
            || (self.subjects).contains(&(code.to_owned(), subject.to_owned()))
    }

    /// Whether the table was resynced after this warning had stopped the batch.
    #[must_use]
    pub fn precedes_resync(&self, warning: &Warning) -> bool {
        let cause = (warning.code.clone(), subject_of(warning).to_owned());
        self.resynced.contains(&cause)
    }

    /// Rejects the first warning that stops the table, together with the others that have its code.
    ///
    /// # Errors
    /// `TABLE_WOULD_DIFFER`, or `RESNAPSHOT` for a second snapshot.
    pub fn check<'a>(
        &self,
        table: &str,
        warnings: impl IntoIterator<Item = &'a Warning>,
    ) -> Result<()> {
        let mut stopping = warnings.into_iter().filter(|warning| {
            CauseKind::of(&warning.code).is_some()
                && !self.contains(&warning.code, subject_of(warning))
        });
        let Some(first) = stopping.next() else {
            return Ok(());
        };
        let others = Vec::from_iter(stopping.filter(|other| other.code == first.code));
        Err(stop(table, first, &others))
    }
}

fn stop(table: &str, warning: &Warning, others: &[&Warning]) -> Error {
    let parts = [
        Some(format!("table {table}")),
        warning.position.clone(),
        warning.column.as_ref().map(|name| format!("column {name}")),
        Some(warning.cause().to_owned()),
    ];
    let mut message = Vec::from_iter(parts.into_iter().flatten()).join(": ");
    let places = others
        .iter()
        .filter_map(|other| other.column.as_deref().or(other.position.as_deref()));
    let named = Vec::from_iter(BTreeSet::from_iter(places));
    if !named.is_empty() {
        let listed = named[..named.len().min(LISTED_MAX)].join(", ");
        let rest = if named.len() > LISTED_MAX {
            " and more"
        } else {
            ""
        };
        message.push_str(&format!(" (likewise {listed}{rest})"));
    }

    let all = std::iter::once(warning).chain(others.iter().copied());
    let subjects = BTreeSet::from_iter(all.map(subject_of));
    let remedy = StopRemedy::Acknowledge {
        table: table.to_owned(),
        code: warning.code.clone(),
        subjects: subjects.into_iter().map(str::to_owned).collect(),
    };
    let advice = warning.remedy.as_deref().map(printable);
    let advice = advice.map(|text| format!("{text}; ")).unwrap_or_default();
    let command = remedy.command();

    let code = if warning.is(WarningCode::SecondSnapshot) {
        Code::Resnapshot
    } else {
        Code::TableWouldDiffer
    };
    Error::new(code, printable(&message))
        .with_hint(format!(
            "{advice}to accept this and continue, run `{command}`"
        ))
        .with_remedy(remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn skipped(column: &str) -> Warning {
        let warning = Warning::new(WarningCode::ColumnSkipped, "it is odd; it has no type");
        warning.with_remedy("exclude it").in_column(column)
    }

    #[test]
    fn a_stop_names_its_cause_and_how_to_continue() {
        let guess = Warning::new(WarningCode::AllLate, "a guess");
        let warnings = [guess, skipped("c").at("a.parquet"), skipped("d")];
        let error = AcceptedCauses::default().check("t", &warnings).unwrap_err();
        assert_eq!(
            error.to_string(),
            "table t: a.parquet: column c: it is odd; it has no type (likewise d)"
        );
        assert_eq!(
            error.hint(),
            Some(
                "exclude it; to accept this and continue, run `tidegate table acknowledge t --code COLUMN_SKIPPED`"
            )
        );
        let expected = StopRemedy::Acknowledge {
            table: "t".to_owned(),
            code: "COLUMN_SKIPPED".to_owned(),
            subjects: vec!["c".to_owned(), "d".to_owned()],
        };
        assert_eq!(error.remedy(), Some(&expected));
    }
}
