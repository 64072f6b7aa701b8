//! A table's `filter`.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::filter_record_batch;
use arrow::datatypes::Schema;
use futures::StreamExt;
use tidegate_capture::Layout;
use tidegate_change::Result;
use tidegate_expression::Compiled;
use tidegate_query::Rows;
use tidegate_stream::spec::Target;
use tidegate_stream::staging::failed;

#[derive(Clone, Debug)]
pub(crate) struct RowFilter(pub(crate) Compiled);

impl RowFilter {
    pub(crate) fn of(target: &Target, source: &Layout) -> Result<Option<Self>> {
        let compile = |sql: &String| Compiled::condition(sql, &Schema::new(source.fields.clone()));
        target
            .filter
            .as_ref()
            .map(|sql| compile(sql).map(Self).map_err(|e| e.context("filter")))
            .transpose()
    }

    pub(crate) fn select(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        filter_record_batch(rows, &self.0.predicate(rows)?).map_err(failed)
    }

    pub(crate) fn apply(&self, rows: Rows) -> Rows {
        let filter = self.clone();
        Rows::new(
            Arc::clone(rows.schema()),
            rows.into_stream().map(move |batch| filter.select(&batch?)),
        )
    }
}
