//! `tidegate pipeline verify`
//!
//! A table that differs from a snapshot of its source may only be behind. So it is compared again after the pipeline
//! has passed the snapshot, without the keys that changed meanwhile. The change feed omits a change that was undone in
//! the same batch, so a key is reported only if it differs in every one of several rounds.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use clap::Args;
use futures::StreamExt;
use serde::Serialize;
use tidegate_change::spec::{OnInvalid, OnUnrepresentable, OnViolation, ResolvedSpec, ScdType};
use tidegate_change::{Code, Error, Result, TableSpec, json};
use tidegate_client::flight::{ChangesTicket, ReadTicket, Ticket};
use tidegate_client::v1;
use tidegate_pipeline::{Database, Export, PipelineSpec, RECOPY};
use tidegate_query::Rows;
use tidegate_query::compare::{Comparison, Difference, compare};
use tidegate_query::output::OutputFormat;

use super::{history, local_host, seek, status};
use crate::commands::compare::live_filter;
use crate::context::Context;
use crate::render;

const ROUNDS: usize = 3;
/// A round with more differences than this is final.
const TRACKED_MAX: usize = 10_000;
const LISTED_MAX: usize = 20;

#[derive(Debug, Args)]
pub(crate) struct Verify {
    /// Pipeline name.
    name: String,
    /// Compare only this table.
    #[arg(long)]
    table: Option<String>,
    /// Copy the tables that differ again.
    #[arg(long)]
    repair: bool,
}

#[derive(Serialize)]
struct Outcome {
    table: String,
    /// `equal`, `different` or `skipped`.
    status: &'static str,
    reason: Option<&'static str>,
    #[serde(flatten)]
    comparison: Comparison,
}

struct Verifier<'a> {
    context: &'a Context,
    spec: PipelineSpec,
    database: Database,
    /// Whether no process runs the pipeline, so that this one must.
    is_stopped: bool,
}

pub(super) async fn run(context: &Context, arguments: Verify) -> Result<()> {
    let name = &arguments.name;
    let spec = PipelineSpec::from_yaml(&history::definition(context, name).await?)?;
    let mut verifier = Verifier {
        context,
        database: Database::open(&spec).await?,
        is_stopped: is_stopped(context, &status(context, name).await?)?,
        spec,
    };
    let mut tables = verifier.database.tables();
    tables.retain(|table| arguments.table.as_ref().is_none_or(|own| own == table));
    if tables.is_empty() {
        let message = format!("pipeline {name}: it has no such table");
        return Err(Error::new(Code::NotFound, message));
    }
    verifier.catch_up().await?;
    let mut outcomes = Vec::new();
    for table in tables {
        let outcome = Box::pin(verifier.verify(table.clone())).await;
        outcomes.push(outcome.map_err(|e| e.context(format!("table {table}")))?);
    }
    print(context, &outcomes)?;
    outcomes.retain(|outcome| outcome.status == "different");
    if outcomes.is_empty() {
        return Ok(());
    }
    if !arguments.repair {
        let tables: Vec<_> = outcomes.iter().map(|own| own.table.as_str()).collect();
        let message = format!(
            "these tables differ from the database: {}",
            tables.join(", ")
        );
        return Err(Error::new(Code::TableDiffers, message).with_hint("--repair copies them again"));
    }
    for Outcome { table, .. } in outcomes {
        context.say(&format!("table {table}: copying it again"));
        let request = v1::SeekPipelineRequest {
            name: name.clone(),
            to: RECOPY.to_owned(),
            table: Some(table),
            ..v1::SeekPipelineRequest::default()
        };
        seek::send(context, &request).await?;
    }
    verifier.catch_up().await
}

fn is_stopped(context: &Context, pipeline: &v1::Pipeline) -> Result<bool> {
    let (name, state) = (&pipeline.name, pipeline.state.as_str());
    match state {
        "running" | "starting" => Ok(false),
        "stopped" if context.cluster().is_none() => Ok(true),
        _ => {
            let message = format!("pipeline {name}: it is {state}, so its tables cannot catch up");
            Err(Error::new(Code::Unavailable, message)
                .with_hint(format!("see `tidegate pipeline status {name}`")))
        }
    }
}

/// The setting by which a table differs from its source on purpose.
fn filter_of(spec: &TableSpec) -> Option<&'static str> {
    let mut rules = spec.expectations.iter().map(|rule| rule.on_violation);
    let drops = rules.any(|own| matches!(own, OnViolation::Drop | OnViolation::Quarantine));
    let settings = [
        (drops, "expectations"),
        (
            spec.stored_as_scd_type == ScdType::Zero,
            "stored_as_scd_type",
        ),
        (!spec.ignore_null_updates.is_off(), "ignore_null_updates"),
        (spec.apply_as_deletes.is_some(), "apply_as_deletes"),
        (spec.on_invalid == OnInvalid::Quarantine, "on_invalid"),
        (
            spec.on_unrepresentable == OnUnrepresentable::Quarantine,
            "on_unrepresentable",
        ),
    ];
    let mut settings = settings.into_iter();
    settings.find_map(|(is_set, name)| is_set.then_some(name))
}

fn total(comparison: &Comparison) -> u64 {
    comparison.missing + comparison.extra + comparison.different
}

/// Keeps the differences whose keys an earlier round also had, if both rounds list all of theirs.
fn confirm(comparison: &mut Comparison, earlier: &Comparison) {
    let key = |own: &Difference| serde_json::Value::from(own.key.clone()).to_string();
    let known: HashSet<_> = earlier.differences.iter().map(key).collect();
    comparison
        .differences
        .retain(|own| known.contains(&key(own)));
    let kinds = || comparison.differences.iter().map(|own| own.kind);
    let counts = ["missing", "extra", "different"]
        .map(|kind| kinds().filter(|own| *own == kind).count() as u64);
    [comparison.missing, comparison.extra, comparison.different] = counts;
}

impl Verifier<'_> {
    async fn catch_up(&mut self) -> Result<()> {
        if !self.is_stopped {
            return self.database.await_pipeline().await;
        }
        let host = local_host(self.context).await?;
        tidegate_pipeline::run_once(&host, &self.spec)
            .await?
            .check()
    }

    async fn verify(&mut self, table: String) -> Result<Outcome> {
        let spec = self.describe(&table).await?.1.spec;
        let pipeline = status(self.context, self.spec.name()).await?;
        let own = pipeline.tables.iter().find(|own| own.table == table);
        let is_copying = own.is_some_and(|own| own.pending_count > 0 && own.lag_events.is_some());
        let reason = filter_of(&spec).or_else(|| is_copying.then_some("it is being copied"));
        let mut comparison = Comparison::default();
        for round in (0..ROUNDS).filter(|_| reason.is_none()) {
            let earlier = std::mem::replace(&mut comparison, self.round(&table).await?);
            if total(&comparison) > TRACKED_MAX as u64 {
                break;
            }
            if round > 0 {
                confirm(&mut comparison, &earlier);
            }
            if total(&comparison) == 0 {
                break;
            }
        }
        comparison.differences.truncate(LISTED_MAX);
        Ok(Outcome {
            table,
            status: match reason {
                Some(_) => "skipped",
                None if total(&comparison) == 0 => "equal",
                None => "different",
            },
            reason,
            comparison,
        })
    }

    async fn describe(&self, table: &str) -> Result<(i64, ResolvedSpec)> {
        let described = self.context.backend().describe_table(table).await?;
        Ok((described.version.0.cast_signed(), described.spec))
    }

    async fn rows(&self, ticket: Ticket) -> Result<Rows> {
        Ok(self.context.backend().rows(ticket).await?.rows)
    }

    async fn round(&mut self, table: &str) -> Result<Comparison> {
        let (before, resolved) = self.describe(table).await?;
        let directory = tempfile::tempdir().map_err(|e| Error::io("temporary directory", e))?;
        let export = Box::pin(self.database.export(&resolved.spec, directory.path())).await?;
        let (columns, keys) = compared_columns(&resolved, &export)?;
        let read = |version| -> Result<Ticket> {
            Ok(Ticket::Read(ReadTicket {
                table: table.to_owned(),
                version: Some(version),
                columns: Some(columns.clone()),
                filter: live_filter(&resolved)?,
                ..ReadTicket::default()
            }))
        };
        let source = || export.rows().select(&columns);
        let first = compare(self.rows(read(before)?).await?, source()?, keys, 0).await?;
        if total(&first) == 0 {
            return Ok(first);
        }
        self.catch_up().await?;
        let (after, _) = self.describe(table).await?;
        let width = if keys == 0 { columns.len() } else { keys };
        let mut changed = HashSet::new();
        if after > before {
            let ticket = Ticket::Changes(ChangesTicket {
                table: table.to_owned(),
                from_version: Some(before + 1),
                to_version: Some(after),
                ..ChangesTicket::default()
            });
            let mut changes = self.rows(ticket).await?.select(&columns)?;
            while let Some(batch) = changes.next_batch().await? {
                changed.extend(key_hashes(&batch, width)?);
            }
        }
        let changed = Arc::new(changed);
        let settled = |rows| without(rows, Arc::clone(&changed), width);
        let stored = settled(self.rows(read(after)?).await?);
        compare(stored, settled(source()?), keys, TRACKED_MAX).await
    }
}

/// The stored columns that come from the source, keys first, and the number of keys.
fn compared_columns(resolved: &ResolvedSpec, export: &Export) -> Result<(Vec<String>, usize)> {
    let layout = resolved.layout()?;
    let keys = resolved.spec.keys.iter().filter(|_| export.has_key);
    let mut columns: Vec<String> = keys.cloned().collect();
    let keys = columns.len();
    for field in export.schema.fields() {
        let (name, known) = (field.name(), resolved.column(field.name()));
        if known
            .map(|own| own.column.data_type())
            .transpose()?
            .as_ref()
            != Some(field.data_type())
        {
            let message = format!("column {name} is missing or has another type");
            return Err(Error::new(Code::TableDiffers, message)
                .with_hint("if the source was just altered, verify again"));
        }
        if !columns.contains(name) && layout.columns.iter().any(|own| own.name == *name) {
            columns.push(name.clone());
        }
    }
    Ok((columns, keys))
}

/// A hash of the first columns of each row.
fn key_hashes(batch: &RecordBatch, width: usize) -> Result<Vec<u64>> {
    let columns = batch.columns().iter().take(width);
    let encoders = columns.map(json::Encoder::new);
    let (encoders, mut text) = (encoders.collect::<Result<Vec<_>>>()?, Vec::new());
    let hash = |row| {
        text.clear();
        for encoder in &encoders {
            encoder.write(row, &mut text);
            text.push(b',');
        }
        BuildHasherDefault::<DefaultHasher>::new().hash_one(&text)
    };
    Ok((0..batch.num_rows()).map(hash).collect())
}

fn without(rows: Rows, keys: Arc<HashSet<u64>>, width: usize) -> Rows {
    let schema = Arc::clone(rows.schema());
    let kept = rows.into_stream().map(move |batch| {
        let batch = batch?;
        let hashes = key_hashes(&batch, width)?.into_iter();
        let mask = BooleanArray::from(Vec::from_iter(hashes.map(|own| !keys.contains(&own))));
        filter_record_batch(&batch, &mask)
            .map_err(|e| Error::internal("failed to filter rows").with_source(e))
    });
    Rows::new(schema, kept)
}

fn print(context: &Context, outcomes: &[Outcome]) -> Result<()> {
    if matches!(context.format, OutputFormat::Json | OutputFormat::JsonLines) {
        return render::objects(context, outcomes, &["table"]);
    }
    let mut lines = Vec::new();
    for outcome in outcomes {
        let (table, counts) = (&outcome.table, &outcome.comparison);
        lines.push(serde_json::json!({
            "table": table, "status": outcome.status, "equal": counts.equal, "missing": counts.missing,
            "extra": counts.extra, "different": counts.different, "reason": outcome.reason,
        }));
        for Difference { kind, key, columns } in &counts.differences {
            let key = serde_json::Value::from(key.clone());
            let line = format!("table {table}: {kind} {key} {}", columns.join(", "));
            context.say(line.trim_end());
        }
    }
    let columns = [
        "table",
        "status",
        "equal",
        "missing",
        "extra",
        "different",
        "reason",
    ];
    render::objects(context, &lines, &columns)
}
