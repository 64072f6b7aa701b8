//! Data files of earlier releases that some readers cannot read correctly.

use arrow::datatypes::DataType;
use tidegate_change::{Warning, WarningCode};
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::Action;

/// The warnings for a table that has such files before or after a commit.
pub(crate) fn warnings(snapshot: &TableSnapshot, actions: &[Action]) -> Vec<Warning> {
    let warning = |code, problem: &str| {
        let message = format!(
            "data files from an earlier release {problem}; rewrite them with `tidegate optimize TABLE --full`"
        );
        Warning::new(code, message)
    };
    let is_misread =
        |action: &Action| matches!(action, Action::Add(file) if file.is_misread_by_trino());
    let column_index = (snapshot.files.is_misread_by_trino() || actions.iter().any(is_misread))
        .then(|| {
            warning(
                WarningCode::ColumnIndex,
                "have a Parquet column index, with which Trino can return deleted rows",
            )
        });
    let mut fields = snapshot.schema().arrow().fields().iter();
    let is_split = snapshot.files.may_have_split_pages()
        && fields.any(|field| matches!(field.data_type(), DataType::Utf8 | DataType::Binary));
    let problem = if is_split {
        Some("may have pages of several zstd frames, which Velox (Presto C++, Gluten) cannot read")
    } else if snapshot.files.prevents_vectorized_reads()
        && snapshot.schema().with_field_ids().is_some()
    {
        Some(
            "have delta-encoded integers, for which Spark's vectorized Iceberg reader is turned off",
        )
    } else {
        None
    };
    let split_pages = problem.map(|problem| warning(WarningCode::SplitPages, problem));
    column_index.into_iter().chain(split_pages).collect()
}
