//! Opens a node's data directory, alone or as a member of a cluster.

use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_cluster::Workers;
use tidegate_cluster::metadata::replicated::transport::grpc::GrpcTransport;
use tidegate_cluster::metadata::replicated::{MemberOptions, NewDirectory};
use tidegate_engine::embedded::BackgroundUpkeep;
use tidegate_engine::privacy::Eraser;
use tidegate_engine::runtime::WorkThreads;
use tidegate_engine::spool::{Spool, Staging};
use tidegate_engine::{OpenOptions, TableEngine};
use tokio::sync::{Semaphore, watch};

use super::startup::Startup;
use crate::config::Config;
use crate::group::compute::changed_kind;
use crate::group::work::{LateWorkers, NodeWork, keeper_of, worker_id};
use crate::group::{Admission, Channels, Elsewhere};
use crate::serving::{CONCURRENT_EXPORTS, Parts, ServedWork, Serving};

impl Serving {
    /// Opens the data directory, unless a command `hosted` the node and has it open.
    pub(super) fn open(
        startup: &Startup,
        hosted: Option<Arc<TableEngine>>,
    ) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            let config = Arc::clone(&startup.config);
            let options = OpenOptions {
                sources: config.sources.clone(),
                ..startup.options.clone()
            };
            let (endpoint, channels) = (startup.endpoint.clone(), startup.channels.clone());
            let threads = Arc::new(WorkThreads::start()?);
            let is_hosted = hosted.is_some();
            let (embedded, work) = match hosted {
                Some(embedded) => (embedded, None),
                None if !config.is_clustered() => (
                    Arc::new(TableEngine::open(&config.data, options).await?),
                    None,
                ),
                None => {
                    let own = (endpoint.clone(), Arc::clone(&threads));
                    let (embedded, work) =
                        open_among_others(&config, options, &channels, own).await?;
                    (Arc::new(embedded), Some(work))
                }
            };
            let elsewhere = Elsewhere {
                admission: Admission::new(Arc::clone(embedded.member())),
                channels,
            };
            let parts = Parts {
                _upkeep: BackgroundUpkeep::of(&embedded, || Ok(Arc::clone(&threads)))?,
                spool: Spool::new(embedded.spool(), config.limits.spool_bytes.0),
                staging: config
                    .is_clustered()
                    .then(|| start_staging(&embedded, &config))
                    .transpose()?,
                listings: Arc::default(),
                puts: Arc::new(Semaphore::new(config.limits.puts)),
                exports: Arc::new(Semaphore::new(CONCURRENT_EXPORTS)),
                eraser: Eraser::new(
                    Arc::clone(&embedded),
                    embedded.options.checkpoint_reader,
                    embedded.options.mirror_probe,
                ),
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
            Ok(Self::new(parts))
        })
    }
}

/// Prepares to stage uploads, and deletes abandoned ones in the background.
fn start_staging(embedded: &TableEngine, config: &Config) -> Result<Arc<Staging>> {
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
) -> Result<(TableEngine, ServedWork)> {
    let mut member = member_options(config, &options, channels);
    if config.is_compute() {
        // It keeps the id that it has as a plain worker, under which erasures know its disk.
        member.new_node = worker_id(&config.data)?;
        member.is_replica = true;
    }
    let late = Arc::new(LateWorkers::default());
    let options = OpenOptions {
        workers: Arc::clone(&late) as Arc<dyn Workers>,
        keys_per_range: Some(config.cluster.keys_per_range),
        ..options
    };
    let embedded = TableEngine::open_member(&config.data, options.clone(), &member).await?;
    let member = embedded.member();
    let status = member.status();
    if let Some(known) = status.member(status.node)
        && known.peer.is_compute != config.is_compute()
    {
        return Err(changed_kind(known.peer.is_compute));
    }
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
