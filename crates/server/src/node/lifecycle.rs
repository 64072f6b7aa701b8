//! The life of a node: start, and a stop that lets running work end.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{BoxFuture, Either};
use futures::stream::BoxStream;
use tidegate_change::{Error, Result};
use tidegate_cluster::metadata::replicated::DirectoryLock;
use tidegate_cluster::placement::PlacementKeeper;
use tidegate_engine::OpenOptions;
use tidegate_engine::runtime::within;
use tidegate_engine::stores::RemoteStores;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::server::{Connected, Router};

use super::router::router;
use super::startup::{Assembly, Startup};
use crate::access::Gate;
use crate::config::{Config, NodeRole};
use crate::extension::{Extensions, Install, NodeHandle};
use crate::group::work::{NodeWork, retire_worker_id, start_keeping};
use crate::group::{Steward, StewardParts};
use crate::health::Health;
use crate::http::{self, Site};
use crate::serving::Serving;
use crate::transport::Tasks;
use crate::transport::listener::{ConnectionLimits, Port, connections};
use crate::transport::tls::{NodeTls, Protocol};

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
    http_url: Option<String>,
    health: Arc<Health>,
    /// Probes, reloads and the HTTP listener, which run until the node has drained.
    tasks: Tasks,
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
                let error = Error::internal("the worker heartbeat task panicked");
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
        Self::start_with(config, options, &[]).await
    }

    /// Like [`Self::start`], with extensions. A node that is only a worker installs none.
    ///
    /// # Errors
    /// As [`Self::start`], or the error of an extension.
    pub fn start_with(
        config: Config,
        options: OpenOptions,
        installers: &[Install],
    ) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            config.validate()?;
            let mut tasks = Tasks::default();
            let tls = NodeTls::start(&config.tls, &options.clock, &mut tasks)?;

            let memory = config.memory_settings().plan();
            tidegate_change::cache_budget::set(memory.caches);
            let options = options.with_memory(memory);
            let options = OpenOptions {
                lake: config.lake.clone().or(options.lake),
                stores: RemoteStores::new(config.stores.clone())
                    .with_catalogs(config.catalogs.clone()),
                probe_lake: true,
                ..options
            };
            let gate = Gate::start(&config, &options, &tls, &mut tasks)?;
            let port = Port::bind("listen", config.listen)?;
            let address = port.address;
            // Opening the directory and probing the lake can take long. Meanwhile, a cluster's node refuses
            // connections, so that clients and peers try another. The clients of a single node can only wait.
            let socket = if config.is_clustered() {
                Either::Left(port)
            } else {
                Either::Right(port.listen()?)
            };
            let endpoint = config
                .advertise
                .clone()
                .unwrap_or_else(|| format!("{}://{address}", tls.scheme()));
            let startup = Startup::new(config, options, endpoint, &tls).await?;
            let parts = match startup.config.has_role(NodeRole::Coordinator) {
                true => {
                    let serving = Serving::open(&startup, None).await?;
                    let install = |node: &NodeHandle, extensions: &mut Extensions| {
                        installers.iter().try_for_each(|own| own(node, extensions))
                    };
                    startup.coordinator(serving, install, &mut tasks)?
                }
                false => startup.worker(&mut tasks)?,
            };
            let listener = match socket {
                Either::Left(port) => port.listen()?,
                Either::Right(listener) => listener,
            };
            let limits = ConnectionLimits::of(&startup.config);
            let incoming = connections(listener, limits, tls.clone(), Protocol::Grpc);
            let mut node = Self::launch(startup, parts, gate, &tls, tasks, incoming)?;
            node.address = address;
            Ok(node)
        })
    }

    /// Serves the assembled parts on a listener's connections.
    pub(super) fn launch(
        startup: Startup,
        parts: Assembly,
        gate: Arc<Gate>,
        tls: &NodeTls,
        mut tasks: Tasks,
        incoming: BoxStream<
            'static,
            impl AsyncRead + AsyncWrite + Connected + Send + Unpin + 'static,
        >,
    ) -> Result<Self> {
        let (config, health) = (startup.config, startup.health);
        let router = router(&config, parts.routes, &health, Arc::clone(&gate))?;
        let site = Site::new(
            Arc::clone(&health),
            parts.serving.clone(),
            &parts.extensions,
        );
        let http_url = http::start(&config, site, gate, tls, &mut tasks)?;
        let (stop_listening, server) = serve(router, incoming);
        let mut extension_tasks = Tasks::default();
        for task in parts.extensions.tasks {
            extension_tasks.spawn(task);
        }
        let member = parts.serving.as_ref().filter(|_| config.is_clustered());
        let keeper = member.and_then(|serving| Some(Arc::clone(&serving.work.as_ref()?.keeper)));
        if let Some(work) = &parts.work {
            let member = member.map(|serving| Arc::clone(serving.embedded.member()));
            tasks.spawn(work.check_links(&config, &startup.channels, Arc::clone(&health), member));
        }
        Ok(Self {
            address: config.listen,
            steward: member
                .zip(parts.work.as_ref())
                .map(|(serving, work)| steward_of(serving, work)),
            work: parts.work.map(|work| Working::new(work, config, keeper)),
            serving: parts.serving,
            endpoint: startup.endpoint,
            http_url,
            health,
            tasks,
            stop_listening: Some(stop_listening),
            server,
            extension_tasks,
            _lock: parts.lock,
        })
    }

    /// The URL of the console, the metrics and the health checks, if `http.listen` is set.
    #[must_use]
    pub fn http_url(&self) -> Option<&str> {
        self.http_url.as_deref()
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
            error = self.tasks.failed() => NodeEnd::Failed(error),
            error = self.extension_tasks.failed() => NodeEnd::Failed(error),
            ended = steward => match ended {
                Ok(error) => NodeEnd::Refused(error),
                Err(panic) => {
                    let error = Error::internal("the cluster membership task panicked");
                    NodeEnd::Failed(error.with_source(panic))
                }
            },
            ended = &mut self.server => NodeEnd::Failed(match ended {
                Ok(Err(error)) => error,
                Ok(Ok(())) => Error::internal("the listener stopped unexpectedly"),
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
        self.health
            .update(|readiness| readiness.is_stopping = true)
            .await;
        let own = async {
            if let Some(serving) = &self.serving {
                serving.begin_stop();
                hand_over(serving).await;
                drain(serving, &mut self.extension_tasks).await;
                if !matches!(
                    within(LAST_CALL, crate::jobs::release(serving)).await,
                    Some(Ok(()))
                ) {
                    tracing::warn!(
                        "failed to hand over jobs; they continue once this node is presumed lost"
                    );
                }
            }
        };
        let of_others = async {
            if let Some(work) = &self.work {
                work.drain().await;
            }
        };
        // Side by side: a supervisor waits for one drain, not for two.
        tokio::join!(own, of_others);
        self.tasks.abort().await;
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

/// Takes connections until it is told to stop.
fn serve(
    router: Router,
    incoming: BoxStream<'static, impl AsyncRead + AsyncWrite + Connected + Send + Unpin + 'static>,
) -> (oneshot::Sender<()>, JoinHandle<Result<()>>) {
    let (stop_listening, stops) = oneshot::channel();
    let incoming = incoming.map(Ok::<_, std::io::Error>);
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

fn steward_of(serving: &Serving, work: &NodeWork) -> JoinHandle<Error> {
    let health = Arc::clone(&serving.health);
    let cluster = &serving.config.cluster;
    let steward = Steward::new(StewardParts {
        embedded: Arc::clone(&serving.embedded),
        channels: serving.elsewhere.channels.clone(),
        admission: serving.elsewhere.admission.clone(),
        is_compute: serving.config.is_compute(),
        record: Arc::clone(&work.record),
        random: Arc::clone(&serving.embedded.options.random),
        endpoint: serving.endpoint.clone(),
        peers: cluster.peers.clone(),
        node_timeout: cluster.node_timeout.duration(),
    });
    let data = serving.config.data.clone();
    tokio::spawn(steward.run(async move || {
        retire_worker_id(&data)?;
        health.update(|readiness| readiness.has_joined = true).await;
        Ok(())
    }))
}

/// Another node leads sooner when it is asked to than when it misses this one.
async fn hand_over(serving: &Serving) {
    match within(HAND_OVER, serving.embedded.member().step_aside()).await {
        Some(Ok(())) => {}
        Some(Err(error)) => tracing::warn!(%error, "failed to transfer leadership"),
        None => tracing::warn!("the leadership transfer timed out"),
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
        serving.records().interrupt();
        let cancelled = async {
            extension_tasks.abort().await;
            serving.threads.idle().await;
        };
        if within(LAST_CALL, cancelled).await.is_none() {
            tracing::warn!("a batch is still running; it will be recovered at the next start");
        }
    }
}
