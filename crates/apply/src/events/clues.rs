//! What events reveal about the state of their keys in the source, apart from their values.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, StructArray};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{DataType, Field, Fields, Int64Type, TimestampMicrosecondType};
use tidegate_change::by_name::field_positions;
use tidegate_change::source::HAS_UNAVAILABLE;
use tidegate_change::spec::TableLayout;
use tidegate_change::{Error, Result, SourceBatch};
use tidegate_merge::EventKind;

use super::event_part::EventPart;

fn fields() -> Fields {
    Fields::from(vec![
        Field::new("commit_time", DataType::Int64, true),
        Field::new("is_incomplete", DataType::Boolean, true),
    ])
}

/// The type of [`EventPart::clues`].
pub(super) fn data_type() -> DataType {
    DataType::Struct(fields())
}

impl EventPart {
    /// Adds the clues of the batch that these events were classified from.
    ///
    /// # Errors
    /// `INTERNAL` if the events do not match the layout.
    pub(crate) fn with_clues(mut self, batch: &SourceBatch, layout: &TableLayout) -> Result<Self> {
        let mut incomplete: Option<BooleanBuffer> = None;
        let schema = batch.columns.schema_ref();
        let positions = field_positions(schema.fields());
        for (column, payload) in layout.payload_columns().zip(&self.payload) {
            if let Some(authored) = &payload.authored
                && let Some(&position) = positions.get(column.name.as_str())
                && schema
                    .field(position)
                    .metadata()
                    .contains_key(HAS_UNAVAILABLE)
            {
                let unset = !authored;
                incomplete = Some(incomplete.map_or_else(|| unset.clone(), |own| &own | &unset));
            }
        }
        if layout.position.is_some() || (incomplete.is_none() && batch.position.is_none()) {
            return Ok(self);
        }
        let incomplete = incomplete.unwrap_or_else(|| BooleanBuffer::new_unset(self.len()));
        let columns: Vec<ArrayRef> = vec![
            Arc::new(commit_times(batch, &self.places.rows)),
            Arc::new(BooleanArray::new(incomplete, None)),
        ];
        let clues = StructArray::try_new(fields(), columns, None)
            .map_err(|e| Error::internal("clues do not match their events").with_source(e))?;
        self.clues = Some(Arc::new(clues));
        Ok(self)
    }

    /// When the source committed an event, in microseconds. The events of a transaction share it. MongoDB's do not, so
    /// they have the id of their transaction instead.
    pub(crate) fn commit_time(&self, event: usize) -> Option<i64> {
        let times = self.clue(0, event)?.as_primitive::<Int64Type>();
        Some(times.value(event))
    }

    /// Whether an event is an upsert with an unavailable value (R-K6).
    pub(crate) fn is_incomplete(&self, event: usize) -> bool {
        let flags = self.clue(1, event);
        self.kinds[event] == EventKind::Upsert
            && flags.is_some_and(|flags| flags.as_boolean().value(event))
    }

    /// Whether any event [is incomplete](Self::is_incomplete).
    pub(crate) fn has_incomplete(&self) -> bool {
        self.clues.as_ref().is_some_and(|clues| {
            let flags = clues.as_struct().column(1).as_boolean().values();
            flags.set_indices().any(|event| self.is_incomplete(event))
        })
    }

    /// Whether an event is the upsert half of a key change.
    pub(crate) fn is_key_change(&self, event: usize) -> bool {
        let old_keys = self.old_keys.as_ref();
        self.kinds[event] == EventKind::Upsert && old_keys.is_some_and(|old| old.is_valid(event))
    }

    fn clue(&self, member: usize, event: usize) -> Option<&ArrayRef> {
        let clues = self.clues.as_ref().filter(|own| own.is_valid(event))?;
        Some(clues.as_struct().column(member)).filter(|own| own.is_valid(event))
    }
}

/// The times of the events of these records.
fn commit_times(batch: &SourceBatch, event_records: &[u64]) -> Int64Array {
    let times = batch.commit_times.as_ref();
    if let Some(times) =
        times.and_then(|times| times.as_primitive_opt::<TimestampMicrosecondType>())
        && times.null_count() == 0
        && batch.origin.transactions.is_none()
        && batch.origin.rows == event_records
    {
        return times.reinterpret_cast();
    }
    // The events of one record have one time.
    let mut records = batch.origin.rows.iter().enumerate().peekable();
    let times = event_records.iter().map(|record| {
        while records.next_if(|(_, own)| *own < record).is_some() {}
        let event = records.peek()?.0;
        let transaction = batch.origin.transaction(event).and_then(|place| place.id);
        transaction.or_else(|| commit_time(batch, event))
    });
    times.collect()
}

fn commit_time(batch: &SourceBatch, event: usize) -> Option<i64> {
    let times = batch.commit_times.as_ref()?;
    let times = times.as_primitive_opt::<TimestampMicrosecondType>()?;
    if times.is_valid(event) {
        return Some(times.value(event));
    }
    // A DMS change sequence starts with the commit time as YYYYMMDDhhmmss.
    let positions = batch.position.as_ref()?.as_struct_opt()?;
    let texts = positions.column_by_name("change_seq")?;
    let digits = texts.as_string_opt::<i32>()?.value(event).get(..14)?;
    let seconds: i64 = digits.parse().ok().filter(|seconds| *seconds > 0)?;
    // Without the century, the count fits in microseconds.
    Some(seconds % 1_000_000_000_000 * 1_000_000)
}
