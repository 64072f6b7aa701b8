//! The table spec: what a user declares, with the names of `create_auto_cdc_flow` where it has them.
//!
//! [`TableSpec`] is the written form (YAML or JSON, unknown fields are errors with a suggestion);
//! [`TableSpec::validate`] checks what needs no data; [`layout::TableLayout`] is what the rest works
//! with once the source columns are known; [`alter`] says what may change later.

pub mod alter;
mod column_changes;
mod column_marks;
pub mod documents;
mod duration;
mod expectations;
mod generated;
pub mod layout;
mod options;
mod parse;
mod privacy;
mod revision;
mod source;
mod source_format;
mod text_comparison;
mod validate;
mod validate_history;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use column_changes::{ChangeKind, ColumnChange, RETIRED, column_id};
pub use column_marks::ColumnMark;
pub use duration::{Retention, parse_duration_ms};
pub use expectations::Expectation;
pub use layout::{ResolvedSpec, SOURCE_TABLE, TableLayout};
pub use options::{
    AbsentFields, Buckets, ColumnMapping, DeleteMeaning, DeleteMode, Dialect, FeedMode, IgnoreNull,
    LatePolicy, MaintenanceMode, OnInvalid, OnTruncate, OnUnrepresentable, OnViolation, OneOrMany,
    ScdType, SchemaEvolution, TableMode, Ties, TimestampEncoding,
};
pub use privacy::hidden_columns::{HiddenColumns, Hiding};
pub use privacy::hide_request::HideRequest;
pub use privacy::masks::Mask;
pub use source::{OnReset, OnResnapshot, SourceSpec, TextExport};
pub use source_format::SourceFormat;
pub use text_comparison::{TextComparison, TextComparisons};
pub use validate::{PSEUDO_COLUMNS, RESERVED};

use crate::{Result, hidden, types};

/// A declared source column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ColumnSpec {
    /// Name, in the table's spelling.
    pub name: String,
    /// `string`, `long`, `integer`, `short`, `byte`, `double`, `float`, `boolean`, `date`, `timestamp`,
    /// `timestamp_ntz`, `binary`, `decimal(p,s)`, `array<…>`, `map<…>` or `struct<…>`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// Value of rows that lack the column, also where it is a key column.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<serde_json::Value>,
    /// How a timestamp arrives as a number, or binary as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<TimestampEncoding>,
    /// On a decimal: the source sends base64 of the unscaled big-endian integer with this scale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale: Option<i8>,
    /// The pattern of dates or timestamps that arrive as text, such as `dd/MM/yyyy`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
}

impl ColumnSpec {
    /// The Arrow type.
    ///
    /// # Errors
    /// `INVALID_SPEC` that names the column.
    pub fn data_type(&self) -> Result<arrow::datatypes::DataType> {
        types::parse_type(&self.type_name).map_err(|e| e.context(format!("column {}", self.name)))
    }
}

/// Other names for the bounds of SCD 2 versions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HistoryColumns {
    /// The start's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The end's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// Adds the start as a commit timestamp under this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_time: Option<String>,
    /// Adds the end as a commit timestamp under this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_time: Option<String>,
    /// Set by Tidegate when a table with versions gains commit timestamps: the time that their bounds get, in epoch
    /// milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub times_since_ms: Option<i64>,
    /// A boolean that marks the current version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// Value of an open end, instead of NULL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_end: Option<serde_json::Value>,
}

/// When the log is checkpointed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckpointSpec {
    /// Bytes of log after which a checkpoint is written.
    #[serde(default = "options::checkpoint_bytes")]
    pub log_bytes: u64,
    /// Commits after which a checkpoint is written at the latest.
    #[serde(default = "options::checkpoint_commits")]
    pub commits: u64,
}

impl Default for CheckpointSpec {
    fn default() -> Self {
        Self {
            log_bytes: options::checkpoint_bytes(),
            commits: options::checkpoint_commits(),
        }
    }
}

/// The definition of a table: its columns, its key, and how changes are applied to it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(title = "Tidegate table spec")]
pub struct TableSpec {
    /// Letters, digits and `_`, with dots for namespaces.
    pub name: String,
    /// The table's location within the lake. Derived from the name by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    /// Columns of the source's events, in the payload order of ties.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<Vec<ColumnSpec>>,
    /// Columns that identify a row. Omitted with `mode: append`.
    #[serde(default)]
    pub keys: Vec<String>,
    /// A column, or a list compared in order, that orders a key's events. Required for `flat` CDC sources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence_by: Option<OneOrMany>,
    /// SQL over the source columns: true is a delete (R-D1).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apply_as_deletes: Option<String>,
    /// SQL over the source columns: true is a truncate (R-X1).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apply_as_truncates: Option<String>,
    /// The SQL semantics of `apply_as_deletes` and `apply_as_truncates`. Without it, a new table gets `spark`, and an
    /// existing table keeps its dialect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Dialect")]
    pub dialect: Option<Dialect>,
    /// Data-quality rules for inserted and updated rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expectations: Vec<Expectation>,
    /// The stored columns; or see `except_column_list` (R-CL1).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub column_list: Option<Vec<String>>,
    /// All columns but these are stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub except_column_list: Option<Vec<String>>,
    /// What decides between events with an equal `sequence_by`. The default is `later_batch`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Ties")]
    pub ties: Option<Ties>,
    /// What a delete means if it has the sequence of its row, but other values. By default, it is an old image if the
    /// source is known to send those, and otherwise it stops the table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "DeleteMeaning")]
    pub tied_deletes: Option<DeleteMeaning>,
    /// Columns whose values are hashed or removed before they are stored.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    #[serde(deserialize_with = "privacy::masks::deserialize")]
    #[schemars(with = "std::collections::BTreeMap<String, Option<Mask>>")]
    pub mask: std::collections::BTreeMap<String, Mask>,
    /// The key of the hashes in `mask`: `env:NAME` or `file:PATH`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mask_secret: Option<crate::SecretPlace>,
    /// `1` keeps the latest row per key, `2` its history, and `0` the earliest row.
    #[serde(default)]
    pub stored_as_scd_type: ScdType,
    /// Columns whose changes open a version (SCD 2).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub track_history_column_list: Option<Vec<String>>,
    /// All columns but these open a version (SCD 2).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub track_history_except_column_list: Option<Vec<String>>,
    /// NULL keeps the stored value: `true`, a list of columns, or `{except: [columns]}`.
    #[serde(default)]
    pub ignore_null_updates: IgnoreNull,
    /// An array column that lists the columns each event sets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub columns_to_update: Option<String>,
    /// Whether deletes remove rows or flag them (R-L1).
    #[serde(default)]
    pub delete_mode: DeleteMode,
    /// `cdc` applies changes. `insert_only` keeps the first row per key. `append` keeps each source record once.
    /// `snapshot` compares full exports.
    #[serde(default)]
    pub mode: TableMode,
    /// Type of snapshot versions (R-P2).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_version_type: Option<String>,
    /// The largest share of the current rows that one snapshot may delete, from 0 to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1))]
    pub max_delete_fraction: Option<f64>,
    /// Other names for the bounds of SCD 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_columns: Option<HistoryColumns>,
    /// What happens to invalid events (R-S2, R-S2q).
    #[serde(default)]
    pub on_invalid: OnInvalid,
    /// Fails a batch that would quarantine more events than this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_rejects: Option<u64>,
    /// Fails a batch that would quarantine more than this fraction of its events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "options::fraction")]
    #[schemars(range(min = 0, max = 1))]
    pub max_reject_fraction: Option<f64>,
    /// How long a delete suppresses older events, such as `7d`.
    #[serde(default)]
    pub tombstone_retention: Retention,
    /// What happens to events below the purge horizon (R-G4, R-G5).
    #[serde(default)]
    pub late_after_retention: LatePolicy,
    /// Which changes of the source's schema are taken (R-E1, R-E2).
    #[serde(default)]
    pub schema_evolution: SchemaEvolution,
    /// How the change feed is kept.
    #[serde(default)]
    pub change_data_feed: FeedMode,
    /// Whether Iceberg metadata is published over the table's data files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub iceberg: bool,
    /// The Iceberg format version: 2 (default), or 3, whose deletion vectors are much faster to read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub iceberg_version: Option<u8>,
    /// The least time between two Iceberg publications of a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub iceberg_interval: Option<Retention>,
    /// A directory of the lake for the Iceberg metadata that catalogs refer to, which keeps the Delta table outside the
    /// location that they may delete. The table `a.b` uses its subdirectory `a/b`. The default is `_iceberg`, and `.`
    /// gives the entries the location of the Delta table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub iceberg_location: Option<String>,
    /// The AWS Glue database in which the Iceberg table is registered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub glue_database: Option<String>,
    /// The warehouse of the configured Iceberg REST catalog in which the Iceberg table is registered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub iceberg_catalog: Option<String>,
    /// The catalog of the configured Unity Catalog server in which the Delta table is registered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unity_catalog: Option<String>,
    /// Whether readers find columns by a name that a rename does not change.
    #[serde(default, skip_serializing_if = "ColumnMapping::is_off")]
    pub column_mapping: ColumnMapping,
    /// Delta partition columns.
    #[serde(default)]
    pub partition_by: Vec<String>,
    /// One column by whose values compaction divides the files of a table with keys, so that readers skip them without
    /// partitions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cluster_by: Vec<String>,
    /// The most parts into which one process divides a small batch; a power of two. Workers divide a batch by its
    /// size instead.
    #[serde(default)]
    pub buckets: Buckets,
    /// A field missing from a JSON event is NULL; `keep` keeps the stored value.
    #[serde(default)]
    pub absent_fields: AbsentFields,
    /// What truncate records of the source do (R-X6).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_truncate: Option<OnTruncate>,
    /// What happens to values that Delta cannot hold (R-K9). By default, infinite dates become the first or last date, zero
    /// dates and NaN become NULL, and other values are invalid. In a database's mirror, the default is `fail`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "options::chosen")]
    #[schemars(with = "OnUnrepresentable")]
    pub on_unrepresentable: Option<OnUnrepresentable>,
    /// For an insert-only table: the column that `dedup_horizon` applies to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_time: Option<String>,
    /// For an insert-only table: warn about events that are later than this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dedup_horizon: Option<Retention>,
    /// `manual` turns off automatic compaction and vacuum.
    #[serde(default)]
    pub maintenance: MaintenanceMode,
    /// How long replaced versions and their feed stay readable.
    #[serde(default = "options::seven_days")]
    pub deleted_file_retention: Retention,
    /// Minimum time for which the table history is kept.
    #[serde(default = "options::seven_days")]
    pub log_retention: Retention,
    /// How long quarantined events are kept.
    #[serde(default = "options::thirty_days")]
    pub rejects_retention: Retention,
    /// When the log is checkpointed.
    #[serde(default)]
    pub checkpoint: CheckpointSpec,
    /// Free-form metadata. SQL stores comments, `NOT NULL` and user `TBLPROPERTIES` here.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub properties: std::collections::BTreeMap<String, String>,
    /// Renames for an alter to apply, from old name to new name. They are recorded, not stored in the spec.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub renamed_columns: std::collections::BTreeMap<String, String>,
    /// Columns for an alter to drop.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped_columns: Vec<String>,
    /// Where the events come from.
    #[serde(default)]
    pub source: SourceSpec,
}

impl TableSpec {
    /// `iceberg_location` with its default; None if Iceberg entries have no separate location.
    #[must_use]
    pub fn entry_base(&self) -> Option<&str> {
        let has_entry = self.iceberg_catalog.is_some() || self.glue_database.is_some();
        match self.iceberg_location.as_deref() {
            Some(".") => None,
            None => has_entry.then_some("_iceberg"),
            base => base,
        }
    }

    /// The dialect of the conditions: the named one, or else that of a new table.
    #[must_use]
    pub fn dialect(&self) -> Dialect {
        self.dialect.unwrap_or_default()
    }

    /// The rule for ties: the chosen one, or else the default. Equal log positions are one change, so their arrival
    /// decides nothing by default.
    #[must_use]
    pub fn ties(&self) -> Ties {
        self.ties.unwrap_or(match self.sequence_by {
            Some(_) => Ties::LaterBatch,
            None => Ties::GreatestValue,
        })
    }

    /// Whether a later event of a key replaces or deletes its row.
    #[must_use]
    pub fn follows_changes(&self) -> bool {
        self.mode == TableMode::Cdc && self.stored_as_scd_type != ScdType::Zero
    }

    /// The policy for values that Delta cannot hold: the chosen one, or else that of a batch. A mirror enforces its own
    /// default before the batch.
    #[must_use]
    pub fn on_unrepresentable(&self) -> OnUnrepresentable {
        self.on_unrepresentable.unwrap_or_default()
    }

    /// Whether the table is published as Iceberg v3.
    #[must_use]
    pub fn is_iceberg_v3(&self) -> bool {
        self.iceberg && self.iceberg_version == Some(3)
    }

    /// The property in which a SQL flow stores the inferred columns of a directory.
    #[must_use]
    pub fn columns_property(path: &str) -> String {
        format!("source.{path}.columns")
    }

    /// The property by which a SQL flow records that a `string` in `schema` is its query's type, not a declared one.
    #[must_use]
    pub fn inferred_property(column: &str) -> String {
        format!("sequence.{column}.inferred")
    }

    /// Whether a change reads the whole row that it replaces.
    #[must_use]
    pub fn reads_replaced_rows(&self) -> bool {
        self.change_data_feed == FeedMode::True
            || !self.ignore_null_updates.is_off()
            || self.columns_to_update.is_some()
            || self.is_soft_delete()
            || self.keeps_history()
    }

    /// Whether the spec authors whole rows, so that ties compare whole payloads (R-T2, R-T3).
    #[must_use]
    pub fn is_row_mode(&self) -> bool {
        !self.source.format.has_envelope()
            && self.ignore_null_updates.is_off()
            && self.columns_to_update.is_none()
            && self.absent_fields == AbsentFields::Null
    }

    /// Whether a JSON event without a field sets it to NULL even if its column is added later (R-N5). This does not
    /// hold if the table may have ignored the field.
    #[must_use]
    pub fn json_authors_future_columns(&self) -> bool {
        self.source.format == SourceFormat::Flat
            && self.absent_fields == AbsentFields::Null
            && self.schema_evolution != SchemaEvolution::None
            && self.column_list.is_none()
            && self.columns_to_update.is_none()
    }

    /// Whether deletes flag rows instead of removing them (R-L1).
    #[must_use]
    pub fn is_soft_delete(&self) -> bool {
        self.delete_mode == DeleteMode::Soft
    }

    /// What truncate records of the source do (R-X6): the written policy or the default of the table's kind.
    #[must_use]
    pub fn truncate_policy(&self) -> OnTruncate {
        self.on_truncate
            .unwrap_or(match (self.mode, self.stored_as_scd_type) {
                (TableMode::Append, _) | (_, ScdType::Two) => OnTruncate::Fail,
                (_, ScdType::Zero | ScdType::One) => OnTruncate::Apply,
            })
    }

    /// Whether `column_list` or `except_column_list` leaves a source column out.
    #[must_use]
    pub fn omits_column(&self, name: &str) -> bool {
        let has = |list: &Vec<String>| list.iter().any(|own| own.eq_ignore_ascii_case(name));
        self.column_list.as_ref().is_some_and(|list| !has(list))
            || self.except_column_list.as_ref().is_some_and(has)
    }

    /// The columns that rows are ordered by: the key, or what stands for it in an append table.
    #[must_use]
    pub fn order_columns(&self) -> Vec<String> {
        if self.mode == TableMode::Append {
            vec![hidden::POSITION.into()]
        } else {
            let start = crate::history::HistoryLayout::of(self).map(|own| own.start);
            self.keys.iter().cloned().chain(start).collect()
        }
    }
}
