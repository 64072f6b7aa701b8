//! What all services of a node work with.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::Workers;
use tidegate_cluster::metadata::replicated::transport::grpc::GrpcTransport;
use tidegate_cluster::metadata::replicated::{MemberOptions, NewDirectory};
use tidegate_cluster::placement::PlacementKeeper;
use tidegate_rpc::peers::Peers;
use tokio::sync::{Semaphore, watch};

use super::startup::Startup;
use crate::batches::Batches;
use crate::config::Config;
use crate::embedded::{Embedded, OpenOptions};
use crate::group::{Admission, Channels, Elsewhere};
use crate::monitoring::Health;
use crate::spool::Spool;
use crate::spool::staging::Staging;
use crate::threads::WorkThreads;
use crate::work::{LateWorkers, NodeWork, keeper_of};

/// What all services of a node work with. Clones are one and the same.
///
/// A trait object, so that the compiler need not find out for each method of each service that all the types in it may
/// be shared between threads: that took two thirds of the time of building this crate.
#[derive(Clone)]
pub(crate) struct Serving(Arc<dyn Deref<Target = Parts> + Send + Sync>);

/// Exports that a node coordinates at a time. They divide an amount of memory equal to that of its queries.
pub(crate) const CONCURRENT_EXPORTS: usize = 2;

/// What a node serves with.
#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) embedded: Arc<Embedded>,
    /// Whether the node runs inside an embedded command.
    pub(crate) is_hosted: bool,
    pub(crate) batches: Batches,
    pub(crate) jobs: crate::jobs::Runs,
    pub(crate) threads: Arc<WorkThreads>,
    pub(crate) spool: Spool,
    /// Takes large uploads, in a cluster.
    pub(crate) staging: Option<Arc<Staging>>,
    /// Turns of puts that are received.
    pub(crate) puts: Arc<Semaphore>,
    /// Turns of exports.
    pub(crate) exports: Arc<Semaphore>,
    pub(crate) config: Arc<Config>,
    /// How others reach this node.
    pub(crate) endpoint: String,
    /// Who belongs to the cluster, and the way to them.
    pub(crate) elsewhere: Elsewhere,
    /// Who is a node of the cluster.
    pub(crate) peers: Peers,
    pub(crate) health: Arc<Health>,
    /// Parts of batches that it does, its own and those of others; none where no other node is.
    pub(crate) work: Option<ServedWork>,
    stops: watch::Sender<bool>,
}

impl Deref for Serving {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0
    }
}

impl fmt::Debug for Serving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl Serving {
    /// Opens the data directory, unless a command `hosted` the node and has it open.
    pub(super) async fn open(startup: &Startup, hosted: Option<Arc<Embedded>>) -> Result<Self> {
        let (config, options) = (Arc::clone(&startup.config), startup.options.clone());
        let (endpoint, channels) = (startup.endpoint.clone(), startup.channels.clone());
        let threads = Arc::new(WorkThreads::start()?);
        let is_hosted = hosted.is_some();
        let (embedded, work) = match hosted {
            Some(embedded) => (embedded, None),
            None if !config.is_clustered() => {
                (Arc::new(Embedded::open(&config.data, options).await?), None)
            }
            None => {
                let own = (endpoint.clone(), Arc::clone(&threads));
                let (embedded, work) = open_among_others(&config, options, &channels, own).await?;
                (Arc::new(embedded), Some(work))
            }
        };
        let elsewhere = Elsewhere {
            admission: Admission::new(Arc::clone(embedded.member())),
            channels,
        };
        let parts = Parts {
            batches: Batches::new(
                Arc::clone(&embedded),
                elsewhere.clone(),
                Arc::clone(&threads),
                &config.limits,
            )?,
            spool: Spool::new(embedded.spool(), config.limits.spool_bytes.0),
            staging: config
                .is_clustered()
                .then(|| start_staging(&embedded, &config))
                .transpose()?,
            jobs: crate::jobs::Runs::default(),
            puts: Arc::new(Semaphore::new(config.limits.puts)),
            exports: Arc::new(Semaphore::new(CONCURRENT_EXPORTS)),
            embedded,
            is_hosted,
            threads,
            config,
            endpoint,
            elsewhere,
            peers: startup.peers.clone(),
            health: Arc::clone(&startup.health),
            work,
            stops: watch::Sender::default(),
        };
        Ok(Self(Arc::new(Box::new(parts))))
    }

    /// Ends what would go on without end: watches wait no more, batches are taken no more.
    pub(super) fn begin_stop(&self) {
        self.stops.send_replace(true);
        self.batches.close();
    }

    /// Whether the node has begun to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        *self.stops.borrow()
    }

    /// Waits until the node stops.
    pub(crate) async fn stopped(&self) {
        let mut stops = self.stops.subscribe();
        // The sender lives as long as this value: the wait cannot fail.
        let _ = stops.wait_for(|stops| *stops).await;
    }

    /// What those hear who wait while the node stops.
    pub(crate) fn stopping() -> Error {
        Error::new(Code::Unavailable, "the node is shutting down")
    }
}

/// What a node with the log does for batches.
#[derive(Clone, Debug)]
pub(crate) struct ServedWork {
    pub(crate) own: NodeWork,
    /// Hears workers while the node leads.
    pub(crate) keeper: Arc<PlacementKeeper>,
}

/// Prepares to stage uploads, and deletes abandoned ones in the background.
fn start_staging(embedded: &Embedded, config: &Config) -> Result<Arc<Staging>> {
    let options = &embedded.options;
    let process = (embedded.member().node(), options.random.next_u64());
    let staging = Arc::new(Staging::new(
        embedded.lake(),
        &options.stores,
        process,
        config.limits.put_bytes.0,
    )?);
    let (sweeper, now_ms) = (Arc::clone(&staging), options.clock.now_ms());
    tokio::spawn(async move {
        if let Err(error) = sweeper.sweep(now_ms).await {
            tracing::warn!(%error, "failed to delete abandoned uploads");
        }
    });
    Ok(staging)
}

/// Opens a member of a group whose batches go to the workers of the cluster.
async fn open_among_others(
    config: &Config,
    options: OpenOptions,
    channels: &Channels,
    (endpoint, threads): (String, Arc<WorkThreads>),
) -> Result<(Embedded, ServedWork)> {
    let member = member_options(config, &options, channels);
    let late = Arc::new(LateWorkers::default());
    let options = OpenOptions {
        workers: Arc::clone(&late) as Arc<dyn Workers>,
        ..options
    };
    let embedded = Embedded::open_member(&config.data, options.clone(), &member).await?;
    let member = embedded.member();
    let stores = Arc::new(embedded.lake().clone());
    let seat = (member.node(), endpoint);
    let own = NodeWork::new(config, &options, (stores, channels), seat, threads)?;
    late.set(own.workers(member));
    let keeper = keeper_of(member, &options, config);
    Ok((embedded, ServedWork { own, keeper }))
}

/// How the log of a node of several is opened: a new one waits until it is taken in, or founds.
fn member_options(config: &Config, options: &OpenOptions, channels: &Channels) -> MemberOptions {
    let transport = Arc::new(GrpcTransport::new(channels.transport_options()));
    let new = NewDirectory::Join { cluster: None };
    MemberOptions {
        wait_lock: options.wait_lock,
        step_hook: options.step_hook.clone(),
        heartbeat: config.cluster.heartbeat.duration(),
        election: config.cluster.election.duration(),
        ..MemberOptions::new(Arc::clone(&options.random), transport, new)
    }
}
