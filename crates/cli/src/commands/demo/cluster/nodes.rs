//! The demo's nodes: child processes on free loopback ports, which never outlive the demo.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tidegate_change::{Code, Error, Result};
use tidegate_client::{Client, ClientOptions, v1};

pub(super) const METADATA_NODES: usize = 3;
pub(super) const WORKERS: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(120);
const START_POLL: Duration = Duration::from_millis(200);

/// A `tidegate serve` process, which is killed when this is dropped.
pub(super) struct Node {
    pub(super) name: String,
    endpoint: String,
    log: PathBuf,
    process: Child,
}

impl Node {
    fn spawn(
        directory: &Path,
        name: String,
        address: SocketAddr,
        mut config: Value,
    ) -> io::Result<Self> {
        let data = directory.join(&name);
        let config_file = data.with_extension("yaml");
        let log = data.with_extension("log");
        config["listen"] = json!(address);
        config["data"] = json!(data.to_string_lossy());
        fs::write(&config_file, format!("{config:#}\n"))?;
        // The user's variables would override the file, and may name a real lake or cluster.
        let environment = std::env::vars_os()
            .filter(|(name, _)| !name.to_string_lossy().starts_with("TIDEGATE_"));
        let process = Command::new(std::env::current_exe()?)
            .args(["serve", "--exit-with-stdin", "--config"])
            .arg(config_file)
            .env_clear()
            .envs(environment)
            // Ctrl+C goes to the demo alone, and the pipe closes even if the demo is killed.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn()?;
        Ok(Self {
            name,
            endpoint: endpoint(address),
            log,
            process,
        })
    }

    /// Sends SIGKILL, and waits until the process has exited.
    pub(super) fn kill(&mut self) -> Result<()> {
        let killed = self.process.kill().and_then(|()| self.process.wait());
        killed.map(drop).map_err(|e| Error::io(&self.name, e))
    }

    fn require_running(&mut self) -> Result<()> {
        let Some(status) = self
            .process
            .try_wait()
            .map_err(|e| Error::io(&self.name, e))?
        else {
            return Ok(());
        };
        let log = fs::read_to_string(&self.log).map_err(|e| Error::io(self.log.display(), e))?;
        let message = format!("{} failed to start ({status}): {}", self.name, log.trim());
        Err(Error::new(Code::Unavailable, message))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            tracing::warn!(%error, "failed to stop a node of the demo");
        }
    }
}

pub(super) struct Cluster {
    /// The metadata nodes, comma-separated.
    pub(super) endpoints: String,
    pub(super) console: SocketAddr,
    nodes: Vec<Node>,
}

impl Cluster {
    /// Starts the processes. They may read `landing`, and divide an input of `backfill_bytes` among all workers.
    pub(super) fn spawn(
        directory: &Path,
        landing: &Path,
        console: SocketAddr,
        backfill_bytes: usize,
    ) -> Result<Self> {
        let reserved = reserve(console).map_err(|e| Error::io(console, e))?;
        let peers: Vec<String> = reserved
            .nodes
            .iter()
            .copied()
            .take(METADATA_NODES)
            .map(endpoint)
            .collect();
        let shared = json!({
            "lake": directory.join("lake").to_string_lossy(),
            "sources": {"directories": [landing.to_string_lossy()]},
            // The timeouts are longer than the defaults, because all nodes compete for one machine.
            "cluster": {
                "peers": peers,
                "heartbeat": "250ms",
                "election": "2s",
                "node_timeout": "10s",
                "bytes_per_worker": format!("{}KiB", (backfill_bytes / WORKERS / 1024).max(1)),
            },
        });
        let mut nodes = Vec::new();
        for (index, address) in reserved.nodes.into_iter().enumerate() {
            let mut config = shared.clone();
            let name = if index < METADATA_NODES {
                config["roles"] = json!(["meta", "coordinator"]);
                format!("meta-{}", index + 1)
            } else {
                config["roles"] = json!(["coordinator", "worker"]);
                format!("worker-{}", index + 1 - METADATA_NODES)
            };
            if index == 0 {
                config["http"] = json!({"listen": reserved.console});
            }
            let node = Node::spawn(directory, name, address, config);
            nodes.push(node.map_err(|e| Error::io("a node of the demo", e))?);
        }
        Ok(Self {
            endpoints: peers.join(","),
            console: reserved.console,
            nodes,
        })
    }

    /// Waits until there is a leader and all nodes have joined.
    pub(super) async fn wait_until_ready(&mut self) -> Result<()> {
        let client = Client::new(ClientOptions::new(&self.endpoints))?;
        let mut timed_out = Error::new(Code::TimedOut, "the cluster did not become ready");
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        while let Ok(status) = tokio::time::timeout_at(deadline, client.cluster_status()).await {
            self.nodes.iter_mut().try_for_each(Node::require_running)?;
            match status {
                Ok(status) if is_ready(&status) => return Ok(()),
                Ok(_) => {}
                Err(error) => timed_out = timed_out.with_source(error),
            }
            super::pause(START_POLL).await;
        }
        Err(timed_out)
    }

    /// A worker that has one of these endpoints.
    pub(super) fn worker_among(&mut self, endpoints: &[String]) -> Option<&mut Node> {
        let mut workers = self.nodes.iter_mut().skip(METADATA_NODES);
        workers.find(|node| endpoints.contains(&node.endpoint))
    }
}

fn is_ready(status: &v1::GetClusterStatusResponse) -> bool {
    let live = |role: &str| {
        status
            .nodes
            .iter()
            .filter(|node| node.state == "live" && node.roles.iter().any(|own| own == role))
            .count()
    };
    status.problems.is_empty() && live("voter") == METADATA_NODES && live("worker") == WORKERS
}

struct Addresses {
    console: SocketAddr,
    nodes: Vec<SocketAddr>,
}

/// Binds all ports at once, so that they differ, and releases them for the nodes.
fn reserve(console: SocketAddr) -> io::Result<Addresses> {
    let console = TcpListener::bind(console)?;
    let listeners = (0..METADATA_NODES + WORKERS)
        .map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .collect::<io::Result<Vec<_>>>()?;
    Ok(Addresses {
        console: console.local_addr()?,
        nodes: listeners
            .iter()
            .map(TcpListener::local_addr)
            .collect::<io::Result<_>>()?,
    })
}

fn endpoint(address: SocketAddr) -> String {
    format!("http://{address}")
}
