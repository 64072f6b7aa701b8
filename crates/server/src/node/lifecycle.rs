//! The life of a node: start, and a stop that lets running work end.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidegate_change::{Error, Result};
use tidegate_cluster::metadata::replicated::DirectoryLock;
use tidegate_cluster::placement::PlacementKeeper;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::server::Router;
use tonic_health::server::HealthReporter;

use super::listener::{ConnectionLimits, connections};
use super::router::{outside_router, peers_of, router, set_not_serving, set_serving};
use super::serving::Serving;
use super::tasks::Tasks;
use crate::config::{Config, NodeRole};
use crate::embedded::{OpenOptions, RAFT_DIRECTORY, lake_of};
use crate::extension::{Extensions, Install, NodeHandle};
use crate::group::{Channels, Outside, Steward, StewardParts};
use crate::stores::RemoteStores;
use crate::threads::WorkThreads;
use crate::work::{NodeWork, node_without_log, start_keeping};

/// What batches that were asked to stop may still take, and calls to be answered.
const LAST_CALL: Duration = Duration::from_millis(700);
/// How long another node may take to lead instead of one that stops.
const HAND_OVER: Duration = Duration::from_millis(1_500);

/// A process of the cluster: its services on one port. Dropping it stops it without a drain.
#[derive(Debug)]
pub struct Node {
    /// What a node with the metadata log serves; a worker alone has none.
    serving: Option<Serving>,
    address: SocketAddr,
    endpoint: String,
    health: HealthReporter,
    stop_listening: Option<oneshot::Sender<()>>,
    server: JoinHandle<Result<()>>,
    /// Brings the node into its cluster and watches; ends when the node must.
    steward: Option<JoinHandle<Error>>,
    work: Option<Working>,
    /// The tasks of extensions, which end by themselves when the node stops.
    extension_tasks: Tasks,
    /// The directory of a node without the log; one with it holds its own.
    _lock: Option<DirectoryLock>,
}

/// What a node of several does for batches, and the tasks that tell others of it.
#[derive(Debug)]
struct Working {
    own: NodeWork,
    config: Arc<Config>,
    /// None of them ends by itself while the node can go on.
    tasks: Vec<JoinHandle<Error>>,
}

impl Drop for Working {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Working {
    fn new(own: NodeWork, config: Arc<Config>, keeper: Option<Arc<PlacementKeeper>>) -> Self {
        let mut tasks: Vec<_> = own.start_beats(&config).into_iter().collect();
        tasks.extend(keeper.map(|keeper| start_keeping(keeper, &config)));
        Self { own, config, tasks }
    }

    /// Waits until one of the tasks ends, and says why.
    async fn ended(&mut self) -> NodeEnd {
        if self.tasks.is_empty() {
            return std::future::pending().await;
        }
        match futures::future::select_all(&mut self.tasks).await.0 {
            Ok(error) => NodeEnd::Refused(error),
            Err(panic) => {
                let error = Error::internal("what tells others of the node's work panicked");
                NodeEnd::Failed(error.with_source(panic))
            }
        }
    }

    /// Takes no more work, and lets what was begun end.
    async fn drain(&self) {
        // A sign of life after the last one would bring work again.
        self.tasks.iter().for_each(JoinHandle::abort);
        self.own.drain(&self.config).await;
    }
}

/// Why a node that was not asked to stop cannot go on.
#[derive(Debug)]
pub enum NodeEnd {
    /// Its log failed, or a part of it: what is true then only a new start finds out.
    Failed(Error),
    /// It has no place in its cluster: it was removed, or belongs to another one.
    Refused(Error),
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(serving) = &self.serving {
            serving.begin_stop();
        }
        self.server.abort();
        if let Some(steward) = &self.steward {
            steward.abort();
        }
    }
}

/// Where a node is reached.
struct Door {
    listener: TcpListener,
    address: SocketAddr,
    endpoint: String,
    limits: ConnectionLimits,
}

impl Door {
    async fn open(config: &Config) -> Result<Self> {
        let listen = config.listen;
        let failed = |e| Error::io(format!("listen {listen}"), e);
        let listener = TcpListener::bind(listen).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let scheme = match config.is_encrypted() {
            true => "https",
            false => "http",
        };
        let endpoint = config.advertise.clone();
        Ok(Self {
            listener,
            address,
            endpoint: endpoint.unwrap_or_else(|| format!("{scheme}://{address}")),
            limits: ConnectionLimits {
                open_max: config.limits.connections,
                silence: config.keep_alive.timeout.duration(),
            },
        })
    }
}

impl Node {
    /// What a node with the metadata log serves.
    #[cfg(test)]
    pub(crate) fn serving(&self) -> Option<&Serving> {
        self.serving.as_ref()
    }

    /// Opens the directory of the configuration, listens and serves.
    ///
    /// A node of several answers from now on, but serves only when it belongs to its cluster: its health
    /// tells.
    ///
    /// # Errors
    /// As [`Config::validate`]; `DIRECTORY_HELD`; `IO` when the address cannot be listened on.
    pub async fn start(config: Config, options: OpenOptions) -> Result<Self> {
        Box::pin(Self::start_with(config, options, &[])).await
    }

    /// Like [`Self::start`], with extensions. A node that is only a worker installs none.
    ///
    /// # Errors
    /// As [`Self::start`], or the error of an extension.
    pub async fn start_with(
        config: Config,
        options: OpenOptions,
        installers: &[Install],
    ) -> Result<Self> {
        config.validate()?;
        let memory_bytes = config.memory.map_or(options.memory_bytes, |bytes| bytes.0);
        let options = OpenOptions {
            memory_bytes,
            lake: config.lake.clone().or(options.lake),
            stores: RemoteStores::new(config.stores.clone()),
            probe_lake: true,
            ..options
        };
        let door = Door::open(&config).await?;
        let channels = Channels::new(&config.tls)?;
        if !config.has_role(NodeRole::Meta) {
            return Self::start_outside(config, &options, channels, door);
        }
        let random = Arc::clone(&options.random);
        let serving = Serving::open(config, options, door.endpoint.clone(), channels).await?;
        let handle = NodeHandle {
            serving: serving.clone(),
        };
        let extensions = Extensions::install(&handle, installers)?;
        let (router, health) = router(&serving, &extensions)?;
        let mut extension_tasks = Tasks::default();
        for task in extensions.tasks {
            extension_tasks.spawn(task);
        }
        let steward = match serving.config.is_clustered() {
            true => {
                set_not_serving(&health).await;
                Some(steward_of(&serving, random, health.clone()))
            }
            false => {
                set_serving(&health).await;
                None
            }
        };
        let (stop_listening, server) = serve(router, door.listener, door.limits);
        let work = serving.work.clone().map(|work| {
            let config = Arc::clone(&serving.config);
            Working::new(work.own, config, Some(work.keeper))
        });
        Ok(Self {
            work,
            serving: Some(serving),
            address: door.address,
            endpoint: door.endpoint,
            health,
            stop_listening: Some(stop_listening),
            server,
            steward,
            extension_tasks,
            _lock: None,
        })
    }

    /// Starts a node that has no part in the log.
    fn start_outside(
        config: Config,
        options: &OpenOptions,
        channels: Channels,
        door: Door,
    ) -> Result<Self> {
        let lock = hold(&config.data, options.wait_lock)?;
        let work = work_alone(&config, options, &channels, door.endpoint.clone())?;
        let outside = Outside::new(config.cluster.peers.clone(), channels);
        let peers = peers_of(&config.tls, &options.clock)?;
        let (router, health) = outside_router(&config, &outside, &work, &peers)?;
        let (stop_listening, server) = serve(router, door.listener, door.limits);
        Ok(Self {
            serving: None,
            address: door.address,
            endpoint: door.endpoint,
            health,
            stop_listening: Some(stop_listening),
            server,
            steward: None,
            work: Some(Working::new(work, Arc::new(config), None)),
            extension_tasks: Tasks::default(),
            _lock: Some(lock),
        })
    }

    /// How clients reach the node.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// What it listens on.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Waits until the node cannot go on, and says why. Its process must end then: nothing of a node stays
    /// half alive.
    pub async fn failed(&mut self) -> NodeEnd {
        let log = async {
            match &self.serving {
                Some(serving) => serving.embedded.member().stopped().await,
                None => std::future::pending().await,
            }
        };
        let steward = async {
            match &mut self.steward {
                Some(steward) => steward.await,
                None => std::future::pending().await,
            }
        };
        let work = async {
            match &mut self.work {
                Some(work) => work.ended().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            error = log => NodeEnd::Failed(error),
            end = work => end,
            error = self.extension_tasks.failed() => NodeEnd::Failed(error),
            ended = steward => match ended {
                Ok(error) => NodeEnd::Refused(error),
                Err(panic) => {
                    let error = Error::internal("the node's watch over its cluster panicked");
                    NodeEnd::Failed(error.with_source(panic))
                }
            },
            ended = &mut self.server => NodeEnd::Failed(match ended {
                Ok(Err(error)) => error,
                Ok(Ok(())) => Error::internal("the listener ended"),
                Err(panic) => Error::internal("the server panicked").with_source(panic),
            }),
        }
    }

    /// Takes no new batches, lets another node lead, lets running batches end, cancels those that take longer
    /// than the drain, and closes all connections. Calls that wait for a batch are answered with how it
    /// stands.
    ///
    /// # Errors
    /// What the listener failed with.
    pub async fn stop(mut self) -> Result<()> {
        if let Some(steward) = &self.steward {
            steward.abort();
        }
        set_not_serving(&self.health).await;
        let own = async {
            if let Some(serving) = &self.serving {
                serving.begin_stop();
                hand_over(serving).await;
                drain(serving, &mut self.extension_tasks).await;
            }
        };
        let of_others = async {
            if let Some(work) = &self.work {
                work.drain().await;
            }
        };
        // Side by side: a supervisor waits for one drain, not for two.
        tokio::join!(own, of_others);
        // A member hears of entries through the listener, so that its batches need it to the end.
        if let Some(stop) = self.stop_listening.take() {
            // The server may have failed; then there is nothing to stop.
            let _ = stop.send(());
        }
        let server = &mut self.server;
        let ended = match within(LAST_CALL, server).await {
            Some(Ok(ended)) => ended,
            Some(Err(error)) => Err(Error::internal("the server panicked").with_source(error)),
            // Connections that nobody closes end with the process.
            None => Ok(()),
        };
        if let Some(serving) = &self.serving {
            serving.embedded.member().stop().await;
        }
        ended
    }
}

/// Holds the directory of a node without the log, as that of one with it: what lies there is of one process.
fn hold(data: &Path, waits: bool) -> Result<DirectoryLock> {
    let directory = data.join(RAFT_DIRECTORY);
    std::fs::create_dir_all(&directory).map_err(|e| Error::io(directory.display(), e))?;
    DirectoryLock::acquire(&directory, waits)
}

/// The work of a node without the log.
fn work_alone(
    config: &Config,
    options: &OpenOptions,
    channels: &Channels,
    endpoint: String,
) -> Result<NodeWork> {
    let options = OpenOptions {
        lake: config.lake.clone().or_else(|| options.lake.clone()),
        ..options.clone()
    };
    let lake = lake_of(&config.data, &options)?.shared();
    let node = node_without_log(&config.data, options.random.as_ref())?;
    let threads = Arc::new(WorkThreads::start()?);
    let seat = (node, endpoint);
    Ok(NodeWork::new(
        config,
        &options,
        (Arc::new(lake), channels),
        seat,
        threads,
    ))
}

/// Takes connections until it is told to stop.
fn serve(
    router: Router,
    listener: TcpListener,
    limits: ConnectionLimits,
) -> (oneshot::Sender<()>, JoinHandle<Result<()>>) {
    let (stop_listening, stops) = oneshot::channel();
    let incoming = connections(listener, limits);
    let server = tokio::spawn(async move {
        let stopped = async {
            // A sender that is gone says the same as one that sends.
            let _ = stops.await;
        };
        router
            .serve_with_incoming_shutdown(incoming, stopped)
            .await
            .map_err(|e| {
                Error::new(tidegate_change::Code::Io, "the listener failed").with_source(e)
            })
    });
    (stop_listening, server)
}

fn steward_of(
    serving: &Serving,
    random: Arc<dyn tidegate_change::Random>,
    health: HealthReporter,
) -> JoinHandle<Error> {
    let cluster = &serving.config.cluster;
    let steward = Steward::new(StewardParts {
        embedded: Arc::clone(&serving.embedded),
        channels: serving.elsewhere.channels.clone(),
        random,
        endpoint: serving.endpoint.clone(),
        peers: cluster.peers.clone(),
        gone_after: cluster.gone_after.duration(),
    });
    tokio::spawn(steward.run(async move || set_serving(&health).await))
}

/// Another node leads sooner when it is asked to than when it misses this one.
async fn hand_over(serving: &Serving) {
    match within(HAND_OVER, serving.embedded.member().step_aside()).await {
        Some(Ok(())) => {}
        Some(Err(error)) => tracing::warn!(%error, "leadership was not handed over"),
        None => tracing::warn!("leadership was not handed over in time"),
    }
}

async fn drain(serving: &Serving, extension_tasks: &mut Tasks) {
    let idle = async {
        while let Err(error) = extension_tasks.finished().await {
            tracing::warn!(%error, "a background task failed during shutdown");
        }
        serving.threads.idle().await;
    };
    if within(serving.config.drain.duration(), idle)
        .await
        .is_none()
    {
        tracing::warn!("the drain timed out; cancelling running batches");
        serving.batches.cancel_all();
        let cancelled = async {
            extension_tasks.abort().await;
            serving.threads.idle().await;
        };
        if within(LAST_CALL, cancelled).await.is_none() {
            tracing::warn!("a batch is still running; it will be recovered at the next start");
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "a supervisor waits only so long; what is not done then is taken up at the next start"
)]
async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(limit, work).await.ok()
}
