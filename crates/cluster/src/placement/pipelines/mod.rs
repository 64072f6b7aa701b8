//! Which coordinator runs which pipeline: a pure function of their loads, their targets and where they run now.
//!
//! A move costs warm caches, so a pipeline moves only if it must, or if that clearly improves the balance.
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
}

/// The pipelines that must move, each with its new node.
#[must_use]
pub fn pipeline_moves(
    pipelines: &[PipelineDemand],
    nodes: &BTreeMap<NodeId, Availability>,
) -> BTreeMap<String, NodeId> {
    let with = |wanted| -> BTreeMap<NodeId, u64> {
        let matching = nodes.iter().filter(|(_, own)| **own == wanted);
        matching.map(|(node, _)| (*node, 0)).collect()
    };
    let unknown = with(Availability::Unknown);
    let mut loads = with(Availability::Available);
    if loads.is_empty() && unknown.is_empty() {
        loads = with(Availability::Absent);
    }
    let mut groups = groups(pipelines);
    for group in &mut groups {
        group.node = home(group, |node| {
            loads.contains_key(node) || unknown.contains_key(node)
        });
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
    if let Some((node, load)) = loads.iter_mut().min_by_key(|(_, load)| **load) {
        *load += group.weight;
        group.node = Some(*node);
    }
}

/// The group whose move to the lightest node improves the balance most, if one does so by an idle pipeline's weight.
fn best_move<'a, 'b>(
    groups: &'a mut [Group<'b>],
    loads: &BTreeMap<NodeId, u64>,
) -> Option<&'a mut Group<'b>> {
    let lightest = *loads.values().min()?;
    let gains = groups.iter_mut().filter_map(|group| {
        let gain = loads
            .get(&group.node?)?
            .checked_sub(lightest + group.weight)?;
        (gain >= IDLE_WEIGHT).then_some((gain * group.weight, group))
    });
    gains.max_by_key(|(gain, _)| *gain).map(|(_, group)| group)
}
