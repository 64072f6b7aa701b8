//! Assigns pipelines to coordinators while this node leads, and fences owners that have died.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;
use tidegate_change::Result;
use tidegate_cluster::metadata::replicated::GroupStatus;
use tidegate_cluster::metadata::{
    NodeId, PipelineChange, PipelineEvent, PipelineEventKind, PipelineRecord, State,
};
use tidegate_cluster::placement::{Availability, PipelineDemand, pipeline_moves};
use tidegate_server::extension::NodeHandle;
use tidegate_stream::checkpoint::parts::table_names;
use tidegate_stream::host::{Host, sleep};
use tidegate_stream::status::stored;

use super::suitability::SuitabilityChecks;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often loads and targets are compared while nodes and pipelines stay the same.
const BALANCE_INTERVAL: Duration = Duration::from_secs(5);

type Nodes = BTreeMap<NodeId, Availability>;

pub(super) async fn place(node: NodeHandle, host: Host) {
    let timeout = node.config().cluster.node_timeout.duration();
    let mut leads_since = None;
    // The nodes at the last placement, and when it is due again.
    let (mut placed, mut due) = (None, Duration::ZERO);
    let mut checks = SuitabilityChecks::default();
    loop {
        sleep(CHECK_INTERVAL).await;
        let (group, now) = (node.group(), host.elapsed());
        leads_since = group.leads().then(|| leads_since.unwrap_or(now));
        let Some(since) = leads_since else {
            placed = None;
            continue;
        };
        let state = host.sink.local_state();
        let Some(mut nodes) = live_nodes(&group, &state, now.saturating_sub(since), timeout) else {
            continue;
        };
        // A node that is cut off may be unable to release its pipelines.
        nodes.retain(|id, _| !(state.absent.contains_key(id) && node.is_cut_off(*id)));
        let is_unassigned = stored(&state).any(|(_, record)| record.assigned.is_none());
        let has_answers = checks.update(&state, now);
        if placed.as_ref() == Some(&nodes) && now < due && !is_unassigned && !has_answers {
            continue;
        }
        match rebalance(&node, &host, &state, &nodes, &mut checks).await {
            Ok(()) => (placed, due) = (Some(nodes), now + BALANCE_INTERVAL),
            Err(error) => tracing::debug!(%error, "failed to place pipelines"),
        }
    }
}

/// The coordinators that are not dead. None without a majority of the voters, because then this node is the one that is cut off.
fn live_nodes(
    group: &GroupStatus,
    state: &State,
    leads_for: Duration,
    timeout: Duration,
) -> Option<Nodes> {
    let voters = group.members.iter().filter(|member| member.is_voter);
    let mut nodes = Nodes::new();
    for member in voters.clone() {
        let is_own = member.node == group.node;
        let availability = match member.silence {
            silence if !is_own && silence.unwrap_or(leads_for) >= timeout => continue,
            _ if state.absent.contains_key(&member.node) => Availability::Absent,
            None if !is_own => Availability::Unknown,
            _ => Availability::Available,
        };
        nodes.insert(member.node, availability);
    }
    if 2 * nodes.len() <= voters.count() {
        return None;
    }

    // A compute node lives as long as it is placed as a worker, and takes work while it also receives the log.
    let available = state.available_compute();
    for member in group.members.iter().filter(|member| member.peer.is_compute) {
        let availability = match member.silence {
            _ if !state.placement.workers.contains_key(&member.node) => continue,
            Some(silence) if silence >= timeout => continue,
            _ if !available.contains(&member.node) => Availability::Absent,
            Some(_) => Availability::Available,
            None => Availability::Unknown,
        };
        nodes.insert(member.node, availability);
    }
    Some(nodes)
}

async fn rebalance(
    leader: &NodeHandle,
    host: &Host,
    state: &State,
    nodes: &Nodes,
    checks: &mut SuitabilityChecks,
) -> Result<()> {
    let demand = |(name, record): (&String, &PipelineRecord)| PipelineDemand {
        name: name.clone(),
        node: record.assigned.or(record.owner),
        load: record.load.filter(|_| !record.is_paused).unwrap_or(0),
        targets: match nodes.len() {
            1 => BTreeSet::new(),
            _ => targets(record),
        },
        unsuitable: checks.unsuitable(state, name, record),
    };
    let demands: Vec<_> = stored(state).map(demand).collect();
    let moves = pipeline_moves(&demands, nodes, &state.compute);
    for (name, record) in stored(state) {
        // A pipeline of an earlier release has an owner but no assignment.
        let inherited = record.owner.filter(|_| record.assigned.is_none());
        let moved = moves.get(name).copied().or(inherited);
        // A pipeline that stays is checked too, because its file or its node's process may be new.
        let compute = moved
            .or(record.assigned)
            .filter(|node| state.compute.contains(node));
        let is_confirmed = compute.is_none_or(|node| checks.confirm(leader, host, name, node));
        if let Some(node) = moved.filter(|_| is_confirmed) {
            host.sink.change(name, PipelineChange::Assign(node)).await?;
        }
        if let Some(owner) = record.owner.filter(|owner| !nodes.contains_key(owner)) {
            let message = format!("node {owner} stopped responding");
            let event = PipelineEvent::new(host.now_ms(), PipelineEventKind::Owner, &message);
            let release = PipelineChange::Release(owner).with(vec![event]);
            host.sink.change(name, release).await?;
        }
    }
    Ok(())
}

/// The tables that a pipeline has routed to, and those that its file names without placeholders.
/// A record that cannot be parsed has none; its owner reports that.
pub(super) fn targets(record: &PipelineRecord) -> BTreeSet<String> {
    #[derive(Default, Deserialize)]
    struct Tables<T> {
        tables: T,
    }
    #[derive(Deserialize)]
    struct Rule {
        name: Option<String>,
    }
    let definition = record.definition.as_deref().unwrap_or_default();
    let file: Tables<Vec<Rule>> = serde_json::from_str(definition).unwrap_or_default();
    let checkpoint: Tables<BTreeMap<String, IgnoredAny>> =
        serde_json::from_str(&record.checkpoint).unwrap_or_default();
    let named = file.tables.into_iter().filter_map(|rule| rule.name);
    named
        .filter(|name| !name.contains('{'))
        .chain(checkpoint.tables.into_keys())
        .chain(table_names(record.parts.saved()).map(str::to_owned))
        .collect()
}
