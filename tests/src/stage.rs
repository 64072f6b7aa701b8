//! A cluster on a network of its own with a ledger running through it, for what befalls the links.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tidegate_change::clock::{Clock, SystemClock};

use crate::cluster::{Cluster, ClusterOptions, host_of};
use crate::harness::Harness;
use crate::ledger::{self, COUNTERS, Signals, TABLE, wait_for_progress};
use crate::network::{self, Network};
use crate::s3::{BUCKET, Moto, variables};

/// Metadata nodes.
pub const NODES: usize = 3;
/// The host of the object store.
pub const STORE: &str = "store";
/// How long a node repeats a request that the store does not answer.
const STORE_PATIENCE: &str = "2s";

/// What stands on the stage.
#[derive(Clone, Copy, Debug, Default)]
pub struct StageOptions {
    /// Workers beside the metadata nodes.
    pub workers_count: usize,
    /// Whether the tables lie in an object store, which has a host of its own.
    pub has_store: bool,
}

/// A cluster on a network.
#[derive(Debug)]
pub struct Stage<'a> {
    /// The network.
    pub network: &'a Network,
    /// The cluster.
    pub cluster: Cluster,
    hosts: Vec<String>,
    // Ends with the stage.
    _store: Option<Moto>,
}

impl<'a> Stage<'a> {
    fn new(network: &'a Network, options: StageOptions) -> Result<Self> {
        let store = match options.has_store {
            true => Some(Moto::start_on(network, STORE)?),
            false => None,
        };
        let mut reached = store.iter().flat_map(|store| variables(&store.endpoint()));
        let patience = (
            "TIDEGATE_STORES_RETRY_TIMEOUT".to_owned(),
            STORE_PATIENCE.to_owned(),
        );
        let cluster = Cluster::start_as(ClusterOptions {
            nodes_count: NODES,
            workers_count: options.workers_count,
            network: Some(network),
            lake: store.as_ref().map(|_| format!("s3://{BUCKET}/lake")),
            variables: reached.by_ref().chain([patience]).collect(),
        })?;
        cluster.client(0)?.create(&ledger::spec())?;
        Ok(Self {
            network,
            cluster,
            hosts: (0..NODES + options.workers_count).map(host_of).collect(),
            _store: store,
        })
    }

    /// The host of a node.
    #[must_use]
    pub fn host(&self, number: usize) -> &str {
        self.hosts.get(number).map_or("", String::as_str)
    }

    /// All metadata nodes but one.
    #[must_use]
    pub fn others(&self, number: usize) -> Vec<usize> {
        (0..NODES).filter(|other| *other != number).collect()
    }

    /// The hosts of all metadata nodes but one.
    #[must_use]
    pub fn other_hosts(&self, number: usize) -> Vec<&str> {
        let others = self.others(number);
        others.into_iter().map(|other| self.host(other)).collect()
    }

    /// Lets a fault last that long, until so many batches more were acknowledged all the same. What a node shows
    /// meanwhile, if one is named, is at least what was acknowledged before; it may refuse.
    ///
    /// # Errors
    /// When no batch comes in, or the node shows an older table.
    pub fn endure(
        &self,
        (lasts, batches_count): (Duration, u64),
        reader: Option<usize>,
        signals: &Signals,
    ) -> Result<()> {
        let (cluster, acknowledged) = (self.cluster.same_endpoints(), signals.acknowledged_count());
        std::thread::scope(|scope| {
            // Whoever is cut off takes its time to refuse.
            let reading = reader.map(|node| {
                let cluster = &cluster;
                scope.spawn(move || anyhow::Ok(cluster.client(node)?.read(TABLE, None)))
            });
            std::thread::sleep(lasts);
            wait_for_progress(signals, batches_count)?;
            let read = reading.map(std::thread::ScopedJoinHandle::join);
            let read = read.transpose();
            let read = read.map_err(|_| anyhow::anyhow!("a reader panicked"))?;
            if let Some(Ok(rows)) = read.transpose()? {
                ensure!(
                    rows.len() as u64 >= COUNTERS + acknowledged,
                    "node {reader:?} shows {} rows after {acknowledged} batches",
                    rows.len()
                );
            }
            Ok(())
        })
    }

    /// Fails unless a fault struck, and the cluster is whole again and batches flow; prints how soon.
    ///
    /// # Errors
    /// When it does not come to that.
    pub fn require_recovery(&self, fault: &str, hits: u64, signals: &Signals) -> Result<()> {
        let started_ns = SystemClock.monotonic_ns();
        ensure!(hits > 0, "{fault}: it never struck");
        let first_ms = wait_for_progress(signals, 2)?;
        self.cluster.wait_for_voters(NODES)?;
        let whole_ms = (SystemClock.monotonic_ns() - started_ns) / 1_000_000;
        println!(
            "{fault}: struck {hits} times, the next batch after {first_ms} ms, whole after {whole_ms} ms"
        );
        Ok(())
    }
}

/// Runs a ledger through a cluster on its own network while something befalls it; then checks that nothing was
/// lost or doubled, and that batches which are sent again are answered as before.
///
/// # Errors
/// What was broken.
pub fn ledger_through(
    test: &str,
    options: StageOptions,
    befall: impl FnOnce(&Stage<'_>, &Signals) -> Result<()>,
) -> Result<()> {
    let nodes = (0..NODES + options.workers_count).map(host_of);
    let store = options.has_store.then(|| STORE.to_owned());
    let hosts: Vec<String> = nodes.chain(store).collect();
    let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
    network::within(test, &hosts, |network| {
        let stage = Stage::new(network, options)?;
        let cluster = &stage.cluster;
        let nodes: Vec<String> = (0..NODES).map(|n| cluster.endpoints_from(n)).collect();
        let directory = cluster.directory().to_owned();
        let streamed = ledger::beside(nodes.clone(), directory.clone(), |signals| {
            wait_for_progress(signals, 2)?;
            befall(&stage, signals)
        });
        let acknowledged = streamed.with_context(|| cluster.logs())?;
        ledger::check(&cluster.client(1)?, &acknowledged).with_context(|| cluster.logs())?;
        ledger::rerun(&nodes, &directory, &acknowledged)?;
        println!("{} batches acknowledged", acknowledged.len());
        Ok(())
    })
}
