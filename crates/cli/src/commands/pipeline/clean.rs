//! `tidegate pipeline clean`

use std::io::Write;

use clap::Args;
use serde::Serialize;
use tidegate_change::{Error, LastingWarning, Result};
use tidegate_client::{convert_warnings, v1};
use tidegate_pipeline::{Failure, Host};
use tidegate_query::output::OutputFormat;

use super::local_host;
use crate::commands::table::confirm_deletion;
use crate::context::Context;
use crate::render;

#[derive(Debug, Args)]
pub(crate) struct Clean {
    /// Pipeline name.
    name: String,
    /// List the warnings and the retired tables without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Keep the files of the retired tables, so that they can be adopted again.
    #[arg(long)]
    keep_files: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

#[derive(Serialize)]
struct ActionLine {
    /// None for a warning of the pipeline itself.
    table: Option<String>,
    action: &'static str,
    code: Option<String>,
    message: String,
}

pub(super) async fn run(context: &Context, arguments: Clean) -> Result<()> {
    let mut host = None;
    let mut request = v1::CleanPipelineRequest {
        name: arguments.name,
        dry_run: arguments.dry_run,
        keep_files: arguments.keep_files,
        confirmed: None,
    };
    if !(arguments.yes || arguments.keep_files || arguments.dry_run) {
        let preview = v1::CleanPipelineRequest {
            dry_run: true,
            ..request.clone()
        };
        let planned = send(context, &mut host, &preview).await?;
        for warning in planned
            .tables
            .iter()
            .filter_map(|table| table.dependents_warning.as_ref())
        {
            context.say(&format!("warning: {warning}"));
        }
        request.confirmed = Some(confirm(&request.name, planned.tables)?);
    }
    let response = send(context, &mut host, &request).await?;
    let failure = response.tables.iter().find_map(|table| table.error.clone());
    print(context, &lines(response))?;
    if request.dry_run {
        context.say("dry run: nothing was changed");
    }
    failure.map_or(Ok(()), |error| Err((&Failure::from(error)).into()))
}

/// `host` keeps a local data directory open from the preview to the change.
async fn send(
    context: &Context,
    host: &mut Option<Host>,
    request: &v1::CleanPipelineRequest,
) -> Result<v1::CleanPipelineResponse> {
    let host = match host {
        Some(host) => host,
        None => match context.node()? {
            Some(client) => return client.clean_pipeline(request).await,
            None => host.insert(local_host(context).await?),
        },
    };
    Box::pin(tidegate_pipeline::clean(host, request)).await
}

fn confirm(pipeline: &str, planned: Vec<v1::CleanedTable>) -> Result<v1::ConfirmedTables> {
    let dropped = planned.into_iter().filter(|table| table.dropped);
    let (names, table_ids): (Vec<_>, Vec<_>) =
        dropped.map(|table| (table.table, table.table_id)).unzip();
    if !names.is_empty() {
        let names = names.join(", ");
        confirm_deletion(
            &format!("pipeline {pipeline}: deleting the files of {names}"),
            &format!("Drop the retired tables {names} and delete their files?"),
        )?;
    }
    Ok(v1::ConfirmedTables { table_ids })
}

fn lines(response: v1::CleanPipelineResponse) -> Vec<ActionLine> {
    let mut lines = acknowledgements(None, response.warnings);
    for cleaned in response.tables {
        let line = |action, code, message| ActionLine {
            table: Some(cleaned.table.clone()),
            action,
            code,
            message,
        };
        lines.extend(acknowledgements(Some(&cleaned.table), cleaned.warnings));
        if cleaned.dropped {
            let mut message = "its source was dropped or renamed".to_owned();
            if let Some(warning) = &cleaned.dependents_warning {
                message.extend(["; warning: ", warning]);
            }
            lines.push(line("drop", None, message));
        }
        lines.extend(cleaned.kept_reason.map(|reason| line("keep", None, reason)));
        lines.extend(
            cleaned
                .error
                .map(|error| line("fail", Some(error.code), error.message)),
        );
    }
    lines
}

fn acknowledgements(table: Option<&str>, warnings: Vec<v1::LastingWarning>) -> Vec<ActionLine> {
    let line = |lasting: LastingWarning| ActionLine {
        table: table.map(str::to_owned),
        action: "acknowledge",
        code: Some(lasting.warning.code),
        message: lasting.warning.message,
    };
    convert_warnings(warnings).into_iter().map(line).collect()
}

fn print(context: &Context, lines: &[ActionLine]) -> Result<()> {
    if context.format != OutputFormat::Table {
        return render::objects(context, lines, &["table", "action", "code", "message"]);
    }
    if lines.is_empty() {
        context.say("no warnings and no retired tables");
    }
    // In a table, one long warning would widen every line.
    let mut output = context.output();
    for line in lines {
        let subject = line.table.as_deref().unwrap_or("the pipeline");
        let code = line
            .code
            .as_ref()
            .map(|code| format!("{code} of "))
            .unwrap_or_default();
        writeln!(output, "{} {code}{subject}: {}", line.action, line.message)
            .map_err(|e| Error::io("output", e))?;
    }
    output.flush().map_err(|e| Error::io("output", e))
}
