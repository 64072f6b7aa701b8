//! Relations that are read whole: change feeds, files, and the batch of a pipeline.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::Result as PlanResult;
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{Expr, TableScan, TableType};
use datafusion::physical_plan::ExecutionPlan;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::hidden::ORDER;
use tidegate_change::numbers::EXACT_FIELD;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableSnapshot;
use tidegate_delta::cdc::{CHANGE_TYPE, change_type};
use tidegate_delta::feed::{COMMIT_TIMESTAMP, COMMIT_VERSION};
use tidegate_query::Rows;

use super::partitions::{Part, Partitions};
use super::{lowercase, with_order};
use crate::error::from_arrow;

/// The last columns of a change feed.
pub(crate) const FEED_COLUMNS: [&str; 3] = [CHANGE_TYPE, COMMIT_VERSION, COMMIT_TIMESTAMP];

type Step = Arc<dyn Fn(RecordBatch) -> Result<RecordBatch> + Send + Sync>;

#[derive(Clone)]
pub(crate) struct StreamedRows {
    description: String,
    /// The columns in their original spelling.
    pub(crate) columns: SchemaRef,
    parts: Vec<Part>,
    /// Whether each batch ends with a further column, which has the source's order and which no query sees.
    is_numbered: bool,
    /// The name and the latest version of the table whose changes these are.
    pub(crate) table: Option<(String, Arc<TableSnapshot>)>,
}

impl StreamedRows {
    /// If the last column is [`ORDER`], it is hidden.
    pub(crate) fn new(description: String, columns: &SchemaRef, parts: Vec<Part>) -> Self {
        let mut fields = columns.fields().to_vec();
        let is_numbered = fields.pop_if(|field| field.name() == ORDER).is_some();
        Self {
            description,
            columns: Arc::new(Schema::new_with_metadata(
                fields,
                columns.metadata().clone(),
            )),
            parts,
            is_numbered,
            table: None,
        }
    }

    /// The same relation with [`ORDER`] as its last column, if it has that.
    pub(crate) fn with_numbers(&self) -> Option<Self> {
        self.is_numbered.then(|| Self {
            columns: with_order(&self.columns),
            is_numbered: false,
            ..self.clone()
        })
    }

    pub(crate) fn table_of(scan: &TableScan) -> Option<(String, Arc<TableSnapshot>)> {
        let provider = source_as_provider(&scan.source).ok()?;
        provider.downcast_ref::<Self>()?.table.clone()
    }

    /// Whether each column of a scan of such rows has [`EXACT_FIELD`].
    pub(crate) fn exact_columns(scan: &TableScan) -> Vec<bool> {
        let provider = source_as_provider(&scan.source).ok();
        let rows = provider.as_ref().and_then(|own| own.downcast_ref::<Self>());
        let fields = rows.into_iter().flat_map(|rows| rows.columns.fields());
        Vec::from_iter(fields.map(|field| field.metadata().contains_key(EXACT_FIELD)))
    }

    /// Rows that can be scanned only once.
    pub(crate) fn once(description: String, rows: Rows) -> Self {
        let columns = Arc::clone(rows.schema());
        let rows = Mutex::new(Some(rows.into_stream()));
        let open = move || {
            let rows = rows.lock().unwrap_or_else(PoisonError::into_inner).take();
            rows.unwrap_or_else(|| {
                stream::iter([Err(Error::internal("a stream was scanned twice"))]).boxed()
            })
        };
        Self::new(description, &columns, vec![Arc::new(open)])
    }

    /// The same relation, with only these rows.
    pub(crate) fn holding(&self, rows: Option<RecordBatch>) -> Self {
        let open = move || stream::iter(rows.clone()).map(Ok).boxed();
        Self {
            parts: vec![Arc::new(open)],
            ..self.clone()
        }
    }

    /// The same relation, with each batch passed through a step that can wait.
    pub(crate) fn then(
        &self,
        step: impl Fn(RecordBatch) -> BoxFuture<'static, Result<RecordBatch>>
        + Clone
        + Send
        + Sync
        + 'static,
    ) -> Self {
        let map = |part: &Part| -> Part {
            let part = Arc::clone(part);
            let step = step.clone();
            Arc::new(move || part().and_then(step.clone()).boxed())
        };
        Self {
            parts: self.parts.iter().map(map).collect(),
            ..self.clone()
        }
    }

    fn mapped(&self, step: Step) -> Vec<Part> {
        let map = |part: &Part| -> Part {
            let (part, step) = (Arc::clone(part), Arc::clone(&step));
            Arc::new(move || {
                let step = Arc::clone(&step);
                part().map(move |batch| step(batch?)).boxed()
            })
        };
        self.parts.iter().map(map).collect()
    }
}

/// The rows of a feed that may only hold inserts, without the feed's columns.
pub(crate) fn inserts_only(table: &str, feed: &StreamedRows) -> Result<StreamedRows> {
    let mut kept: Vec<usize> = (0..feed.columns.fields().len())
        .filter(|n| !FEED_COLUMNS.contains(&feed.columns.field(*n).name().as_str()))
        .collect();
    let columns = Arc::new(feed.columns.project(&kept).map_err(from_arrow)?);
    kept.extend(feed.is_numbered.then(|| feed.columns.fields().len()));
    let table = table.to_owned();
    let parts = feed.mapped(Arc::new(move |batch| {
        let types = batch
            .column_by_name(CHANGE_TYPE)
            .and_then(|types| types.as_string_opt::<i32>());
        if !types.is_some_and(|types| types.iter().all(|own| own == Some(change_type::INSERT))) {
            let message =
                format!("STREAM({table}) expects only inserts, found an update or a delete");
            return Err(Error::new(Code::AppendOnly, message).with_hint(format!(
                "if the rows of {table} were replaced, run a full refresh; otherwise read STREAM table_changes('{table}'), or \
                 ignore such versions, with their inserts: WITH (skipChangeCommits)"
            )));
        }
        batch.project(&kept).map_err(from_arrow)
    }));
    Ok(StreamedRows {
        columns,
        parts,
        ..feed.clone()
    })
}

impl fmt::Debug for StreamedRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}

impl TableProvider for StreamedRows {
    fn schema(&self) -> SchemaRef {
        lowercase(&self.columns)
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    fn scan<'a: 'f, 'b: 'f, 'c: 'f, 'd: 'f, 'f>(
        &'a self,
        state: &'b dyn Session,
        projection: Option<&'c [usize]>,
        _: &'d [Expr],
        _: Option<usize>,
    ) -> BoxFuture<'f, PlanResult<Arc<dyn ExecutionPlan>>> {
        self.plan(state, projection)
    }
}

impl StreamedRows {
    fn plan<'a>(
        &'a self,
        state: &'a dyn Session,
        projection: Option<&'a [usize]>,
    ) -> BoxFuture<'a, PlanResult<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            let kept = projection
                .map(<[usize]>::to_vec)
                .unwrap_or_else(|| (0..self.columns.fields().len()).collect());
            let partitions = Partitions {
                description: self.description.clone(),
                schema: lowercase(&self.columns.project(&kept)?),
                parts: self.mapped(Arc::new(move |batch| {
                    batch.project(&kept).map_err(from_arrow)
                })),
                count: state.config().target_partitions(),
                rows: None,
            };
            Ok(partitions.into_plan())
        })
    }
}
