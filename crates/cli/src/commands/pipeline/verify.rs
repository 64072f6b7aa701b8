//! `tidegate pipeline verify`

use async_trait::async_trait;
use clap::Args;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result};
use tidegate_client::flight::Ticket;
use tidegate_client::v1;
use tidegate_engine::reader::tickets;
use tidegate_pipeline::{Mirrored, PipelineSpec, RECOPY, Verified, Verifier};
use tidegate_query::Rows;
use tidegate_query::compare::Difference;
use tidegate_query::output::OutputFormat;

use super::{history, local_host, seek, status};
use crate::commands::scratch::Scratch;
use crate::context::Context;
use crate::render;

#[derive(Debug, Args)]
pub(crate) struct Verify {
    /// Pipeline name.
    name: String,
    /// Compare only this table.
    #[arg(long)]
    table: Option<String>,
    /// Compare only this source table, such as one tenant of a merged table.
    #[arg(long, value_name = "SCHEMA.TABLE")]
    source: Option<String>,
    /// Read the tables that differ again.
    #[arg(long)]
    repair: bool,
}

/// A pipeline of the cluster or the local data directory.
struct Pipeline<'a> {
    context: &'a Context,
    spec: PipelineSpec,
    /// Whether no process runs it, so that this one must.
    is_stopped: bool,
}

#[async_trait]
impl Mirrored for Pipeline<'_> {
    async fn position(&self, table: &str, source: &str) -> Result<Option<i64>> {
        Verifier::position_in(
            &status(self.context, self.spec.name()).await?,
            table,
            source,
        )
    }

    async fn erased_keys(&self, table: &str) -> Result<Rows> {
        let Some(client) = self.context.cluster() else {
            return tickets::erased_keys(&self.context.reader()?, table).await;
        };
        let stream = client.fetch_erased_keys(table).await?;
        Ok(Rows::new(stream.schema, stream.batches))
    }

    async fn describe(&self, table: &str) -> Result<(i64, ResolvedSpec)> {
        let described = self.context.backend().describe_table(table).await?;
        Ok((described.version.0.cast_signed(), described.spec))
    }

    async fn rows(&self, ticket: Ticket) -> Result<Rows> {
        Ok(self.context.backend().rows(ticket).await?.rows)
    }

    async fn end_wait(&self, position: i64) -> Result<()> {
        let Some(client) = self.context.node()? else {
            return Ok(());
        };
        match client
            .get_pipeline_versions(self.spec.name(), Some(position))
            .await
        {
            // A polled mirror has no versions by position, but its wait ends too.
            Err(error) if error.code() != Code::Unsupported => Err(error),
            _ => Ok(()),
        }
    }

    async fn run_if_stopped(&self) -> Result<()> {
        if self.is_stopped {
            // The status has the failures of single tables.
            tidegate_pipeline::run_unverified(&local_host(self.context).await?, &self.spec).await?;
        }
        Ok(())
    }
}

pub(super) async fn run(context: &Context, arguments: Verify) -> Result<()> {
    let name = &arguments.name;
    let pipeline = Pipeline {
        context,
        spec: PipelineSpec::from_yaml(&history::definition(context, name).await?)?,
        is_stopped: is_stopped(context, &status(context, name).await?)?,
    };
    let directory = Scratch::new()?;
    let verifier = Verifier {
        spec: &pipeline.spec,
        mirrored: &pipeline,
        memory: context.open_options().memory().queries.into(),
        directory: directory.path().to_owned(),
    };
    // The states of a stopped pipeline's tables are current only after it has run.
    pipeline.run_if_stopped().await?;
    let current = status(context, name).await?;
    let outcomes = verifier
        .verify(
            &current,
            arguments.table.as_deref(),
            arguments.source.as_deref(),
        )
        .await?;
    print(context, &outcomes)?;
    // A role that may only read can still verify.
    if let Err(error) = Box::pin(record_equal(context, &current, &outcomes)).await {
        context.say(&format!(
            "warning: failed to update the pipeline's status: {error}"
        ));
    }
    let with_status = |status| Vec::from_iter(outcomes.iter().filter(|own| own.status == status));
    let names =
        |outcomes: &[&Verified]| Vec::from_iter(outcomes.iter().copied().map(label)).join(", ");
    let (different, failed) = (with_status("different"), with_status("failed"));
    if !different.is_empty() && !arguments.repair {
        let message = format!(
            "these tables differ from the database: {}",
            names(&different)
        );
        return Err(Error::new(Code::TableDiffers, message).with_hint("--repair reads them again"));
    }
    if !different.is_empty() {
        repair(&pipeline, &different).await?;
    }
    let skipped = with_status("skipped");
    let is_named = arguments.table.is_some() || arguments.source.is_some();
    let (code, uncompared) = if is_named && skipped.len() == outcomes.len() {
        (Code::SourceNotReady, skipped)
    } else if failed.iter().all(|outcome| outcome.is_stale) {
        (Code::SourceNotReady, failed)
    } else {
        (Code::Unavailable, failed)
    };
    if uncompared.is_empty() {
        return Ok(());
    }
    let message = format!("failed to compare these tables: {}", names(&uncompared));
    Err(Error::new(code, message))
}

/// Clears the differences and failures that the pipeline's status reports for tables that are now equal.
async fn record_equal(
    context: &Context,
    before: &v1::Pipeline,
    outcomes: &[Verified],
) -> Result<()> {
    let name = &before.name;
    let tables = Verifier::refuted(outcomes, before, &status(context, name).await?);
    if tables.is_empty() {
        return Ok(());
    }
    let Some(client) = context.node()? else {
        return tidegate_pipeline::record_equal(&local_host(context).await?, name, &tables).await;
    };
    // A running mirror checks for itself. Each request restarts it, so one covers all tables if most need it.
    if 2 * tables.len() > before.tables.len() {
        return client.request_pipeline_verification(name, None).await;
    }
    for table in &tables {
        client
            .request_pipeline_verification(name, Some(table))
            .await?;
    }
    Ok(())
}

fn label(outcome: &Verified) -> String {
    match &outcome.source {
        Some(source) => format!("{} ({source})", outcome.table),
        None => outcome.table.clone(),
    }
}

async fn repair(pipeline: &Pipeline<'_>, outcomes: &[&Verified]) -> Result<()> {
    let Pipeline { context, spec, .. } = pipeline;
    for outcome in outcomes {
        outcome
            .check_repair(spec)
            .map_err(|e| e.context(format!("table {}", label(outcome))))?;
    }
    for outcome in outcomes {
        context.say(&format!("table {}: reading it again", label(outcome)));
        let request = v1::SeekPipelineRequest {
            name: spec.name().to_owned(),
            to: RECOPY.to_owned(),
            table: Some(outcome.table.clone()),
            topic: outcome.source.clone(),
            ..v1::SeekPipelineRequest::default()
        };
        seek::send(context, &request).await?;
    }
    if !pipeline.is_stopped {
        return Ok(());
    }
    tidegate_pipeline::run_unverified(&local_host(context).await?, spec)
        .await?
        .check()
}

fn is_stopped(context: &Context, pipeline: &v1::Pipeline) -> Result<bool> {
    let (name, state) = (&pipeline.name, pipeline.state.as_str());
    match state {
        "running" | "starting" | "degraded" => Ok(false),
        "stopped" if context.cluster().is_none() => Ok(true),
        _ => {
            let message = format!("pipeline {name}: it is {state}, so its tables cannot catch up");
            Err(Error::new(Code::Unavailable, message)
                .with_hint(format!("see `tidegate pipeline status {name}`")))
        }
    }
}

fn print(context: &Context, outcomes: &[Verified]) -> Result<()> {
    if matches!(context.format, OutputFormat::Json | OutputFormat::JsonLines) {
        return render::objects(context, outcomes, &["table"]);
    }
    let mut lines = Vec::new();
    for outcome in outcomes {
        let (table, counts) = (label(outcome), &outcome.comparison);
        lines.push(serde_json::json!({
            "table": table, "status": outcome.status, "equal": counts.equal, "missing": counts.missing,
            "extra": counts.extra, "different": counts.different, "reason": outcome.reason,
        }));
        if let Some(remedy) = &outcome.remedy {
            context.say(&format!("table {table}: remedy: {remedy}"));
        }
        if outcome.erased > 0 {
            context.say(&format!(
                "table {table}: erased keys that the source still has: {}",
                outcome.erased
            ));
        }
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
