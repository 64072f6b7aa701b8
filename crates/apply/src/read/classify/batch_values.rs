//! Values that come with the batch instead of its events, and the source times of events.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, TimestampMicrosecondArray, UInt32Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, TimeUnit};
use tidegate_change::source::SourceOperation;
use tidegate_change::{Error, Result, SourceBatch, json, types};
use tidegate_merge::PayloadColumn;
use tidegate_privacy::masks::Masks;
use tidegate_privacy::row_ids::RecordIdentity;

use super::classes::Class;
use super::{Classifier, repeated, taken};
use crate::read::spec::ReadSpec;
use crate::table::timing::{Timing, dedup_column};

/// Empty for an ordinary batch.
#[derive(Debug, Default)]
pub(super) struct BatchValues {
    /// The sequence of all rows of a snapshot, as an array of one element, and their commit time.
    snapshot: Option<(ArrayRef, i64)>,
    /// Event times before this one are beyond `dedup_horizon`.
    late_before: Option<i64>,
    /// They apply to defaults too.
    pub(super) masks: Option<Masks>,
    pub(super) identity: RecordIdentity,
    /// The columns that do not identify a record.
    pub(super) omitted: Vec<String>,
    /// Set if the source's order breaks ties.
    pub(super) input_order: Option<tidegate_change::source::InputOrder>,
    /// Whether the numbers of the events are their ranks.
    pub(super) reads_numbers: bool,
    /// Whether deletes take their sequence from columns, which they may lack.
    pub(super) checks_deletes: bool,
    /// Whether the events are a seed, whose lowest sequence may be a struct of NULLs.
    pub(super) is_seed: bool,
}

impl Classifier {
    /// The classifier for one batch.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a snapshot's version or position has the wrong type.
    pub(crate) fn for_batch(mut self, read: &ReadSpec) -> Result<Self> {
        if let Some(snapshot) = &read.snapshot {
            let sequence = snapshot.given.sequence(&self.spec, &self.sequence_type)?;
            self.batch.snapshot = Some((sequence, snapshot.time));
        }
        self.batch.input_order = read.input_order;
        self.batch.reads_numbers = read.reads_numbers;
        self.batch.is_seed = read.is_seed;
        self.batch.checks_deletes = !read.is_seed
            && read.snapshot.is_none()
            && self.spec.follows_changes()
            && self.spec.sequence_by.is_some();
        self.batch.masks = read.masks()?;
        self.batch.identity = read.identity;
        self.batch.omitted = read.identity.omitted(&read.resolved);
        let horizon_ms = self.spec.dedup_horizon.and_then(|horizon| horizon.ms());
        let horizon = read.latest_time.zip(horizon_ms);
        self.batch.late_before =
            horizon.map(|(latest, ms)| latest.saturating_sub(ms.saturating_mul(1_000)));
        Ok(self)
    }

    /// The sequence of each event: its own, or the snapshot's.
    pub(super) fn sequences(&self, batch: &SourceBatch, source: &RecordBatch) -> Result<ArrayRef> {
        match &self.batch.snapshot {
            Some((sequence, _)) => repeated(sequence, batch.len()),
            None => self.sequence(batch, source),
        }
    }

    fn commit_times(&self, batch: &SourceBatch) -> TimestampMicrosecondArray {
        let own = batch
            .commit_times
            .as_ref()
            .and_then(|own| own.as_primitive_opt());
        let times = match (&self.batch.snapshot, own) {
            (Some((_, time)), _) => TimestampMicrosecondArray::from_value(*time, batch.len()),
            (None, Some(own)) => TimestampMicrosecondArray::clone(own),
            (None, None) => TimestampMicrosecondArray::new_null(batch.len()),
        };
        times.with_data_type(types::timestamp_utc())
    }

    /// The hidden payload column of an SCD 2 table with timestamp bounds.
    pub(super) fn commit_time_column(
        &self,
        batch: &SourceBatch,
        changes: &UInt32Array,
    ) -> Result<PayloadColumn> {
        let times: ArrayRef = Arc::new(self.commit_times(batch));
        Ok(PayloadColumn {
            values: Some(taken(&times, changes)?),
            authored: None,
        })
    }

    /// The source times of the accepted events, if the table keeps any.
    pub(super) fn timing(
        &self,
        batch: &SourceBatch,
        source: &RecordBatch,
        sequence: &ArrayRef,
        classes: &[Class],
    ) -> Result<Timing> {
        let mut timing = Timing::default();
        let event_time = dedup_column(&self.spec).and_then(|name| source.column_by_name(name));
        let times = match event_time.map(|column| (column, column.data_type())) {
            Some((column, DataType::Timestamp(..) | DataType::Date32 | DataType::Utf8)) => {
                let times = cast(column, &DataType::Timestamp(TimeUnit::Microsecond, None))
                    .map_err(|e| Error::internal("failed to read event times").with_source(e))?;
                TimestampMicrosecondArray::clone(times.as_primitive())
            }
            _ if self.layout.has_commit_times() => self.commit_times(batch),
            _ => return Ok(timing),
        };
        for (row, (time, class)) in times.iter().zip(classes).enumerate() {
            match (time, class) {
                (Some(time), Class::Truncate) if event_time.is_none() => {
                    timing
                        .times
                        .truncates
                        .insert(json::value_at(sequence, row)?.to_string(), time);
                }
                (Some(_), Class::Change(_)) => {
                    timing.late += u64::from(time < self.batch.late_before);
                }
                _ => continue,
            }
            timing.times.latest = timing.times.latest.max(time);
            if batch.operations[row] == SourceOperation::Copy {
                timing.copied = timing.copied.max(time);
            }
        }
        Ok(timing)
    }
}
