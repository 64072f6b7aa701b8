//! Change formats other than Debezium's envelope, and what all change formats have in common.
//!
//! JSON messages (`messages`, `dms_messages`, `flattened`) are translated to Debezium's record and share its decoder. Formats whose
//! events are rows with control columns (`tabular`) are read as `flat` and then interpreted.

mod before_image;
mod captured;
mod change_table;
mod detect;
mod dms;
mod dms_messages;
mod flattened;
mod messages;
mod mysql_json;
mod object;
mod table_filter;
mod tabular;

use std::sync::Arc;

use tidegate_change::Error;
use tidegate_change::source::SourceOperation;
use tidegate_change::spec::{OnInvalid, ResolvedSpec, SourceFormat, SourceSpec};
use tidegate_change::text::time;

pub use captured::is_added_by_batch;
pub(crate) use captured::retired_column;
pub use detect::{Detection, Sample, detect_format, detect_input};
pub(crate) use dms::{headerless_names, names_tables, table_of_record, transaction_names};
pub use dms::{is_change_file, is_load_file, is_transaction_file};
pub(crate) use dms_messages::has_dms_messages;
pub use table_filter::TableFilter;
pub(crate) use tabular::Tabular;

use crate::order::OrderRules;

/// The settings of a table's change format.
#[derive(Debug)]
pub(crate) struct ChangeFormat {
    pub(crate) source: SourceSpec,
    pub(crate) filter: Option<TableFilter>,
    pub(crate) rules: OrderRules,
    /// The spec's `sequence_by`; empty if the source position is the sequence.
    pub(crate) sequence_by: Vec<String>,
    /// Whether a delete removes or flags a row.
    pub(crate) takes_deletes: bool,
    /// Whether a delete that has nothing but a key and a Kafka offset can be ordered by `sequence_by` (R-T10).
    pub(crate) orders_tombstones: bool,
    /// Whether the table keeps its history.
    pub(crate) keeps_history: bool,
    /// Whether invalid events are quarantined.
    pub(crate) quarantines: bool,
    /// Whether the table has the key of a MongoDB collection.
    pub(crate) holds_documents: bool,
    /// Why the table cannot take the events of a MongoDB collection.
    pub(crate) documents_refusal: Option<Arc<Error>>,
    /// The cells of a DMS change file without a header; empty for other formats.
    dms_cells: Vec<String>,
}

impl ChangeFormat {
    pub(crate) fn new(spec: &ResolvedSpec) -> Self {
        let source = &spec.spec.source;
        Self {
            source: source.clone(),
            filter: source
                .table
                .as_ref()
                .map(|tables| TableFilter::new(tables.names())),
            takes_deletes: spec.spec.follows_changes(),
            orders_tombstones: spec.spec.sequence_by.as_ref().is_some_and(|by| {
                !spec.spec.ties().is_by_value()
                    || by.names().iter().all(|name| name.starts_with("_source_"))
            }),
            keeps_history: spec.spec.keeps_history(),
            quarantines: spec.spec.on_invalid == OnInvalid::Quarantine,
            holds_documents: spec.spec.holds_documents(),
            documents_refusal: spec.spec.check_documents().err().map(Arc::new),
            dms_cells: Vec::new(),
            rules: OrderRules::default(),
            sequence_by: spec
                .spec
                .sequence_by
                .iter()
                .flat_map(|by| by.names())
                .cloned()
                .collect(),
        }
    }

    /// Whether a field of a row belongs to the format, and so must not become a column.
    pub(crate) fn is_control(&self, field: &str) -> bool {
        self.source.format == SourceFormat::DebeziumFlat && flattened::is_added(field)
    }

    /// DMS keeps each table in a directory of its own.
    pub(crate) fn skips_file(&self, name: &str) -> bool {
        self.source.format == SourceFormat::Dms
            && self
                .filter
                .as_ref()
                .is_some_and(|filter| dms::is_other_table(filter, name))
    }

    /// The names of the fields that hold the row before and after a change.
    pub(crate) fn image_fields(&self) -> (&str, &str) {
        if self.source.format == SourceFormat::Dms {
            return ("data", "data");
        }
        let SourceSpec {
            before_field,
            after_field,
            ..
        } = &self.source;
        (
            before_field.as_deref().unwrap_or("before"),
            after_field.as_deref().unwrap_or("after"),
        )
    }
}

/// The operation that a common letter or word stands for.
fn operation_named(name: &str) -> Option<SourceOperation> {
    Some(match name.trim().to_ascii_lowercase().as_str() {
        "i" | "c" | "insert" | "create" | "upsert" => SourceOperation::Upsert,
        "u" | "update" => SourceOperation::Update,
        "d" | "delete" => SourceOperation::Delete,
        "r" | "read" | "snapshot" | "load" | "init" | "bootstrap-insert" => SourceOperation::Copy,
        "t" | "truncate" => SourceOperation::Truncate,
        _ => return None,
    })
}

/// Microseconds since the epoch; a time without an offset is in UTC.
fn parse_micros(text: &str) -> Option<i64> {
    let micros = time::parse_timestamp(text).ok().map(|parsed| parsed.micros);
    micros.or_else(|| Some(i64::from(time::parse_date(text).ok()?) * 86_400_000_000))
}
