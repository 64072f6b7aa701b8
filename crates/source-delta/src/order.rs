//! Numbers the rows of a feed, so that a flat table can break their ties (R-T7).
//!
//! Each commit follows the earlier ones, and its deletes precede its inserts. An append table of this lake also stores the order
//! of its rows, which the inserts keep. The rows of a snapshot have only that order, because their commits are no longer known.
//!
//! For example, one commit inserts rows with the stored numbers 10 and 12, and the next updates a row. They get 11 and 13, and
//! the old and the new values of the update get 14 and 15.

use std::sync::Arc;

use arrow::array::{AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use futures::StreamExt;
use tidegate_change::{Error, Result};
use tidegate_delta::feed::COMMIT_VERSION;
use tidegate_query::Rows;
use tidegate_stream::host::ROW_NUMBER;
use tidegate_stream::staging::failed;

use crate::events::{REMOVALS, has_type};

/// The columns of some rows, without their stored order.
pub(crate) fn visible_columns(rows: &Rows) -> SchemaRef {
    let fields = rows
        .schema()
        .fields()
        .iter()
        .filter(|field| field.name() != ROW_NUMBER);
    Arc::new(Schema::new(Vec::from_iter(fields.cloned())))
}

#[derive(Default)]
struct CommitCounter {
    version: Option<i64>,
    /// The number of this commit's deletes, and the greatest stored number of the earlier commits.
    floor: (i64, i64),
    /// The greatest number so far, and the greatest stored one.
    top: (i64, i64),
}

impl CommitCounter {
    fn next(&mut self, version: i64, is_removal: bool, stored: Option<i64>) -> i64 {
        if self
            .version
            .replace(version)
            .is_some_and(|earlier| earlier != version)
        {
            self.floor = (self.top.0.saturating_add(1), self.top.1);
        }
        if is_removal {
            self.top.0 = self.top.0.max(self.floor.0);
            return self.floor.0;
        }
        let stored = stored.unwrap_or(0);
        let number = self
            .floor
            .0
            .saturating_add(1 + (stored - self.floor.1).max(0));
        self.top = (self.top.0.max(number), self.top.1.max(stored));
        number
    }

    fn numbers(&mut self, batch: &RecordBatch) -> Result<Int64Array> {
        let column = |name| batch.column_by_name(name)?.as_primitive_opt::<Int64Type>();
        let versions = column(COMMIT_VERSION)
            .ok_or_else(|| Error::internal("the feed has no commit version"))?;
        let mut stored = column(ROW_NUMBER).into_iter().flatten();
        let removals = has_type(batch, &REMOVALS)?;
        let rows = versions.values().iter().zip(removals.values());
        let numbers = rows
            .map(|(version, is_removal)| self.next(*version, is_removal, stored.next().flatten()));
        Ok(Int64Array::from_iter_values(numbers))
    }
}

/// The changes of some commits, with their numbers as the last column.
pub(crate) fn numbered(rows: Rows) -> Rows {
    let mut fields = visible_columns(&rows).fields().to_vec();
    let visible = fields.len();
    fields.push(Arc::new(Field::new(ROW_NUMBER, DataType::Int64, true)));
    let schema = Arc::new(Schema::new(fields));

    let (output, mut counter) = (Arc::clone(&schema), CommitCounter::default());
    let batches = rows.into_stream().map(move |batch| {
        let batch = batch?;
        let mut columns = batch.columns()[..visible].to_vec();
        columns.push(Arc::new(counter.numbers(&batch)?));
        RecordBatch::try_new(Arc::clone(&output), columns).map_err(failed)
    });
    Rows::new(schema, batches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_follow_each_other_and_deletes_precede_inserts() {
        let mut counter = CommitCounter::default();
        let rows = [
            (1, false, Some(12)),
            (1, false, Some(10)),
            (2, false, Some(10)),
            (2, true, None),
            (3, false, Some(14)),
            (3, false, Some(13)),
        ];
        let numbers =
            rows.map(|(version, is_removal, stored)| counter.next(version, is_removal, stored));
        assert_eq!(numbers, [13, 11, 15, 14, 19, 18]);
    }
}
