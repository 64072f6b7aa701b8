//! Assembles the parts of a node with the log, or of a plain worker.

use std::path::Path;
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_cluster::metadata::replicated::{DirectoryLock, Member};
use tidegate_engine::OpenOptions;
use tidegate_engine::config::RAFT_DIRECTORY;
use tidegate_engine::data_directory;
use tidegate_engine::embedded::lake_of;
use tidegate_engine::runtime::WorkThreads;
use tidegate_rpc::peers::Peers;
use tonic::service::Routes;

use super::reflection::public_services;
use super::router::{metadata_routes, worker_routes};
use crate::config::{Config, NodeRole};
use crate::extension::{Extensions, NodeHandle};
use crate::group::work::{NodeWork, node_without_log};
use crate::group::{Channels, Outside};
use crate::health::{DiagnosisSources, Health, Readiness, probes};
use crate::serving::Serving;
use crate::transport::Tasks;
use crate::transport::tls::NodeTls;

/// What both kinds of node are built from.
pub(super) struct Startup {
    pub(super) config: Arc<Config>,
    pub(super) options: OpenOptions,
    pub(super) endpoint: String,
    pub(super) channels: Channels,
    pub(super) peers: Peers,
    pub(super) health: Arc<Health>,
    tls: NodeTls,
}

/// The parts that differ between the kinds of node.
pub(super) struct Assembly {
    pub(super) routes: Routes,
    pub(super) serving: Option<Serving>,
    pub(super) extensions: Extensions,
    pub(super) work: Option<NodeWork>,
    pub(super) lock: Option<DirectoryLock>,
}

impl Startup {
    pub(super) async fn new(
        config: Config,
        options: OpenOptions,
        endpoint: String,
        tls: &NodeTls,
    ) -> Result<Self> {
        let (is_alone, has_log) = (
            !config.is_clustered(),
            config.has_role(NodeRole::Coordinator),
        );
        // A node with the log does not start without its lake.
        let readiness = Readiness {
            has_joined: is_alone,
            has_quorum: is_alone,
            reaches_lake: has_log,
            is_stopping: false,
        };
        let mut services = Vec::new();
        if has_log {
            services = public_services()?;
            services.push("arrow.flight.protocol.FlightService".to_owned());
        }
        let health = Health::new(readiness, services).await;
        Ok(Self {
            config: Arc::new(config),
            options,
            endpoint,
            channels: Channels::new(tls.clone()),
            peers: tls.peers.clone(),
            health,
            tls: tls.clone(),
        })
    }

    pub(super) fn coordinator(
        &self,
        serving: Serving,
        install: impl FnOnce(&NodeHandle, &mut Extensions) -> Result<()>,
        tasks: &mut Tasks,
    ) -> Result<Assembly> {
        let mut extensions = Extensions::default();
        let node = NodeHandle {
            serving: serving.clone(),
        };
        install(&node, &mut extensions)?;
        tasks.spawn(crate::jobs::supervise(serving.clone()));
        let embedded = &serving.embedded;
        tasks.spawn(tidegate_engine::privacy::follow(Arc::clone(embedded)));
        if self.config.is_clustered() {
            tasks.spawn(probes::watch_quorum(
                Arc::clone(&self.health),
                Arc::clone(embedded),
            ));
            let admission = serving.elsewhere.admission.clone();
            tasks.spawn(
                admission.replace_lost_voters(self.channels.clone(), self.config.cluster.clone()),
            );
        }
        let member = Arc::clone(embedded.member());
        let has_tables = move || {
            member
                .state()
                .tables
                .values()
                .any(|table| table.head.is_some())
        };
        // A command has no load balancer to inform.
        if !serving.is_hosted {
            tasks.spawn(probes::watch_lake(
                Arc::clone(&self.health),
                embedded.lake().clone(),
                has_tables,
            ));
            let work = serving.work.as_ref().map(|work| &work.own);
            self.start_diagnosis(work, Some(embedded.member()), tasks);
        }
        Ok(Assembly {
            routes: metadata_routes(&serving, &extensions),
            work: serving.work.as_ref().map(|work| work.own.clone()),
            serving: Some(serving),
            extensions,
            lock: None,
        })
    }

    fn start_diagnosis(
        &self,
        work: Option<&NodeWork>,
        member: Option<&Arc<Member>>,
        tasks: &mut Tasks,
    ) {
        let sources = DiagnosisSources {
            config: Arc::clone(&self.config),
            endpoint: self.endpoint.clone(),
            tls: self.tls.clone(),
            clock: Arc::clone(&self.options.clock),
            record: work.map(|work| Arc::clone(&work.record)),
            member: member.map(Arc::clone),
        };
        tasks.spawn(sources.watch(Arc::clone(&self.health)));
    }

    pub(super) fn worker(&self, tasks: &mut Tasks) -> Result<Assembly> {
        let Self {
            config,
            options,
            channels,
            ..
        } = self;
        let lock = hold(&config.data, options)?;
        let lake = lake_of(&config.data, options)?.shared();
        let seat = (
            node_without_log(&config.data, options.random.as_ref())?,
            self.endpoint.clone(),
        );
        let threads = Arc::new(WorkThreads::start()?);
        let work = NodeWork::new(
            config,
            options,
            (Arc::new(lake.clone()), channels),
            seat,
            threads,
        )?;
        let peers = config
            .cluster
            .peers
            .iter()
            .map(|peer| channels.to(peer))
            .collect::<Result<_>>()?;
        tasks.spawn(probes::watch_peers(
            Arc::clone(&self.health),
            peers,
            Arc::clone(&work.record),
        ));
        self.start_diagnosis(Some(&work), None, tasks);
        tasks.spawn(probes::watch_lake(Arc::clone(&self.health), lake, || false));
        let outside = Outside::new(config.cluster.peers.clone(), channels.clone());
        Ok(Assembly {
            routes: worker_routes(&outside, &work, &self.peers),
            serving: None,
            extensions: Extensions::default(),
            work: Some(work),
            lock: Some(lock),
        })
    }
}

/// Locks a worker's data directory, as opening the log does for a metadata node.
fn hold(data: &Path, options: &OpenOptions) -> Result<DirectoryLock> {
    data_directory::create(data, options.lake.as_deref())?;
    data_directory::close(data, RAFT_DIRECTORY)?;
    DirectoryLock::acquire(&data.join(RAFT_DIRECTORY), options.wait_lock)
}
