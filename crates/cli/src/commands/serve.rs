//! `tidegate serve`

use std::ffi::OsStr;
use std::io::Write;
use std::net::SocketAddr;

use clap::{Args, CommandFactory, ValueEnum};
use tidegate_change::{Error, Result};
use tidegate_server::config::{Bytes, NodeRole, Overrides};
use tidegate_server::extension::Install;
use tidegate_server::{Config, Node, NodeEnd};
use tokio::signal::unix::{SignalKind, signal};

use crate::arguments::Cli;
use crate::context::{CLOCK_VARIABLE, Context};
use crate::edition::EXTENSIONS;

/// The variables that the program or a client reads, besides those of settings and flags.
const OTHER_VARIABLES: [&str; 5] = [
    "TIDEGATE_BINARY",
    CLOCK_VARIABLE,
    "TIDEGATE_LOG",
    "TIDEGATE_LOG_FORMAT",
    "TIDEGATE_TOKEN",
];

/// Arguments of `serve`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) node: NodeOptions,
    /// Exit when stdin closes, so that the node does not outlive the process that started it.
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
}

/// Values of the configuration that have a flag.
#[derive(Debug, Default, Args)]
pub(crate) struct NodeOptions {
    /// IP:PORT for gRPC and Flight. Port 0 picks a free port.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) listen: Option<SocketAddr>,
    /// Serve the console, /metrics, /healthz and /readyz on this IP:PORT.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) http: Option<SocketAddr>,
    /// URL that clients and other nodes use to reach this node. Defaults to the listen address.
    #[arg(long, value_name = "URL")]
    pub(crate) advertise: Option<String>,
    /// URLs of all metadata nodes, comma-separated. Use the same list on every node.
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    pub(crate) peers: Option<Vec<String>>,
    /// Roles of the node, comma-separated. Defaults to all.
    #[arg(long, value_name = "ROLE", value_delimiter = ',')]
    pub(crate) roles: Option<Vec<RoleWord>>,
    /// Allow a non-loopback listener without TLS. Without authentication, every client is then an admin.
    #[arg(long)]
    pub(crate) insecure_dev: bool,
}

/// Roles, as words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleWord {
    /// Replicates the metadata log.
    Meta,
    /// Runs SQL and pipelines, and commits batches.
    Coordinator,
    /// Executes parts of batches.
    Worker,
}

impl From<RoleWord> for NodeRole {
    fn from(word: RoleWord) -> Self {
        match word {
            RoleWord::Meta => Self::Meta,
            RoleWord::Coordinator => Self::Coordinator,
            RoleWord::Worker => Self::Worker,
        }
    }
}

/// How a node ended.
#[derive(Debug)]
pub(crate) enum Served {
    /// It was asked to stop.
    Stopped,
    /// It failed, and a new start finds out what is true: a supervisor starts it again.
    Failed(Error),
}

pub(crate) async fn run(context: &Context, arguments: Arguments) -> Result<Served> {
    let config = load(context, arguments.node)?;
    tokio::select! {
        served = Box::pin(serve(context, config, &[])) => served,
        closed = stdin_closed(), if arguments.exit_with_stdin => closed.map(|()| Served::Stopped),
    }
}

async fn stdin_closed() -> Result<()> {
    let drain = || std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    let drained = tokio::task::spawn_blocking(drain)
        .await
        .map_err(|e| Error::internal("failed to read stdin").with_source(e))?;
    drained.map(drop).map_err(|e| Error::io("stdin", e))
}

/// Installs handlers for SIGTERM and SIGINT, and returns a future that waits for either.
pub(crate) fn stop_signal() -> Result<impl Future<Output = ()>> {
    let failed = |e| Error::io("signal handlers", e);
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Runs a node, with further extensions, until it fails or the process gets a signal.
pub(crate) async fn serve(context: &Context, config: Config, extra: &[Install]) -> Result<Served> {
    let notice = check_variables(&config)?;
    let stopped = stop_signal()?;
    let (warnings, extensions) = (config.warnings(), [EXTENSIONS, extra].concat());
    let mut node = Node::start_with(config, context.open_options(), &extensions).await?;
    context.say(&format!("serving on {}", node.endpoint()));
    if let Some(url) = node.http_url() {
        context.say(&format!("console on {url}"));
    }
    warn(&warnings);
    if let Some(notice) = notice {
        tracing::info!(target: "tidegate::node", "{notice}");
    }

    tokio::select! {
        () = stopped => {}
        end = node.failed() => return match end {
            NodeEnd::Failed(error) => Ok(Served::Failed(error)),
            NodeEnd::Refused(error) => Err(error),
        },
    }
    context.say("stopping");
    node.stop().await.map(|()| Served::Stopped)
}

/// Prints security warnings, even with `--quiet`.
pub(crate) fn warn(warnings: &[String]) {
    for warning in warnings {
        // A closed stderr is no reason to fail.
        let _ = writeln!(std::io::stderr().lock(), "\nWARNING: {warning}\n");
    }
}

/// The configuration in effect.
pub(crate) fn load(context: &Context, options: NodeOptions) -> Result<Config> {
    let roles = options
        .roles
        .map(|roles| roles.into_iter().map(NodeRole::from).collect());
    let flags = Overrides {
        listen: options.listen,
        http: options.http,
        advertise: options.advertise,
        data: context.local_is_named.then(|| context.local.clone()),
        lake: context.lake.clone(),
        peers: options.peers,
        memory_limit: context.memory.limit.map(Bytes),
        memory: context.memory.batch.map(Bytes),
        cache_memory: context.memory.caches.map(Bytes),
        roles,
        insecure_dev: options.insecure_dev,
    };
    let variable = |name: &str| std::env::var(name).ok();
    Config::load(context.config.as_deref(), variable, flags)
}

/// Returns a notice if the environment has variables with Tidegate's prefix that nothing reads.
///
/// # Errors
/// Those of [`Config::unknown_variables`].
pub(crate) fn check_variables(config: &Config) -> Result<Option<String>> {
    let command = Cli::command();
    let is_read_elsewhere = |name: &OsStr| {
        OTHER_VARIABLES.iter().any(|other| name == *other)
            || command
                .get_arguments()
                .any(|flag| flag.get_env() == Some(name))
    };
    let names = std::env::vars_os()
        .filter(|(name, value)| !value.is_empty() && !is_read_elsewhere(name))
        .filter_map(|(name, _)| name.into_string().ok());

    let unknown = config.unknown_variables(names.collect())?;
    Ok((!unknown.is_empty())
        .then(|| format!("these variables are not settings: {}", unknown.join(", "))))
}
