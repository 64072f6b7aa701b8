//! Data files with both a Parquet column index and a deletion vector, which Trino reads incorrectly.

use tidegate_change::Warning;
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::Action;

/// The warning for a table that has such a file before or after a commit.
pub(super) fn warning(snapshot: &TableSnapshot, actions: &[Action]) -> Option<Warning> {
    let is_affected =
        |action: &Action| matches!(action, Action::Add(file) if file.is_misread_by_trino());
    (snapshot.files.is_misread_by_trino() || actions.iter().any(is_affected)).then(|| {
        Warning::new(
            "COLUMN_INDEX",
            "data files from an earlier release have a Parquet column index, with which Trino can return deleted rows; \
             rewrite them with `tidegate optimize TABLE --full`",
        )
    })
}
