//! Decides what a request to hide columns of an existing table must do. A repeated request continues an interrupted one.

mod row_ids;

use tidegate_change::spec::{HideRequest, RETIRED, ResolvedSpec};
use tidegate_change::{Code, Error, Result, Warning, WarningCode};

pub use self::row_ids::RowIdRewrite;
use crate::guard::StoredMasks;

/// What a request to hide columns still has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HideStep {
    /// No version holds values of the columns, so at most the spec changes.
    Alter,
    /// All files are rewritten, and then the earlier versions are deleted.
    Rewrite,
    /// An interrupted job has rewritten the files.
    DeleteHistory,
}

/// A request to hide columns, and the state of its table.
#[derive(Debug)]
pub struct HideFacts<'a> {
    /// The columns to hide.
    pub request: &'a HideRequest,
    /// The table's current spec.
    pub before: &'a ResolvedSpec,
    /// The spec after the request.
    pub after: &'a ResolvedSpec,
    /// The guard's state.
    pub stored: &'a StoredMasks,
    /// Whether the current spec has clear defaults of hidden columns.
    pub has_defaults: bool,
    /// The attempt that last rewrote files, if the earlier versions have yet to be deleted.
    pub unfinished_attempt: Option<&'a str>,
}

impl HideFacts<'_> {
    /// Returns what is left to do.
    #[must_use]
    pub fn step(&self) -> HideStep {
        let hidden = self.before.hidden();
        let may_hold =
            self.stored.identity.is_none() || self.stored.may_hold_values || self.has_defaults;
        let has_values = self.request.columns.iter().any(|(name, hiding)| {
            self.is_known(name) && (may_hold || hidden.get(name) != Some(*hiding))
        });
        let rewritten_by = self.stored.rewritten_by.as_deref();
        let is_pending = self.after == self.before
            && self.unfinished_attempt.is_some()
            && rewritten_by.is_some();
        if is_pending && rewritten_by == self.unfinished_attempt {
            HideStep::DeleteHistory
        } else if is_pending || has_values || self.request.columns.is_empty() {
            HideStep::Rewrite
        } else {
            HideStep::Alter
        }
    }

    /// Warns about each requested column that the table has never had.
    #[must_use]
    pub fn unknown_column_warnings(&self) -> Vec<Warning> {
        let message = "the table has no such column, so check the spelling; one that arrives under this name will be hidden; \
                       if rejects have the field, run `tidegate table hide` again without columns";
        let names = self.request.columns.keys();
        names
            .filter(|name| !self.is_known(name))
            .map(|name| Warning::new(WarningCode::MaskUnused, message).in_column(name))
            .collect()
    }

    fn is_known(&self, name: &str) -> bool {
        self.before.column_of_field(name).is_some() || self.before.is_dropped(name)
    }
}

/// Fails if a table whose columns were hidden afterwards would store one of them again under a replacing spec.
///
/// # Errors
/// `INVALID_ALTER`.
pub fn check_replacement(
    stored: &StoredMasks,
    before: &ResolvedSpec,
    after: &ResolvedSpec,
) -> Result<()> {
    let was_hidden = before.hidden();
    let is_hidden = after.hidden();
    let mut names = after.columns.iter().map(|known| &known.column.name);
    let revealed = names.find(|name| {
        was_hidden.get(name).is_some()
            && is_hidden.get(name).is_none()
            && !after.spec.excludes(name)
    });
    let Some(name) = revealed.filter(|_| stored.rewritten_by.is_some()) else {
        return Ok(());
    };
    let message = format!(
        "table {}: cannot be replaced, because it would store the hidden column {name}",
        before.spec.name
    );
    Err(Error::new(Code::InvalidAlter, message)
        .with_hint("omit the column, or drop the table first"))
}

/// The clear columns in which a history table keeps the values from before a hidden column's drop or change of type.
pub fn retired_warnings(resolved: &ResolvedSpec) -> Vec<Warning> {
    let hidden = resolved.hidden();
    let is_left = |name: &&String| {
        let original = name.split_once(RETIRED).map(|(original, _)| original);
        hidden.get(name).is_none()
            && original.is_some_and(|original| hidden.get(original).is_some())
    };
    let message = "holds the earlier values of a name that is hidden; hide this column too";
    let names = resolved.columns.iter().map(|known| &known.column.name);
    names
        .filter(is_left)
        .map(|name| Warning::new(WarningCode::HiddenValuesStored, message).in_column(name))
        .collect()
}

#[cfg(test)]
mod tests {
    use tidegate_change::spec::{Hiding, Mask};

    use super::*;
    use crate::row_ids::RecordIdentity;
    use crate::test_tables::{NULL_MASK, table};

    #[test]
    fn files_are_rewritten_only_if_they_may_hold_the_values() {
        let before = table(NULL_MASK);
        let stored = StoredMasks {
            identity: Some(RecordIdentity::NotHidden),
            rewritten_by: Some("hide".to_owned()),
            ..StoredMasks::default()
        };
        for (column, unfinished_attempt, expected) in [
            (Some("note"), None, HideStep::Rewrite),
            (None, None, HideStep::Rewrite),
            (Some("unknown"), None, HideStep::Alter),
            (Some("email"), None, HideStep::Alter),
            (Some("email"), Some("hide"), HideStep::DeleteHistory),
            (Some("email"), Some("erasure"), HideStep::Rewrite),
            (Some("note"), Some("hide"), HideStep::Rewrite),
        ] {
            let masked = column.map(|name| (name.to_owned(), Hiding::Masked(Mask::Null)));
            let request = HideRequest {
                columns: masked.into_iter().collect(),
                mask_secret: None,
            };
            let facts = HideFacts {
                request: &request,
                before: &before,
                after: &request.apply_to(&before).unwrap(),
                stored: &stored,
                has_defaults: false,
                unfinished_attempt,
            };
            assert_eq!(facts.step(), expected, "{column:?} {unfinished_attempt:?}");
        }
    }
}
