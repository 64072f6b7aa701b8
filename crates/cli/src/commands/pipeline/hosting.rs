//! A running pipeline serves the other commands on its data directory.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;

use clap::Args;
use tidegate_change::Result;
use tidegate_client::Client;
use tidegate_pipeline::{Host, PipelineSpec, stored_names};
use tidegate_server::HostedNode;
use tidegate_server::extension::{Extensions, NodeHandle};

use super::with_sql;
use crate::context::{Context, working_directory};

/// How long a pipeline runs, and what it serves meanwhile.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RunMode {
    /// Stop when the tables have caught up, and fail if any table did.
    #[arg(long)]
    pub(crate) once: bool,
    /// Serve the console on this loopback IP:PORT, and print a link that signs in.
    #[arg(long, value_name = "ADDRESS", conflicts_with = "once")]
    pub(super) http: Option<SocketAddr>,
}

impl RunMode {
    pub(super) const ONCE: Self = Self {
        once: true,
        http: None,
    };
}

/// Opens the data directory for a pipeline that keeps running, and serves it.
pub(super) async fn start(
    context: &Context,
    spec: &PipelineSpec,
    http: Option<SocketAddr>,
) -> Result<(Host, HostedNode)> {
    let embedded = Arc::new(context.writer().await?);
    let host = Host::embedded(Arc::clone(&embedded)).with_foreground(spec.clone())?;
    let host = with_sql(host, context.open_options().memory().queries)?;
    let install = |node: &NodeHandle, extensions: &mut Extensions| {
        tidegate_pipeline::install(node, host.clone(), extensions);
        tidegate_sql::install(node, extensions)
    };
    let (node, access) = Box::pin(HostedNode::start(embedded, http, install)).await?;
    if let Some(error) = access.socket_error {
        context.say(&format!("other commands cannot write while this one runs: failed to create a socket in {}: {error}", context.local.display()));
    }
    if let Some(url) = access.console {
        // Also with `--quiet`, because the token is shown nowhere else. A closed stderr is no reason to fail.
        let _ = writeln!(std::io::stderr().lock(), "console on {url}");
    }
    let stored = stored_names(&host).join(", ");
    if !stored.is_empty() {
        context.say(&format!(
            "stored pipelines also run, unless paused: {stored}"
        ));
    }
    Ok((host, node))
}

/// The node that takes a single run. Another command's environment could name a different database or broker, so it
/// gets no run that depends on one.
pub(super) fn node_for_run<'a>(
    context: &'a Context,
    spec: &PipelineSpec,
) -> Result<Option<&'a Client>> {
    if context.cluster().is_some()
        || spec.reads_database()
        || !spec.relocated(&working_directory()?)?.variables.is_empty()
    {
        return Ok(context.cluster());
    }
    context.node()
}

/// A pipeline file as it is sent to [`Context::node`].
pub(super) fn file_for_node(context: &Context, text: &str) -> Result<String> {
    if context.cluster().is_some() {
        return Ok(text.to_owned());
    }
    let file = PipelineSpec::from_yaml(text)?.relocated(&working_directory()?)?;
    for variable in &file.variables {
        context.say(&format!(
            "{variable} is read in the environment of the running mirror or pipeline"
        ));
    }
    Ok(file.text)
}
