//! `tidegate schema`, and `tidegate reference`, from which the manual's reference pages are generated.

use clap::{Arg, Args, Command, CommandFactory, ValueEnum};
use serde_json::{Value, json};
use tidegate_change::pipeline::HaltCause;
use tidegate_change::{BatchResult, Code, Result, TableSpec, WarningCode, json_schema};
use tidegate_server::config::Config;

use crate::arguments::Cli;
use crate::context::Context;
use crate::edition;
use crate::{failure, render};

/// Arguments of `schema`.
#[derive(Debug, Args)]
pub(crate) struct SchemaArguments {
    /// The kind of file.
    kind: FileKind,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FileKind {
    /// A table spec.
    Spec,
    /// A pipeline file.
    Pipeline,
}

pub(crate) fn schema(context: &Context, arguments: &SchemaArguments) -> Result<()> {
    let schema = match arguments.kind {
        FileKind::Spec => json_schema::of::<TableSpec>(),
        FileKind::Pipeline => edition::pipeline_schema()?,
    };
    render::text(context, &format!("{schema:#}\n"))
}

pub(crate) fn run(context: &Context) -> Result<()> {
    let errors = Code::ALL.iter().map(|code| {
        json!({
            "name": code.as_str(),
            "description": code.description(),
            "exit_codes": failure::exit_codes(*code),
        })
    });
    let warnings = WarningCode::ALL.iter();
    let warnings = warnings.map(|code| {
        json!({
            "name": code.as_str(),
            "description": code.description(),
            "stops_table": code.stops_table(),
            "stays_accepted": code.stays_accepted(),
        })
    });
    let mut root = Cli::command();
    root.build();
    let reference = json!({
        "command": command(&mut root),
        "batch_result": json_schema::of::<BatchResult>(),
        "settings": json_schema::of::<Config>(),
        "exit_codes": failure::EXIT_CODES,
        "errors": Value::from_iter(errors),
        "warnings": Value::from_iter(warnings),
        "halts": json_schema::of::<HaltCause>(),
    });
    render::text(context, &format!("{reference:#}\n"))
}

fn command(own: &mut Command) -> Value {
    let usage = own.render_usage().to_string();
    let children = own
        .get_subcommands_mut()
        .filter(|child| !child.is_hide_set());
    let children = Value::from_iter(children.map(command));
    let arguments = own
        .get_arguments()
        .filter(|argument| !argument.is_hide_set());
    json!({
        "name": own.get_name(),
        "usage": usage,
        "description": own.get_long_about().or_else(|| own.get_about()).map(ToString::to_string),
        "arguments": Value::from_iter(arguments.map(|each| argument(own, each))),
        "commands": children,
    })
}

fn argument(command: &Command, own: &Arg) -> Value {
    let values = own.get_possible_values();
    let defaults = own.get_default_values().iter();
    let defaults = defaults.filter(|_| own.get_action().takes_values());
    let conflicts = command.get_arg_conflicts_with(own);
    json!({
        "syntax": own.to_string(),
        "short": own.get_short(),
        "aliases": own.get_all_aliases(),
        "description": own.get_long_help().or_else(|| own.get_help()).map(ToString::to_string),
        "global": own.is_global_set(),
        "variable": own.get_env().map(|name| name.to_string_lossy()),
        "values": Value::from_iter(values.iter().map(|value| value.get_name())),
        "defaults": Value::from_iter(defaults.map(|value| value.to_string_lossy())),
        "conflicts": Value::from_iter(conflicts.into_iter().filter_map(Arg::get_long)),
    })
}
