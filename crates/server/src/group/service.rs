//! The messages of joining: `tidegate.internal.v1.GroupService`.

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::format::{Protocols, Release};
use tidegate_cluster::grpc_methods;
use tidegate_cluster::metadata::{ClusterId, NodeId};
use tidegate_engine::Lake;
use tidegate_rpc::internal::group_service_client::GroupServiceClient;
use tidegate_rpc::internal::group_service_server::{GroupService, GroupServiceServer};
use tidegate_rpc::internal::{IdentifyRequest, IdentifyResponse, JoinRequest, JoinResponse};
use tidegate_rpc::peers::Peers;
use tidegate_rpc::status::{error_of, leader_of, not_leader, status_of};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::admission::{Admission, Candidate};
use super::lake_check::sees_probe;
use super::step::Answer;
use crate::config::Config;

/// Answers for this node.
#[derive(Debug)]
pub(crate) struct GroupEndpoint {
    admission: Admission,
    lake: Lake,
    peers: Peers,
    is_compute: bool,
}

/// The service of a node, for a server to add.
pub(crate) fn group_service(
    admission: Admission,
    lake: Lake,
    peers: Peers,
    config: &Config,
) -> GroupServiceServer<GroupEndpoint> {
    GroupServiceServer::new(GroupEndpoint {
        admission,
        lake,
        peers,
        is_compute: config.is_compute(),
    })
}

impl GroupEndpoint {
    async fn identify(
        &self,
        request: Request<IdentifyRequest>,
    ) -> Result<Response<IdentifyResponse>, Status> {
        let sees_probe = match request.get_ref().lake_probe {
            0 => false,
            probe => sees_probe(&self.lake, probe)
                .await
                .map_err(|e| status_of(&e))?,
        };
        let member = self.admission.member();
        let status = member.status();
        let cluster = member.cluster().map(|cluster| cluster.to_string());
        Ok(Response::new(IdentifyResponse {
            protocol: Protocols::OWN.max,
            protocol_min: Protocols::from_active(member.protocol()).min,
            program_version: Release::own().version,
            sees_probe,
            is_compute: self.is_compute,
            is_lake_confirmed: self.lake.is_confirmed(),
            node_id: member.node().0,
            cluster_id: cluster.unwrap_or_default(),
            leader_endpoint: status.leader_endpoint().unwrap_or_default().to_owned(),
        }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let at = self
            .peers
            .require_at(request.extensions(), &request.get_ref().endpoint);
        at.map_err(|e| status_of(&e))?;
        let candidate = candidate_of(request.into_inner(), self.admission.member().protocol())
            .map_err(|e| status_of(&e))?;
        match self.admission.admit(candidate).await {
            Ok(cluster) => Ok(Response::new(JoinResponse {
                cluster_id: cluster.to_string(),
            })),
            Err(error) if error.code() == Code::NotLeader => {
                let status = self.admission.member().status();
                Err(not_leader(status.leader_endpoint()))
            }
            Err(error) => Err(status_of(&error)),
        }
    }
}

impl GroupService for GroupEndpoint {
    grpc_methods! {
        GroupEndpoint:
        fn identify(IdentifyRequest) -> IdentifyResponse;
        fn join(JoinRequest) -> JoinResponse;
    }
}

fn candidate_of(request: JoinRequest, active: u32) -> Result<Candidate> {
    let cluster = match request.cluster_id.as_str() {
        "" => None,
        text => Some(text.parse()?),
    };
    if request.node_id == 0 || request.endpoint.is_empty() {
        let message = "a join request needs a node id and an endpoint";
        return Err(Error::new(Code::InvalidArgument, message));
    }
    let theirs = Protocols {
        min: request.protocol_min,
        max: request.protocol,
    };
    Protocols::from_active(active).check_peer(&request.endpoint, theirs)?;
    Ok(Candidate {
        node: NodeId(request.node_id),
        cluster,
        is_compute: request.is_compute,
        endpoint: request.endpoint,
    })
}

/// Asks a node who it is, and where the leader is.
pub(super) async fn identify(channel: Channel) -> Result<(Answer, Option<String>)> {
    let mut client = GroupServiceClient::new(channel);
    let answer = client.identify(IdentifyRequest::default()).await;
    let answer = answer.map_err(|status| error_of(&status))?.into_inner();
    let cluster = match answer.cluster_id.as_str() {
        "" => None,
        text => Some(text.parse::<ClusterId>()?),
    };
    let leader = Some(answer.leader_endpoint).filter(|endpoint| !endpoint.is_empty());
    let answer = Answer {
        node: NodeId(answer.node_id),
        cluster,
        is_compute: answer.is_compute,
    };
    Ok((answer, leader))
}

/// Asks a metadata node what it runs; None if it fails to respond.
pub(crate) async fn release_at(channel: Channel) -> Option<Release> {
    let response = GroupServiceClient::new(channel)
        .identify(IdentifyRequest::default())
        .await
        .ok()?
        .into_inner();
    Some(Release {
        version: response.program_version,
        protocol: response.protocol,
    })
}

/// What became of asking to join.
pub(super) enum Joined {
    /// The node is a member.
    Yes,
    /// Another node decides.
    Leader(String),
    /// Not now, or never.
    No(Error),
}

/// Asks a node to be taken in.
pub(super) async fn join(channel: Channel, candidate: &Candidate) -> Joined {
    let mut client = GroupServiceClient::new(channel);
    let cluster = candidate.cluster.map(|cluster| cluster.to_string());
    let request = JoinRequest {
        protocol: Protocols::OWN.max,
        protocol_min: Protocols::OWN.min,
        node_id: candidate.node.0,
        cluster_id: cluster.unwrap_or_default(),
        endpoint: candidate.endpoint.clone(),
        is_compute: candidate.is_compute,
    };
    match client.join(request).await {
        Ok(_) => Joined::Yes,
        Err(status) => match leader_of(&status) {
            Some(leader) => Joined::Leader(leader),
            None => Joined::No(error_of(&status)),
        },
    }
}
