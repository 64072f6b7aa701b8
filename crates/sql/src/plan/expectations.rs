//! The expectations of a view, which are tested whenever it is read.
//!
//! The view runs as a plan of its own, so that the optimizer cannot move its reader's filters and joins past the test.

use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::filter_record_batch;
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, TableScan};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tidegate_change::spec::{Expectation, OnViolation};
use tidegate_change::{Code, Error, ExpectationCounts, Result};
use tidegate_engine::statements::ViewCounts;

use super::Planner;
use super::incremental::scans;
use super::relations::Provider;
use super::results::optimized;
use super::streams::new_rows::with_inputs;
use super::streams::order::split_order;
use super::streams::versions::conformed;
use crate::error::{from_arrow, from_datafusion, invalid};
use crate::functions::convert;
use crate::repetition;
use crate::sources::{StreamedRows, scan_of, with_order};
use crate::syntax::Fragment;

#[derive(Clone)]
pub(crate) struct TestedView {
    pub(crate) query: LogicalPlan,
    name: String,
    rules: Vec<Expectation>,
    /// The columns of the view, then the result of each rule.
    plan: LogicalPlan,
    schema: SchemaRef,
    state: Box<SessionState>,
    counts: ViewCounts,
}

impl Planner<'_> {
    pub(super) async fn tested(
        &mut self,
        name: &str,
        view: LogicalPlan,
        rules: &[Expectation],
    ) -> Result<LogicalPlan> {
        self.is_repeatable = false;
        let columns = view.schema().columns().into_iter();
        let mut values: Vec<_> = columns.map(Expr::Column).collect();
        for (number, rule) in rules.iter().enumerate() {
            let condition = self
                .expression(&Fragment::of(&rule.expect)?, view.schema())
                .await;
            let condition =
                condition.map_err(|e| e.context(format!("expectation {}", rule.name)))?;
            values.push(condition.alias(format!("__tidegate_rule_{number}")));
        }
        let plan = LogicalPlanBuilder::from(view.clone()).project(values);
        let tested = TestedView {
            query: view.clone(),
            name: name.to_owned(),
            rules: rules.to_vec(),
            plan: plan
                .and_then(LogicalPlanBuilder::build)
                .map_err(from_datafusion)?,
            schema: self.result_schema(&view)?,
            state: self.state.clone(),
            counts: self.context.view_counts.clone(),
        };
        self.open_tested(tested)
    }

    /// The view that a scan reads, over another query with the same columns. Its expectations count in `counts`.
    pub(super) fn with_query(
        &mut self,
        scan: &TableScan,
        query: LogicalPlan,
        counts: ViewCounts,
    ) -> Result<LogicalPlan> {
        let Some((_, view)) = self
            .streams
            .tested
            .iter()
            .find(|(rows, _)| scans(scan, rows))
        else {
            return conformed(query, scan);
        };
        let view = TestedView {
            plan: with_inputs(&view.plan, vec![Some(query.clone())])?,
            query,
            counts,
            ..TestedView::clone(view)
        };
        conformed(self.open_tested(view)?, scan)
    }

    /// The rows of the view that a scan reads, given its query with the source's order. None if it has no expectations.
    pub(super) fn tested_with_order(
        &self,
        scan: &TableScan,
        query: &LogicalPlan,
    ) -> Result<Option<StreamedRows>> {
        let Some((_, view)) = self
            .streams
            .tested
            .iter()
            .find(|(rows, _)| scans(scan, rows))
        else {
            return Ok(None);
        };
        let mut values = view.plan.expressions();
        values.insert(view.schema.fields().len(), split_order(query).1);
        let plan = LogicalPlanBuilder::from(query.clone()).project(values);
        let view = TestedView {
            plan: plan
                .and_then(LogicalPlanBuilder::build)
                .map_err(from_datafusion)?,
            schema: with_order(&view.schema),
            ..TestedView::clone(view)
        };
        Ok(Arc::new(view).relation().with_numbers())
    }

    fn open_tested(&mut self, view: TestedView) -> Result<LogicalPlan> {
        let view = Arc::new(view);
        let rows: Provider = Arc::new(Arc::clone(&view).relation());
        self.streams.tested.push((Arc::clone(&rows), view));
        let scan = scan_of("__tidegate_tested".into(), rows)?;
        scan.build().map_err(from_datafusion)
    }
}

impl TestedView {
    fn relation(self: Arc<Self>) -> StreamedRows {
        let (description, schema) = (format!("view {}", self.name), Arc::clone(&self.schema));
        let open = move || stream::once(Arc::clone(&self).rows()).try_flatten().boxed();
        StreamedRows::new(description, &schema, vec![Arc::new(open)])
    }

    fn rows(
        self: Arc<Self>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<RecordBatch>>>> {
        Box::pin(async move {
            let plan = optimized(&self.state, &self.plan)?;
            let rows = repetition::execute(self.state.clone(), plan, false).await?;
            let batches = rows.into_stream();
            Ok(batches.map(move |batch| self.test(&batch?)).boxed())
        })
    }

    fn test(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        let (columns, results) = batch.columns().split_at(self.schema.fields().len());
        let mut kept = BooleanBuffer::new_set(batch.num_rows());
        for (rule, result) in self.rules.iter().zip(results) {
            let name = format!("{}.{}", self.name, rule.name);
            if ![DataType::Boolean, DataType::Null].contains(result.data_type()) {
                return Err(invalid(format!("expectation {name}: expected a condition")));
            }
            let result = convert(result, &DataType::Boolean, false).map_err(from_arrow)?;
            let passed: BooleanBuffer = result
                .as_boolean()
                .iter()
                .map(|own| own == Some(true))
                .collect();
            let counts = ExpectationCounts {
                passed: passed.count_set_bits() as u64,
                failed: (passed.len() - passed.count_set_bits()) as u64,
            };
            match rule.on_violation {
                OnViolation::Fail if counts.failed > 0 => {
                    let message = format!("a row violates expectation {name}: {}", rule.expect);
                    return Err(Error::new(Code::ExpectationFailed, message));
                }
                OnViolation::Drop => kept = &kept & &passed,
                _ => {}
            }
            self.counts.add(name, counts);
        }
        let columns = columns.iter().zip(self.schema.fields());
        let columns = columns.map(|(values, field)| convert(values, field.data_type(), false));
        let columns = columns.collect::<Result<_, _>>().map_err(from_arrow)?;
        RecordBatch::try_new(Arc::clone(&self.schema), columns)
            .and_then(|rows| filter_record_batch(&rows, &BooleanArray::new(kept, None)))
            .map_err(from_arrow)
    }
}
