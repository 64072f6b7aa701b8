//! `ClusterService`.

use std::time::Duration;

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::format::PROTOCOL;
use tidegate_cluster::grpc_methods;
use tidegate_cluster::metadata::replicated::{GroupStatus, MemberStatus};
use tidegate_cluster::metadata::{Absence, NodeId, Role, Scrub, State};
use tidegate_cluster::placement::Placement;
use tidegate_engine::embedded::EndedCopies;
use tidegate_rpc::status::{error_of, is_decided, not_leader, status_of};
use tidegate_rpc::v1;
use tidegate_rpc::v1::cluster_service_client::ClusterServiceClient;
use tidegate_rpc::v1::cluster_service_server::ClusterService;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::group::{Elsewhere, is_forwarded};
use crate::health::probes::has_quorum;
use crate::services::upgrade;
use crate::serving::Serving;
use crate::transport::deadline;

/// How long the leader may take to say which nodes live.
const ASK_LEADER: Duration = Duration::from_secs(1);

/// How long a node may take to report its release: for a status, within [`ASK_LEADER`], and for an upgrade.
const STATUS_RELEASE_TIMEOUT: Duration = Duration::from_millis(300);
const UPGRADE_RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// The cluster over gRPC.
#[derive(Clone, Debug)]
pub(crate) struct ClusterApi {
    serving: Serving,
}

impl ClusterApi {
    pub(crate) fn new(serving: Serving) -> Self {
        Self { serving }
    }

    /// What this node knows, without asking anybody: it must answer when nobody leads.
    pub(crate) fn status(&self) -> v1::GetClusterStatusResponse {
        let member = self.serving.embedded.member();
        let (status, state) = (member.status(), member.state());
        let node_timeout = self.serving.config.cluster.node_timeout.duration();
        // A compute node is listed like a worker: while it is placed, or is remembered as dead.
        let is_listed = |known: &&MemberStatus| {
            !known.peer.is_compute || state.placement.workers.contains_key(&known.node)
        };
        let nodes = status.members.iter().filter(is_listed).map(|known| {
            let mut node = node_of(known, &status, &state, node_timeout);
            if known.node == status.node {
                node.endpoint.clone_from(&self.serving.endpoint);
                // Alone it needs no placement to work.
                if !self.serving.config.is_clustered() {
                    node.roles.push("worker".to_owned());
                }
            }
            node
        });
        let mut nodes = with_workers(nodes.collect(), &state.placement);
        for node in &mut nodes {
            let id = NodeId(node.node_id);
            node.jobs_count = self.jobs_count(&state, id).filter(|_| status.leads());
            let exclusion = state.placement.excluded.get(&id);
            let is_compute = status.member(id).is_some_and(|known| known.peer.is_compute);
            if is_compute && node.state == "dead" {
                node.roles.insert(0, "coordinator".to_owned());
            }
            node.fault = exclusion.map_or_else(String::new, |exclusion| exclusion.reason.clone());
        }
        let diagnosis = self.serving.health.diagnosis();
        let warnings = diagnosis.warnings.iter().map(|warning| v1::ClusterWarning {
            code: warning.kind.code().to_owned(),
            endpoint: warning.endpoint.clone(),
            message: warning.message.clone(),
            hint: warning.hint.clone(),
        });
        let works = |node: &v1::Node| {
            node.roles.iter().any(|role| role == "worker") && node.state != "dead"
        };
        let no_worker = (status.leader.is_some() && !nodes.iter().any(works)).then(|| v1::ClusterWarning {
            code: "NO_WORKER".to_owned(),
            endpoint: String::new(),
            message: "no worker is live, so batches and jobs wait or fail".to_owned(),
            hint: "restart the workers, or start a node with the role worker; waiting jobs then continue".to_owned(),
        });
        let tolerance = status.failure_tolerance(node_timeout);
        v1::GetClusterStatusResponse {
            cluster_id: member
                .cluster()
                .map(|id| id.to_string())
                .unwrap_or_default(),
            leader_node_id: status.leader.map(|leader| leader.0),
            term: status.term,
            applied_index: status.applied_index,
            nodes,
            placement_epoch: state.placement.epoch,
            node_id: status.node.0,
            program_version: env!("CARGO_PKG_VERSION").to_owned(),
            problems: Vec::new(),
            protocol: state.protocol,
            failure_tolerance: tolerance.and_then(|count| u32::try_from(count).ok()),
            warnings: no_worker.into_iter().chain(warnings).collect(),
        }
    }

    /// The jobs that a node coordinates or works for; None for a worker that has not reported to this node.
    fn jobs_count(&self, state: &State, node: NodeId) -> Option<u32> {
        let owners = state.jobs.unfinished().filter_map(|job| job.owner);
        let other_writers = state.live_turns().filter(|turn| turn.job.is_none());
        let owners = owners.chain(other_writers.map(|turn| turn.ticket.epoch));
        let coordinated = owners.filter(|owner| owner.node == node).count();
        let held = match &self.serving.work {
            Some(work) if state.placement.workers.contains_key(&node) => {
                work.keeper.jobs_of(node)?
            }
            _ => 0,
        };
        Some(held.saturating_add(u32::try_from(coordinated).unwrap_or(u32::MAX)))
    }

    /// The status with the leader's view of the nodes, and the reasons why this node is not ready.
    pub(crate) async fn checked_status(
        &self,
        metadata: &MetadataMap,
    ) -> v1::GetClusterStatusResponse {
        let mut status = self.status();
        if is_forwarded(metadata) {
            self.add_releases(&mut status.nodes).await;
            return status;
        }
        let mut readiness = self.serving.health.readiness().await;
        // The background probe can lag behind an election that has just ended.
        readiness.has_quorum = status.leader_node_id.is_some()
            && (readiness.has_quorum || has_quorum(&self.serving.embedded, ASK_LEADER).await);
        readiness.has_joined |= readiness.has_quorum && self.serving.embedded.lake().is_confirmed();
        status.problems = readiness
            .problems()
            .into_iter()
            .map(str::to_owned)
            .collect();
        match self.leader_status(metadata).await {
            Some(leader) => {
                status.nodes = leader.nodes;
                status.failure_tolerance = leader.failure_tolerance;
            }
            None => self.add_releases(&mut status.nodes).await,
        }
        status
    }

    async fn add_releases(&self, nodes: &mut [v1::Node]) {
        let mut releases = upgrade::releases(&self.serving, STATUS_RELEASE_TIMEOUT).await;
        for node in nodes {
            if let Some(release) = releases.remove(&NodeId(node.node_id)).flatten() {
                (node.program_version, node.protocol) = (release.version, release.protocol);
            }
        }
    }

    /// Activates this build's protocol; returns the one before.
    async fn upgrade(&self) -> Result<u32> {
        let member = self.serving.embedded.member();
        if !member.status().leads() {
            return Err(Error::new(
                Code::NotLeader,
                "this node does not lead the cluster",
            ));
        }
        let previous = self.serving.embedded.cluster().state().await?.protocol;
        if previous < PROTOCOL {
            upgrade::check_upgrade(
                &upgrade::releases(&self.serving, UPGRADE_RELEASE_TIMEOUT).await,
            )?;
            let copies = Box::pin(EndedCopies::end(&self.serving.embedded)).await?;
            member.upgrade().await?;
            Box::pin(copies.report(&self.serving.embedded)).await?;
            tracing::info!(
                previous,
                protocol = PROTOCOL,
                "activated a cluster protocol"
            );
        }
        Ok(previous)
    }

    /// The status from the leader, which is the only one to know who lives.
    async fn leader_status(&self, metadata: &MetadataMap) -> Option<v1::GetClusterStatusResponse> {
        let channel = self.serving.elsewhere.leader().ok().flatten()?;
        let request = Elsewhere::passed_on(metadata, v1::GetClusterStatusRequest {});
        let mut leader = ClusterServiceClient::new(channel);
        let asked = deadline::within(Some(ASK_LEADER), leader.get_cluster_status(request)).await?;
        asked.ok().map(Response::into_inner)
    }

    /// The leader, if this node should forward a change to it. The client may be unable to reach any other node.
    fn leader_for(&self, metadata: &MetadataMap) -> Option<ClusterServiceClient<Channel>> {
        if is_forwarded(metadata) {
            return None;
        }
        let channel = self.serving.elsewhere.leader().ok().flatten()?;
        Some(ClusterServiceClient::new(channel))
    }

    /// Returns the leader's response. Without one, the client is redirected, because these changes can be repeated.
    fn relayed<T>(&self, response: Result<Response<T>, Status>) -> Result<Response<T>, Status> {
        let failure = match response {
            Ok(response) => return Ok(Response::new(response.into_inner())),
            Err(failure) => failure,
        };
        let error = error_of(&failure);
        if is_decided(&failure) && error.code() != Code::NotLeader {
            return Err(status_of(&error));
        }
        let status = self.serving.embedded.member().status();
        Err(not_leader(status.leader_endpoint()))
    }

    /// Refuses changes of members that only a cluster of several has.
    fn require_cluster(&self, what: &str) -> Result<(), Status> {
        if self.serving.config.is_clustered() {
            return Ok(());
        }
        let message = format!("{what}: this is a standalone node without cluster.peers");
        Err(status_of(&Error::new(Code::Unsupported, message)))
    }

    /// The answer to a change that only the leader makes.
    fn changed<T>(&self, changed: Result<()>, answer: T) -> Result<Response<T>, Status> {
        match changed {
            Ok(()) => Ok(Response::new(answer)),
            Err(error) if error.code() == Code::NotLeader => {
                let status = self.serving.embedded.member().status();
                Err(not_leader(status.leader_endpoint()))
            }
            Err(error) => Err(status_of(&error)),
        }
    }
}

fn node_of(
    known: &MemberStatus,
    status: &GroupStatus,
    state: &State,
    node_timeout: Duration,
) -> v1::Node {
    let epochs = state.epochs.get(&known.node);
    let epoch = epochs.and_then(|epochs| epochs.get(&Role::Coordinator));
    let is_compute = known.peer.is_compute;
    let vote = if known.is_voter { "voter" } else { "learner" };
    let mut roles = Vec::from_iter((!is_compute).then(|| vote.to_owned()));
    roles.extend((is_compute || epoch.is_some()).then(|| "coordinator".to_owned()));
    let is_drained = state.absent.get(&known.node) == Some(&Absence::Drained);
    let life = match life_of(known, status, node_timeout) {
        "unknown" if is_compute && !is_drained => "live",
        "live" | "unknown" if is_drained => "draining",
        life => life,
    };
    v1::Node {
        node_id: known.node.0,
        endpoint: known.peer.endpoint.clone(),
        roles,
        state: life.to_owned(),
        epoch: epoch.copied().unwrap_or_default(),
        ..v1::Node::default()
    }
}

/// The nodes, with those that work among them.
fn with_workers(mut nodes: Vec<v1::Node>, placement: &Placement) -> Vec<v1::Node> {
    for (node, placed) in &placement.workers {
        let known = nodes.iter().position(|known| known.node_id == node.0);
        let known = known.unwrap_or_else(|| {
            nodes.push(v1::Node {
                node_id: node.0,
                endpoint: placed.endpoint.clone(),
                state: "live".to_owned(),
                ..v1::Node::default()
            });
            nodes.len() - 1
        });
        if let Some(known) = nodes.get_mut(known) {
            known.roles.push("worker".to_owned());
            if placed.is_draining {
                known.state = "draining".to_owned();
            }
        }
    }
    nodes.extend(placement.dead.iter().map(|(node, endpoint)| v1::Node {
        node_id: node.0,
        endpoint: endpoint.clone(),
        roles: vec!["worker".to_owned()],
        state: "dead".to_owned(),
        ..v1::Node::default()
    }));
    nodes
}

/// Whether a node lives, as far as this one can tell.
fn life_of(known: &MemberStatus, status: &GroupStatus, node_timeout: Duration) -> &'static str {
    if known.node == status.node {
        return "live";
    }
    match known.silence {
        Some(silence) if silence < node_timeout => "live",
        _ if status.leads() => "gone",
        _ => "unknown",
    }
}

impl ClusterApi {
    async fn get_cluster_status(
        &self,
        request: Request<v1::GetClusterStatusRequest>,
    ) -> Result<Response<v1::GetClusterStatusResponse>, Status> {
        Ok(Response::new(self.checked_status(request.metadata()).await))
    }

    async fn add_node(
        &self,
        request: Request<v1::AddNodeRequest>,
    ) -> Result<Response<v1::AddNodeResponse>, Status> {
        let asked = request.get_ref();
        self.require_cluster(&format!("add {}", asked.node_id))?;
        if let Some(mut leader) = self.leader_for(request.metadata()) {
            let request = Elsewhere::passed_on(request.metadata(), asked.clone());
            return self.relayed(Box::pin(leader.add_node(request)).await);
        }
        let (node, elsewhere) = (NodeId(asked.node_id), &self.serving.elsewhere);
        let work = async {
            elsewhere.require_at(node, &asked.endpoint).await?;
            elsewhere.admission.add(node, &asked.endpoint).await
        };
        let added = deadline::bounded(request.metadata(), work).await;
        self.changed(added, v1::AddNodeResponse {})
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::RemoveNodeResponse>, Status> {
        let node = request.get_ref().node_id;
        self.require_cluster(&format!("remove {node}"))?;
        if let Some(mut leader) = self.leader_for(request.metadata()) {
            let request = Elsewhere::passed_on(request.metadata(), *request.get_ref());
            return self.relayed(Box::pin(leader.remove_node(request)).await);
        }
        let (node, serving) = (NodeId(node), &self.serving);
        let work = async {
            let member = serving.embedded.member();
            let state = member.state();
            if state.compute.contains(&node) {
                // It would join again at once.
                if state.placement.workers.contains_key(&node) {
                    let message = format!("compute node {node} is still running");
                    return Err(Error::new(Code::InvalidArgument, message)
                        .with_hint("drain it and stop it first"));
                }
                serving.elsewhere.admission.remove(node).await?;
            }
            if member.with_state(|state| state.scrubbing.stopped.contains(&node)) {
                return serving
                    .embedded
                    .coordinator
                    .privacy
                    .scrub(Scrub::Forget { node })
                    .await;
            }
            let is_dead_worker = serving
                .embedded
                .member()
                .state()
                .placement
                .dead
                .contains_key(&node);
            match &serving.work {
                Some(work) if is_dead_worker => work.keeper.drain(node).await,
                _ => serving.elsewhere.admission.remove(node).await,
            }
        };
        let removed = deadline::bounded(request.metadata(), work).await;
        self.changed(removed, v1::RemoveNodeResponse {})
    }

    async fn upgrade_cluster(
        &self,
        request: Request<v1::UpgradeClusterRequest>,
    ) -> Result<Response<v1::UpgradeClusterResponse>, Status> {
        if let Some(mut leader) = self.leader_for(request.metadata()) {
            let request = Elsewhere::passed_on(request.metadata(), *request.get_ref());
            return self.relayed(Box::pin(leader.upgrade_cluster(request)).await);
        }
        let previous = deadline::bounded(request.metadata(), self.upgrade()).await;
        let previous_protocol = *previous.as_ref().unwrap_or(&0);
        self.changed(
            previous.map(drop),
            v1::UpgradeClusterResponse {
                previous_protocol,
                protocol: PROTOCOL,
            },
        )
    }

    async fn drain_node(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> Result<Response<v1::DrainNodeResponse>, Status> {
        let node = request.get_ref().node_id;
        self.require_cluster(&format!("drain {node}"))?;
        let Some(work) = &self.serving.work else {
            return Err(status_of(&Error::internal(
                "the node has no worker registry",
            )));
        };
        let drained = deadline::bounded(request.metadata(), work.keeper.drain(NodeId(node))).await;
        self.changed(drained, v1::DrainNodeResponse {})
    }
}

impl ClusterService for ClusterApi {
    grpc_methods! {
        ClusterApi:
        fn get_cluster_status(v1::GetClusterStatusRequest) -> v1::GetClusterStatusResponse;
        fn add_node(v1::AddNodeRequest) -> v1::AddNodeResponse;
        fn remove_node(v1::RemoveNodeRequest) -> v1::RemoveNodeResponse;
        fn upgrade_cluster(v1::UpgradeClusterRequest) -> v1::UpgradeClusterResponse;
        fn drain_node(v1::DrainNodeRequest) -> v1::DrainNodeResponse;
    }
}
