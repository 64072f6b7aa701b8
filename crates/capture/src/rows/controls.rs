//! The control columns of events. All rows of a copy have the same ones, so they are collected as runs.

use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, Int64Array, NullBufferBuilder, StringArray, StringBuilder, TimestampMicrosecondArray,
};
use arrow::buffer::{OffsetBuffer, ScalarBuffer};
use tidegate_change::source::SourceOperation;
use tidegate_change::{capture, types};

use crate::Stamp;

/// The positions of events, each with a JSON array of column names.
type Lists = Vec<(usize, String)>;

#[derive(Default)]
pub(super) struct Controls {
    /// The number of events.
    pub(super) count: usize,
    runs: Vec<(SourceOperation, Stamp, usize)>,
    unchanged: Lists,
    unrepresentable: Lists,
}

impl Controls {
    #[inline]
    pub(super) fn push(
        &mut self,
        operation: SourceOperation,
        stamp: Stamp,
        unchanged: &[&str],
        unrepresentable: &[&str],
    ) {
        match self.runs.last_mut() {
            Some(run) if (run.0, run.1) == (operation, stamp) => run.2 += 1,
            _ => self.runs.push((operation, stamp, 1)),
        }
        for (lists, names) in [
            (&mut self.unchanged, unchanged),
            (&mut self.unrepresentable, unrepresentable),
        ] {
            if !names.is_empty() {
                lists.push((self.count, serde_json::json!(names).to_string()));
            }
        }
        self.count += 1;
    }

    /// Adds copied rows. `unrepresentable` has the column names of some, by their position among these rows.
    pub(super) fn push_copied(
        &mut self,
        stamp: Stamp,
        count: usize,
        unrepresentable: &BTreeMap<usize, Vec<String>>,
    ) {
        match self.runs.last_mut() {
            Some(run) if (run.0, run.1) == (SourceOperation::Copy, stamp) => run.2 += count,
            _ => self.runs.push((SourceOperation::Copy, stamp, count)),
        }
        for (row, names) in unrepresentable {
            self.unrepresentable
                .push((self.count + row, serde_json::json!(names).to_string()));
        }
        self.count += count;
    }

    /// The stamp of all events, if they are copied rows whose control columns are constant.
    pub(super) fn constant_stamp(&self) -> Option<Stamp> {
        let [(SourceOperation::Copy, stamp, _)] = self.runs[..] else {
            return None;
        };
        (self.unchanged.is_empty() && self.unrepresentable.is_empty()).then_some(stamp)
    }

    /// The columns, in the order of [`capture::controls`].
    pub(super) fn columns(&self, epoch: i64) -> [ArrayRef; 8] {
        let (mut letters, mut has_xid) = (
            Vec::with_capacity(self.count),
            NullBufferBuilder::new(self.count),
        );
        for (operation, stamp, count) in &self.runs {
            letters.extend(repeat_n(capture::letter(*operation).as_bytes()[0], *count));
            match stamp.xid {
                Some(_) => has_xid.append_n_non_nulls(*count),
                None => has_xid.append_n_nulls(*count),
            }
        }
        let times = TimestampMicrosecondArray::new(self.numbers(|own| own.time_micros), None);
        [
            Arc::new(StringArray::new(
                OffsetBuffer::from_repeated_length(1, self.count),
                letters.into(),
                None,
            )),
            Arc::new(Int64Array::from_value(epoch, self.count)),
            Arc::new(Int64Array::new(self.numbers(|own| own.lsn.0), None)),
            Arc::new(Int64Array::new(self.numbers(|own| own.ordinal), None)),
            Arc::new(times.with_data_type(types::timestamp_utc())),
            Arc::new(Int64Array::new(
                self.numbers(|own| own.xid.unwrap_or(0)),
                has_xid.finish(),
            )),
            self.sparse(&self.unchanged),
            self.sparse(&self.unrepresentable),
        ]
    }

    fn numbers(&self, of: impl Fn(&Stamp) -> i64) -> ScalarBuffer<i64> {
        let mut values = Vec::with_capacity(self.count);
        for (_, stamp, count) in &self.runs {
            values.extend(repeat_n(of(stamp), *count));
        }
        values.into()
    }

    fn sparse(&self, lists: &Lists) -> ArrayRef {
        let (mut column, mut next) = (StringBuilder::with_capacity(self.count, 0), 0);
        for (position, list) in lists {
            column.append_nulls(position - next);
            column.append_value(list);
            next = position + 1;
        }
        column.append_nulls(self.count - next);
        Arc::new(column.finish())
    }
}
