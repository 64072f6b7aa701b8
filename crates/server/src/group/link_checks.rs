//! Makes the calls that a node's record of links asks for, and moves roles while the node leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::Error;
use tidegate_cluster::links::{ROUNDS_PER_TIMEOUT, RoleChange, Roster};
use tidegate_cluster::metadata::replicated::transport::grpc::GrpcOptions;
use tidegate_cluster::metadata::replicated::{GroupStatus, Member};
use tidegate_cluster::metadata::{Entry, NodeId, Presence};
use tidegate_cluster::worker::Worker;
use tidegate_cluster::worker::grpc::ReportExchange;
use tidegate_cluster::{Consensus, Recovery};
use tidegate_engine::Lake;
use tidegate_engine::runtime::{pause, within};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::health::Health;

/// Rounds after which a call is abandoned.
const CALL_ROUNDS: u32 = 10;

/// The background checks of one node of a cluster.
pub(super) struct LinkChecks {
    pub(super) exchange: ReportExchange,
    pub(super) transport: GrpcOptions,
    pub(super) lake: Lake,
    pub(super) worker: Arc<Worker>,
    pub(super) health: Arc<Health>,
    /// None on a node that is only a worker.
    pub(super) member: Option<Arc<Member>>,
    pub(super) peers: Vec<String>,
    pub(super) node_timeout: Duration,
}

impl LinkChecks {
    /// Runs until its task is aborted, or a check panics.
    pub(super) async fn run(self) -> Error {
        let round = self.node_timeout / ROUNDS_PER_TIMEOUT;
        // These connections carry nothing else, so that a check never waits behind rows.
        let mut channels = BTreeMap::new();
        let mut running = JoinSet::new();
        loop {
            let reaches_lake = self.health.readiness().await.reaches_lake;
            for call in self.next_round(&mut channels, reaches_lake) {
                running.spawn(within(round * CALL_ROUNDS, call));
            }
            pause(round).await;
            while let Some(ended) = running.try_join_next() {
                if let Err(panic) = ended {
                    return Error::internal("a link check panicked").with_source(panic);
                }
            }
        }
    }

    fn next_round(
        &self,
        channels: &mut BTreeMap<String, Channel>,
        reaches_lake: bool,
    ) -> Vec<BoxFuture<'static, ()>> {
        let record = &self.exchange.record;
        let mut has_work = self.worker.jobs_count() > 0;
        let mut roster = None;
        if let Some(member) = &self.member {
            let mut status = member.status();
            // A former leader that nobody can call never hears of its successor.
            if status.leads() && !hears_majority(&status, self.node_timeout) {
                status.leader = None;
            }
            roster = Some(member.with_state(|state| Roster::new(&status, state)));
            has_work |= member.with_state(Recovery::has_unfinished_work);
            // A pipeline can hang on the store before it has anything in the replicated state.
            has_work |= member.with_state(|state| {
                let mut pipelines = state.pipelines.values();
                pipelines.any(|pipeline| !pipeline.is_paused && pipeline.owner == Some(status.node))
            });
        }
        let callees = record.next_round(roster).into_iter();
        let mut callees: Vec<_> = callees.map(|(node, url)| (Some(node), url)).collect();
        if callees.is_empty() && self.member.is_none() && self.lake.is_confirmed() {
            callees.extend(self.peers.iter().map(|url| (None, url.clone())));
        }
        let mut calls = Vec::new();
        let open = std::mem::take(channels);
        for (node, url) in callees {
            let channel = open
                .get(&url)
                .cloned()
                .map_or_else(|| self.transport.connect(&url), Ok);
            if let Ok(channel) = &channel {
                channels.insert(url, channel.clone());
            }
            calls.push(call_node(self.exchange.clone(), node, channel).boxed());
        }
        if record.begin_store_call(has_work || !reaches_lake) {
            calls.push(self.call_store(reaches_lake));
        }
        if let Some(member) = &self.member {
            for change in record.take_changes() {
                calls.push(change_role(Arc::clone(member), change).boxed());
            }
        }
        calls
    }

    fn call_store(&self, reaches_lake: bool) -> BoxFuture<'static, ()> {
        let lake = self.lake.clone();
        let record = Arc::clone(&self.exchange.record);
        Box::pin(async move {
            // A HEAD request is the cheapest, but only the readiness check notices a missing bucket or mount.
            let checked = if reaches_lake {
                lake.top().exists(".health").await.map(drop)
            } else {
                lake.check(lake.is_confirmed()).await
            };
            record.note_store_call(checked.map_err(|error| error.to_string()));
        })
    }
}

fn hears_majority(status: &GroupStatus, timeout: Duration) -> bool {
    let voters = status.members.iter().filter(|member| member.is_voter);
    let heard = voters.clone().filter(|voter| {
        voter.node == status.node || voter.silence.is_some_and(|silence| silence < timeout)
    });
    2 * heard.count() > voters.count()
}

async fn call_node(
    exchange: ReportExchange,
    node: Option<NodeId>,
    channel: Result<Channel, Error>,
) {
    let outcome = match channel {
        Ok(channel) => exchange.call(channel, node).await,
        Err(error) => Err(error),
    };
    // A peer whose id is unknown may run a release without reports.
    if let Some(node) = node {
        exchange
            .record
            .note_call(node, outcome.map_err(|error| error.to_string()));
    }
}

async fn change_role(member: Arc<Member>, change: RoleChange) {
    let changed = match change {
        RoleChange::Transfer(node) => {
            tracing::warn!(%node, "transferring leadership to a better connected node");
            member.transfer_leadership(node).await
        }
        RoleChange::Presence(entry) => {
            if entry.presence == Presence::LakeFound {
                tracing::info!(target: "tidegate::node", node = %entry.node, "a coordinator takes work again");
            } else {
                tracing::warn!(node = %entry.node, "moving a coordinator's work to better connected nodes");
            }
            member.propose(Entry::SetPresence(entry)).await.map(drop)
        }
    };
    if let Err(error) = changed {
        tracing::warn!(%error, "failed to confirm that a role has moved");
    }
}
