//! A pipeline's `transform`: a query over one batch, after any number of `USE` and temporary views.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use datafusion::execution::SessionState;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_engine::Reader;
use tidegate_engine::access::Caller;
use tidegate_engine::statements::ViewCounts;
use tidegate_pipeline::{Host, TransformInput, Transformer};
use tidegate_query::{Rows, Scan};
use tidegate_stream::host::{DirectBatch, Views, record_inputs, record_transform};

use super::background::detached;
use super::direct;
use super::feeds::FeedGuard;
use super::joined_views::{JoinedInput, JoinedViewRefresher};
use super::lineage::inputs_of;
use crate::catalog::exists;
use crate::context::{Context, Engine};
use crate::error::{at, invalid, without_value};
use crate::execution::spawn;
use crate::plan::streams::{Role, Streams};
use crate::plan::{Destination, Planner};
use crate::privacy::erased;
use crate::session::Variable;
use crate::settings::Settings;
use crate::sources::{FileOptions, Files, Inference, StreamedRows};
use crate::syntax::statement::Statement;
use crate::syntax::{self, Fragment, Located};
use crate::views::MaterializedViews;
use crate::warnings::StatementWarnings;

/// Starts the first line of a flow's transform; [`Binding`] follows as JSON. Other transforms read `source`.
pub(super) const HEADER: &str = "-- flow ";

/// A larger batch is read once, and its lookup tables are scanned.
const KEPT_BYTES_MAX: usize = 8 << 20;

/// How a flow's query finds and reads its stream.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Binding {
    /// Whether the stream is the first relation of the view that `STREAM` names.
    pub(super) is_implicit: bool,
    /// Whether the stream is the first relation of the query.
    pub(super) is_first: bool,
    pub(super) is_feed: bool,
    pub(super) files: FileOptions,
    /// Empty if the query has one stream.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) roles: Vec<Role>,
    #[serde(default)]
    pub(super) destination: Destination,
    /// The creator of the flow, and the variables of their session.
    #[serde(default)]
    pub(super) user: String,
    #[serde(default)]
    pub(super) variables: BTreeMap<String, Variable>,
    #[serde(default, skip_serializing_if = "Settings::is_default")]
    pub(super) settings: Settings,
    /// The settings of the temporary views that have any, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) view_settings: BTreeMap<String, Settings>,
    /// The table whose types the new columns of files take, so that every batch reads them alike.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) target: Option<String>,
    /// Whether rows were erased in a dropped table that had the destination's name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) drops_erased_rows: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) joined: Vec<JoinedInput>,
    /// The lookup tables, if there are several. Those of one mirror are read at one transaction.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) aligned: Vec<String>,
    /// Their versions for this batch.
    #[serde(skip)]
    pub(super) versions: HashMap<String, Scan>,
    /// The table that receives the batch. The pipeline knows it, so it is not stored.
    #[serde(skip)]
    pub(super) receiver: Option<String>,
}

impl Binding {
    /// None unless the transform is that of a flow.
    fn of(sql: &str) -> Result<Option<Self>> {
        let header = sql
            .lines()
            .next()
            .and_then(|line| line.strip_prefix(HEADER));
        let binding = header
            .filter(|json| json.starts_with('{'))
            .map(serde_json::from_str);
        binding
            .transpose()
            .map_err(|e| invalid("invalid flow header").with_source(e))
    }

    pub(super) fn store_settings(&mut self, planner: &Planner<'_>) {
        self.settings = planner.settings;
        let views = planner
            .used_views
            .iter()
            .filter(|(_, view)| !view.settings.is_default());
        self.view_settings = views
            .map(|(name, view)| (name.clone(), view.settings))
            .collect();
    }

    /// The rows of a batch of files, with their new columns.
    async fn read(&mut self, files: &Files, reader: &Reader) -> Result<StreamedRows> {
        let known = self.files.columns.len();
        self.files.infer(files, Inference::Later).boxed().await?;
        if let Some(table) = self
            .target
            .as_ref()
            .filter(|_| self.files.columns.len() > known)
        {
            let stored = reader.resolved(table).await?;
            for (name, type_name) in &mut self.files.columns[known..] {
                if let Some(stored) = stored.find_column(name) {
                    type_name.clone_from(&stored.column.type_name);
                }
            }
        }
        files.rows(&self.files)
    }

    pub(super) fn configure(&self, streams: &mut Streams) {
        (streams.is_implicit, streams.takes_next, streams.wants_feed) =
            (self.is_implicit, self.is_first, self.is_feed);
        streams.roles.clone_from(&self.roles);
    }
}

#[derive(Debug)]
pub(crate) struct SqlTransformer {
    pub(crate) state: Arc<SessionState>,
    /// None for the flow of a statement, whose script decides when views are refreshed.
    pub(crate) views: Option<&'static dyn Views>,
    /// None for such a flow too.
    pub(crate) refresher: Option<Arc<JoinedViewRefresher>>,
}

impl Transformer for SqlTransformer {
    fn views(&self) -> Option<&dyn Views> {
        self.views
    }

    fn prepare(&self, host: &Host, sql: &str) -> BoxFuture<'static, Result<()>> {
        let views = Binding::of(sql).map(|binding| binding.unwrap_or_default().joined);
        match (views, self.refresher.clone()) {
            (Ok(views), Some(refresher)) if !views.is_empty() => {
                detached(refresher.catch_up(host.clone(), views).boxed())
            }
            (views, _) => std::future::ready(views.map(drop)).boxed(),
        }
    }

    fn inspect(&self, reader: Reader, batch: DirectBatch) -> BoxFuture<'static, Result<()>> {
        let context = self.context(reader, batch.view_counts.clone());
        spawn(direct::compare(context, batch).boxed())
    }

    fn transform<'a: 'f, 'b: 'f, 'c: 'f, 'f>(
        &'a self,
        host: &'b Host,
        sql: &'c str,
        input: TransformInput,
        target: Option<String>,
        view_counts: ViewCounts,
    ) -> BoxFuture<'f, Result<Rows>> {
        self.start(host, sql, input, target, view_counts)
    }
}

impl SqlTransformer {
    fn context(&self, reader: Reader, view_counts: ViewCounts) -> Context {
        let engine = Engine {
            host: Arc::new(reader),
            state: Arc::clone(&self.state),
            views: &MaterializedViews,
        };
        let mut context = engine.context(Caller::unrestricted());
        context.warnings = StatementWarnings::of_batch(&view_counts);
        context.view_counts = view_counts;
        context
    }

    fn start<'a>(
        &'a self,
        host: &'a Host,
        sql: &'a str,
        input: TransformInput,
        target: Option<String>,
        view_counts: ViewCounts,
    ) -> BoxFuture<'a, Result<Rows>> {
        Box::pin(async move {
            let context = self.context(host.sink.tables().reader(), view_counts);
            let rows = spawn(run(context, host.clone(), sql.to_owned(), input, target).boxed());
            let rows = rows
                .await
                .map_err(|error| without_value(error).context("transform"))?;
            Ok(Rows::new(
                Arc::clone(rows.schema()),
                rows.into_stream().map_err(without_value),
            ))
        })
    }
}

async fn run(
    mut context: Context,
    host: Host,
    sql: String,
    input: TransformInput,
    target: Option<String>,
) -> Result<Rows> {
    let binding = Binding::of(&sql)?;
    let is_flow = binding.is_some();
    let mut binding = binding.unwrap_or_default();
    if !binding.aligned.is_empty() {
        // The query's own host sees only one state, so it cannot wait for a mirror.
        let mut waiting = context.clone();
        waiting.engine.host = Arc::new(host);
        binding.versions = Planner::aligned_versions(&waiting, &binding.aligned)
            .boxed()
            .await?;
    }
    let mut script = syntax::parse(&sql, 0)?;
    let Some(Located {
        statement: Statement::Query(query),
        ..
    }) = script.pop()
    else {
        return Err(invalid("expected a query, such as SELECT * FROM source"));
    };
    for Located { statement, start } in &script {
        context
            .session
            .apply(statement)
            .map_err(|error| at(*start, error))?;
    }
    if is_flow {
        binding.receiver = target;
        context.user.clone_from(&binding.user);
        context.session.variables.clone_from(&binding.variables);
    }
    for (name, view) in &mut context.session.views {
        view.settings = binding.view_settings.get(name).copied().unwrap_or_default();
    }
    let erasures = match &binding.destination {
        Destination::Table(table) if binding.drops_erased_rows => {
            let reader = context.engine.host.reader().await?;
            let erasures = reader.erased_before_drop(table).await?;
            // All parts of the batch get the same columns.
            if let TransformInput::Files(files) = &input {
                let files = Files::of(&context, files, &binding.files)?;
                binding.read(&files, &reader).boxed().await?;
            }
            erasures
        }
        _ => {
            return evaluate(context, binding, &query, !is_flow, input)
                .boxed()
                .await;
        }
    };
    let mut parts = Vec::new();
    for (input, first) in erased::split(input, &erasures)? {
        let rows = evaluate(context.clone(), binding.clone(), &query, false, input)
            .boxed()
            .await?;
        parts.push(erased::without(
            rows,
            &erasures[first..],
            context.warnings.clone(),
        ));
    }
    parts
        .into_iter()
        .reduce(Rows::then)
        .ok_or_else(|| invalid("expected a batch"))
}

/// Runs the query on a batch, which is the relation `source` if it `is_named`.
async fn evaluate(
    mut context: Context,
    mut binding: Binding,
    query: &Fragment,
    is_named: bool,
    input: TransformInput,
) -> Result<Rows> {
    let is_numbered = matches!(input, TransformInput::Numbered(_));
    let lineage = context.view_counts.clone();
    if is_numbered {
        // A mirror's handle outlives the batch, so counts in it would be committed repeatedly.
        context.view_counts = ViewCounts::default();
    }
    let mut planner = Planner::open(&context).await?;
    planner.settings = binding.settings;
    planner.pinned.clone_from(&binding.versions);
    binding.configure(&mut planner.streams);
    planner.streams.is_named = is_named;
    let range = match &input {
        TransformInput::Rows(_, range) => range.clone(),
        _ => None,
    };
    planner.streams.input = Some(match input {
        TransformInput::Rows(rows, _) | TransformInput::Numbered(rows) => {
            keep_if_small(rows, &mut planner.streams).await?
        }
        TransformInput::Files(files) => {
            let files = Files::of(&context, &files, &binding.files)?;
            binding.read(&files, &planner.reader).boxed().await?
        }
    });
    // The rows of a table keep its marks.
    if let Some(range) = range.as_ref().filter(|_| is_named)
        && let Some(rows) = &mut planner.streams.input
        && exists(&planner.reader, &range.source.name)
    {
        let snapshot = planner.reader.snapshot(&range.source.name, None).await?;
        rows.table = Some((range.source.name.clone(), Arc::new(snapshot)));
    }
    let receiver = binding.receiver.as_deref();
    let guard = receiver.map(|table| (FeedGuard::install(&context, &mut planner, query), table));
    let mut plan = planner.query(query).await?;
    if let Some((guard, table)) = guard.filter(|_| planner.streams.has_feed()) {
        let spec = planner.reader.resolved(table).await?.spec;
        guard.arm(&planner, &plan, spec)?;
    }
    let shape = planner.streams.check(&plan, &binding.destination)?;
    let source = range.as_ref().map(|range| &range.source);
    let inputs = inputs_of(&planner, &plan, source)?;
    if is_named && !is_numbered {
        record_transform(&lineage, inputs);
    } else {
        record_inputs(&lineage, inputs);
    }
    if !is_numbered {
        let history = range.filter(|_| matches!(binding.destination, Destination::FirstChanges));
        plan = planner.for_batch(plan, history.as_ref()).boxed().await?;
    }
    // A pair of two streams has no place in the order of either.
    if !shape.joins_streams() {
        plan = planner.with_order(&plan)?.unwrap_or(plan);
    }
    if let (Some(columns), Destination::Table(table)) = (shape.identity, &binding.destination) {
        plan = planner.new_rows(plan, &columns, table).boxed().await?;
    }
    Ok(context.deadline.stream(planner.result(plan).await?))
}

/// A batch that is kept can be scanned for its join values before the query runs.
async fn keep_if_small(mut rows: Rows, streams: &mut Streams) -> Result<StreamedRows> {
    let schema = Arc::clone(rows.schema());
    let mut batches = Vec::new();
    let mut bytes = 0;
    while let Some(batch) = rows.next_batch().await? {
        bytes += batch.get_array_memory_size();
        batches.push(batch);
        if bytes > KEPT_BYTES_MAX {
            streams.is_read_once = true;
            let all = Rows::new(schema, stream::iter(batches).map(Ok)).then(rows);
            return Ok(StreamedRows::once("batch".to_owned(), all));
        }
    }
    let open = move || stream::iter(batches.clone()).map(Ok).boxed();
    Ok(StreamedRows::new(
        "batch".to_owned(),
        &schema,
        vec![Arc::new(open)],
    ))
}
