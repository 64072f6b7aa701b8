//! The `source` section of a spec.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{OneOrMany, ScdType, SourceFormat, TableMode, TableSpec};
use crate::text::binary::parse_hex;
use crate::{Code, Error, Result};

/// What a second initial snapshot does with the rows that it lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnResnapshot {
    /// Deletes them once the snapshot is complete (R-P7).
    Sync,
    /// Keeps them, for filtered snapshots.
    Upsert,
}

/// What happens when the source's log appears to have restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnReset {
    /// The batch fails with `SOURCE_RESET`.
    Fail,
    /// Positions are trusted, for a table that merges the logs of several servers.
    Ignore,
}

/// The database whose text export a delimited file is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TextExport {
    /// The file is CSV, even if its backslashes look like escapes.
    None,
    /// PostgreSQL's `COPY TO` in text format.
    Postgres,
    /// MySQL's `SELECT INTO OUTFILE`.
    Mysql,
    /// The same with `ENCLOSED BY '"'`.
    MysqlQuoted,
}

impl TextExport {
    /// Its name in a spec.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Postgres => "postgres",
            Self::Mysql => "mysql",
            Self::MysqlQuoted => "mysql_quoted",
        }
    }
}

impl TableSpec {
    /// Rejects source options that would have no effect.
    pub(super) fn check_change_options(&self) -> Result<()> {
        let source = &self.source;
        let any_set = |options: &[&Option<String>]| options.iter().any(|option| option.is_some());
        let is_debezium = matches!(
            source.format,
            SourceFormat::Debezium | SourceFormat::DebeziumFlat
        );
        let has_log = is_debezium
            || matches!(
                source.format,
                SourceFormat::Maxwell | SourceFormat::GoldenGate | SourceFormat::SqlServerCdc
            );
        let keeps_rows =
            self.mode == TableMode::InsertOnly || self.stored_as_scd_type == ScdType::Zero;
        let hex = source
            .unavailable_value
            .as_deref()
            .and_then(|value| value.strip_prefix("hex:"));
        let problem = if source
            .table
            .as_ref()
            .is_some_and(|tables| tables.names().is_empty())
        {
            "source.table is an empty list"
        } else if source.format != SourceFormat::Dms
            && any_set(&[
                &source.op_column,
                &source.commit_time_column,
                &source.change_seq_column,
                &source.before_prefix,
            ])
        {
            "op_column, commit_time_column, change_seq_column and before_prefix require source.format dms"
        } else if source.format != SourceFormat::Envelope
            && any_set(&[
                &source.operation_field,
                &source.timestamp_field,
                &source.before_field,
                &source.after_field,
            ])
        {
            "operation_field, timestamp_field, before_field and after_field require source.format envelope"
        } else if source.shard_key.is_some() && source.format != SourceFormat::Debezium {
            "source.shard_key requires source.format debezium"
        } else if source.shard_key.as_ref().is_some_and(Vec::is_empty) {
            "source.shard_key is an empty list"
        } else if source.on_resnapshot.is_some() && !is_debezium {
            "source.on_resnapshot requires source.format debezium or debezium-flat"
        } else if source.on_resnapshot == Some(OnResnapshot::Sync)
            && (self.sequence_by.is_some() || keeps_rows)
        {
            "`source.on_resnapshot: sync` cannot be used with sequence_by, insert_only or SCD type 0"
        } else if source.epoch.is_some() && (self.sequence_by.is_some() || !has_log) {
            "source epochs apply only to tables that are sequenced by a log position"
        } else if source
            .epoch
            .is_some_and(|epoch| i32::try_from(epoch).is_err())
        {
            "source.epoch is too large"
        } else if hex.is_some_and(|hex| parse_hex(hex).is_err()) {
            "source.unavailable_value: expected pairs of hex digits after `hex:`"
        } else {
            return Ok(());
        };
        Err(Error::new(
            Code::InvalidSpec,
            format!("table {}: {problem}", self.name),
        ))
    }
}

/// Where the events come from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SourceSpec {
    /// The layout of a change event.
    #[serde(default)]
    pub format: SourceFormat,
    /// Selects tables of a mixed source: `schema.table` or `db.table`, a pattern, or a list of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<OneOrMany>,
    /// What a second initial snapshot does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_resnapshot: Option<OnResnapshot>,
    /// What happens when positions fall while commit times rise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_reset: Option<OnReset>,
    /// How often the source's log has restarted. Set by `table new-epoch`; never decreases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u32>,
    /// True if changes are known to share positions; detected otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_positions: Option<bool>,
    /// False to accept PostgreSQL deletes whose key looks like a filler.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check_delete_keys: Option<bool>,
    /// MongoDB: the fields of the collection's shard key, if they can change, or if an `_id` is unique only together
    /// with them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard_key: Option<Vec<String>>,
    /// DMS: the operation column, `Op` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub op_column: Option<String>,
    /// DMS: the endpoint's `TimestampColumnName`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_time_column: Option<String>,
    /// DMS: the column that holds `AR_H_CHANGE_SEQ`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change_seq_column: Option<String>,
    /// DMS: the prefix of the columns that hold a row's previous values, `BI_` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_prefix: Option<String>,
    /// Envelope: another name for `operation`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation_field: Option<String>,
    /// Envelope: another name for `timestamp`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timestamp_field: Option<String>,
    /// Envelope: another name for `before`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_field: Option<String>,
    /// Envelope: another name for `after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_field: Option<String>,
    /// Text that stands for an unavailable value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable_value: Option<String>,
    /// Text that stands for NULL in CSV.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub null_value: Option<String>,
    /// False if an empty CSV cell is an empty string, because NULL is always spelled out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub empty_is_null: Option<bool>,
    /// The CSV delimiter; detected by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delimiter: Option<String>,
    /// What escapes a quote in a quoted CSV cell; detected by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub escape: Option<char>,
    /// Reads delimited files as a database's text export, with backslash escapes and `\N` for NULL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text_export: Option<TextExport>,
    /// The encoding of text files that are neither UTF-8 nor UTF-16.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// False if CSV files have no header, and their cells follow the order of `schema`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub header: Option<bool>,
    /// Lines to skip at the start of a CSV file; title rows are detected by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skip_rows: Option<u64>,
    /// `.` or `,`; decides how text such as `1,234` is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decimal_separator: Option<char>,
    /// Renames: source name to table name; everywhere else the table's names are used.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, String>,
    /// Envelope fields that become source columns: `op`, `lsn`, `commit_time`, … to a column name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata_columns: BTreeMap<String, String>,
}
