//! A flow that reads a stream, as a pipeline named `flow-TABLE-NAME`.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::logical_expr::{Expr, LogicalPlan};
use futures::FutureExt;
use serde_json::{Value, json};
use tidegate_change::{BatchResult, Code, Digest, Error, Result};
use tidegate_pipeline::{Host, PipelineSpec};

use super::plain_name;
use super::target::{Events, Target};
use super::transform::{Binding, HEADER, SqlTransformer};
use crate::engine::Context;
use crate::error::invalid;
use crate::plan::streams::{StreamSource, columns_property};
use crate::plan::{Destination, Planner};
use crate::session::View;
use crate::sources::FEED_COLUMNS;
use crate::syntax::Fragment;
use crate::syntax::statement::{Flow, FlowKind};

/// How a flow's query can run.
pub(super) enum Plan {
    Incremental(Box<Planned>),
    /// Only over all rows of its tables, for this reason.
    Whole(Error),
}

/// What planning found out about a flow.
pub(super) struct Planned {
    source: StreamSource,
    pub(super) events: Events,
    /// None if the engine can read the files itself, and can then quarantine invalid records.
    transform: Option<String>,
}

fn prefix(table: &str) -> String {
    format!("flow-{table}-")
}

async fn pipeline_host(context: &Context) -> Result<Host> {
    let host = match context.engine.host.node() {
        Some(node) => Host::node(node),
        None => Host::embedded(context.engine.host.writer().await?),
    };
    Ok(host.with_transformer(Arc::new(SqlTransformer {
        state: Arc::clone(&context.engine.state),
        view_counts: Some(context.view_counts.clone()),
    })))
}

/// Infers the columns of files from a sample, or from all of them if the query needs more.
pub(super) async fn plan(context: &Context, target: &Target, flow: &Flow) -> Result<Plan> {
    let attempt = |reads_all_files| {
        let planning = find_stream(context, target, flow, reads_all_files);
        context.deadline.bound(planning.boxed())
    };
    match attempt(false).await {
        Err(error) if error.code() == Code::UnknownColumn => attempt(true).await,
        planned => planned,
    }
}

/// Processes what is new. On a node, the pipeline then keeps running.
pub(super) async fn run(
    context: &Context,
    target: &Target,
    flow: &Flow,
    planned: Planned,
) -> Result<Vec<BatchResult>> {
    let table = target.name.as_str();
    let Planned {
        source,
        mut events,
        transform,
    } = planned;
    let (origin, source) = match source {
        StreamSource::Table { table: from, .. } if from == table => {
            return Err(invalid("a flow cannot stream from its own target"));
        }
        StreamSource::Table { table, start, .. } => (
            table.clone(),
            json!({"format": "flat", "delta": table, "starting_version": start}),
        ),
        StreamSource::Files(options) => {
            let (origin, columns) = (options.origin(), json!(options.columns).to_string());
            events.properties.insert(columns_property(&origin), columns);
            let source =
                json!({"format": "flat", "path": options.path, "file_format": options.format});
            (origin, source)
        }
    };
    let unnamed = Digest::of(origin.as_bytes()).to_hex()[..8].to_owned();
    let name = prefix(table) + &plain_name(flow.name.as_ref().unwrap_or(&unnamed))?;
    let text = definition(&name, &source, table, transform.as_deref());
    let spec = PipelineSpec::from_yaml(&text)?;
    events
        .ensure_table(context, target, &events.fields(target, flow)?)
        .await?;
    let host = pipeline_host(context).await?;
    let report = match context.engine.host.node() {
        Some(_) => {
            tidegate_pipeline::create_caught_up(&host, &text)
                .boxed()
                .await?
        }
        None => tidegate_pipeline::run_once(&host, &spec).await?,
    };
    report.check()?;
    Ok(report
        .tables
        .into_iter()
        .filter(|table| table.batches > 0)
        .map(|table| table.result)
        .collect())
}

fn definition(name: &str, source: &Value, table: &str, transform: Option<&str>) -> String {
    json!({"name": name, "source": source, "tables": [{"name": table, "transform": transform}]})
        .to_string()
}

/// Whether the clauses of a flow name a column of the change feed.
fn uses_feed(flow: &Flow) -> bool {
    let clauses = &flow.clauses;
    FEED_COLUMNS.iter().any(|column| {
        clauses
            .deletes
            .iter()
            .any(|condition| condition.mentions(column))
            || clauses
                .sequence
                .iter()
                .flatten()
                .any(|name| name.eq_ignore_ascii_case(column))
    })
}

/// Finds the stream: a relation marked `STREAM`, else the first one of a view so marked, else the first of all.
async fn find_stream(
    context: &Context,
    target: &Target,
    flow: &Flow,
    reads_all_files: bool,
) -> Result<Plan> {
    let is_feed = uses_feed(flow);
    for (is_implicit, is_first) in [(false, false), (true, false), (false, true)] {
        let mut binding = Binding {
            is_implicit,
            is_first,
            is_feed,
            destination: match flow.kind {
                FlowKind::Append => Destination::Table(target.name.clone()),
                _ => Destination::Changes,
            },
            user: context.user.clone(),
            variables: context.session.variables.clone(),
            ..Binding::default()
        };
        let mut planner = Planner::open(context).await?;
        binding.configure(&mut planner.streams);
        planner.streams.reads_all_files = reads_all_files;
        let properties = target
            .stored
            .as_ref()
            .map(|own| own.spec.properties.clone());
        planner.streams.target_properties = Some(properties.unwrap_or_default());
        let plan = planner.query(&flow.query).await?;
        let Some(source) = planner.streams.source.clone() else {
            continue;
        };
        match planner.streams.check(&plan, &binding.destination) {
            Err(error) if !planner.streams.has_transient_source => return Ok(Plan::Whole(error)),
            checked => checked?,
        };
        let events = Events::of(flow, &*planner.result_schema(&plan)?)?;
        events.fields(target, flow)?;
        let mut is_direct = false;
        if let StreamSource::Files(options) = &source {
            is_direct = options.are_defaults()
                && planner.used_views.is_empty()
                && planner.streams.tested.is_empty()
                && selects_everything(&plan, &flow.query);
            binding.files = options.as_ref().clone();
        }
        let transform =
            (!is_direct).then(|| script(context, &binding, &planner.used_views, &events.query));
        return Ok(Plan::Incremental(Box::new(Planned {
            source,
            events,
            transform,
        })));
    }
    Err(Error::new(
        Code::InvalidExpression,
        "the flow reads no table and no files",
    )
    .with_hint("use ONCE for constant rows"))
}

/// Whether a query is `SELECT * FROM relation`.
fn selects_everything(plan: &LogicalPlan, query: &Fragment) -> bool {
    let LogicalPlan::Projection(select) = plan else {
        return false;
    };
    let LogicalPlan::SubqueryAlias(relation) = select.input.as_ref() else {
        return false;
    };
    let all: Vec<_> = relation
        .schema
        .columns()
        .into_iter()
        .map(Expr::Column)
        .collect();
    matches!(*relation.input, LogicalPlan::TableScan(_))
        && select.expr == all
        && query
            .to_sql()
            .to_ascii_uppercase()
            .starts_with("SELECT * FROM")
}

/// The query with the views that it uses, so that it outlives the session.
fn script(
    context: &Context,
    binding: &Binding,
    views: &BTreeMap<String, View>,
    query: &Fragment,
) -> String {
    let mut lines = vec![format!("{HEADER}{}", json!(binding))];
    lines.extend(views.iter().map(|(name, view)| view.to_sql(name)));
    lines.push(format!(
        "USE {}; {}",
        context.session.namespace.to_sql(),
        query.to_sql()
    ));
    lines.join("\n")
}

/// Drops the pipelines of a table's flows.
pub(crate) async fn drop_all(context: &Context, table: &str) -> Result<()> {
    let host = pipeline_host(context).await?;
    for name in tidegate_pipeline::names(&host).await? {
        if name.starts_with(&prefix(table)) {
            tidegate_pipeline::remove(&host, &name).await?;
        }
    }
    Ok(())
}
