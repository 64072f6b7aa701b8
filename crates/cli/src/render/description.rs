//! The output of `table describe`.

use std::io::Write;
use std::time::Duration;

use indicatif::{HumanBytes, HumanDuration};
use tidegate_change::clock::{Clock, SystemClock};
use tidegate_change::quoting::printable;
use tidegate_change::spec::FeedMode;
use tidegate_change::stop::TableStop;
use tidegate_change::usage::StorageUsage;
use tidegate_change::{Result, TableSpec};
use tidegate_query::output::OutputFormat;
use tidegate_server::lineage::{LineageEdge, StoredView, VIEW_DEFINITION, VIEW_TEXT};
use tidegate_server::{KeyRangeInfo, TableDescription};

use super::members::Members;
use super::{cell, failed, lines, object, yaml};
use crate::commands::warnings;
use crate::context::Context;

/// Prints a summary and the spec as YAML; other output formats get every field unchanged.
pub(crate) fn description(context: &Context, table: &TableDescription) -> Result<()> {
    if context.format != OutputFormat::Table {
        return object(context, table);
    }
    let mut summary = Vec::new();
    for (name, value) in Members::of(table)?.0 {
        let text = field_text(&name, &value);
        let has_own_lines = [
            "spec",
            "stops",
            "warnings",
            "iceberg",
            "catalogs",
            "lineage",
            "view",
            "key_ranges",
            "storage",
        ]
        .contains(&name.as_str());
        if !has_own_lines && !name.contains("_per_") && !text.is_empty() {
            summary.push(vec![name, text]);
        }
    }
    summary.extend(
        table
            .storage
            .map(|usage| vec!["storage".to_owned(), storage_text(usage)]),
    );
    if let Some(status) = &table.view {
        summary.extend(prefixed_fields("view", status)?);
    }
    if let Some(status) = &table.iceberg {
        summary.extend(prefixed_fields("iceberg", status)?);
    }
    for entry in &table.catalogs {
        let lag = (entry.lag_versions > 0).then(|| {
            format!(
                ", {} versions and {:.0} s behind",
                entry.lag_versions, entry.lag_seconds
            )
        });
        let error = entry.error.as_ref().map(|error| format!(": {error}"));
        let text = format!(
            "{}{}{}",
            entry.name,
            lag.unwrap_or_default(),
            error.unwrap_or_default()
        );
        summary.push(vec![format!("catalog_{}", entry.kind), text]);
    }
    let mut spec = declared_spec(table);
    let query = take_query(&mut spec)?;
    let is_view = query.is_some();
    let spec = indented(&yaml::to_string(&spec)?);
    let mut text = Vec::from_iter(query.map(|query| format!("query:\n  {}\n", indented(&query))));
    text.push(lines(&summary));
    if !table.lineage.is_empty() {
        text.push("lineage:".to_owned());
        text.extend(input_tree(
            &table.name,
            &mut table.lineage.clone(),
            SystemClock.now_ms(),
        ));
    }
    if !table.key_ranges.is_empty() {
        let ranges = range_table(&table.key_ranges).replace('\n', "\n  ");
        text.push(format!("key_ranges:\n  {ranges}"));
    }
    text.push(format!("spec:\n  {spec}"));
    text.extend(table.stops.iter().map(stop_text));
    let mut output = context.output();
    writeln!(output, "{}", text.join("\n"))
        .and_then(|()| output.flush())
        .map_err(failed)?;
    drop(output);
    if table.spec.spec.change_data_feed == FeedMode::Inferred && !is_view {
        context.say("note: delta-rs before 1.8 can misread this table's change feed; set `change_data_feed: true` before you use load_cdf");
    }
    warnings::print(context, "", &table.warnings)
}

fn stop_text(stop: &TableStop) -> String {
    let state = if stop.is_accepted() {
        "accepted stop"
    } else {
        "stopped"
    };
    let pipeline = stop
        .pipeline
        .as_ref()
        .map(|name| format!(" in pipeline {name}"));
    let mut text = format!("{state}{}: {stop}", pipeline.unwrap_or_default());
    if !stop.hint.is_empty() {
        text.push_str(&format!("\nhint: {}", stop.hint));
    }
    crate::terminal::indented(&text)
}

/// The space in the lake, for people.
pub(crate) fn storage_text(usage: StorageUsage) -> String {
    let [live, retained, growth] = [
        usage.live_bytes,
        usage.retained_bytes,
        usage.growth_bytes_per_day,
    ]
    .map(HumanBytes);
    format!("{live} live, {retained} retained, grows by {growth} a day")
}

fn indented(text: &str) -> String {
    text.trim_end().replace('\n', "\n  ")
}

/// The spec with its inferred columns. Metadata columns come from `source` and cannot be declared.
fn declared_spec(table: &TableDescription) -> TableSpec {
    let mut spec = table.spec.spec.clone();
    let mut columns = Vec::from_iter(table.spec.columns.iter().map(|own| own.column.clone()));
    columns.retain(|column| {
        !spec
            .source
            .metadata_columns
            .values()
            .any(|name| *name == column.name)
    });
    spec.schema = Some(columns).filter(|columns| !columns.is_empty());
    spec
}

/// Removes the definition of a view from its spec, and returns its query.
fn take_query(spec: &mut TableSpec) -> Result<Option<String>> {
    let Some(stored) = StoredView::<serde_json::Value>::of(spec)? else {
        return Ok(None);
    };
    spec.properties.remove(VIEW_DEFINITION);
    let text = spec.properties.remove(VIEW_TEXT);
    let mut queries = vec![text.unwrap_or_else(|| cell(&stored.view["sql"]))];
    let temporary = stored.uses.iter();
    queries.extend(
        temporary.map(|(name, view)| format!("-- temporary view {name}\n{}", cell(&view["sql"]))),
    );
    let queries = queries.join("\n\n");
    Ok(Some(
        Vec::from_iter(queries.lines().map(printable)).join("\n"),
    ))
}

/// A row for each field that is set, except the table's name.
fn prefixed_fields(prefix: &str, status: &impl serde::Serialize) -> Result<Vec<Vec<String>>> {
    let fields = Members::of(status)?.0.into_iter();
    let known = fields.filter(|(name, value)| !value.is_null() && name != "name");
    Ok(known
        .map(|(name, value)| vec![format!("{prefix}_{name}"), field_text(&name, &value)])
        .collect())
}

fn field_text(name: &str, value: &serde_json::Value) -> String {
    match value.as_u64() {
        Some(bytes) if name.ends_with("bytes") => HumanBytes(bytes).to_string(),
        _ => cell(value),
    }
}

fn range_table(ranges: &[KeyRangeInfo]) -> String {
    let header = ["keys", "index_bytes", "index_runs", "owner", "last_key"];
    let mut rows = vec![Vec::from(header.map(str::to_owned))];
    for range in ranges {
        let last_key = Some(&range.last_key).filter(|key| !key.is_null());
        rows.push(vec![
            range.keys.to_string(),
            HumanBytes(range.index_bytes).to_string(),
            range.index_runs.to_string(),
            range.owner_endpoint.as_deref().unwrap_or("-").to_owned(),
            last_key.map_or_else(|| "-".to_owned(), cell),
        ]);
    }
    lines(&rows)
}

/// One line for each input of a table, above its own inputs. Each edge is used once, so a shared input is expanded once.
fn input_tree(table: &str, edges: &mut Vec<LineageEdge>, now_ms: i64) -> Vec<String> {
    let direct: Vec<_> = edges.extract_if(.., |edge| edge.table == table).collect();
    let mut tree = Vec::new();
    for edge in direct {
        let status = match (edge.latest_version, edge.behind_since_ms) {
            (None, _) => ", since dropped".to_owned(),
            (Some(_), None) => String::new(),
            (Some(latest), Some(since_ms)) => {
                let lag =
                    Duration::from_millis(now_ms.saturating_sub(since_ms).max(0).cast_unsigned());
                format!(" of {latest}, {} behind", HumanDuration(lag))
            }
        };
        tree.push(format!(
            "  <- {} version {}{status}",
            edge.input, edge.read_version
        ));
        tree.extend(
            input_tree(&edge.input, edges, now_ms)
                .iter()
                .map(|line| format!("   {line}")),
        );
    }
    tree
}
