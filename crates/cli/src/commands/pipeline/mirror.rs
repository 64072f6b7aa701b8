//! `tidegate mirror` and `tidegate pipeline recopy`

use std::io::{IsTerminal, Write};

use clap::Args;
use serde_json::{Value, json};
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_client::v1;
use tidegate_pipeline::{MirrorFile, MirrorOptions, PipelineSpec, RECOPY, local_definition};

use super::hosting::RunMode;
use super::{output, running, seek};
use crate::commands::table::confirmed;
use crate::context::Context;
use crate::render;

/// Arguments of `mirror`.
#[derive(Args)]
pub(crate) struct Mirror {
    /// postgres://USER:PASSWORD@HOST:PORT/DATABASE or mysql://…, or env:NAME or file:PATH for a URL stored there.
    url: String,
    /// A PostgreSQL publication that an administrator made [default: tidegate, if it exists].
    #[arg(long, value_name = "NAME")]
    publication: Option<String>,
    /// Tables to mirror, as schema.table patterns. A name without a schema is in public, or in the
    /// URL's MySQL database. Later runs keep the selection [default: *].
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    tables: Option<Vec<String>>,
    /// Tables to leave out, as patterns like those of --tables. Later runs keep them; --exclude '' removes them.
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    exclude: Option<Vec<String>>,
    /// Type of numeric columns without a precision or with over 38 digits: string, or a decimal such as 'decimal(38,10)',
    /// which rounds. By default each gets a decimal that holds its values exactly. Later runs keep this setting.
    #[arg(long, value_name = "TYPE")]
    numeric: Option<String>,
    /// What happens to a value that Delta cannot represent, such as NaN in a decimal. Later runs keep this setting
    /// [default: fail].
    #[arg(long, value_name = "POLICY", value_parser = ["fail", "null", "quarantine"])]
    on_unrepresentable: Option<String>,
    /// Repair is the default. This flag only turns it on again if the pipeline has it off.
    #[arg(long)]
    repair: bool,
    /// Start a new mirror although PostgreSQL has no limit on the WAL that it retains for a stopped one.
    #[arg(long)]
    unlimited_wal: bool,
    /// Let a new mirror replace the rows of tables that came from another database.
    #[arg(long)]
    replace_tables: bool,
    /// Also write Iceberg metadata for the tables.
    #[arg(long)]
    iceberg: bool,
    /// The Iceberg format version: 2, or 3, which is faster to read but not supported by Athena. Implies --iceberg. Later
    /// runs keep this setting.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..=3))]
    iceberg_version: Option<u8>,
    /// Name of the pipeline, and namespace of its tables. Defaults to the database's name.
    #[arg(long)]
    name: Option<String>,
    /// Register the tables in a catalog: unity:CATALOG, iceberg:WAREHOUSE or glue:DATABASE.
    #[arg(long, value_name = "KIND:NAME")]
    catalog: Vec<String>,
    /// Directory of the lake for the entries of Iceberg catalogs, so that they cannot delete the Delta log. The
    /// default is _iceberg. Later runs keep this setting.
    #[arg(long, value_name = "DIRECTORY")]
    iceberg_location: Option<String>,
    /// Wait up to this long between expensive commits, such as 5m, which saves storage on large tables. Later runs keep
    /// this setting.
    #[arg(long, value_name = "DURATION")]
    max_interval: Option<String>,
    #[command(flatten)]
    pub(crate) mode: RunMode,
    /// Print the pipeline file instead of running it, with the settings to consider for production as comments.
    #[arg(long, conflicts_with_all = ["once", "http"])]
    print: bool,
}

impl std::fmt::Debug for Mirror {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mirror").finish_non_exhaustive()
    }
}

#[derive(Debug, Args)]
pub(crate) struct Recopy {
    /// Pipeline name.
    name: String,
    /// Copy only this table. Without it and --source, the log is read from its end, with a new replication slot.
    #[arg(long)]
    table: Option<String>,
    /// Copy only this source table, such as one tenant of a merged table.
    #[arg(long, value_name = "SCHEMA.TABLE")]
    source: Option<String>,
    /// Do not ask on a terminal if the mirror's URL names another database than before.
    #[arg(short, long)]
    yes: bool,
}

pub(crate) async fn mirror(context: &Context, arguments: Mirror) -> Result<()> {
    let all_tables = ["*".to_owned()];
    let file = MirrorFile::new(
        &arguments.url,
        arguments.name.as_deref(),
        arguments.publication.as_deref(),
        arguments.tables.as_deref().unwrap_or(&all_tables),
    )?
    .registered_in(&arguments.catalog)?
    .with_options(&MirrorOptions {
        exclude: arguments.exclude.clone(),
        numeric: arguments.numeric.clone(),
        on_unrepresentable: arguments.on_unrepresentable.clone(),
        repair: arguments.repair,
        unlimited_wal: arguments.unlimited_wal,
        replace_tables: arguments.replace_tables,
        iceberg: arguments.iceberg,
        iceberg_version: arguments.iceberg_version,
        iceberg_location: arguments.iceberg_location.clone(),
        max_interval: arguments.max_interval.clone(),
    })?;
    if arguments.mode.http.is_some() {
        context.require_local("--http")?;
    }
    if context.cluster().is_some() && file.has_password() && !arguments.print {
        let message = "a password in the URL cannot be sent to a cluster";
        return Err(Error::new(Code::InvalidArgument, message)
            .with_hint("put the URL in a variable here and on every node, and pass env:NAME"));
    }
    let file = Box::pin(with_earlier_settings(context, &arguments, file)).await?;
    if arguments.print {
        let mut output = context.output();
        let written = output.write_all(file.commented_text()?.as_bytes());
        return (written.and_then(|()| output.flush())).map_err(|e| Error::io("stdout", e));
    }
    match context.cluster() {
        Some(client) if !arguments.mode.once => {
            output::status(context, client.create_pipeline(&file.text, false).await?).await
        }
        _ => running::run_spec(context, &file.text, file.spec()?, &[], arguments.mode).await,
    }
}

/// Keeps the settings of the pipeline's last run that the flags do not replace.
async fn with_earlier_settings(
    context: &Context,
    arguments: &Mirror,
    file: MirrorFile,
) -> Result<MirrorFile> {
    let requested = file.spec()?;
    let name = requested.name();
    let earlier = match earlier_file(context, name).await {
        Ok(Some(earlier)) => earlier,
        Ok(None) => return Ok(file),
        // Printing needs no access to the cluster.
        Err(error) if arguments.print && context.cluster().is_some() => {
            context.say(&format!(
                "warning: this file lacks any earlier settings of pipeline {name}: {error}"
            ));
            return Ok(file);
        }
        Err(error) => return Err(error),
    };
    let (mut file, mut kept) = file.keeping(&earlier)?;
    // These two turn the mirror into a pipeline file, whereas a rerun without --catalog leaves the catalogs.
    let is_export = arguments.print || (context.cluster().is_some() && !arguments.mode.once);
    if is_export && arguments.catalog.is_empty() {
        file = file.with_catalogs_of(&earlier)?;
    }
    if file.changes_selection_of(&earlier)? {
        if arguments.tables.is_none() {
            file = file.with_selection_of(&earlier)?;
            kept.push("its selection of tables".to_owned());
        } else if !arguments.print
            && Box::pin(deselects_all(context, arguments, &requested, &file)).await?
        {
            let patterns = arguments.tables.as_deref().unwrap_or_default().join(",");
            let message = format!(
                "--tables {patterns} matches no table of the database, so pipeline {name} keeps the selection of its last run"
            );
            context.say(&Warning::new(WarningCode::UnmatchedRule, message).to_string());
            file = file.with_selection_of(&earlier)?;
        }
    }
    if !kept.is_empty() {
        context.say(&format!(
            "pipeline {name} keeps these settings of its last run: {}; to change them, edit the output of --print, and pass it to `tidegate pipeline run` or `create --replace`",
            kept.join(", ")
        ));
    }
    Ok(file)
}

fn if_found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.code() == Code::NotFound => Ok(None),
        other => other.map(Some),
    }
}

async fn earlier_file(context: &Context, name: &str) -> Result<Option<Value>> {
    let Some(client) = context.cluster() else {
        return if_found(local_definition(&context.local, name));
    };
    let Some(json) = if_found(client.get_pipeline_definition(name).await)? else {
        if if_found(client.get_pipeline(name).await)?.is_some() {
            context.say(&format!("warning: this node lacks the settings that pipeline {name} last ran with, so only the flags apply"));
        }
        return Ok(None);
    };
    serde_json::from_str(&json)
        .map_err(|e| Error::corrupt("invalid stored pipeline file").with_source(e))
}

/// Whether the mirror has tables, and the `requested` patterns match none of the database's.
async fn deselects_all(
    context: &Context,
    arguments: &Mirror,
    requested: &PipelineSpec,
    file: &MirrorFile,
) -> Result<bool> {
    let is_selected = |source: &String| !requested.matching_targets(source).is_empty();
    let pipelines = super::list(context).await?;
    if let Some(status) = pipelines
        .iter()
        .find(|status| status.name == requested.name())
    {
        // Usually a pattern matches a known table, and the database need not be reachable yet.
        let mut present = status
            .source_tables
            .iter()
            .filter(|table| table.state != "retired");
        if status.tables.is_empty() || present.any(|table| is_selected(&table.source)) {
            return Ok(false);
        }
    }
    match source_names(context, file).await {
        Ok(sources) => Ok(!sources.iter().any(is_selected)),
        // A single run would fail in the same way, but only after saving the unchecked selection.
        Err(error)
            if arguments.mode.once
                && (context.cluster().is_none() || error.code() == Code::Unavailable) =>
        {
            Err(error)
        }
        Err(error) => {
            context.say(&format!(
                "warning: --tables matches none of the mirror's tables, and replaces them although the database's tables could not be listed: {error}"
            ));
            Ok(false)
        }
    }
}

async fn source_names(context: &Context, file: &MirrorFile) -> Result<Vec<String>> {
    let Some(client) = context.cluster() else {
        return file.source_names().await;
    };
    let routes = client.plan_pipeline(&file.text, &[]).await?.routes;
    Ok(routes.into_iter().map(|route| route.source).collect())
}

pub(super) async fn recopy(context: &Context, arguments: Recopy) -> Result<()> {
    let request = v1::SeekPipelineRequest {
        name: arguments.name,
        to: RECOPY.to_owned(),
        table: arguments.table,
        topic: arguments.source,
        ..v1::SeekPipelineRequest::default()
    };
    if !arguments.yes && std::io::stdin().is_terminal() && std::io::stderr().is_terminal() {
        let preview = v1::SeekPipelineRequest {
            dry_run: true,
            ..request.clone()
        };
        let planned = seek::send(context, &preview).await?;
        if let Some(warning) = planned.iter().find_map(|moved| moved.warning.as_ref()) {
            let question = format!(
                "warning: {warning}\nReplace the rows of all tables with that database's? [y/N] "
            );
            if !confirmed(&crate::terminal::escaped(&question))? {
                return Err(Error::new(
                    Code::InvalidArgument,
                    "the new copy was not confirmed",
                ));
            }
        }
    }
    let moves = seek::send(context, &request).await?;
    if let Some(warning) = moves.iter().find_map(|moved| moved.warning.as_ref()) {
        context.say(&format!("warning: {warning}; unless you correct the URL first, that database's rows replace those of all tables"));
    }
    let lines: Vec<_> = moves
        .into_iter()
        .map(|own| json!({"table": own.table, "source": own.topic}))
        .collect();
    render::objects(context, &lines, &["table", "source"])?;
    context.say("these tables are copied again when the pipeline runs");
    Ok(())
}
