//! The control columns of changes that a pipeline captures from a database: source format `database`.

use arrow::datatypes::DataType;

use crate::source::SourceOperation;
use crate::types;

/// The control columns with their types, in the order of the fields of an event.
#[must_use]
pub fn controls() -> [(&'static str, DataType); 8] {
    [
        (OPERATION, DataType::Utf8),
        (SEQUENCE[0].1, DataType::Int64),
        (SEQUENCE[1].1, DataType::Int64),
        (SEQUENCE[2].1, DataType::Int64),
        (COMMIT_TIME, types::timestamp_utc()),
        (TRANSACTION, DataType::Int64),
        (UNCHANGED, DataType::Utf8),
        (UNREPRESENTABLE, DataType::Utf8),
    ]
}

/// The key that a mirror gives a source table without one. Underscores are appended while the source has that name.
pub const ROW_ID: &str = "_row_id";

/// The name of a mirror's row id, if it is one of a table's key columns.
#[must_use]
pub fn row_id_key(keys: &[String]) -> Option<&str> {
    keys.iter()
        .map(String::as_str)
        .rfind(|key| key.trim_end_matches('_') == ROW_ID)
}

/// A letter from [`letter`]. It is in upper case if the table is stopped, and parks the event among its rejects.
pub const OPERATION: &str = "__tidegate_op";
/// The members of the sequence, each with its column.
pub const SEQUENCE: [(&str, &str); 3] = [
    ("epoch", "__tidegate_epoch"),
    ("lsn", "__tidegate_lsn"),
    ("ordinal", "__tidegate_ordinal"),
];
/// When the transaction committed, or the copy began.
pub const COMMIT_TIME: &str = "__tidegate_time";
/// The transaction id.
pub const TRANSACTION: &str = "__tidegate_txid";
/// The columns that the event does not set (R-K6), as a JSON array of names.
pub const UNCHANGED: &str = "__tidegate_unchanged";
/// The columns whose values Delta cannot represent (R-K9), as a JSON array of names.
pub const UNREPRESENTABLE: &str = "__tidegate_unrepresentable";
/// The fields that `source.metadata_columns` can name, each with its column.
pub const METADATA: [(&str, &str); 4] = [
    ("op", OPERATION),
    ("lsn", SEQUENCE[1].1),
    ("commit_time", COMMIT_TIME),
    ("txid", TRANSACTION),
];

/// The column with a key column's previous value, in a key change that inherits values (R-K6).
#[must_use]
pub fn old_key(position: usize) -> String {
    format!("__tidegate_old_key_{position}")
}

/// The letter of an operation.
#[must_use]
pub fn letter(operation: SourceOperation) -> &'static str {
    match operation {
        SourceOperation::Unspecified | SourceOperation::Upsert => "c",
        SourceOperation::Update => "u",
        SourceOperation::Copy => "r",
        SourceOperation::Delete => "d",
        SourceOperation::Truncate => "t",
    }
}

/// The reverse of [`letter`].
#[must_use]
pub fn operation(letter: &str) -> Option<SourceOperation> {
    Some(match letter {
        "c" => SourceOperation::Upsert,
        "u" => SourceOperation::Update,
        "r" => SourceOperation::Copy,
        "d" => SourceOperation::Delete,
        "t" => SourceOperation::Truncate,
        _ => return None,
    })
}
