//! A flow that reads streams, as one pipeline for each of them. The first is named `flow-TABLE-NAME`.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::logical_expr::{Expr, LogicalPlan, Volatility};
use futures::FutureExt;
use serde_json::{Value, json};
use tidegate_apply::STATISTICS_COLUMNS;
use tidegate_change::{BatchResult, Code, Digest, Error, Result, TableSpec, Warning, WarningCode};
use tidegate_cluster::format::Feature;
use tidegate_cluster::metadata::PIPELINE_PREFIX;
use tidegate_engine::lineage::VIEW_PREFIX;
use tidegate_pipeline::{Host, PipelineSpec, stored_names};
use tidegate_stream::run::{Report, RunOptions};

use super::direct::store_rules;
use super::mirrored::warn_of_mirrored_streams;
use super::target::{Events, Target};
use super::transform::{Binding, HEADER, SqlTransformer};
use super::{plain_name, prefix};
use crate::context::Context;
use crate::error::{invalid, unsupported};
use crate::execution::Deadline;
use crate::functions::INCREASING_ID;
use crate::names::FILE_RULES;
use crate::plan::comparisons::RowOrder;
use crate::plan::streams::StreamSource;
use crate::plan::{Destination, Planner, Shape};
use crate::session::View;
use crate::settings::FileRules;
use crate::sources::FEED_COLUMNS;
use crate::syntax::Fragment;
use crate::syntax::statement::{Flow, FlowKind};

/// The most columns of `DISTINCT` whose bounds are recorded in the log for each file.
const STATISTICS_MAX: usize = 32;

/// How a flow's query can run.
pub(super) enum Plan {
    Incremental(Box<Planned>),
    /// Only over all rows of its tables, for this reason.
    Whole(Error),
}

/// What planning found out about a flow.
pub(super) struct Planned {
    inputs: Vec<Input>,
    pub(super) events: Events,
    pub(super) warning: Option<Warning>,
}

/// One stream of a flow.
struct Input {
    source: StreamSource,
    /// None if the engine can read the files itself, and can then quarantine invalid records.
    transform: Option<String>,
}

async fn pipeline_host(context: &Context) -> Result<Host> {
    let host = match context.engine.host.node() {
        Some(node) => Host::node(node),
        None => Host::embedded(context.engine.host.writer().await?),
    };
    Ok(host.with_transformer(Arc::new(SqlTransformer {
        state: Arc::clone(&context.engine.state),
        views: None,
        refresher: None,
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

/// Processes what is new. On a node, the pipelines then keep running, unless the statement is `COPY INTO`.
pub(super) async fn run(
    context: &Context,
    target: &Target,
    flow: &Flow,
    planned: Planned,
) -> Result<Vec<BatchResult>> {
    let table = target.name.as_str();
    let Planned {
        inputs, mut events, ..
    } = planned;
    let has_strict_files = inputs.iter().any(|input| {
        matches!(&input.source, StreamSource::Files(options) if options.rules != FileRules::Spark)
    });
    let host = pipeline_host(context).await?;
    let flow_name = continued_name(&host, target, flow).await?;
    let mut pipelines: Vec<(PipelineSpec, String)> = Vec::new();
    for Input { source, transform } in inputs {
        let direct_rules = match (&source, &transform) {
            (StreamSource::Files(options), None) => Some(options.rules),
            _ => None,
        };
        let (origin, source) = match source {
            StreamSource::Table(from, _) if from == table => {
                return Err(invalid("a flow cannot stream from its own target"));
            }
            StreamSource::Table(from, options) => {
                let mut source =
                    json!({"format": "flat", "delta": from, "starting_version": options.start});
                if options.skips_changes {
                    source["skip_change_commits"] = true.into();
                }
                (from, source)
            }
            StreamSource::Files(options) => {
                events.hinted.extend_from_slice(&options.hinted);
                let (origin, columns) = (options.origin(), json!(options.columns).to_string());
                events
                    .properties
                    .insert(TableSpec::columns_property(&origin), columns);
                let mut source =
                    json!({"format": "flat", "path": options.path, "file_format": options.format});
                // An older node could not read the pipeline.
                if let Some(allows) = options.allows_overwrites.filter(|_| host.keeps_order()) {
                    source["allow_overwrites"] = allows.into();
                }
                (origin, source)
            }
        };
        let taken: Vec<_> = pipelines.iter().map(|own| own.0.name()).collect();
        let name = pipeline_name(table, flow_name, &origin, &taken)?;
        if let Some(rules) = direct_rules {
            store_rules(&mut events, target, &name, rules);
        }
        let text = definition(&name, &source, table, transform.as_deref());
        pipelines.push((PipelineSpec::from_yaml(&text)?, text));
    }
    events
        .ensure_table(context, target, &events.fields(target, flow)?)
        .await?;
    let mut results = Vec::new();
    for (spec, text) in &pipelines {
        // A cancelled statement stops waiting, and the node keeps running a stored flow.
        let waiting = match context.engine.host.node() {
            Some(_) => context.deadline.without_time(),
            None => Deadline::default(),
        };
        let report = waiting
            .bound(catch_up(context, &host, flow, (spec, text)).boxed())
            .await?;
        report.check().map_err(|error| {
            if has_strict_files {
                with_rescue_hint(error)
            } else {
                error
            }
        })?;
        let written = report.tables.into_iter().filter(|table| table.batches > 0);
        results.extend(written.map(|table| table.result));
    }
    Ok(results)
}

/// A table keeps the types of its first run, so declaring another one does not help a stream that has stopped.
fn with_rescue_hint(error: Error) -> Error {
    if !matches!(error.code(), Code::InvalidValue | Code::InvalidRecord) {
        return error;
    }
    let remedy = error.hint().unwrap_or("correct the file").to_owned();
    error.with_hint(format!(
        "{remedy}, or SET {FILE_RULES} = spark to continue past invalid lines, with their values in _rescued_data; another type needs DROP TABLE and schemaHints"
    ))
}

/// Runs a pipeline until it has all input. It is then stored if it runs on a node and is not `COPY INTO`, or if it was stored
/// before, as is a flow that continues `COPY INTO`.
async fn catch_up(
    context: &Context,
    host: &Host,
    flow: &Flow,
    (spec, text): (&PipelineSpec, &str),
) -> Result<Report> {
    let is_node = context.engine.host.node().is_some();
    let was_stored = stored_names(host).iter().any(|name| name == spec.name());
    let directory = match &context.session.directory {
        directory if is_node => directory.clone(),
        _ if was_stored => {
            Some(std::env::current_dir().map_err(|e| Error::io("the working directory", e))?)
        }
        _ => None,
    };
    let text = match directory {
        Some(directory) => spec.relocated(&directory)?.text,
        None => text.to_owned(),
    };

    let force = flow.copy.as_ref().is_some_and(|copy| copy.force);
    if force {
        Feature::RERUNS.require(host.sink.tables().member().protocol())?;
    }
    if !was_stored && (!is_node || flow.copy.is_some()) {
        let options = RunOptions {
            once: true,
            force,
            ..RunOptions::default()
        };
        return tidegate_pipeline::run(host, &PipelineSpec::from_yaml(&text)?, options).await;
    }
    if force {
        return Err(
            unsupported("force while a flow loads the same files").with_hint(format!(
                "first run `tidegate pipeline drop {}`",
                spec.name()
            )),
        );
    }
    tidegate_pipeline::create_caught_up(host, &text)
        .boxed()
        .await
}

/// The flow's name, unless it is `COPY INTO` and the table has only loaded the other spelling of its path.
async fn continued_name<'a>(
    host: &Host,
    target: &Target,
    flow: &'a Flow,
) -> Result<Option<&'a str>> {
    let (Some(copy), Some(name), Some(_)) = (&flow.copy, &flow.name, &target.stored) else {
        return Ok(flow.name.as_deref());
    };
    let (_, state) = host
        .sink
        .tables()
        .cluster()
        .table_named(&target.name)
        .await?;
    let has_position = |name: &&String| {
        let start = format!("{PIPELINE_PREFIX}{}{name}:", prefix(&target.name));
        state.offsets.keys().any(|key| key.starts_with(&start))
    };
    Ok(Some(
        [name, &copy.other_name]
            .into_iter()
            .find(has_position)
            .unwrap_or(name),
    ))
}

/// Positions are stored under this name. Apart from the first stream of a named flow, it depends on the source, so
/// that a union can gain a branch.
fn pipeline_name(table: &str, flow: Option<&str>, origin: &str, taken: &[&str]) -> Result<String> {
    let digest = Digest::of(origin.as_bytes()).to_hex();
    let own = match flow {
        Some(flow) if taken.is_empty() => plain_name(flow)?,
        Some(flow) => format!("{}-{}", plain_name(flow)?, &digest[..8]),
        None => digest[..8].to_owned(),
    };
    let name = prefix(table) + &own;
    Ok(
        match taken.iter().filter(|own| own.starts_with(&name)).count() {
            0 => name,
            earlier => format!("{name}-{}", earlier + 1),
        },
    )
}

fn definition(name: &str, source: &Value, table: &str, transform: Option<&str>) -> String {
    json!({"name": name, "source": source, "tables": [{"name": table, "transform": transform}]})
        .to_string()
}

/// Whether the clauses of a flow name a column of the change feed.
pub(super) fn uses_feed(flow: &Flow) -> bool {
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

/// Finds the streams: the relations marked `STREAM`, else the first one of a view so marked, else the first of all.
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
        let sources = planner.streams.sources.clone();
        if sources.is_empty() {
            continue;
        }
        if planner
            .streams
            .calls_any(&plan, &|function| function.name() == INCREASING_ID)?
        {
            return Err(unsupported("monotonically_increasing_id() in a stream")
                .with_hint("each batch would count from zero; use uuid(), or a hash of the key"));
        }
        if needs_history(&planner, &plan, flow)? {
            binding.destination = Destination::FirstChanges;
        }
        let shape = match planner.streams.check(&plan, &binding.destination) {
            Err(error) if sources.iter().all(StreamSource::is_whole_table) => {
                return Ok(Plan::Whole(error));
            }
            checked => checked?,
        };
        // A table that was created for a query that spans batches keeps its rows, and the versions that it has read.
        if target.spans_batches()? && sources.iter().all(StreamSource::is_whole_table) {
            return Ok(Plan::Whole(target.has_no_flows()));
        }
        warn_of_mirrored_streams(context, &planner).await?;
        planner.warn_of_comparisons(&plan, RowOrder::Ignored)?;
        binding.store_settings(&planner);
        binding.joined = super::joined_views::find(context, &planner, &target.name).await?;
        binding.aligned = planner.lookups_to_align()?;
        let events = events_of(&mut planner, &plan, &shape, target, flow)?;
        let warning = if shape.joins_streams() {
            repeated_pair_warning(&planner, &plan, target)?
        } else {
            None
        };
        binding.drops_erased_rows = matches!(flow.kind, FlowKind::Append)
            && !planner
                .reader
                .erased_before_drop(&target.name)
                .await?
                .is_empty();
        let is_plain = !binding.drops_erased_rows
            && planner.used_views.is_empty()
            && planner.streams.tested.is_empty()
            && events.query.to_sql() == flow.query.to_sql()
            && selects_everything(&plan, &flow.query);
        let input = |(number, source): (usize, &StreamSource)| {
            let (mut binding, mut is_direct) = (binding.clone(), false);
            if sources.len() > 1 {
                binding.roles = shape.roles(&sources, number);
            }
            if let StreamSource::Files(options) = source {
                is_direct = is_plain && options.are_defaults();
                binding.files = options.as_ref().clone();
                binding.target = (options.rules == FileRules::Spark).then(|| target.name.clone());
            }
            let script = || script(context, &binding, &planner.used_views, &events.query);
            Input {
                source: source.clone(),
                transform: (!is_direct).then(script),
            }
        };
        let inputs = sources.iter().enumerate().map(input).collect();
        return Ok(Plan::Incremental(Box::new(Planned {
            inputs,
            events,
            warning,
        })));
    }
    Err(Error::new(
        Code::InvalidExpression,
        "the flow reads no table and no files",
    )
    .with_hint("use ONCE for constant rows"))
}

/// Both streams of a join can deliver a pair. None if the second delivery has no effect.
fn repeated_pair_warning(
    planner: &Planner<'_>,
    plan: &LogicalPlan,
    target: &Target,
) -> Result<Option<Warning>> {
    let has_lookups = planner
        .pinned
        .keys()
        .any(|table| !planner.streams.has_table(table) && !table.starts_with(VIEW_PREFIX));
    let has_rules = target
        .definition
        .as_ref()
        .is_some_and(|definition| !definition.expectations.is_empty());
    let effect = if has_lookups || planner.streams.calls(plan, Volatility::Stable)? {
        "the second time with other values from lookups, the clock or random numbers"
    } else if has_rules || !planner.streams.tested.is_empty() {
        "and expectations then count it twice"
    } else {
        return Ok(None);
    };
    let message = format!(
        "a join of streams can deliver a pair twice, {effect}; to prevent that, join them in a streaming table, and stream that"
    );
    Ok(Some(Warning::new(WarningCode::Ties, message)))
}

/// Whether duplicates in different batches have the same key and sequence, so that AUTO CDC keeps one of them.
fn duplicates_tie(flow: &Flow, columns: &Schema, identity: &[usize]) -> bool {
    let is_compared = |name: &String| {
        identity
            .iter()
            .any(|position| columns.field(*position).name().eq_ignore_ascii_case(name))
    };
    let sequence = flow.clauses.sequence.iter().flatten();
    flow.clauses.keys.iter().chain(sequence).all(is_compared)
}

/// Whether AUTO CDC reads one table through `DISTINCT ON`, whose later duplicates could replace the first row.
fn needs_history(planner: &Planner<'_>, plan: &LogicalPlan, flow: &Flow) -> Result<bool> {
    let streams = &planner.streams;
    let is_absorbed = streams
        .check(plan, &Destination::Changes)
        .is_ok_and(|shape| shape.identity.is_none());
    Ok(matches!(flow.kind, FlowKind::Changes)
        && !is_absorbed
        && streams.sources.len() == 1
        && planner.only_adds_rows(plan)?)
}

/// The events of a query that runs batch by batch, if the flow's clauses suit its shape.
fn events_of(
    planner: &mut Planner<'_>,
    plan: &LogicalPlan,
    shape: &Shape,
    target: &Target,
    flow: &Flow,
) -> Result<Events> {
    let columns = planner.result_schema(plan)?;
    let mut events = Events::of(target, flow, &columns)?;
    events.exact = planner.exact_columns(plan)?;
    events.fields(target, flow)?;
    let sequence = flow.clauses.sequence.as_deref().unwrap_or_default();
    // A join of streams can deliver an event twice, which must then have the same sequence.
    if shape.joins_streams() && !planner.are_repeatable(plan, sequence)? {
        return Err(
            unsupported("a sequence that reads the clock in a join of streams")
                .with_hint("compute it in one of the streaming tables that are joined"),
        );
    }
    if let Some(identity) = &shape.identity {
        let names: Vec<_> = identity
            .iter()
            .map(|own| columns.field(*own).name().as_str())
            .collect();
        if !duplicates_tie(flow, &columns, identity) {
            return Err(unsupported(
                "AUTO CDC of a stream that is deduplicated without its KEYS and sequence",
            )
            .with_hint("deduplicate it into a streaming table, and stream that"));
        }
        if matches!(flow.kind, FlowKind::Append) {
            let bounded = names[..names.len().min(STATISTICS_MAX)].join(",");
            events
                .properties
                .insert(STATISTICS_COLUMNS.to_owned(), bounded);
        }
    }
    Ok(events)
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
            tidegate_pipeline::remove(&host, &name, false).await?;
        }
    }
    Ok(())
}
