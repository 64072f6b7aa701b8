//! Prints the progress, results and status of pipelines.

use std::io::Write;

use serde::Serialize;
use tidegate_change::StopRemedy;
use tidegate_change::text::time::write_timestamp;
use tidegate_change::usage::StorageUsage;
use tidegate_change::view::{ViewState, ViewStatus};
use tidegate_change::{BatchResult, Counters, LastingWarning, Result, TableVersion};
use tidegate_client::{convert_warnings, timestamp_ms, v1};
use tidegate_pipeline::{Event, Failure, Report, TableReport};
use tidegate_query::output::OutputFormat;

use crate::commands::warnings::print;
use crate::context::Context;
use crate::render::{self, NodeNames};

#[derive(Serialize)]
struct PipelineLine<Tables> {
    name: String,
    state: String,
    source: String,
    owner: serde_json::Value,
    tables: Tables,
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error_since: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    paused_by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    paused_at: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    partitions: Vec<PartitionLine>,
    /// Omitted without a replication slot, and NULL if it is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    retained_wal_bytes: Option<Option<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    verify_bytes_per_day: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    paced_interval_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    storage: Option<serde_json::Value>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    source_tables: Vec<SourceTableLine>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    views: Vec<ViewStatus>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_unread_views: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<LastingWarning>>,
}

#[derive(Serialize)]
struct SourceTableLine {
    source: String,
    table: String,
    state: String,
    stale: bool,
    since: Option<String>,
    reason: String,
    remedy: String,
}

impl From<v1::PipelineSourceTable> for SourceTableLine {
    fn from(source: v1::PipelineSourceTable) -> Self {
        Self {
            source: source.source,
            table: source.table,
            state: source.state,
            stale: source.is_stale,
            since: source.since.as_ref().map(timestamp_ms).map(time_text),
            reason: source.reason,
            remedy: source.remedy,
        }
    }
}

impl SourceTableLine {
    /// Explains a state that does not end by itself.
    fn text(&self) -> Option<String> {
        let Self {
            source,
            table,
            state,
            reason,
            remedy,
            ..
        } = self;
        (!remedy.is_empty()).then(|| {
            format!("source {source} of table {table}: {state}: {reason}\n  hint: {remedy}")
        })
    }
}

/// A table of a mirror, as a person reads it.
#[derive(Serialize)]
struct MirrorLine<'a> {
    table: &'a str,
    state: Option<&'a str>,
    lag_events: Option<u64>,
    lag_seconds: Option<f64>,
    pending: Option<u64>,
    last_equal: Option<&'a str>,
    error: Option<&'a str>,
}

impl<'a> From<&'a TableLine> for MirrorLine<'a> {
    fn from(line: &'a TableLine) -> Self {
        Self {
            table: &line.table,
            state: line.state.as_deref(),
            lag_events: line.lag_events,
            lag_seconds: line.lag_seconds,
            pending: (line.pending > 0 || line.lag_seconds.is_some()).then_some(line.pending),
            last_equal: line.last_equal.as_deref(),
            error: line.error.as_deref(),
        }
    }
}

#[derive(Serialize)]
struct TableLine {
    table: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_equal: Option<String>,
    lag_events: Option<u64>,
    lag_seconds: Option<f64>,
    pending: u64,
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remedy: Option<StopRemedy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error_since: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    verified: Option<VerificationLine>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<LastingWarning>>,
}

#[derive(Serialize)]
struct VerificationLine {
    time: Option<String>,
    status: String,
    differences: u64,
    reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_per_day: Option<u64>,
}

impl VerificationLine {
    fn text(self) -> String {
        let time = self.time.unwrap_or_default();
        let detail = match (self.reason, self.differences) {
            (Some(reason), _) => format!(": {reason}"),
            (None, 0) => String::new(),
            (None, count) => format!(" in {count} keys"),
        };
        format!("verified at {time}: {}{detail}", self.status)
    }
}

#[derive(Serialize)]
struct PartitionLine {
    topic: String,
    partition: i32,
    next: i64,
    end: Option<i64>,
    lag: Option<i64>,
    behind: Vec<String>,
}

impl From<v1::PipelinePartition> for PartitionLine {
    fn from(partition: v1::PipelinePartition) -> Self {
        let (next, end) = (partition.next_offset, partition.end_offset);
        Self {
            topic: partition.topic,
            partition: partition.partition,
            next,
            end,
            lag: end.map(|end| end - next),
            behind: partition.tables_behind,
        }
    }
}

#[derive(Serialize)]
struct RouteLine {
    source: String,
    table: Option<String>,
    keys: Vec<String>,
    records: Option<u64>,
    exists: bool,
    error: Option<String>,
}

#[derive(Serialize)]
struct ResultLine {
    table: String,
    version: TableVersion,
    events: u64,
    inserted: u64,
    updated: u64,
    deleted: u64,
    quarantined: u64,
    status: String,
}

fn error_text(error: impl Into<Failure>) -> String {
    let failure = error.into();
    match failure.hint.as_str() {
        "" => failure.to_string(),
        hint => format!("{failure} (hint: {hint})"),
    }
}

pub(super) fn time_text(ms: i64) -> String {
    let mut text = Vec::new();
    write_timestamp(ms.saturating_mul(1000), true, &mut text);
    String::from_utf8_lossy(&text).into_owned()
}

fn line<Tables>(pipeline: v1::Pipeline, tables: Tables, nodes: &NodeNames) -> PipelineLine<Tables> {
    PipelineLine {
        name: pipeline.name,
        state: pipeline.state,
        source: pipeline.source,
        owner: nodes.name(pipeline.owner_node_id),
        tables,
        error: pipeline.error.map(error_text),
        error_since: pipeline
            .error_since
            .as_ref()
            .map(timestamp_ms)
            .map(time_text),
        paused_by: pipeline.paused_by,
        paused_at: pipeline.paused_at.as_ref().map(timestamp_ms).map(time_text),
        partitions: Vec::new(),
        retained_wal_bytes: (pipeline.retains_log || pipeline.retained_log_bytes.is_some())
            .then_some(pipeline.retained_log_bytes),
        verify_bytes_per_day: None,
        paced_interval_seconds: pipeline.paced_interval_seconds,
        storage: pipeline
            .storage
            .map(|usage| serde_json::json!(StorageUsage::from(usage))),
        source_tables: Vec::new(),
        views: Vec::new(),
        has_unread_views: pipeline.has_unread_views,
        warnings: None,
    }
}

pub(super) async fn list(context: &Context, pipelines: Vec<v1::Pipeline>) -> Result<()> {
    let nodes = NodeNames::of(context).await;
    let counted = |mut pipeline: v1::Pipeline| {
        // A hint can be a long script, which `pipeline status` shows.
        if let Some(error) = pipeline
            .error
            .as_mut()
            .filter(|_| context.format == OutputFormat::Table)
        {
            error.hint.clear();
        }
        let count = pipeline.tables.len();
        // A list has the same columns whatever the states.
        PipelineLine {
            error_since: None,
            paused_by: None,
            paused_at: None,
            retained_wal_bytes: None,
            ..line(pipeline, count, &nodes)
        }
    };
    let lines: Vec<_> = pipelines.into_iter().map(counted).collect();
    render::objects(
        context,
        &lines,
        &["name", "state", "source", "owner", "tables", "error"],
    )
}

pub(super) async fn status(context: &Context, pipeline: v1::Pipeline) -> Result<()> {
    print_status(context, pipeline, &NodeNames::of(context).await)
}

fn print_status(context: &Context, mut pipeline: v1::Pipeline, nodes: &NodeNames) -> Result<()> {
    let sources = Vec::from_iter(pipeline.source_tables.drain(..).map(SourceTableLine::from));
    if context.format == OutputFormat::Table && !sources.is_empty() {
        // The states of the sources have the hints, which would make every row as wide as the longest.
        for error in pipeline
            .tables
            .iter_mut()
            .filter_map(|table| table.error.as_mut())
        {
            error.hint.clear();
        }
    }
    let table = |table: v1::PipelineTable| TableLine {
        state: table.state,
        last_equal: table
            .verification
            .as_ref()
            .and_then(|verified| verified.equal_at.as_ref())
            .map(timestamp_ms)
            .map(time_text),
        table: table.table,
        lag_events: table.lag_events,
        lag_seconds: table.lag_seconds,
        pending: table.pending_count,
        remedy: (table.error.clone()).and_then(|error| Failure::from(error).remedy),
        error: table.error.map(error_text),
        error_since: table.error_since.as_ref().map(timestamp_ms).map(time_text),
        verified: table.verification.map(|own| VerificationLine {
            time: own.finished_at.as_ref().map(timestamp_ms).map(time_text),
            status: own.status,
            differences: own.differences_count,
            reason: own.reason,
            bytes_per_day: own.bytes_per_day,
        }),
        warnings: Some(convert_warnings(table.warnings)),
    };
    let mut tables: Vec<_> = pipeline.tables.drain(..).map(table).collect();
    let verify_bytes_per_day = tables
        .iter()
        .filter_map(|table| table.verified.as_ref()?.bytes_per_day)
        .reduce(u64::saturating_add);
    let views = Vec::from_iter(pipeline.views.drain(..).map(ViewStatus::from));
    let own = convert_warnings(std::mem::take(&mut pipeline.warnings));
    if matches!(context.format, OutputFormat::Json | OutputFormat::JsonLines) {
        let partitions = pipeline.partitions.drain(..).map(Into::into).collect();
        let mut line = line(pipeline, tables, nodes);
        line.partitions = partitions;
        line.verify_bytes_per_day = verify_bytes_per_day;
        line.source_tables = sources;
        line.views = views;
        line.warnings = Some(own);
        return render::object(context, &line);
    }
    let mut warned = vec![(format!("pipeline {}: ", pipeline.name), own)];
    let mut verified = Vec::new();
    for table in &mut tables {
        let verification = table
            .verified
            .take()
            .filter(|verified| verified.status != "equal" || table.last_equal.is_none());
        let text = verification.map(VerificationLine::text);
        verified.extend(text.map(|text| format!("table {}: {text}", table.table)));
        table.remedy = None;
        let warnings = table.warnings.take().unwrap_or_default();
        warned.push((format!("table {}: ", table.table), warnings));
    }
    let columns = ["table", "lag_events", "lag_seconds", "pending", "error"];
    if context.format != OutputFormat::Table {
        for table in &mut tables {
            table.error_since = None;
            table.state = None;
            table.last_equal = None;
        }
        return render::objects(context, &tables, &columns);
    }
    let summary = PipelineLine {
        verify_bytes_per_day,
        storage: pipeline
            .storage
            .map(|usage| render::storage_text(usage.into()).into()),
        ..line(pipeline, tables.len(), nodes)
    };
    render::object(context, &summary)?;
    if !sources.is_empty() {
        render::objects(
            context,
            &Vec::from_iter(tables.iter().map(MirrorLine::from)),
            &columns,
        )?;
    } else if !tables.is_empty() {
        render::objects(context, &tables, &columns)?;
    }
    print_views(context, &views)?;
    for text in sources.iter().filter_map(SourceTableLine::text) {
        text.lines().for_each(|line| context.say(line));
    }
    verified.iter().for_each(|line| context.say(line));
    warned
        .iter()
        .try_for_each(|(prefix, warnings)| print(context, prefix, warnings))
}

fn print_views(context: &Context, views: &[ViewStatus]) -> Result<()> {
    if views.is_empty() {
        return Ok(());
    }
    let line = |view: &ViewStatus| {
        serde_json::json!({
            "view": view.name,
            "state": view.state,
            "lag_seconds": view.lag_seconds,
            "refresh_seconds": view.refresh_seconds,
            "refresh_method": view.refresh_method,
        })
    };
    let columns = [
        "view",
        "state",
        "lag_seconds",
        "refresh_seconds",
        "refresh_method",
    ];
    render::objects(context, &Vec::from_iter(views.iter().map(line)), &columns)?;
    for view in views.iter().filter(|view| view.state < ViewState::Behind) {
        context.say(&view.to_string());
        if let Some(hint) = &view.hint {
            context.say(&format!("  hint: {hint}"));
        }
    }
    Ok(())
}

pub(super) fn partitions(context: &Context, pipeline: v1::Pipeline) -> Result<()> {
    let lines: Vec<PartitionLine> = pipeline.partitions.into_iter().map(Into::into).collect();
    let columns = ["topic", "partition", "next", "end", "lag", "behind"];
    render::objects(context, &lines, &columns)
}

pub(super) fn routes(context: &Context, routes: Vec<v1::PipelineRoute>) -> Result<()> {
    let route = |route: v1::PipelineRoute| RouteLine {
        source: route.source,
        table: route.table,
        keys: route.keys,
        records: route.records_count,
        exists: route.exists,
        error: route.error.map(error_text),
    };
    let lines: Vec<_> = routes.into_iter().map(route).collect();
    render::objects(
        context,
        &lines,
        &["source", "table", "keys", "records", "exists", "error"],
    )
}

pub(super) fn report(context: &Context, report: &Report) -> Result<()> {
    // The first failure is the command's own error.
    let failures = report
        .error
        .iter()
        .chain(report.tables.iter().flat_map(|table| &table.error));
    failures
        .skip(1)
        .for_each(|failure| progress(Event::Failed(failure)));
    if context.format != OutputFormat::Table {
        return render::objects(context, &report.tables, &["table"]);
    }
    let line = |report: &TableReport| {
        let TableReport { result, error, .. } = report;
        let Counters {
            events,
            inserted,
            updated,
            deleted,
            quarantined,
            ..
        } = result.counters;
        let state = report
            .state
            .as_deref()
            .filter(|state| *state != "following");
        let status = error
            .as_ref()
            .map_or_else(|| state.unwrap_or("ok"), |error| &error.code)
            .to_owned();
        ResultLine {
            table: result.table.clone(),
            version: result.version,
            events,
            inserted,
            updated,
            deleted,
            quarantined,
            status,
        }
    };
    render::objects(
        context,
        &report.tables.iter().map(line).collect::<Vec<_>>(),
        &["table"],
    )
}

/// One line about all tables of a run.
pub(super) fn summary(report: &Report) -> String {
    let sum = |count: fn(&Counters) -> u64| {
        report
            .tables
            .iter()
            .map(|table| count(&table.result.counters))
            .sum::<u64>()
    };
    let failed = report
        .tables
        .iter()
        .filter(|table| table.error.is_some())
        .count();
    let retired = report
        .tables
        .iter()
        .filter(|table| table.error.is_none() && table.state.as_deref() == Some("retired"))
        .count();
    let retired_text = if retired > 0 {
        format!(", {retired} retired")
    } else {
        String::new()
    };
    format!(
        "tables: {} mirrored, {failed} failed{retired_text}; rows: {} inserted, {} updated, {} deleted",
        report.tables.len() - failed - retired,
        sum(|counters| counters.inserted),
        sum(|counters| counters.updated),
        sum(|counters| counters.deleted)
    )
}

pub(super) fn warnings(result: &BatchResult) -> impl Iterator<Item = String> {
    result
        .warnings
        .iter()
        .map(|warning| format!("table {}: {warning}", result.table))
}

pub(super) fn progress_lines(event: Event<'_>) -> Vec<String> {
    match event {
        Event::Failed(failure) => vec![error_text(Failure {
            message: crate::terminal::indented(&failure.message),
            ..failure.clone()
        })],
        Event::Notice(text) => vec![format!("warning: {text}")],
        Event::Warned(text) | Event::Progress(text) => vec![text.to_owned()],
        Event::Committed(results) => {
            let mut total = Counters::default();
            results
                .iter()
                .for_each(|result| total.add(&result.counters));
            let Counters {
                events,
                inserted,
                updated,
                deleted,
                quarantined,
                ..
            } = total;
            let tables = match results {
                [result] => result.table.clone(),
                _ => format!("{} tables", results.len()),
            };
            let summary = format!(
                "committed {events} events to {tables}: {inserted} inserted, {updated} updated, {deleted} deleted, {quarantined} quarantined"
            );
            results.iter().flat_map(warnings).chain([summary]).collect()
        }
    }
}

pub(super) fn progress(event: Event<'_>) {
    for line in progress_lines(event) {
        // A closed stderr must not stop the pipeline.
        let _ = writeln!(
            std::io::stderr().lock(),
            "{}",
            crate::terminal::escaped(&line)
        );
    }
}
