//! Nodes are told apart from clients, which share their port.

use tidegate_rpc::internal::group_service_client::GroupServiceClient;
use tidegate_rpc::internal::placement_service_client::PlacementServiceClient;
use tidegate_rpc::internal::raft_service_client::RaftServiceClient;
use tidegate_rpc::internal::work_service_client::WorkServiceClient;
use tidegate_rpc::internal::{
    EndJobRequest, HeartbeatRequest, IdentifyRequest, JoinRequest, ProposeRequest, Seat,
};
use tonic::Status;

use super::*;

/// A node of a cluster of its own, with certificates.
async fn encrypted(directory: &Path, roles: &[NodeRole], peers: &[String]) -> Node {
    let mut config = clustered(directory, "data", peers, roles);
    if let [own] = peers {
        config.listen = own.strip_prefix("https://").unwrap().parse().unwrap();
    }
    config.tls.certificate = Some(certificate("peer.pem"));
    config.tls.key = Some(certificate("peer-key.pem"));
    config.tls.client_ca = Some(certificate("authority.pem"));
    config.auth.anonymous_roles = vec![crate::access::Role::Admin];
    config.tls.peer_ca = Some(certificate("peer-authority.pem"));
    Node::start(config, OpenOptions::default()).await.unwrap()
}

/// A connection with the certificate of that name.
fn connect(node: &Node, name: &str) -> Channel {
    let read = |name: String| std::fs::read(certificate(&name)).unwrap();
    let identity = Identity::from_pem(read(format!("{name}.pem")), read(format!("{name}-key.pem")));
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(read("peer-authority.pem".into())))
        .identity(identity);
    let endpoint = Endpoint::from_shared(node.endpoint().to_owned()).unwrap();
    endpoint.tls_config(tls).unwrap().connect_lazy()
}

fn refusal<T>(answer: std::result::Result<T, Status>) -> Option<Code> {
    answer.err().map(|status| error_of(&status).code())
}

/// What each service of the nodes refuses a caller with.
async fn refusals(channel: &Channel) -> [Option<Code>; 4] {
    let beat = HeartbeatRequest::default();
    [
        refusal(
            GroupServiceClient::new(channel.clone())
                .identify(IdentifyRequest::default())
                .await,
        ),
        refusal(
            RaftServiceClient::new(channel.clone())
                .propose(ProposeRequest::default())
                .await,
        ),
        refusal(
            WorkServiceClient::new(channel.clone())
                .end_job(EndJobRequest::default())
                .await,
        ),
        refusal(
            PlacementServiceClient::new(channel.clone())
                .heartbeat(beat)
                .await,
        ),
    ]
}

#[tokio::test]
async fn a_client_is_no_node() {
    let dir = tempfile::tempdir().unwrap();
    let peers = [format!("https://{}", free_address())];
    let node = encrypted(dir.path(), &NodeRole::ALL, &peers).await;
    let client = connect(&node, "client");
    let denied = Some(Code::PermissionDenied);
    assert_eq!(refusals(&client).await, [denied; 4]);
    let mut cluster = ClusterServiceClient::new(client);
    // The node's own signs of life go through the same service: it is placed as a worker.
    loop {
        let status = cluster.get_cluster_status(v1::GetClusterStatusRequest {});
        let nodes = status.await.unwrap().into_inner().nodes;
        if nodes
            .iter()
            .any(|node| node.roles.contains(&"worker".to_owned()))
        {
            break;
        }
        deadline::elapsed(Some(Duration::from_millis(50))).await;
    }
    let refused = refusals(&connect(&node, "peer")).await;
    assert!(!refused.contains(&denied), "{refused:?}");
    assert_eq!(refused[0], None);
}

#[tokio::test]
async fn a_client_gets_no_work_out_of_a_worker() {
    let dir = tempfile::tempdir().unwrap();
    let peers = [
        "https://127.0.0.1:1".to_owned(),
        "https://127.0.0.1:2".to_owned(),
    ];
    let node = encrypted(dir.path(), &[NodeRole::Worker], &peers).await;
    let end = async |name| {
        let mut work = WorkServiceClient::new(connect(&node, name));
        refusal(work.end_job(EndJobRequest::default()).await)
    };
    assert_eq!(end("client").await, Some(Code::PermissionDenied));
    assert_ne!(end("peer").await, Some(Code::PermissionDenied));
}

#[tokio::test]
async fn a_node_takes_no_place_at_the_address_of_another() {
    let dir = tempfile::tempdir().unwrap();
    let peers = [format!("https://{}", free_address())];
    let node = encrypted(dir.path(), &NodeRole::ALL, &peers).await;
    let elsewhere = connect(&node, "peer-elsewhere");
    let join = async |endpoint: &str| {
        let request = JoinRequest {
            is_compute: false,
            protocol: tidegate_cluster::format::PROTOCOL,
            protocol_min: tidegate_cluster::format::PROTOCOL_MIN,
            node_id: 7,
            // Of another cluster, so that it is not taken in where its certificate is right.
            cluster_id: "00000000000000aa".into(),
            endpoint: endpoint.into(),
        };
        refusal(
            GroupServiceClient::new(elsewhere.clone())
                .join(request)
                .await,
        )
    };
    let own = "https://127.0.0.1:7999";
    assert_eq!(join(own).await, Some(Code::PermissionDenied));
    assert_ne!(
        join("https://elsewhere:7999").await,
        Some(Code::PermissionDenied)
    );
    let beat = HeartbeatRequest {
        seat: Some(Seat {
            node_id: 7,
            endpoint: own.into(),
            ..Seat::default()
        }),
        ..HeartbeatRequest::default()
    };
    let heard = PlacementServiceClient::new(elsewhere).heartbeat(beat).await;
    assert_eq!(refusal(heard), Some(Code::PermissionDenied));
}

/// Whoever may manage the cluster brings no stranger into it.
#[tokio::test]
async fn a_node_is_added_only_where_it_answers() {
    let dir = tempfile::tempdir().unwrap();
    let peers = [format!("https://{}", free_address())];
    let node = encrypted(dir.path(), &NodeRole::ALL, &peers).await;
    let mut cluster = ClusterServiceClient::new(connect(&node, "client"));
    let mut add = async |endpoint: String| {
        let request = v1::AddNodeRequest {
            node_id: 7,
            endpoint,
        };
        refusal(cluster.add_node(request).await)
    };
    let plain = format!("http://{}", free_address());
    assert_eq!(add(plain).await, Some(Code::InvalidArgument));
    // Another node's.
    let own = node.endpoint().to_owned();
    assert_eq!(add(own).await, Some(Code::InvalidArgument));
}
