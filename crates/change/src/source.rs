//! What decoding yields: the events of a source, in the table's column names and declared types, not
//! yet classified by the spec's expressions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StructArray};
use arrow::buffer::BooleanBuffer;

use crate::spec::OnInvalid;
use crate::{Code, Warnings};

/// Field metadata that marks a column in which some event has an unavailable value (R-K6).
pub const HAS_UNAVAILABLE: &str = "tidegate.has_unavailable";

/// Field metadata that marks a column which a partition directory fills.
pub const FROM_PATH: &str = "tidegate.from_path";

/// What the envelope of a format says of an event; flat sources say nothing and are all `Unspecified`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SourceOperation {
    /// The spec's conditions decide (R-D1).
    Unspecified,
    /// An insert, or what the format does not tell from one.
    Upsert,
    /// An update of a row that was there: an upsert, but nothing to append (R-K7).
    Update,
    /// A row of an initial copy, which ranks below streamed rows at an equal position.
    Copy,
    /// A delete.
    Delete,
    /// A truncate of the whole table (R-X6).
    Truncate,
}

/// What the arrival of a batch's events says about their order in the source, which breaks ties (R-T7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InputOrder {
    /// The events follow those of earlier batches, and each other.
    #[default]
    Ordered,
    /// The events follow those of earlier batches, but have no order among themselves, like the rows from Spark.
    Unordered,
    /// The events follow those of earlier batches, and are ordered by [`Origin::numbers`]. Equal or NULL numbers mean no
    /// order. This is the result of a query whose input had an order.
    Numbered,
    /// The events follow each other, but may precede any event that the table has, like replayed rejects.
    Overtaken,
    /// The events were derived from existing rows, and have no order. Their files have the table's stored columns,
    /// [`SEED_SEQUENCE`] and [`SEED_DELETES`], whatever the table's format and conditions are.
    Seed,
}

/// How far the order of a batch can be trusted to break its ties.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TieChecks {
    /// A tie that [`InputOrder::Numbered`] leaves open fails the batch if it decides a visible row (R-T7).
    pub refuses_unordered: bool,
    /// A delete with the sequence of its row but other values is reported in [`OldImages`] (R-T8).
    pub judges_deletes: bool,
    /// The sequences have lost digits that may contradict the order, so only a delete of its row is no tie.
    pub is_truncated: bool,
    /// The events with the lowest rank are a full load, and lose their ties with stored events (R-T7).
    pub has_load: bool,
}

/// What a batch has shown about deletes that have the sequence of their row, but other values (R-T8).
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct OldImages {
    /// Whether one of them equals the row that its upsert replaced. The source then sends old images.
    pub is_proven: bool,
    /// The columns in which the others differ from their rows.
    pub doubted_columns: BTreeSet<String>,
}

impl OldImages {
    /// Adds what other keys have shown.
    pub fn add(&mut self, other: Self) {
        self.is_proven |= other.is_proven;
        self.doubted_columns.extend(other.doubted_columns);
    }
}

/// The column of a seed with the sequence of each event.
pub const SEED_SEQUENCE: &str = "_seed_sequence";
/// The column of a seed that is true for a delete.
pub const SEED_DELETES: &str = "_seed_deletes";

/// The records of a source as they came, for errors and rejects only.
pub trait RawRecords: fmt::Debug + Send + Sync {
    /// Physical line of a record, from 1; `row` is its number in the file, from 0. None where it is not there.
    fn line(&self, row: u64) -> Option<u64>;

    /// The record as JSON text; None where it is not there.
    fn json(&self, row: u64) -> Option<String>;
}

/// Where an event stands in its source transaction, if its table needs to know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionPlace {
    /// A digest of the id of a MongoDB transaction.
    pub id: Option<i64>,
    /// The number of the event in its transaction, for an append table (R-K7).
    pub number: Option<i64>,
}

/// Where an event came from, for pseudo-columns (R-T5) and for rejects.
#[derive(Clone, Debug)]
pub struct Origin {
    /// Name of the file (or stream) that the batch was read from.
    pub file: Arc<str>,
    /// Number of the record in the file, from 0, one per event.
    pub rows: Vec<u64>,
    /// Topic by event, where a record carries one.
    pub topics: Option<Vec<Option<Arc<str>>>>,
    /// Topic partition by event, where a record carries one.
    pub partitions: Option<Vec<Option<i64>>>,
    /// Topic offset by event, where a record carries one.
    pub offsets: Option<Vec<Option<i64>>>,
    /// Source transaction by event, where a record names one.
    pub transactions: Option<Vec<Option<TransactionPlace>>>,
    /// The [number](crate::hidden::ORDER) of each event, where the file has that column.
    pub numbers: Option<Int64Array>,
    /// The records themselves, where the source can still tell them.
    pub records: Option<Arc<dyn RawRecords>>,
}

impl Origin {
    /// Where an event of the batch came from.
    #[must_use]
    pub fn place(&self, event: usize) -> Place {
        let row = self.rows.get(event).copied().unwrap_or_default();
        let of = |values: &Option<Vec<Option<i64>>>| *values.as_ref()?.get(event)?;
        let line = self.records.as_ref().and_then(|records| records.line(row));
        Place {
            row,
            line,
            partition: of(&self.partitions),
            offset: of(&self.offsets),
        }
    }

    /// Where an event stands in its source transaction.
    #[must_use]
    pub fn transaction(&self, event: usize) -> Option<TransactionPlace> {
        *self.transactions.as_ref()?.get(event)?
    }

    /// The record of an event as JSON text, where the source can still tell it.
    #[must_use]
    pub fn raw(&self, event: usize) -> Option<String> {
        self.records.as_ref()?.json(*self.rows.get(event)?)
    }
}

/// Where a record stands in its file, and in its topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// Number of the record in the file, from 0.
    pub row: u64,
    /// Physical line, from 1: a header and blank lines count. None where it is not known.
    pub line: Option<u64>,
    /// Topic partition, where the record carries one.
    pub partition: Option<i64>,
    /// Topic offset, where the record carries one.
    pub offset: Option<i64>,
}

impl fmt::Display for Place {
    /// The line; where it is not known, the number of the record stands for it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "line {}",
            self.line.unwrap_or_else(|| self.row.saturating_add(1))
        )
    }
}

/// An event that cannot be taken as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidEvent {
    /// Why.
    pub code: Code,
    /// Name of the file.
    pub file: Arc<str>,
    /// Where it stands there.
    pub place: Place,
    /// The field that is at fault, where there is one.
    pub field: Option<String>,
    /// A sentence without values.
    pub detail: String,
    /// The record as JSON text, for the rejects table only.
    pub raw: String,
    /// What happens to the event; None = the spec's `on_invalid`, Some where `on_unrepresentable` rules (R-K9).
    pub policy: Option<OnInvalid>,
}

impl InvalidEvent {
    /// The sentence with the line and the field in front of it.
    #[must_use]
    pub fn placed_detail(&self) -> String {
        match &self.field {
            Some(field) => format!("{}, field {field}: {}", self.place, self.detail),
            None => format!("{}: {}", self.place, self.detail),
        }
    }
}

/// Records that are no row events, by class.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OtherRecords(pub BTreeMap<&'static str, u64>);

impl OtherRecords {
    /// Counts one record of a class: `null`, `heartbeat`, `transaction`, `schema_change`, `message`, `other_table`.
    pub fn count(&mut self, class: &'static str) {
        *self.0.entry(class).or_default() += 1;
    }

    /// Adds another part's counts.
    pub fn add(&mut self, other: &Self) {
        for (class, count) in &other.0 {
            *self.0.entry(class).or_default() += count;
        }
    }
}

/// A bounded number of decoded events.
///
/// All parts with a length have one entry per event. A source column that the file's schema lacks is not
/// in `columns` and is not authored (R-N5).
#[derive(Clone, Debug)]
pub struct SourceBatch {
    /// The carried source columns by table name, in declared types.
    pub columns: RecordBatch,
    /// By column of `columns`: which events author it; None = all (R-K6, R-N5).
    pub authored: Vec<Option<BooleanBuffer>>,
    /// What the envelope says.
    pub operations: Vec<SourceOperation>,
    /// Sequence derived from the source position (R-T6): a struct.
    /// A row without any position is NULL.
    pub position: Option<ArrayRef>,
    /// When each event was committed in the source, as UTC timestamps, where the format reports it.
    pub commit_times: Option<ArrayRef>,
    /// The old key of a key change, as a struct of key columns in key order; NULL for other events (R-K5, R-K6).
    pub old_keys: Option<StructArray>,
    /// Where the events came from.
    pub origin: Origin,
    /// Events that could not be decoded, with their place.
    pub invalid: Vec<InvalidEvent>,
    /// Other records met on the way.
    pub other: OtherRecords,
    /// Warnings for the result of the batch.
    pub warnings: Warnings,
    /// Declared fields that JSON events lacked under `absent_fields: null` (R-N5).
    pub absent: u64,
    /// Values that Delta cannot hold and that read NULL (R-K9).
    pub unrepresentable: u64,
    /// Greatest offset + 1 found in records, by `topic/partition`.
    pub offsets: BTreeMap<String, i64>,
}

impl SourceBatch {
    /// Number of events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Whether there is no event.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }
}
