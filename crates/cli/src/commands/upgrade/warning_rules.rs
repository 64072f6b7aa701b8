//! What a warning of release 0.7.0 predicts about this release, and what damage it suggests. Some of the codes no longer exist.

use tidegate_change::WarningCode;

use super::findings::UpgradeEffect::{self, Changes, Refuses, Rewrites, Stops};

/// What the rules need to know about a warning's table and column.
#[derive(Clone, Copy)]
pub(super) struct TableTraits {
    pub(super) is_mirrored: bool,
    /// Whether no comparison may correct it, because it keeps rows that its source has removed.
    pub(super) keeps_rows: bool,
    /// Whether the column is part of the key or the partitioning, or only the input of a `transform`.
    pub(super) is_fixed_column: bool,
}

/// How to keep the behavior of the earlier release.
pub(super) enum KeepStep {
    /// Acknowledge the warning before the upgrade.
    Acknowledge,
    /// Do this before the upgrade. `{table}` and `{pipeline}` stand for their names, as they do in a repair.
    Advice(&'static str),
    /// Accept this cause after the upgrade, because earlier releases do not remember that.
    Accept(WarningCode),
    /// Set this field after the upgrade, because earlier releases do not tell a choice from their default.
    Set(&'static str, &'static str),
    AllowNull,
}

pub(super) fn prediction(
    code: &str,
    table: TableTraits,
) -> Option<(UpgradeEffect, &'static str, KeepStep)> {
    use KeepStep::{Accept, Acknowledge, Advice, AllowNull, Set};

    let no_null = "a value that Delta lacks stops the table, instead of becoming NULL; an infinite date becomes the first or \
                   last date, which `IS NULL` does not find";
    Some(match code {
        "NUMERIC_AS_STRING" if !table.is_fixed_column => (
            Rewrites,
            "its text becomes a decimal, unless it is a foreign key or no decimal holds it; its streaming tables then need a \
             full refresh, and Spark's streams a restart",
            Acknowledge,
        ),
        "COLUMN_INDEX" => (
            Rewrites,
            "a batch first rewrites the old files from which it deletes rows",
            Advice("tidegate optimize {table}"),
        ),
        "SET_TO_NULL" if table.is_mirrored => (Stops, no_null, Acknowledge),
        "SET_TO_NULL" => (Stops, no_null, Set("on_unrepresentable", "null")),
        "NOT_NULL_VIOLATED" => (
            Stops,
            "an event with NULL in this column is invalid",
            AllowNull,
        ),
        "DELETES_IGNORED" => (
            Stops,
            "its flow no longer stores a delete as a row",
            Advice("filter by `_change_type`, or select it"),
        ),
        "HIDING_OVERRIDDEN" => (
            Stops,
            "it stores a column that the pipeline's defaults exclude",
            Acknowledge,
        ),
        "MASK_UNUSED" => (
            Stops,
            "a hidden name may be a misspelling of a stored column",
            Advice("correct or remove the name"),
        ),
        "UNCHECKED_KEY" => (
            Stops,
            "it halts if rows of its source share a value of `keys`",
            Advice("check that the key is unique"),
        ),
        "NO_REPLICA_IDENTITY" | "CASCADE_NOT_LOGGED" if table.keeps_rows => (
            Stops,
            "it halts at a change that the log lacks",
            Acknowledge,
        ),
        "SOURCE_DDL" => (
            Stops,
            "it follows a truncate by `on_truncate`, and stops at a dropped partition or a longer key",
            Advice("set `on_truncate: ignore` to keep the rows of a truncate"),
        ),
        "RESNAPSHOT" => (
            Stops,
            "a second snapshot fails",
            Accept(WarningCode::SecondSnapshot),
        ),
        "SHARED_KEY" => (
            Stops,
            "events of a second source table fail",
            Accept(WarningCode::SecondSource),
        ),
        "SIMILAR_COLUMN" => (
            Stops,
            "a column that seems renamed fails",
            Accept(WarningCode::ColumnSplit),
        ),
        "TEXT_ESCAPES" => (
            Stops,
            "an undeclared \\N in a CSV file fails",
            Accept(WarningCode::NullAsText),
        ),
        "EMPTY_SNAPSHOT" => (
            Refuses,
            "a snapshot of empty files fails",
            Advice("write a header or a `_SUCCESS` file for an empty source"),
        ),
        "SHARED_ICEBERG_LOCATION" => (
            Changes,
            "its entry in the catalog moves to `_iceberg`",
            Acknowledge,
        ),
        "TOMBSTONE_SKIPPED" => (
            Stops,
            "a tombstone deletes its key if it can be ordered, and otherwise fails",
            Accept(WarningCode::TombstoneSkipped),
        ),
        // A mirror leaves a column out on purpose, for example one that is generated from a hidden one.
        "COLUMN_SKIPPED" if table.is_mirrored => return None,
        _ => {
            let cause = WarningCode::from_name(code).filter(|cause| cause.stops_table())?;
            (
                Stops,
                "the cause of this warning, which `table describe` shows, is now an error",
                Accept(cause),
            )
        }
    })
}

/// What may be wrong with a table that has the warning, and its repair.
pub(super) fn damage(code: &str, table: TableTraits) -> Option<(&'static str, &'static str)> {
    let resync = "correct the cause, and resync the table from a snapshot of its source";
    let reload = "load the source into a new table";
    let verify = "tidegate pipeline verify {pipeline} --table {table} --repair";
    Some(match code {
        "SET_TO_NULL" if table.is_mirrored => ("values became NULL", verify),
        "CHANGES_NOT_MIRRORED" | "STATEMENT_LOGGED" => ("changes did not reach it", verify),
        _ if table.is_mirrored => return None,
        "TIES" | "MISORDERED" | "SNAPSHOT_ORDER" | "TEXT_SEQUENCE" => {
            ("an older event may have won", resync)
        }
        "TOMBSTONE_SKIPPED" | "SOURCE_DDL" | "RESNAPSHOT" | "STALE_SNAPSHOT_POSITION" => {
            ("deleted rows may remain", resync)
        }
        "SET_TO_NULL"
        | "NULLS_LOST"
        | "COLUMN_SKIPPED"
        | "LEGACY_CALENDAR"
        | "WRONG_FORMAT"
        | "DDL_NOT_APPLIED"
        | "SOURCE_COLUMN_DIVERGED"
        | "TEXT_ESCAPES"
        | "PARTIAL_RECORD" => ("values may be missing or wrong", resync),
        "SHARED_KEY" => ("rows may have overwritten each other", reload),
        "FILE_MOVED" | "INCOMPLETE_HISTORY" | "COMPACTED_DELETES" | "OFFSET_ORDER"
        | "REPLAY_MISMATCH" => ("events may be missing, repeated or out of order", reload),
        "POSSIBLE_RENAME" | "SIMILAR_COLUMN" => (
            "a renamed column may have split in two",
            "merge them with `table alter --rename-column`",
        ),
        "EMPTY_SNAPSHOT" | "AMBIGUOUS_EXPORT" | "LATE_EXPORT" => (
            "an export may have been incomplete or skipped",
            "apply a new snapshot",
        ),
        "NOT_NULL_VIOLATED" => (
            "this NOT NULL column has NULLs",
            "update or delete those rows",
        ),
        "DELETES_IGNORED" => (
            "deletes were stored as rows",
            "drop the table, and run its flow with APPLY AS DELETE WHEN",
        ),
        _ => return None,
    })
}
