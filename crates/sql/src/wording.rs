//! Errors of the batch engine, reworded for the user of a SQL statement, who has no spec to edit.

use tidegate_change::Error;
use tidegate_rpc::status::{causes_of, error_from};

/// A phrase in terms of a spec, and its SQL equivalent. Longer phrases come before those that they contain.
const PHRASES: [(&str, &str); 33] = [
    (
        "check source.delimiter and source.skip_rows, map the name with source.columns, or set source.header: false",
        "check the options sep and skipRows, or set header => false",
    ),
    (
        "map the names with source.columns, or set source.header: false",
        "use the file's names in schema => '...', or set header => false",
    ),
    ("set source.delimiter", "set it, as in sep => ';'"),
    ("`source.text_export: ", "the option textExport to `"),
    ("set source.escape", "set the option escape"),
    ("set source.encoding", "set the option encoding"),
    ("set source.null_value", "set the option nullValue"),
    (
        "set source.decimal_separator to specify how its separators are read",
        "read it as STRING, and convert it with replace and CAST",
    ),
    (
        "set `encoding` on the column (epoch_s, epoch_ms, epoch_us or epoch_ns)",
        "read it as BIGINT, and convert it with timestamp_seconds, timestamp_millis or timestamp_micros",
    ),
    (
        "set `encoding` on the column (base64 or hex)",
        "read it as STRING, and convert it with unbase64 or unhex",
    ),
    (
        "set a matching `format` on the column",
        "set a matching dateFormat or timestampFormat",
    ),
    ("; if this is base64, set `scale` on the column", ""),
    (
        "declare this type in schema to accept that, or declare a new string column and map the field to it with source.columns",
        "declare the column's type in schemaHints",
    ),
    (
        "declare a new column and map the field to it with source.columns",
        "declare the column's type in schemaHints",
    ),
    (
        "widen the column with `table alter`, or set schema_evolution: widen_types",
        "declare a wider type, or set the table property tidegate.schema_evolution = widen_types",
    ),
    (
        "map another source field to it with source.columns, or create a new table",
        "copy the rows to a new table with CREATE TABLE ... AS",
    ),
    ("rename it under source.columns", "rename it with AS"),
    ("give it a name under source.columns", "name it with AS"),
    (
        "rename one of them under source.columns",
        "rename one of them with AS",
    ),
    ("with this spec", "with this definition"),
    ("check `keys`", "check KEYS"),
    ("keys uses it", "the key uses it"),
    (
        "raise max_delete_fraction with `tidegate table alter`",
        "raise the table property tidegate.max_delete_fraction",
    ),
    (
        "set on_invalid: ",
        "set the table property tidegate.on_invalid = ",
    ),
    (
        "set `on_invalid: fail`",
        "set the table property tidegate.on_invalid = fail",
    ),
    (
        "set schema_evolution: ",
        "set the table property tidegate.schema_evolution = ",
    ),
    ("requires iceberg: ", "requires iceberg = "),
    ("stored_as_scd_type: ", "STORED AS SCD TYPE "),
    ("apply_as_deletes", "APPLY AS DELETE WHEN"),
    ("apply_as_truncates", "APPLY AS TRUNCATE WHEN"),
    ("partition_by uses it", "PARTITIONED BY uses it"),
    ("sequence_by uses it", "SEQUENCE BY uses it"),
    (
        "columns_to_update cannot be used with ignore_null_updates",
        "COLUMNS TO UPDATE cannot be used with IGNORE NULL UPDATES",
    ),
];

/// Names SQL clauses, `read_files` options and table properties in place of spec fields.
pub(crate) fn in_sql_terms(error: Error) -> Error {
    let (message, hint) = (error.to_string(), error.hint().unwrap_or_default());
    let (new_message, new_hint) = (reworded(&message), reworded(hint));
    if new_message == message && new_hint == hint {
        return error;
    }
    error_from(
        error.code().as_str(),
        &new_message,
        &new_hint,
        causes_of(&error),
    )
    .with_remedy(error.remedy().cloned())
}

pub(crate) fn reworded(text: &str) -> String {
    let replace = |text: String, (spec, sql): &(&str, &str)| text.replace(spec, sql);
    PHRASES.iter().fold(text.to_owned(), replace)
}
