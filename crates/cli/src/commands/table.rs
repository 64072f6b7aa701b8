//! `tidegate table …`

use std::io::{BufRead, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{ArgAction, Args, Subcommand};
use serde::Serialize;
use serde_json::Value;
use tidegate_change::text::time::write_timestamp;
use tidegate_change::{BatchId, Code, Error, Result, TableSpec, TableVersion};
use tidegate_client::v1;
use tidegate_client::v1::column_change::Change;
use tidegate_client::v1::submit_job_request::Work;
use tidegate_server::{HistoryLine, with_column_change};

use super::privacy::hide;
use super::{connect, sources, warnings};
use crate::commands::seed;
use crate::context::Context;
use crate::edition;
use crate::render;
use crate::text_file::read_text;

/// What can be done with tables.
#[derive(Debug, Subcommand)]
pub(crate) enum Noun {
    /// Create a table from a spec.
    Create(CreateArguments),
    /// Start a keyed table from the rows or row versions of a Delta table or a query.
    Seed(seed::SeedArguments),
    /// List the tables.
    List,
    /// Show a table's version, watermark, size, warnings and spec.
    Describe(NameArguments),
    /// Replace a table's spec, or change one column.
    Alter(AlterArguments),
    /// Mask or exclude columns, remove their values from every file, and delete all earlier versions.
    Hide(hide::Arguments),
    /// Continue after the source's log restarted: its new events rank above all earlier ones.
    NewEpoch(NameArguments),
    /// Drop a table and its files.
    Drop(DropArguments),
    /// Allow writes to a quarantined table after fixing the cause.
    Release(NameArguments),
    /// Remove a table's warnings after dealing with their cause, or accept the cause of its stop.
    Acknowledge {
        /// Table name.
        table: String,
        #[command(flatten)]
        codes: warnings::Codes,
        /// Accept every later occurrence of these codes too, so that they never stop this table again.
        #[arg(long, requires = "codes")]
        always: bool,
    },
    /// List the sources of a table's numbered batches, such as Spark queries and pipelines.
    Sources(NameArguments),
    /// Forget sources that will never write again. A batch that one of them repeats may apply twice.
    ForgetSources {
        /// Table name.
        table: String,
        /// Source names, as `table sources` prints them.
        #[arg(required = true, value_name = "SOURCE")]
        names: Vec<String>,
    },
    /// Show the versions of a table, latest first.
    History(HistoryArguments),
    /// Register an existing table, recovering its state from its files.
    Adopt(AdoptArguments),
    /// Print the statements that open a table in another engine.
    Connect(connect::Arguments),
}

/// Arguments of `create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArguments {
    /// The spec, YAML or JSON; - is standard input.
    #[arg(short, long, value_name = "SPEC")]
    file: PathBuf,
}

/// Arguments of commands that take a table.
#[derive(Debug, Args)]
pub(crate) struct NameArguments {
    /// Table name.
    table: String,
}

/// Arguments of `alter`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true))]
pub(crate) struct AlterArguments {
    /// Table name.
    table: String,
    /// The new spec, YAML or JSON; - is standard input.
    #[arg(short, long, value_name = "SPEC", group = "change")]
    file: Option<PathBuf>,
    /// Rename a column. If the table has both, their values are merged.
    #[arg(long, num_args = 2, value_names = ["OLD", "NEW"], group = "change", action = ArgAction::Set)]
    #[arg(allow_hyphen_values = true)]
    rename_column: Vec<String>,
    /// Drop a column and its values.
    #[arg(long, value_name = "NAME", group = "change")]
    #[arg(allow_hyphen_values = true)]
    drop_column: Option<String>,
    /// Add a column, also one that was dropped.
    #[arg(long, num_args = 2, value_names = ["NAME", "TYPE"], group = "change", action = ArgAction::Set)]
    #[arg(allow_hyphen_values = true)]
    add_column: Vec<String>,
    /// Give a column a default, which also fills the rows in which no event has set it.
    #[arg(long, num_args = 2, value_names = ["NAME", "VALUE"], group = "change", action = ArgAction::Set)]
    #[arg(allow_hyphen_values = true)]
    set_default: Vec<String>,
    /// Store a column in clear text although it may hold the values of a hidden column.
    #[arg(long, value_name = "NAME", group = "change")]
    #[arg(allow_hyphen_values = true)]
    allow_column: Option<String>,
    #[command(flatten)]
    detach: super::job::Detach,
}

/// Arguments of `drop`.
#[derive(Debug, Args)]
pub(crate) struct DropArguments {
    /// Table name.
    table: String,
    /// Keep the files, so that the table can be adopted again.
    #[arg(long)]
    keep_files: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

/// Arguments of `history`.
#[derive(Debug, Args)]
pub(crate) struct HistoryArguments {
    /// Table name.
    table: String,
    /// Maximum number of versions.
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

/// Arguments of `adopt`.
#[derive(Debug, Args)]
pub(crate) struct AdoptArguments {
    /// The table's directory, or its path within the lake.
    location: String,
    /// Register the table under this name instead of the one in its spec.
    #[arg(long)]
    name: Option<String>,
}

/// What a change of a table answers.
#[derive(Debug, Serialize)]
struct Standing {
    table: String,
    version: TableVersion,
}

/// A version in a history.
#[derive(Debug, Serialize)]
struct VersionLine {
    version: TableVersion,
    timestamp: String,
    operation: String,
    batch_id: Option<BatchId>,
    watermark: Value,
    inserted: Option<u64>,
    updated: Option<u64>,
    deleted: Option<u64>,
    files_added: Option<u64>,
    files_removed: Option<u64>,
    bytes_written: Option<u64>,
    #[serde(flatten)]
    refresh: Option<RefreshLine>,
}

/// How a version of a materialized view was computed.
#[derive(Debug, Serialize)]
struct RefreshLine {
    refresh_seconds: f64,
    refresh_method: &'static str,
    recompute_reason: Option<String>,
}

impl VersionLine {
    fn of(line: HistoryLine) -> Self {
        Self {
            version: line.version,
            timestamp: timestamp(line.timestamp_ms),
            operation: line.operation,
            batch_id: line.batch_id,
            watermark: line.watermark,
            inserted: line.inserted,
            updated: line.updated,
            deleted: line.deleted,
            files_added: line.files_added,
            files_removed: line.files_removed,
            bytes_written: line.bytes_written,
            refresh: line.refresh.map(|refresh| RefreshLine {
                refresh_seconds: refresh.duration_ms as f64 / 1e3,
                refresh_method: refresh.method(),
                recompute_reason: refresh.recompute_reason,
            }),
        }
    }
}

pub(super) fn timestamp(ms: i64) -> String {
    let mut text = Vec::new();
    write_timestamp(ms.saturating_mul(1000), true, &mut text);
    String::from_utf8_lossy(&text).into_owned()
}

/// Columns of `history`, also of an empty one.
const HISTORY_COLUMNS: [&str; 11] = [
    "version",
    "timestamp",
    "operation",
    "batch_id",
    "watermark",
    "inserted",
    "updated",
    "deleted",
    "files_added",
    "files_removed",
    "bytes_written",
];

async fn new_epoch(context: &Context, table: &str) -> Result<TableVersion> {
    let backend = context.writing_backend()?;
    let spec = backend.describe_table(table).await?.spec.spec;
    let epoch = spec.source.epoch.unwrap_or(0).saturating_add(1);
    let Some(client) = context.node()? else {
        return context.writer().await?.raise_epoch(table, epoch).await;
    };
    client.raise_table_epoch(table, epoch).await
}

/// The change to one column that the flags ask for.
fn column_change(arguments: &AlterArguments) -> v1::ColumnChange {
    let (name, change) = match (
        &arguments.rename_column[..],
        &arguments.add_column[..],
        &arguments.set_default[..],
    ) {
        ([name, to], ..) => (name.clone(), Change::RenameTo(to.clone())),
        (_, [name, type_name], _) => (name.clone(), Change::AddType(type_name.clone())),
        (.., [name, text]) => (name.clone(), Change::SetDefault(text.clone())),
        _ => (
            arguments.drop_column.clone().unwrap_or_default(),
            Change::Drop(true),
        ),
    };
    v1::ColumnChange {
        name,
        change: Some(change),
    }
}

/// Returns the new version; none if it only started a job.
async fn alter(context: &Context, arguments: &AlterArguments) -> Result<Option<TableVersion>> {
    let (backend, table) = (context.writing_backend()?, &arguments.table);
    let (given, column) = (
        arguments.file.as_deref().map(read_spec_text).transpose()?,
        column_change(arguments),
    );
    let work = match (&given, &arguments.allow_column) {
        (Some((_, text)), _) => Work::Alter(v1::AlterJob {
            spec: text.clone(),
            column: None,
        }),
        (None, Some(name)) => Work::AllowColumn(name.clone()),
        (None, None) => Work::Alter(v1::AlterJob {
            spec: String::new(),
            column: Some(column.clone()),
        }),
    };
    if arguments.detach.no_wait {
        return arguments
            .detach
            .start(context, table, work)
            .await
            .map(|()| None);
    } else if let Some((spec, text)) = given {
        let goes_back = spec.iceberg
            && !spec.is_iceberg_v3()
            && Box::pin(warnings::may_be_iceberg_v3(context, table)).await;
        let version = backend.alter_table(table, spec, &text).await?;
        if goes_back {
            Box::pin(warnings::report_replaced_iceberg(context, table)).await;
        }
        return Ok(Some(version));
    }
    // A spec that is derived here would undo an alter that is still queued.
    if let Some(client) = context.node()? {
        let job = client.submit_job(table, work, None).await?;
        return match client.wait_for_job_or_outage(&job.job_id).await?.result {
            Some(v1::job::Result::Alter(done)) => {
                Ok(Some(TableVersion(done.version.cast_unsigned())))
            }
            _ => Err(Error::internal("a job has no result")),
        };
    }
    let stored = backend.describe_table(table).await?.spec;
    let spec = match &arguments.allow_column {
        Some(name) => {
            let mut spec = stored.spec;
            tidegate_engine::Guard::allow(&mut spec, name);
            spec
        }
        None => with_column_change(&stored, &column)?,
    };
    let text = spec.to_json()?;
    backend.alter_table(table, spec, &text).await.map(Some)
}

pub(crate) async fn run(context: &Context, noun: Noun) -> Result<()> {
    let backend = match noun {
        Noun::List
        | Noun::Seed(_)
        | Noun::Describe(_)
        | Noun::History(_)
        | Noun::Connect(_)
        | Noun::Sources(_) => context.backend(),
        _ => context.writing_backend()?,
    };
    let (table, version) = match noun {
        Noun::Create(arguments) => {
            let (spec, text) = read_spec_text(&arguments.file)?;
            (spec.name.clone(), backend.create_table(spec, &text).await?)
        }
        Noun::Alter(arguments) => match alter(context, &arguments).await? {
            Some(version) => (arguments.table, version),
            None => return Ok(()),
        },
        Noun::Hide(arguments) => return Box::pin(hide::run(context, arguments)).await,
        Noun::NewEpoch(NameArguments { table }) => {
            let version = new_epoch(context, &table).await?;
            (table, version)
        }
        Noun::Release(NameArguments { table }) => {
            let version = backend.release_table(&table).await?;
            (table, version)
        }
        Noun::Adopt(AdoptArguments { location, name }) => {
            backend.adopt_table(&location, name.as_deref()).await?
        }
        Noun::Drop(arguments) => {
            Box::pin(drop_table(context, &arguments)).await?;
            context.say(&format!("dropped {}", arguments.table));
            return Ok(());
        }
        Noun::Acknowledge {
            table,
            codes,
            always,
        } => {
            let request = v1::AcknowledgeTableWarningsRequest {
                table,
                codes: codes.codes,
                always,
            };
            return warnings::accepted(context, &request, backend.acknowledge(&request).await?);
        }
        Noun::Sources(NameArguments { table }) => {
            return sources::print(context, backend.sources(&table).await?);
        }
        Noun::ForgetSources { table, names } => {
            let forgotten = backend.forget_sources(&table, &names).await?;
            return sources::print_forgotten(context, &names, &forgotten);
        }
        Noun::Seed(arguments) => return seed::run(context, &arguments).await,
        Noun::Connect(arguments) => return connect::run(context, &arguments).await,
        Noun::List => {
            let tables = backend.list_tables().await?;
            return render::objects(context, &tables, &["name", "location", "version"]);
        }
        Noun::Describe(NameArguments { table }) => {
            let mut described = backend.describe_table(&table).await?;
            // Only this command shows them, and a node has added them already.
            if context.cluster().is_none() {
                let stops = edition::local_stops(&context.local, &table, &described.id)?;
                described.add_pipeline_stops(stops);
            }
            return render::description(context, &described);
        }
        Noun::History(HistoryArguments { table, limit }) => {
            let lines = backend.history(&table, limit).await?;
            let lines: Vec<VersionLine> = lines.into_iter().map(VersionLine::of).collect();
            return render::objects(context, &lines, &HISTORY_COLUMNS);
        }
    };
    render::object(context, &Standing { table, version })
}

async fn drop_table(context: &Context, arguments: &DropArguments) -> Result<()> {
    let table = &arguments.table;
    let Some(client) = context.node()? else {
        let tables = Arc::new(context.writer().await?);
        let warning = edition::dependents_warning(&tables, table).await?;
        confirm_drop(context, arguments, warning)?;
        return tables.drop_table(table, arguments.keep_files).await;
    };
    let warning = match client.get_table_dependents(table).await {
        // A node without pipelines lacks the call, and the drop reports a missing role itself.
        Err(error) if matches!(error.code(), Code::Unsupported | Code::PermissionDenied) => None,
        dependents => dependents?.warning,
    };
    confirm_drop(context, arguments, warning)?;
    client.drop_table(table, arguments.keep_files).await
}

/// Asks before files are lost; where nobody can be asked, `--yes` must say it.
fn confirm_drop(
    context: &Context,
    arguments: &DropArguments,
    warning: Option<String>,
) -> Result<()> {
    if let Some(warning) = warning {
        context.say(&format!("warning: {warning}"));
    }
    if arguments.yes || arguments.keep_files {
        return Ok(());
    }
    let table = &arguments.table;
    confirm_deletion(
        &format!("table {table}: deleting its files"),
        &format!("Drop table {table} and delete its files?"),
    )
}

/// Asks `question` on the terminal. `action` describes the deletion in the error for a missing terminal.
pub(crate) fn confirm_deletion(action: &str, question: &str) -> Result<()> {
    if !std::io::stdin().is_terminal() {
        let message = format!("{action} requires confirmation, but stdin is not a terminal");
        return Err(Error::new(Code::InvalidArgument, message).with_hint("pass --yes to confirm"));
    }
    if !confirmed(&format!("{question} [y/N] "))? {
        return Err(Error::new(Code::InvalidArgument, "drop was not confirmed"));
    }
    Ok(())
}

pub(crate) fn confirmed(question: &str) -> Result<bool> {
    let failed = |e| Error::io("terminal", e);
    let mut stderr = std::io::stderr().lock();
    stderr
        .write_all(question.as_bytes())
        .and_then(|()| stderr.flush())
        .map_err(failed)?;
    let mut answer = String::new();
    std::io::stdin()
        .lock()
        .read_line(&mut answer)
        .map_err(failed)?;
    Ok(matches!(
        answer.trim().to_ascii_lowercase().as_str(),
        "y" | "yes"
    ))
}

/// Reads a spec and gives back its text too.
fn read_spec_text(file: &Path) -> Result<(TableSpec, String)> {
    let text = read_text(file).map_err(|error| {
        let message = format!("failed to read spec {}", file.display());
        Error::new(Code::InvalidArgument, message).with_source(error)
    })?;
    let spec = TableSpec::from_yaml(&text)
        .map_err(|error| error.context(format!("spec {}", file.display())))?;
    Ok((spec, text))
}
