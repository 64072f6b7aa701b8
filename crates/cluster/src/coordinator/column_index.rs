//! Data files with both a Parquet column index and a deletion vector, which Trino reads incorrectly.

use tidegate_change::Warning;
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::{Action, AddFile};

/// The warning for a table that has such a file before or after a commit.
pub(super) fn warning(snapshot: &TableSnapshot, actions: &[Action]) -> Option<Warning> {
    let added = actions.iter().filter_map(|action| match action {
        Action::Add(file) => Some(file),
        _ => None,
    });
    let is_affected = |file: &AddFile| {
        file.deletion_vector.is_some() && file.may_have_column_index() && file.is_own()
    };
    let mut files = added.chain(snapshot.files.iter().map(AsRef::as_ref));
    files.any(is_affected).then(|| {
        Warning::new(
            "COLUMN_INDEX",
            "data files from an earlier release have a Parquet column index, with which Trino can return deleted rows; \
             rewrite them with `tidegate optimize TABLE --full`",
        )
    })
}
