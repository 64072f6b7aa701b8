//! `tidegate pipeline`

mod clean;
mod history;
mod hosting;
mod mirror;
mod output;
mod running;
mod seek;
mod test_alert;
mod validate;
mod verify;
mod versions;

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, Subcommand};
use serde_json::json;
use tidegate_change::{Code, Error, LastingWarning, Result};
use tidegate_client::v1;
use tidegate_pipeline::{Host, PipelineSpec};
use tidegate_server::StorageMeter;
use tidegate_server::extension::{Extensions, NodeHandle};

pub(crate) use mirror::{Mirror, mirror};
pub(crate) use running::apply_feed;

use self::hosting::{RunMode, file_for_node};
use super::warnings;
use crate::context::Context;
use crate::render;
use crate::text_file::read_text;

/// Subcommands of `pipeline`.
#[derive(Debug, Subcommand)]
pub(crate) enum Noun {
    /// Run a pipeline in the foreground until it is interrupted.
    Run {
        #[command(flatten)]
        file: File,
        #[command(flatten)]
        mode: RunMode,
    },
    /// Apply files to the pipeline's tables, skipping those that were applied before.
    Apply(Input),
    /// Check a pipeline file, and print what it would create, copy, rewrite or retire.
    ///
    /// The plan needs a source database, a connection to Kafka, or sources as arguments. The command does not check values.
    Validate(validate::Validate),
    /// List the tables in the source, with their keys and targets.
    ///
    /// It reads all records and writes nothing.
    Discover(Input),
    /// Store a pipeline in the cluster and start it.
    Create {
        #[command(flatten)]
        file: File,
        /// Replace a pipeline of the same name, keeping its progress.
        #[arg(long)]
        replace: bool,
    },
    /// List the pipelines.
    List,
    /// Show the state, the lag, the last error and the warnings of each table.
    Status {
        #[command(flatten)]
        name: Name,
        /// Show the lag in each Kafka partition instead.
        #[arg(long)]
        partitions: bool,
    },
    /// Print each table's version after the last complete batch, to read all tables as of one transaction.
    Versions(versions::Versions),
    /// List recent errors, pauses, seeks, schema changes and owners, oldest first.
    Events(Name),
    /// Print the stored pipeline file, without secrets.
    ///
    /// In embedded mode, it prints the file of the last run.
    Show(Name),
    /// Send a test message to the webhook under `notify`.
    ///
    /// If a node or a running pipeline serves the lake, that process reads the URL and sends the message.
    TestAlert(test_alert::TestAlert),
    /// Pause a pipeline of the cluster.
    Pause(Name),
    /// Resume a pipeline of the cluster, and retry its failed tables now.
    Resume(Name),
    /// Remove the warnings that belong to none of the pipeline's tables.
    Acknowledge {
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        codes: warnings::Codes,
    },
    /// Acknowledge the warnings of a pipeline and its tables, and drop its retired tables.
    ///
    /// A table is retired when all its source tables were dropped or renamed. Stale and excluded tables are kept, and
    /// the files of a table that no copy can rebuild are never deleted.
    Clean(clean::Clean),
    /// Move the positions of tables in a Kafka source, to accept a gap or to skip or repeat records.
    Seek(seek::Seek),
    /// Compare the tables with their source database, allowing for changes in flight.
    Verify(verify::Verify),
    /// Copy the tables of a source database again.
    ///
    /// In PostgreSQL, a copy of all tables uses a new replication slot.
    Recopy(mirror::Recopy),
    /// Remove a pipeline and its replication slot, keeping its tables.
    ///
    /// The tables keep their rows and positions.
    Drop {
        #[command(flatten)]
        name: Name,
        /// Drop a mirror although its database is unreachable. It stays listed with a warning until its slot is removed.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct File {
    /// Pipeline file, YAML or JSON; - reads stdin.
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    path: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Input {
    #[command(flatten)]
    file: File,
    /// Files, directories or URLs to read instead of the file's source.
    #[arg(value_name = "SOURCE")]
    sources: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Name {
    /// Pipeline name.
    name: String,
}

impl Noun {
    /// Whether the command's errors are about the pipeline file, not about data.
    pub(crate) fn is_definition(&self) -> bool {
        matches!(self, Self::Create { .. } | Self::Validate(_))
    }
}

impl File {
    /// Validates before returning, so that a secret written in the file never leaves this process.
    fn read(&self) -> Result<String> {
        let text = read_text(&self.path)?;
        PipelineSpec::from_yaml(&text).map_err(|e| e.context(self.path.display()))?;
        Ok(text)
    }
}

/// Adds pipelines to a node.
pub(crate) fn install(node: &NodeHandle, extensions: &mut Extensions) -> Result<()> {
    let memory_bytes = node.embedded().memory().plan().transforms;
    let host = Host::node(node)
        .with_transformer(tidegate_sql::transformer(memory_bytes, Some(node.clone()))?);
    tidegate_pipeline::install(node, host, extensions);
    Ok(())
}

fn with_sql(host: Host, memory_bytes: u64) -> Result<Host> {
    Ok(host.with_transformer(tidegate_sql::transformer(memory_bytes, None)?))
}

async fn local_host(context: &Context) -> Result<Host> {
    let host = Host::embedded(Arc::new(context.writer().await?));
    with_sql(host, context.open_options().memory().queries)
}

pub(crate) async fn run(context: &Context, noun: Noun) -> Result<()> {
    let status = match noun {
        Noun::Run { file, mode } => return running::run(context, &file.read()?, &[], mode).await,
        Noun::Apply(input) => {
            return running::run(context, &input.file.read()?, &input.sources, RunMode::ONCE).await;
        }
        Noun::Validate(input) => return validate::validate(context, &input).await,
        Noun::Discover(input) => return validate::discover(context, &input).await,
        Noun::Acknowledge { name, codes } => return acknowledge(context, &name.name, &codes).await,
        Noun::Clean(clean) => return Box::pin(clean::run(context, clean)).await,
        Noun::Seek(seek) => return Box::pin(seek::run(context, seek)).await,
        Noun::Recopy(recopy) => return Box::pin(mirror::recopy(context, recopy)).await,
        Noun::Verify(verify) => return Box::pin(verify::run(context, verify)).await,
        Noun::Versions(versions) => return Box::pin(versions::run(context, versions)).await,
        Noun::TestAlert(alert) => return Box::pin(test_alert::run(context, alert)).await,
        Noun::List => return output::list(context, list(context).await?).await,
        Noun::Drop { name, force } => return remove(context, &name.name, force).await,
        Noun::Create { file, replace } => {
            context
                .require_node("pipeline create")?
                .create_pipeline(&file_for_node(context, &file.read()?)?, replace)
                .await
        }
        Noun::Pause(Name { name }) => {
            context
                .require_node("pipeline pause")?
                .pause_pipeline(&name)
                .await
        }
        Noun::Resume(Name { name }) => {
            context
                .require_node("pipeline resume")?
                .resume_pipeline(&name)
                .await
        }
        Noun::Status { name, partitions } if partitions => {
            return output::partitions(context, status(context, &name.name).await?);
        }
        Noun::Status { name, .. } => Box::pin(measured_status(context, &name.name)).await,
        Noun::Events(Name { name }) => return history::events(context, &name).await,
        Noun::Show(Name { name }) => return history::show(context, &name).await,
    };
    output::status(context, status?).await
}

async fn list(context: &Context) -> Result<Vec<v1::Pipeline>> {
    match context.cluster() {
        Some(client) => client.list_pipelines().await,
        None => tidegate_pipeline::local_pipelines(&context.local, context.clock.now_ms()),
    }
}

async fn status(context: &Context, name: &str) -> Result<v1::Pipeline> {
    if let Some(client) = context.cluster() {
        return client.get_pipeline(name).await;
    }
    let found = list(context)
        .await?
        .into_iter()
        .find(|pipeline| pipeline.name == name);
    let mut pipeline = found
        .ok_or_else(|| Error::new(Code::NotFound, format!("pipeline {name}: does not exist")))?;
    let reader = context.reader()?;
    for table in &mut pipeline.tables {
        let snapshot = reader.snapshot(&table.table, None).await;
        let problems = reader
            .problems(&table.table, snapshot.map(Into::into))
            .await;
        tidegate_pipeline::add_table_warnings(name, table, problems);
    }
    tidegate_pipeline::derived::add_local_views(
        &context.local,
        reader,
        tidegate_sql::has_outdated_plan,
        &mut pipeline,
        context.clock.now_ms(),
    )
    .await;
    Ok(pipeline)
}

/// The status with the space in the lake, and the WAL that a stopped or failed mirror retains. A node measures those itself.
async fn measured_status(context: &Context, name: &str) -> Result<v1::Pipeline> {
    let mut pipeline = status(context, name).await?;
    if context.cluster().is_some() {
        return Ok(pipeline);
    }
    if let Err(error) =
        tidegate_pipeline::measure_local_retention(&context.local, &mut pipeline).await
    {
        context.say(&format!("the retained WAL is unknown: {error}"));
    }
    let meter = StorageMeter::new(context.reader()?, &context.local, context.clock.now_ms());
    tidegate_pipeline::add_storage(&meter, &mut pipeline).await;
    Ok(pipeline)
}

async fn acknowledge(context: &Context, name: &str, codes: &warnings::Codes) -> Result<()> {
    warnings::acknowledged(
        context,
        &remove_warnings(context, name, &codes.codes).await?,
    )
}

async fn remove_warnings(
    context: &Context,
    name: &str,
    codes: &[String],
) -> Result<Vec<LastingWarning>> {
    match context.node()? {
        Some(client) => client.acknowledge_pipeline_warnings(name, codes).await,
        None => tidegate_pipeline::acknowledge(&local_host(context).await?, name, codes).await,
    }
}

async fn remove(context: &Context, name: &str, force: bool) -> Result<()> {
    match context.node()? {
        Some(client) => client.drop_pipeline(name, force).await?,
        None => tidegate_pipeline::remove(&local_host(context).await?, name, force).await?,
    }
    render::object(context, &json!({"name": name, "state": "dropped"}))
}
