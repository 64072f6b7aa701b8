//! Which coordinator runs which pipeline: a pure function of their loads, their targets and where they run now.
//!
//! A move costs warm caches, so a pipeline moves only if it must, or if that clearly improves the balance.
//! Compute nodes are preferred, so a metadata node runs a pipeline only if none of them can.
//! Placement never affects correctness: the pipeline's epoch fences its former owner.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::metadata::NodeId;

/// The weight of an idle pipeline, in the unit of [`PipelineDemand::load`].
const IDLE_WEIGHT: u64 = 25;

/// A stored pipeline.
#[derive(Clone, Debug)]
pub struct PipelineDemand {
    /// Its name.
    pub name: String,
    /// Where it is assigned.
    pub node: Option<NodeId>,
    /// The time that its batches take, as a percentage of elapsed time.
    pub load: u32,
    /// The tables that it writes.
    pub targets: BTreeSet<String>,
    /// The compute nodes that cannot run it.
    pub unsuitable: BTreeSet<NodeId>,
}

/// Whether a coordinator takes pipelines. A dead one has no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// It does.
    Available,
    /// A new leader has not heard from it yet. It keeps its pipelines and gets no more.
    Unknown,
    /// Only if no other coordinator does.
    Absent,
}

/// Pipelines that are connected by shared targets. They stay on one node, where they share caches and need no turns.
struct Group<'a> {
    members: Vec<&'a PipelineDemand>,
    weight: u64,
    node: Option<NodeId>,
    /// The nodes to which it may move.
    destinations: BTreeSet<NodeId>,
}

/// The pipelines that must move, each with its new node.
#[must_use]
pub fn pipeline_moves(
    pipelines: &[PipelineDemand],
    nodes: &BTreeMap<NodeId, Availability>,
    compute: &BTreeSet<NodeId>,
) -> BTreeMap<String, NodeId> {
    let mut loads: BTreeMap<NodeId, u64> = nodes.keys().map(|node| (*node, 0)).collect();
    let mut groups = groups(pipelines);
    for group in &mut groups {
        let eligible = eligible_nodes(group, nodes, compute);
        group.node = home(group, |node| eligible.contains(node));
        let is_known = |node: &NodeId| nodes[node] != Availability::Unknown;
        group.destinations = eligible.into_iter().filter(is_known).collect();
        if let Some(load) = group.node.and_then(|node| loads.get_mut(&node)) {
            *load += group.weight;
        }
    }
    groups.sort_by_key(|group| Reverse(group.weight));
    for group in groups.iter_mut().filter(|group| group.node.is_none()) {
        move_to_lightest(group, &mut loads);
    }
    // Each move lowers the sum of the squared loads, so this ends.
    while let Some(group) = best_move(&mut groups, &loads) {
        move_to_lightest(group, &mut loads);
    }
    let mut moves = BTreeMap::new();
    for group in &groups {
        let moved = group.members.iter().filter(|own| own.node != group.node);
        moves.extend(moved.filter_map(|own| Some((own.name.clone(), group.node?))));
    }
    moves
}

/// The suitable compute nodes, or else the metadata nodes that take pipelines, or else those that are absent.
fn eligible_nodes(
    group: &Group<'_>,
    nodes: &BTreeMap<NodeId, Availability>,
    compute: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let preference = |node: &NodeId, availability: Availability| {
        let mut members = group.members.iter();
        match (compute.contains(node), availability) {
            (true, Availability::Absent) => None,
            (true, _) if members.any(|pipeline| pipeline.unsuitable.contains(node)) => None,
            (true, _) => Some(2),
            (false, Availability::Absent) => Some(0),
            (false, _) => Some(1),
        }
    };
    let ranked = nodes
        .iter()
        .filter_map(|(node, availability)| Some((*node, preference(node, *availability)?)));
    let best = ranked.clone().map(|(_, rank)| rank).max();
    let preferred = ranked.filter(|(_, rank)| Some(*rank) == best);
    preferred.map(|(node, _)| node).collect()
}

fn weight(pipeline: &PipelineDemand) -> u64 {
    IDLE_WEIGHT + u64::from(pipeline.load)
}

fn groups(pipelines: &[PipelineDemand]) -> Vec<Group<'_>> {
    let mut writers = BTreeMap::<&str, Vec<&PipelineDemand>>::new();
    for pipeline in pipelines {
        for target in &pipeline.targets {
            writers.entry(target).or_default().push(pipeline);
        }
    }
    let (mut seen, mut groups) = (BTreeSet::new(), Vec::new());
    for first in pipelines {
        let (mut members, mut open) = (Vec::new(), vec![first]);
        while let Some(pipeline) = open.pop() {
            if seen.insert(&pipeline.name) {
                members.push(pipeline);
                for target in &pipeline.targets {
                    open.extend(writers.remove(target.as_str()).unwrap_or_default());
                }
            }
        }
        if !members.is_empty() {
            groups.push(Group {
                weight: members.iter().copied().map(weight).sum(),
                members,
                node: None,
                destinations: BTreeSet::new(),
            });
        }
    }
    groups
}

/// The eligible node that already runs most of a group.
fn home(group: &Group<'_>, is_eligible: impl Fn(&NodeId) -> bool) -> Option<NodeId> {
    let mut shares = BTreeMap::<NodeId, u64>::new();
    for pipeline in &group.members {
        if let Some(node) = pipeline.node.filter(&is_eligible) {
            *shares.entry(node).or_default() += weight(pipeline);
        }
    }
    let largest = shares.into_iter().max_by_key(|(_, share)| *share);
    largest.map(|(node, _)| node)
}

fn move_to_lightest(group: &mut Group<'_>, loads: &mut BTreeMap<NodeId, u64>) {
    if let Some(load) = group.node.and_then(|node| loads.get_mut(&node)) {
        *load -= group.weight;
    }
    let open = loads
        .iter_mut()
        .filter(|(node, _)| group.destinations.contains(node));
    if let Some((node, load)) = open.min_by_key(|(_, load)| **load) {
        *load += group.weight;
        group.node = Some(*node);
    }
}

/// The group whose move to the lightest node improves the balance most, if one does so by an idle pipeline's weight.
fn best_move<'a, 'b>(
    groups: &'a mut [Group<'b>],
    loads: &BTreeMap<NodeId, u64>,
) -> Option<&'a mut Group<'b>> {
    let gains = groups.iter_mut().filter_map(|group| {
        let node = group
            .node
            .filter(|node| group.destinations.contains(node))?;
        let lightest = group.destinations.iter().map(|node| loads[node]).min()?;
        let gain = loads[&node].checked_sub(lightest + group.weight)?;
        (gain >= IDLE_WEIGHT).then_some((gain * group.weight, group))
    });
    gains.max_by_key(|(gain, _)| *gain).map(|(_, group)| group)
}
