//! The process log on stderr, controlled by `TIDEGATE_LOG` and `TIDEGATE_LOG_FORMAT`.

use std::io::IsTerminal;

use tidegate_change::{Code, Error, Result};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

use crate::arguments::Command;
use crate::{edition, terminal};

/// openraft warns during every ordinary election.
const NODE_FILTER: &str = "warn,openraft=error,tidegate::commit=info,tidegate::node=info";
/// Stays on at any level, unless `TIDEGATE_LOG` names this target.
const AUDIT_FILTER: &str = "tidegate::audit=info";
/// A failed publication, a remaining replication slot or a wait for credentials does not fail its command, so nothing else
/// would show it.
const COMMAND_FILTER: &str = "tidegate::iceberg=warn,tidegate::slot=warn,tidegate::store=warn";
/// Stored pipelines have no command that would show their errors.
const HOST_FILTER: &str = "tidegate::iceberg=warn,tidegate::slot=warn,tidegate::store=warn,tidegate_pipeline::node=warn,tidegate_stream::run=warn,tidegate_stream::session=warn";

/// Formats the fields of a log entry, which may contain users' names.
struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'a>,
        fields: R,
    ) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&terminal::indented(&text))
    }
}

/// Unless `TIDEGATE_LOG` is set, commands other than `serve` log only failures of background work.
pub(crate) fn start(command: &Command) -> Result<()> {
    let is_node = matches!(command, Command::Serve(_));
    let default = if edition::hosts_pipelines(command) {
        HOST_FILTER
    } else {
        COMMAND_FILTER
    };
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let filter = variable("TIDEGATE_LOG").or_else(|| is_node.then(|| NODE_FILTER.to_owned()));
    let filter = filter.map(|filter| format!("{AUDIT_FILTER},{filter}"));
    let log = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(filter.as_deref().unwrap_or(default)))
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal() && variable("NO_COLOR").is_none())
        // Otherwise a node would panic once its stderr is closed.
        .log_internal_errors(false);
    let started = match variable("TIDEGATE_LOG_FORMAT").as_deref() {
        None | Some("text") => log.fmt_fields(EscapedFields).try_init(),
        Some("json") => log.json().flatten_event(true).try_init(),
        Some(other) => {
            let message = format!("TIDEGATE_LOG_FORMAT: expected text or json, found {other:?}");
            return Err(Error::new(Code::InvalidArgument, message));
        }
    };
    if started.is_err() {
        tracing::debug!("logging is already set up");
    }
    Ok(())
}
