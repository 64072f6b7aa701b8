//! `tidegate sql`

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use clap::Args;
use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;
use tidegate_change::clock::SystemRandom;
use tidegate_change::quoting::shell_word;
use tidegate_change::{Code, Error, Random, Result};
use tidegate_client::{Client, SqlOutput, SqlTicket, write_job_id};
use tidegate_query::Rows;
use tidegate_query::output::OutputFormat;
use tidegate_sql::{
    Engine, Outcome, ParsedScript, ScriptFile, configure, in_directory, is_complete,
    query_warnings, split,
};

use crate::arguments::Role;
use crate::context::{Context, working_directory};
use crate::text_file::read_text;
use crate::{commands, failure};

/// Arguments of `sql`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Statements, separated by semicolons. Without them, reads stdin or opens a prompt.
    #[arg(value_name = "SQL", allow_hyphen_values = true)]
    statements: Option<String>,
    /// Run the script in this file, or in the .sql files below this directory; `-` is stdin. Can be repeated.
    #[arg(short, long, value_name = "FILE", conflicts_with = "statements")]
    file: Vec<PathBuf>,
    /// Give a setting, or the parameter `${KEY}`, a value. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parameter)]
    conf: Vec<(String, String)>,
    /// List what the script uses that is not supported, and write nothing.
    #[arg(long)]
    check: bool,
    /// Makes a retry safe: with the same id, it joins each running write, and skips those that have succeeded.
    #[arg(long, value_name = "ID", conflicts_with = "check")]
    retry_id: Option<String>,
}

fn parameter(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

pub(crate) async fn run(context: &Context, arguments: Arguments) -> Result<()> {
    let configured = configure(&arguments.conf)?;
    for warning in &configured.warnings {
        context.say(warning);
    }
    let mut session = Some(configured.session);
    let files = match (arguments.statements, arguments.file) {
        // A script may start with a `--` comment, but a single such line is a mistyped option.
        (Some(text), _) if text.starts_with('-') && !text.contains('\n') => {
            return Err(Error::new(
                Code::InvalidArgument,
                format!("unknown option {text}"),
            ));
        }
        (Some(text), _) if names_a_script(&text) => {
            let error = Error::new(
                Code::Unsupported,
                format!("{text} is a file, not a statement"),
            );
            let file = shell_word(&text);
            return Err(error.with_hint(format!("run it with `tidegate sql -f {file}`")));
        }
        (Some(text), _) => vec![ScriptFile { name: None, text }],
        (None, paths) if !paths.is_empty() => read_files(&paths)?,
        _ if std::io::stdin().is_terminal() && !arguments.check && arguments.retry_id.is_none() => {
            return prompt(context, session).await;
        }
        _ => read_files(&["-".into()])?,
    };
    match arguments.check {
        true => check(context, files, session.as_deref()).await,
        false => run_script(context, files, &mut session, arguments.retry_id.as_deref()).await,
    }
}

fn names_a_script(text: &str) -> bool {
    let extension = Path::new(text).extension();
    !text.contains(char::is_whitespace) && extension.is_some_and(|own| own == "sql")
}

fn read_files(arguments: &[PathBuf]) -> Result<Vec<ScriptFile>> {
    let mut paths = Vec::new();
    for path in arguments {
        let before = paths.len();
        add_scripts(path, &mut paths).map_err(|e| Error::io(path.display(), e))?;
        if paths.len() == before {
            let message = format!("{}: the directory contains no .sql files", path.display());
            return Err(Error::new(Code::NotFound, message));
        }
    }
    let read = |path: &PathBuf| {
        if path
            .extension()
            .is_some_and(|own| own.eq_ignore_ascii_case("ipynb"))
        {
            let message = format!("{}: Jupyter notebooks are not supported", path.display());
            return Err(Error::new(Code::Unsupported, message).with_hint(
                "export the notebook from Databricks as a source file, and run that .sql file",
            ));
        }
        Ok(ScriptFile {
            name: (paths.len() > 1).then(|| path.display().to_string()),
            text: read_text(path)?,
        })
    };
    paths.iter().map(read).collect()
}

/// Adds a file, or the scripts below a directory in name order.
fn add_scripts(path: &Path, scripts: &mut Vec<PathBuf>) -> std::io::Result<()> {
    if !path.is_dir() {
        scripts.push(path.to_owned());
        return Ok(());
    }
    let mut entries = std::fs::read_dir(path)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let (path, is_hidden) = (
            entry.path(),
            entry.file_name().as_encoded_bytes().starts_with(b"."),
        );
        let is_script = path
            .extension()
            .is_some_and(|own| own.eq_ignore_ascii_case("sql"));
        if !is_hidden && (is_script || entry.file_type()?.is_dir()) {
            add_scripts(&path, scripts)?;
        }
    }
    Ok(())
}

/// Plans against the local directory, so a node's tables are not seen.
async fn check(context: &Context, files: Vec<ScriptFile>, session: Option<&str>) -> Result<()> {
    let engine = Engine::local(context.local.clone(), context.open_options())?;
    let report = Box::pin(engine.check(files, session)).await?;
    report
        .warnings
        .iter()
        .for_each(|warning| context.say(warning));
    for problem in &report.problems {
        failure::report(problem, Role::Query);
    }
    let (problems, statements) = (report.problems.len(), report.statements);
    if problems > 0 {
        let message =
            format!("the script cannot run (problems: {problems}, statements: {statements})");
        return Err(Error::new(Code::Unsupported, message));
    }
    context.say(&format!("no problems found (statements: {statements})"));
    Ok(())
}

enum Runner<'a> {
    Local(Engine),
    Remote(&'a Client),
}

impl Runner<'_> {
    async fn run(&self, ticket: &SqlTicket) -> Result<Outcome> {
        match self {
            Self::Local(engine) => engine.run(ticket).await,
            Self::Remote(client) => {
                let SqlOutput {
                    rows,
                    message,
                    session,
                } = client.run_sql(ticket).await?;
                Ok(Outcome {
                    rows: Rows::new(rows.schema, rows.batches),
                    warnings: query_warnings(session.as_deref())?,
                    message,
                    session,
                })
            }
        }
    }
}

/// The rows of one query, from the cluster or the local directory.
pub(crate) async fn query(context: &Context, sql: String) -> Result<Rows> {
    let runner = match context.cluster() {
        Some(client) => Runner::Remote(client),
        None => Runner::Local(Engine::local(
            context.local.clone(),
            context.open_options(),
        )?),
    };
    let ticket = SqlTicket {
        sql,
        ..SqlTicket::default()
    };
    Ok(Box::pin(runner.run(&ticket)).await?.rows)
}

async fn run_script(
    context: &Context,
    files: Vec<ScriptFile>,
    session: &mut Option<String>,
    retry_id: Option<&str>,
) -> Result<()> {
    let ParsedScript { parts, warnings } = split(files, session.as_deref()).await?;
    warnings.iter().for_each(|warning| context.say(warning));
    let queries = parts.iter().filter(|part| part.is_query).count();
    if context.format == OutputFormat::Parquet && queries > 1 {
        let message = format!("--output parquet holds the result of one query, found {queries}");
        return Err(Error::new(Code::InvalidArgument, message));
    }
    let node = match parts.iter().any(|part| part.writes || part.is_consistent) {
        true => context.node()?,
        false => context.cluster(),
    };
    if node.is_some() && context.cluster().is_none() {
        *session = Some(in_directory(session.as_deref(), working_directory()?)?);
    }
    let runner = match node {
        Some(client) => Runner::Remote(client),
        None => Runner::Local(Engine::local(
            context.local.clone(),
            context.open_options(),
        )?),
    };
    let mut writes = 0;
    for part in parts {
        writes += usize::from(part.writes);
        let ticket = SqlTicket {
            retry_id: retry_id
                .filter(|_| part.writes)
                .map(|id| write_job_id(id, writes)),
            sql: part.sql.clone(),
            line_offset: part.line_offset,
            session: session.clone(),
            id: part
                .is_retryable
                .then(|| format!("{:016x}", SystemRandom.next_u64())),
        };
        let outcome = Box::pin(runner.run(&ticket)).await;
        let outcome = outcome.map_err(|error| part.locate(error))?;
        *session = outcome.session;
        match outcome.message {
            Some(_) if part.is_implicit => {}
            Some(message) => context.say(&message),
            None => commands::print(context, outcome.rows).await?,
        }
        for warning in outcome.warnings.all() {
            context.say(&warning.to_string());
        }
    }
    Ok(())
}

/// Reads statements until the end of input. The local directory is locked only while one runs.
async fn prompt(context: &Context, mut session: Option<String>) -> Result<()> {
    let failed =
        |error| Error::new(Code::Io, "failed to read from the terminal").with_source(error);
    let mut editor = DefaultEditor::new().map_err(failed)?;
    context.say("End each statement with a semicolon. Ctrl-D or `exit` leaves.");
    let mut input = String::new();
    loop {
        match editor.readline(if input.is_empty() {
            "tidegate> "
        } else {
            "       -> "
        }) {
            Ok(line)
                if input.is_empty()
                    && matches!(line.trim().trim_end_matches(';'), "exit" | "quit" | "\\q") =>
            {
                return Ok(());
            }
            Ok(line) => input.extend([line.as_str(), "\n"]),
            Err(ReadlineError::Interrupted) => input.clear(),
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(failed(error)),
        }
        if is_complete(&input) {
            editor.add_history_entry(input.trim_end()).map_err(failed)?;
            let text = std::mem::take(&mut input);
            let files = vec![ScriptFile { name: None, text }];
            if let Err(error) = run_script(context, files, &mut session, None).await {
                let error = crate::suggestion::with_nearest_table(context, error).await;
                failure::report(&error, Role::Query);
            }
        }
    }
}
