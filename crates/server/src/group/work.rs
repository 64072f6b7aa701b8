//! What a node does for batches, its own and those of others, and how the cluster hears of it.
//!
//! A node with role `worker` tells the leader that it lives; the leader places it. A node with the log hears
//! workers while it leads, and gives its own batches to those that are placed. A node that only works has an
//! id in its directory, as one with the log has.

use std::fs;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arrow::array::RecordBatch;
use async_trait::async_trait;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tidegate_apply::job::{Peer, Pool, Routing};
use tidegate_apply::{LARGE_RUN_ENTRIES, Limits};
use tidegate_change::clock::Clock;
use tidegate_change::{Code, Error, Random, Result};
use tidegate_cluster::links::{LinkRecord, Report};
use tidegate_cluster::metadata::NodeId;
use tidegate_cluster::metadata::replicated::Member;
use tidegate_cluster::placement::{MetadataView, PlacementKeeper, Placements, Seat};
use tidegate_cluster::remote::RemoteParts;
use tidegate_cluster::worker::LookupOrder;
use tidegate_cluster::worker::grpc::{
    BeatClient, GrpcLinks, ReportExchange, WorkEndpoint, work_service,
};
use tidegate_cluster::worker::{Gates, KEEP_EVERY, Worker, WorkerLinks, WorkerParts};
use tidegate_cluster::{Consensus, JobSize, RangedBatch, RemoteWorkers, Workers};
use tidegate_engine::data_directory;
use tidegate_engine::export::export_gate;
use tidegate_engine::input::{gate_of, object_gate_of};
use tidegate_engine::privacy::WorkerCache;
use tidegate_engine::runtime::{WorkThreads, pause, within};
use tidegate_engine::spool::{StagedFiles, copy_gate};
use tidegate_engine::{Lake, OpenOptions};
use tidegate_rpc::internal::work_service_server::WorkServiceServer;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::config::{Config, NodeRole};
use crate::group::link_checks::LinkChecks;
use crate::group::{Channels, LakeCheck};
use crate::health::Health;

/// Directory of what the memory of work for others does not hold.
const SPILL_DIRECTORY: &str = "work-spill";
/// File with the id of a node without the log.
const NODE_FILE: &str = "worker.json";
/// Signs of life in the time after which a silent node is gone.
const BEATS: u32 = 6;
/// Time between two looks at what was held for a node that stops.
const DRAIN_PAUSE: Duration = Duration::from_millis(50);

/// What a node does for batches. Clones are one and the same.
#[derive(Clone, Debug)]
pub(crate) struct NodeWork {
    pub(crate) worker: Arc<Worker>,
    /// Which nodes reach each other and the store.
    pub(crate) record: Arc<LinkRecord>,
    lake: Lake,
    links: Arc<GrpcLinks>,
    threads: Arc<WorkThreads>,
    /// Threads for the tasks that yield to batches.
    behind: Arc<WorkThreads>,
    clock: Arc<dyn Clock>,
    endpoint: String,
    random: Arc<dyn Random>,
    bytes_per_worker: u64,
    cache_bytes: u64,
    task_timeout: Duration,
    end_overdue_tasks: bool,
    lake_check: LakeCheck,
    /// None on a node with the log, which cleans up by itself.
    cache: Option<WorkerCache>,
}

/// Who a node without the log is.
#[derive(Debug, Serialize, Deserialize)]
struct NodeFile {
    node_id: u64,
}

impl NodeWork {
    /// The work of a node.
    ///
    /// # Errors
    /// If its threads cannot be started.
    pub(crate) fn new(
        config: &Config,
        options: &OpenOptions,
        (stores, channels): (Arc<Lake>, &Channels),
        (node, endpoint): (NodeId, String),
        threads: Arc<WorkThreads>,
    ) -> Result<Self> {
        let record = Arc::new(LinkRecord::new(Report {
            node,
            endpoint: endpoint.clone(),
            is_worker: config.has_role(NodeRole::Worker),
            ..Report::default()
        }));
        let links = GrpcLinks::new(channels.transport_options());
        let links = Arc::new(links.with_record(Arc::clone(&record)));
        let lake = stores.for_checks(&options.stores)?;
        let spill = config.data.join(SPILL_DIRECTORY);
        data_directory::clear(&config.data, SPILL_DIRECTORY)?;
        let lake_check = LakeCheck::new(
            Lake::clone(&stores),
            channels.clone(),
            endpoint.clone(),
            config.cluster.peers.clone(),
        );
        let cache = (!config.has_role(NodeRole::Coordinator))
            .then(|| WorkerCache::new(Lake::clone(&stores), &config.data));
        let staged = StagedFiles::new(&stores, &options.stores)?;
        let worker = Worker::new(WorkerParts {
            stores,
            gates: Gates {
                files: gate_of(&config.sources),
                exports: Some(export_gate(config.exports.clone(), options.stores.clone())),
                copies: options
                    .range_reader
                    .map(|read| copy_gate(read, staged.clone(), &spill)),
                objects: object_gate_of(&config.sources, &options.stores, staged, &spill),
            },
            links: Arc::clone(&links) as Arc<dyn WorkerLinks>,
            clock: Arc::clone(&options.clock),
            limits: Limits {
                memory_bytes: match config.has_role(NodeRole::Worker) {
                    true => options.memory().worker,
                    // It runs no tasks; its workers are assumed to have this much until they report.
                    false => options.memory_bytes,
                },
                spill_directory: Some(spill),
                threads: None,
            },
            // Later batches leave the runs alone that are as large.
            run_entries_min: LARGE_RUN_ENTRIES,
            node,
            incarnation: options.random.next_u64(),
        });
        Ok(Self {
            worker,
            record,
            lake,
            links,
            threads,
            behind: Arc::new(WorkThreads::start_behind()?),
            clock: Arc::clone(&options.clock),
            endpoint,
            random: Arc::clone(&options.random),
            bytes_per_worker: config.cluster.bytes_per_worker.0,
            cache_bytes: config.stores.cache.size.0,
            task_timeout: config.cluster.task_timeout.duration(),
            end_overdue_tasks: config.cluster.end_overdue_tasks,
            lake_check,
            cache,
        })
    }

    /// What other nodes ask this one to do.
    pub(crate) fn service(&self) -> WorkServiceServer<WorkEndpoint> {
        work_service(
            Arc::clone(&self.worker),
            self.handle(),
            self.behind.handle(),
        )
    }

    /// Exchanges link reports with other nodes.
    pub(crate) fn exchange(&self) -> ReportExchange {
        ReportExchange {
            record: Arc::clone(&self.record),
            clock: Arc::clone(&self.clock),
        }
    }

    /// Checks this node's links until the future is dropped. Only a metadata node has a `member`.
    pub(crate) fn check_links(
        &self,
        config: &Config,
        channels: &Channels,
        health: Arc<Health>,
        member: Option<Arc<Member>>,
    ) -> BoxFuture<'static, Result<()>> {
        let checks = LinkChecks {
            exchange: self.exchange(),
            transport: channels.transport_options(),
            lake: self.lake.clone(),
            worker: Arc::clone(&self.worker),
            health,
            member,
            peers: config.cluster.peers.clone(),
            node_timeout: config.cluster.node_timeout.duration(),
        };
        Box::pin(async move { Err(checks.run().await) })
    }

    /// The threads that work runs on.
    pub(crate) fn handle(&self) -> Handle {
        self.threads.handle()
    }

    /// What executes the batches of this node.
    pub(crate) fn workers(&self, member: &Arc<Member>) -> RemoteWorkers {
        RemoteWorkers::new(RemoteParts {
            placements: Arc::clone(member) as Arc<dyn Placements>,
            links: Arc::clone(&self.links) as Arc<dyn WorkerLinks>,
            local: Arc::clone(&self.worker),
            endpoint: self.endpoint.clone(),
            random: Arc::clone(&self.random),
            clock: Arc::clone(&self.clock),
            bytes_per_worker: self.bytes_per_worker,
            keep_every: KEEP_EVERY,
            task_timeout: self.task_timeout,
            end_overdue_tasks: self.end_overdue_tasks,
        })
        .with_cache_bytes(self.cache_bytes)
    }

    /// Tells the leader for ever that this node works, unless it does not.
    pub(crate) fn start_beats(&self, config: &Config) -> Option<JoinHandle<Error>> {
        if !config.has_role(NodeRole::Worker) || !config.is_clustered() {
            return None;
        }
        let beats = Beats {
            client: self.beat_client(config),
            record: Arc::clone(&self.record),
            cache: self.cache.clone(),
            worker: Arc::clone(&self.worker),
            pause: config.cluster.node_timeout.duration() / BEATS,
        };
        let (lake_check, random) = (self.lake_check.clone(), Arc::clone(&self.random));
        let has_steward = config.has_role(NodeRole::Coordinator);
        Some(tokio::spawn(async move {
            match lake_check.wait(has_steward, random.as_ref()).await {
                Ok(()) => beats.run().await,
                Err(error) => error,
            }
        }))
    }

    fn beat_client(&self, config: &Config) -> BeatClient {
        let seat = Seat {
            node: self.worker.node(),
            incarnation: self.worker.incarnation(),
            endpoint: self.endpoint.clone(),
        };
        BeatClient::new(Arc::clone(&self.links), config.cluster.peers.clone(), seat)
    }

    /// Takes no more work and waits until what was begun has ended, no longer than the drain.
    pub(crate) async fn drain(&self, config: &Config) {
        let limit = config.drain.duration();
        if !config.has_role(NodeRole::Worker) || !config.is_clustered() {
            return;
        }
        let mut client = self.beat_client(config);
        let every = config.cluster.node_timeout.duration() / BEATS;
        let told = async {
            let mut is_told = false;
            // Silence would be taken for death, and what still runs here would be done again elsewhere.
            loop {
                client.jobs_count = self.worker.jobs_count();
                match within(every, client.beat(true)).await {
                    Some(told) => is_told |= told.is_ok(),
                    None => client.give_up(),
                }
                if is_told && self.worker.jobs_count() == 0 {
                    return;
                }
                pause(DRAIN_PAUSE).await;
            }
        };
        // When the whole cluster stops there is no leader left to tell.
        let idle_without_leader = async {
            pause(config.cluster.election.duration()).await;
            while self.worker.jobs_count() > 0 {
                pause(DRAIN_PAUSE).await;
            }
        };
        let drained = futures::future::select(Box::pin(told), Box::pin(idle_without_leader));
        if within(limit, drained).await.is_none() {
            tracing::warn!("the drain timed out; other workers will redo the unfinished work");
        }
    }
}

struct Beats {
    client: BeatClient,
    record: Arc<LinkRecord>,
    cache: Option<WorkerCache>,
    worker: Arc<Worker>,
    pause: Duration,
}

impl Beats {
    /// Follows an erasure's request to clean up, before the worker takes tasks.
    fn scrub(&mut self) -> Result<()> {
        let index = self.client.scrub_requested;
        self.worker.scrub(index);
        if let Some(cache) = self.cache.as_ref().filter(|_| index > self.client.scrubbed) {
            cache.scrub(index)?;
            self.client.scrubbed = index;
        }
        Ok(())
    }

    /// Returns why the cluster wants nothing of this process, which a new one may find otherwise.
    async fn run(mut self) -> Error {
        let mut has_warned = false;
        loop {
            self.client.jobs_count = self.worker.jobs_count();
            match within(self.pause, self.client.beat(false)).await {
                Some(Ok(epoch)) => match self.scrub() {
                    Ok(()) => {
                        self.worker.learn_epoch(epoch);
                        self.record.note_accepted();
                        has_warned = false;
                    }
                    Err(error) => return error,
                },
                Some(Err(error)) if error.code() == Code::InvalidArgument => return error,
                Some(Err(error))
                    if !has_warned
                        && !matches!(error.code(), Code::NotLeader | Code::Unavailable) =>
                {
                    tracing::warn!(%error, "a heartbeat was not accepted");
                    has_warned = true;
                }
                Some(Err(error)) => tracing::debug!(%error, "failed to send a heartbeat"),
                None => self.client.give_up(),
            }
            pause(self.pause).await;
        }
    }
}

/// What hears workers on a node with the log, and keeps the placement while the node leads.
pub(crate) fn keeper_of(
    member: &Arc<Member>,
    options: &OpenOptions,
    config: &Config,
) -> Arc<PlacementKeeper> {
    let node_timeout = config.cluster.node_timeout.duration();
    Arc::new(PlacementKeeper::new(
        Arc::clone(member) as Arc<dyn Consensus>,
        Arc::clone(member) as Arc<dyn MetadataView>,
        Arc::clone(&options.clock),
        u64::try_from(node_timeout.as_nanos()).unwrap_or(u64::MAX),
    ))
}

/// Keeps the placement for ever.
pub(crate) fn start_keeping(keeper: Arc<PlacementKeeper>, config: &Config) -> JoinHandle<Error> {
    let every = config.cluster.node_timeout.duration() / BEATS;
    tokio::spawn(async move {
        loop {
            if let Err(error) = keeper.tick().await {
                tracing::debug!(%error, "failed to update the worker placement");
            }
            pause(every).await;
        }
    })
}

/// The id that a directory got as a plain worker, if any.
///
/// # Errors
/// What the disk says; `CORRUPT` for a file that holds no id.
pub(crate) fn worker_id(data: &Path) -> Result<Option<NodeId>> {
    let path = data.join(NODE_FILE);
    match fs::read(&path) {
        Ok(bytes) => {
            let file: NodeFile = serde_json::from_slice(&bytes).map_err(|e| {
                Error::corrupt(format!("{}: invalid node id", path.display())).with_source(e)
            })?;
            Ok(Some(NodeId(file.node_id)))
        }
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(Error::io(path.display(), e)),
    }
}

/// Leaves a worker's id to the Raft log beside it. A plain worker cannot clean that log after an erasure, so it must never
/// report under this id again.
pub(crate) fn retire_worker_id(data: &Path) -> Result<()> {
    let path = data.join(NODE_FILE);
    match fs::remove_file(&path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(Error::io(path.display(), e)),
        _ => Ok(()),
    }
}

/// The id of a node without the log, issued once for its directory.
///
/// # Errors
/// As [`worker_id`].
pub(crate) fn node_without_log(data: &Path, random: &dyn Random) -> Result<NodeId> {
    if let Some(node) = worker_id(data)? {
        return Ok(node);
    }
    let path = data.join(NODE_FILE);
    let failed = |e| Error::io(path.display(), e);
    let node = NodeFile {
        node_id: random.next_u64(),
    };
    let bytes = serde_json::to_vec(&node)
        .map_err(|e| Error::internal("failed to serialize the node id").with_source(e))?;
    fs::create_dir_all(data).map_err(failed)?;
    let new = data.join(format!("{NODE_FILE}.new"));
    fs::write(&new, bytes).map_err(failed)?;
    let synced = fs::File::open(&new).and_then(|file| file.sync_all());
    synced.map_err(failed)?;
    fs::rename(&new, &path).map_err(failed)?;
    Ok(NodeId(node.node_id))
}

/// The workers of a node that is being opened: they are known when its log is.
#[derive(Debug, Default)]
pub(crate) struct LateWorkers(OnceLock<RemoteWorkers>);

impl LateWorkers {
    pub(crate) fn set(&self, workers: RemoteWorkers) {
        // Set once, by who made it.
        let _ = self.0.set(workers);
    }
}

#[async_trait]
impl Workers for LateWorkers {
    async fn pool(&self, job: JobSize<'_>) -> Result<Option<Arc<dyn Pool>>> {
        match self.0.get() {
            Some(workers) => workers.pool(job).await,
            None => Err(Error::new(Code::Unavailable, "the node is starting")),
        }
    }

    async fn range_pool(&self, job: JobSize<'_>) -> Result<Option<Arc<dyn Pool>>> {
        match self.0.get() {
            Some(workers) => workers.range_pool(job).await,
            None => self.pool(job).await,
        }
    }

    fn takes_batch(&self, bytes: u64) -> bool {
        self.0
            .get()
            .is_some_and(|workers| workers.takes_batch(bytes))
    }

    fn range_workers(&self, table: &str) -> Vec<Peer> {
        self.0
            .get()
            .map_or_else(Vec::new, |workers| workers.range_workers(table))
    }

    async fn look_up(
        &self,
        worker: &Peer,
        order: &LookupOrder,
        keys: &RecordBatch,
    ) -> Result<RecordBatch> {
        match self.0.get() {
            Some(workers) => workers.look_up(worker, order, keys).await,
            None => Err(Error::new(Code::Unavailable, "the node is starting")),
        }
    }

    fn routing(&self, batch: RangedBatch) -> Routing {
        self.0
            .get()
            .map_or(Routing::BySize, |workers| workers.routing(batch))
    }

    fn count(&self) -> usize {
        self.0.get().map_or(1, Workers::count)
    }

    fn retried_tasks(&self) -> u64 {
        self.0.get().map_or(0, Workers::retried_tasks)
    }
}

#[cfg(test)]
mod tests {
    use tidegate_change::clock::SystemRandom;

    use super::*;

    #[test]
    fn a_directory_gives_a_node_its_id_once() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let first = node_without_log(&data, &SystemRandom).unwrap();
        assert_eq!(node_without_log(&data, &SystemRandom).unwrap(), first);
        fs::write(data.join(NODE_FILE), b"{").unwrap();
        let error = node_without_log(&data, &SystemRandom).unwrap_err();
        assert_eq!(error.code(), Code::Corrupt);
    }
}
