//! The rules of one table for one batch: its spec, its layout, and what the table remembers.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::datatypes::DataType;
use tidegate_change::sequence::{SequenceBytes, SequenceEncoder};
use tidegate_change::source::{InputOrder, TieChecks};
use tidegate_change::spec::layout::{ColumnRole, TableColumn};
use tidegate_change::spec::{AbsentFields, FeedMode, LatePolicy, ScdType, TableLayout, TableMode};
use tidegate_change::{Code, TableSpec, json};

use crate::leaves::Leaves;
use crate::tie_rules::TieRules;
use crate::{Error, Result, Revisions};

/// Which state a key has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeMode {
    /// SCD type 0: the first upsert stays.
    First,
    /// SCD type 1: the last upsert stays, deletes remove it.
    Last,
    /// SCD type 1 with soft delete: deletes flag it (R-L1).
    Flagged,
    /// Insert-only and append: a stored row never changes (R-I1, R-K7).
    Once,
}

/// What the table remembers and the clock of the batch.
#[derive(Clone, Debug, Default)]
pub struct MergeContext {
    /// Truncates of earlier batches: all of them with soft delete, else the greatest is enough (R-X3).
    pub truncates: Vec<SequenceBytes>,
    /// Truncates of this batch.
    pub new_truncates: Vec<SequenceBytes>,
    /// Truncates that reach only the keys of one source table (R-X7).
    pub source_truncates: BTreeMap<String, SourceTruncates>,
    /// The greatest purged delete (R-G4).
    pub horizon: Option<SequenceBytes>,
    /// The batch's clock, ms since the epoch: the arrival of its deletes (R-G2).
    pub now_ms: i64,
    /// Set if the source's order breaks the ties of this batch (R-T7).
    pub input_order: Option<InputOrder>,
    /// The columns that describe an event rather than its row, such as its operation (R-T8).
    pub event_columns: Vec<String>,
    /// What else holds for the ties of this batch.
    pub tie_checks: TieChecks,
}

/// The truncates of one source table, each list ascending.
#[derive(Clone, Debug, Default)]
pub struct SourceTruncates {
    /// Those of earlier batches.
    pub earlier: Vec<SequenceBytes>,
    /// Those of this batch.
    pub new: Vec<SequenceBytes>,
}

/// What is known of the file that holds a key's stored row, without reading the row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileBounds {
    /// The least sequence of its rows; None when it is not known, or not of every row.
    pub min_sequence: Option<SequenceBytes>,
    /// The greatest sequence of its rows; None when it is not known.
    pub max_sequence: Option<SequenceBytes>,
    /// Whether some row has a floor, a leaf sequence of its own, or deletes above it.
    pub has_sparse_hidden: bool,
}

/// The rules of one table for one batch.
#[derive(Debug)]
pub struct MergeRules {
    pub(crate) layout: TableLayout,
    pub(crate) mode: MergeMode,
    /// Whole payloads compete in a tie (R-T2) instead of leaves (R-T3).
    pub(crate) row_mode: bool,
    pub(crate) ties: TieRules,
    pub(crate) feed: bool,
    pub(crate) sequence_type: DataType,
    pub(crate) encoder: SequenceEncoder,
    pub(crate) payload: Vec<TableColumn>,
    pub(crate) leaves: Leaves,
    pub(crate) context: MergeContext,
    pub(crate) revisions: Revisions,
    /// The position of the key that names the source, if any source has truncates.
    source_key: Option<usize>,
    late_policy: LatePolicy,
    partition_by: Vec<String>,
}

impl MergeRules {
    /// The rules of a table.
    ///
    /// # Errors
    /// `INVALID_SPEC` while the type of the sequence is not known.
    pub fn new(layout: &TableLayout, spec: &TableSpec, context: MergeContext) -> Result<Self> {
        let name = &spec.name;
        let mode = merge_mode(spec);
        let sequence_type = layout.sequence_type.clone().ok_or_else(|| {
            let message = format!("table {name}: the type of the sequence is not known");
            Error::new(Code::InvalidSpec, message)
        })?;
        let encoder =
            SequenceEncoder::new(&sequence_type).map_err(|e| e.context(format!("table {name}")))?;
        let payload: Vec<TableColumn> = layout.payload_columns().cloned().collect();
        let leaves = leaves(layout, spec, &payload)?;
        Ok(Self {
            layout: layout.clone(),
            mode,
            row_mode: spec.is_row_mode(),
            ties: TieRules::new(spec, &context, &leaves, |column| &payload[column].name),
            feed: spec.change_data_feed == FeedMode::True,
            sequence_type,
            encoder,
            leaves,
            payload,
            source_key: layout
                .source_key()
                .filter(|_| !context.source_truncates.is_empty()),
            context,
            revisions: Revisions::default(),
            late_policy: spec.late_after_retention,
            partition_by: spec.partition_by.clone(),
        })
    }

    /// The same rules for a batch that revises carried values (R-K6).
    #[must_use]
    pub fn with_revisions(self, revisions: Revisions) -> Self {
        Self { revisions, ..self }
    }

    /// Which state a key has.
    #[must_use]
    pub fn mode(&self) -> MergeMode {
        self.mode
    }

    /// Whether the events of one key and sequence apply in the order of their arrival (R-T7).
    #[must_use]
    pub fn orders_ties(&self) -> bool {
        self.ties.is_ordered()
    }

    /// Whether the commit materialises its change feed (R-C9).
    #[must_use]
    pub fn feed(&self) -> bool {
        self.feed
    }

    /// The layout that stored rows have.
    #[must_use]
    pub fn layout(&self) -> &TableLayout {
        &self.layout
    }

    /// The horizon at or below which upserts of unknown keys are rejected, if they are (R-G4, R-G5).
    pub(crate) fn rejecting_horizon(&self) -> Option<&SequenceBytes> {
        let applies = self.takes_deletes() && self.late_policy == LatePolicy::Quarantine;
        self.context.horizon.as_ref().filter(|_| applies)
    }

    /// Whether deletes and truncates mean anything; SCD 0 and insert-only tables ignore them (R-0, R-X3).
    pub(crate) fn takes_deletes(&self) -> bool {
        match self.mode {
            MergeMode::Last | MergeMode::Flagged => true,
            MergeMode::First | MergeMode::Once => false,
        }
    }

    /// Whether the batch may stop its table for what the merge finds. That needs protocol 13.
    #[must_use]
    pub fn can_stop(&self) -> bool {
        self.ties.checks.refuses_unordered
    }

    /// The source table of a key, if that has truncates of its own.
    #[must_use]
    pub fn truncated_source(&self, keys: &[ArrayRef], row: usize) -> Option<&str> {
        let names = keys.get(self.source_key?)?.as_string_opt::<i32>()?;
        let known = self
            .context
            .source_truncates
            .get_key_value(names.value(row));
        known.map(|(name, _)| name.as_str())
    }

    /// Whether a truncate of this batch reaches a key.
    #[must_use]
    pub fn is_newly_truncated(&self, keys: &[ArrayRef], row: usize) -> bool {
        let own = self.of_source(self.truncated_source(keys, row));
        !self.context.new_truncates.is_empty() || own.is_some_and(|own| !own.new.is_empty())
    }

    fn of_source(&self, source: Option<&str>) -> Option<&SourceTruncates> {
        self.context.source_truncates.get(source?)
    }

    /// The truncates of earlier batches that reach the keys of a source.
    pub(crate) fn earlier_truncates(
        &self,
        source: Option<&str>,
    ) -> impl Iterator<Item = &SequenceBytes> + use<'_> {
        let own = self.of_source(source).into_iter();
        let all = self.context.truncates.iter();
        all.chain(own.flat_map(|own| &own.earlier))
            .filter(|_| self.takes_deletes())
    }

    /// The truncates that reach the keys of a source, remembered and new. Without a source, those that reach all keys.
    pub fn truncates(
        &self,
        source: Option<&str>,
    ) -> impl Iterator<Item = &SequenceBytes> + use<'_> {
        let own = self.of_source(source).into_iter();
        let new = self.context.new_truncates.iter();
        let new = new.chain(own.flat_map(|own| &own.new));
        self.earlier_truncates(source)
            .chain(new.filter(|_| self.takes_deletes()))
    }

    /// The values of a payload column as they read back: Delta stores an empty partition value as NULL.
    pub(crate) fn as_stored(&self, column: usize, values: &ArrayRef) -> ArrayRef {
        match values.as_string_opt::<i32>() {
            Some(texts) if self.partition_by.contains(&self.payload[column].name) => {
                let texts = texts.iter().map(|text| text.filter(|own| !own.is_empty()));
                Arc::new(texts.collect::<StringArray>())
            }
            Some(_) | None => Arc::clone(values),
        }
    }

    /// Whether a NULL of the payload column is not authored (R-N2).
    pub(crate) fn ignores_null(column: &TableColumn) -> bool {
        matches!(column.role, ColumnRole::Payload { ignore_null: true })
    }
}

/// Under `absent_fields: keep` an event does not set a field that it lacks, so defaults are applied here (R-N5).
fn leaves(layout: &TableLayout, spec: &TableSpec, payload: &[TableColumn]) -> Result<Leaves> {
    let mut leaves = Leaves::new(payload, layout.schema_number);
    for (at, column) in payload.iter().enumerate() {
        if spec.absent_fields == AbsentFields::Keep
            && let Some(source) = layout.source.get(column.source)
            && let Some(default) = &source.column.default
        {
            leaves.set_default(at, &json::scalar(&column.data_type, default)?)?;
        }
    }
    Ok(leaves)
}

/// The current versions of SCD 2 are the rows of SCD 1 (R-H13), so both group and carry alike.
fn merge_mode(spec: &TableSpec) -> MergeMode {
    match (spec.mode, spec.stored_as_scd_type) {
        (TableMode::InsertOnly | TableMode::Append, _) => MergeMode::Once,
        (_, ScdType::Zero) => MergeMode::First,
        _ if spec.is_soft_delete() => MergeMode::Flagged,
        _ => MergeMode::Last,
    }
}
