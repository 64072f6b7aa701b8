//! `tidegate sql`

use std::io::IsTerminal;
use std::path::PathBuf;

use clap::Args;
use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;
use tidegate_change::clock::SystemRandom;
use tidegate_change::{Code, Error, Random, Result};
use tidegate_client::{Client, SqlResult, SqlTicket};
use tidegate_query::Rows;
use tidegate_query::output::OutputFormat;
use tidegate_sql::{Engine, Outcome, is_complete, split};

use crate::arguments::Role;
use crate::context::Context;
use crate::{commands, failure};

/// Arguments of `sql`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Statements, separated by semicolons. Without them, reads stdin or opens a prompt.
    #[arg(value_name = "SQL", allow_hyphen_values = true)]
    statements: Option<String>,
    /// Run the script in this file; `-` is stdin.
    #[arg(short, long, value_name = "FILE", conflicts_with = "statements")]
    file: Option<PathBuf>,
}

pub(crate) async fn run(context: &Context, arguments: Arguments) -> Result<()> {
    let script = match (arguments.statements, arguments.file) {
        // A script may start with a `--` comment, but a single such line is a mistyped option.
        (Some(text), _) if text.starts_with('-') && !text.contains('\n') => {
            return Err(Error::new(
                Code::InvalidArgument,
                format!("unknown option {text}"),
            ));
        }
        (Some(text), _) => text,
        (None, Some(path)) if path.as_os_str() != "-" => {
            std::fs::read_to_string(&path).map_err(|e| Error::io(path.display(), e))?
        }
        (None, None) if std::io::stdin().is_terminal() => return prompt(context).await,
        _ => {
            std::io::read_to_string(std::io::stdin()).map_err(|e| Error::io("standard input", e))?
        }
    };
    run_script(context, script.trim_start_matches('\u{feff}'), &mut None).await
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
                let SqlResult {
                    rows,
                    message,
                    session,
                } = client.sql(ticket).await?;
                Ok(Outcome {
                    rows: Rows::new(rows.schema, rows.batches),
                    message,
                    session,
                })
            }
        }
    }
}

async fn run_script(context: &Context, script: &str, session: &mut Option<String>) -> Result<()> {
    let parts = split(script).await?;
    let queries = parts.iter().filter(|part| part.is_query).count();
    if context.format == OutputFormat::Parquet && queries > 1 {
        let message = format!("--output parquet holds the result of one query, found {queries}");
        return Err(Error::new(Code::InvalidArgument, message));
    }
    let runner = match context.cluster() {
        Some(client) => Runner::Remote(client),
        None => Runner::Local(Engine::local(
            context.local.clone(),
            context.open_options(),
        )?),
    };
    for part in parts {
        let ticket = SqlTicket {
            sql: part.sql,
            line_offset: part.line_offset,
            session: session.clone(),
            id: part
                .is_retryable
                .then(|| format!("{:016x}", SystemRandom.next_u64())),
        };
        let outcome = Box::pin(runner.run(&ticket)).await?;
        *session = outcome.session;
        match outcome.message {
            Some(message) => context.say(&message),
            None => commands::print(context, outcome.rows).await?,
        }
    }
    Ok(())
}

/// Reads statements until the end of input. The local directory is locked only while one runs.
async fn prompt(context: &Context) -> Result<()> {
    let failed =
        |error| Error::new(Code::Io, "failed to read from the terminal").with_source(error);
    let mut editor = DefaultEditor::new().map_err(failed)?;
    context.say("End each statement with a semicolon. Ctrl-D or `exit` leaves.");
    let (mut input, mut session) = (String::new(), None);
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
            if let Err(error) = run_script(context, &std::mem::take(&mut input), &mut session).await
            {
                failure::report(&error, Role::Query);
            }
        }
    }
}
