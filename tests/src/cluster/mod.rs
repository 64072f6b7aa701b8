//! A cluster of real processes on this machine, whose nodes a test may kill, pause and start again.

mod looks;
mod processes;

use std::ffi::{OsStr, OsString};
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use tempfile::TempDir;

use crate::binary::Binary;
use crate::network::Network;
use crate::workspace;

/// How long a cluster may take to come to what is asked of it.
const PATIENCE: Duration = Duration::from_secs(60);
/// Time between two looks.
const LOOK: Duration = Duration::from_millis(50);
/// Ports below those that the system gives to outgoing connections, so that a node finds its own again.
const PORTS: std::ops::Range<u16> = 20_000..30_000;

/// Port of every node that has a host of its own.
pub const PORT: u16 = 7_420;

/// What a cluster is made of.
#[derive(Clone, Debug, Default)]
pub struct ClusterOptions<'a> {
    /// Metadata nodes; they work too where there are no workers.
    pub nodes_count: usize,
    /// Workers beside them, numbered behind them.
    pub workers_count: usize,
    /// Hosts of a network for the nodes, [`host_of`] each; all on this machine's own without it.
    pub network: Option<&'a Network>,
    /// Where the tables lie; in the cluster's directory without it.
    pub lake: Option<String>,
    /// Further variables of all nodes.
    pub variables: Vec<(String, String)>,
}

/// The host of a node in a network.
#[must_use]
pub fn host_of(number: usize) -> String {
    format!("node{number}")
}

/// A node's process.
#[derive(Debug)]
struct Process {
    endpoint: String,
    /// What begins the command line: how to get to the node's host.
    prefix: Vec<OsString>,
    data: PathBuf,
    /// What it does; everything where it is not said.
    roles: Option<&'static str>,
    child: Option<Child>,
    /// Whether it was sent a `-STOP`, and no `-CONT` since.
    is_paused: bool,
    /// Where its clock stands, unix seconds; the machine's where it is not said.
    clock: Option<i64>,
}

/// A cluster of metadata nodes; all of it ends with this value.
#[derive(Debug)]
pub struct Cluster {
    processes: Vec<Process>,
    peers: Vec<String>,
    scratch: Arc<TempDir>,
    lake: String,
    variables: Vec<(String, String)>,
}

impl Cluster {
    /// Starts so many metadata nodes and waits until all of them vote.
    ///
    /// # Errors
    /// When a node does not start, or they do not find each other.
    pub fn start(nodes_count: usize) -> Result<Self> {
        Self::start_as(ClusterOptions {
            nodes_count,
            ..ClusterOptions::default()
        })
    }

    /// Starts metadata nodes that do not work, and workers beside them, numbered behind them.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_with_workers(nodes_count: usize, workers_count: usize) -> Result<Self> {
        Self::start_as(ClusterOptions {
            nodes_count,
            workers_count,
            ..ClusterOptions::default()
        })
    }

    /// Starts a cluster and waits until all its metadata nodes vote, and all its workers take work.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_as(options: ClusterOptions<'_>) -> Result<Self> {
        workspace::binary()?;
        // Syncs cost nothing there: what is tested is not the disk.
        let scratch = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
        let own_lake = scratch.path().join("lake").display().to_string();
        let mut cluster = Self {
            processes: Vec::new(),
            peers: Vec::new(),
            scratch: Arc::new(scratch),
            lake: options.lake.clone().unwrap_or(own_lake),
            variables: options.variables.clone(),
        };
        if options.workers_count > 0 {
            // Batches of tests are small; where workers are there they go to all of them.
            let name = "TIDEGATE_CLUSTER_BYTES_PER_WORKER".to_owned();
            cluster.variables.insert(0, (name, "1".to_owned()));
        }
        for number in 0..options.nodes_count + options.workers_count {
            let process = cluster.process_of(number, &options)?;
            if number < options.nodes_count {
                cluster.peers.push(process.endpoint.clone());
            }
            cluster.processes.push(process);
        }
        for number in 0..cluster.processes.len() {
            cluster.launch(number)?;
        }
        cluster.wait_for_voters(options.nodes_count)?;
        if options.workers_count > 0 {
            cluster.wait_for_workers(options.workers_count)?;
        }
        Ok(cluster)
    }

    fn process_of(&self, number: usize, options: &ClusterOptions<'_>) -> Result<Process> {
        let (endpoint, prefix) = match options.network {
            None => (format!("http://127.0.0.1:{}", free_port()?), Vec::new()),
            Some(network) => {
                let host = host_of(number);
                let command = network.command(&host, workspace::binary()?);
                let words = [command.get_program()]
                    .into_iter()
                    .chain(command.get_args());
                let mut prefix: Vec<OsString> = words.map(OsStr::to_owned).collect();
                // The program itself comes last.
                prefix.pop();
                (format!("http://{}:{PORT}", network.address(&host)?), prefix)
            }
        };
        let roles = match (number < options.nodes_count, options.workers_count) {
            (true, 0) => None,
            (true, _) => Some("meta,coordinator"),
            (false, _) => Some("worker"),
        };
        Ok(Process {
            endpoint,
            prefix,
            data: self.scratch.path().join(format!("node-{number}")),
            roles,
            child: None,
            is_paused: false,
            clock: None,
        })
    }

    /// A directory whose files batches may name.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.scratch.path()
    }

    /// How a node is reached.
    #[must_use]
    pub fn endpoint(&self, number: usize) -> &str {
        self.processes
            .get(number)
            .map_or("", |process| process.endpoint.as_str())
    }

    /// How all nodes are reached, this one first.
    #[must_use]
    pub fn endpoints_from(&self, number: usize) -> String {
        let count = self.processes.len();
        let turned = (0..count).map(|n| self.endpoint((n + number) % count.max(1)));
        turned.collect::<Vec<_>>().join(",")
    }

    /// The command line against a node.
    ///
    /// # Errors
    /// When the binary does not build.
    pub fn client(&self, number: usize) -> Result<Binary> {
        Binary::against(self.endpoint(number))
    }

    /// The endpoints and the directory of this cluster, for another thread; its processes stay here.
    #[must_use]
    pub fn same_endpoints(&self) -> Self {
        let processes = self.processes.iter().map(|process| Process {
            endpoint: process.endpoint.clone(),
            data: process.data.clone(),
            roles: process.roles,
            child: None,
            is_paused: false,
            prefix: process.prefix.clone(),
            clock: process.clock,
        });
        Self {
            processes: processes.collect(),
            peers: self.peers.clone(),
            scratch: Arc::clone(&self.scratch),
            lake: self.lake.clone(),
            variables: self.variables.clone(),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in &mut self.processes {
            if let Some(child) = &mut process.child {
                // A process that ended already cannot be killed.
                let _ = child.kill();
                let _ = child.wait();
            }
        }
    }
}

/// A port that nobody listens on.
pub(crate) fn free_port() -> Result<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let span = PORTS.end - PORTS.start;
    // Tests of several processes begin at different places.
    let start = u16::try_from(std::process::id() % u32::from(span))?;
    for _ in 0..span {
        let n = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = PORTS.start + (start.wrapping_mul(37).wrapping_add(n)) % span;
        // Reserves the port against the other test processes, until this one exits.
        let name = SocketAddr::from_abstract_name(format!("tidegate-test-port-{port}"))?;
        if let Ok(reservation) = UnixDatagram::bind_addr(&name)
            && TcpListener::bind(("127.0.0.1", port)).is_ok()
        {
            std::mem::forget(reservation);
            return Ok(port);
        }
    }
    bail!("no port is free")
}

/// Takes a node out of a cluster for ever. Membership is not changed while another node is elected, and the
/// command is not repeated by itself.
///
/// # Errors
/// What it is refused with.
pub fn remove_node(client: &Binary, node: u64) -> Result<()> {
    const AGAIN: [&str; 4] = [
        "OUTCOME_UNKNOWN",
        "COMMIT_CONFLICT",
        "NOT_LEADER",
        "UNAVAILABLE",
    ];
    for tries_count in 0..50 {
        match client.run(&["cluster", "remove", &node.to_string()]) {
            Ok(_) => return Ok(()),
            // An earlier try took effect.
            Err(refusal) if tries_count > 0 && refusal.code == "NOT_FOUND" => return Ok(()),
            Err(refusal) if AGAIN.contains(&refusal.code.as_str()) => {
                std::thread::sleep(Duration::from_millis(200));
            }
            Err(refusal) => return Err(refusal.into()),
        }
    }
    bail!("node {node} is not removed")
}

/// Fails unless a command of the binary prints this code.
///
/// # Errors
/// When it succeeds, or prints another code.
pub fn require_refusal(binary: &Binary, arguments: &[&str], code: &str) -> Result<()> {
    match binary.run(arguments) {
        Ok(_) => bail!("{arguments:?} is not refused"),
        Err(refusal) => {
            ensure!(refusal.code == code, "{arguments:?}: {refusal:?}");
            Ok(())
        }
    }
}
