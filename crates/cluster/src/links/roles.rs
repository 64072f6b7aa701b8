//! Decides from reports who should lead, coordinate and work. Pure.
//!
//! A node loses a role only to one that is strictly better connected, so a fault that all nodes share moves nothing,
//! and leadership cannot go in circles. A node without a report neither gains nor loses a role.

use std::collections::{BTreeMap, BTreeSet};

use super::report::{ROUNDS_PER_TIMEOUT, Report};
use crate::metadata::replicated::GroupStatus;
use crate::metadata::{Absence, ClusterId, NodeId, State};

/// The current roles, as one metadata node sees them.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    pub(super) cluster: Option<ClusterId>,
    pub(super) node: NodeId,
    pub(super) leader: Option<NodeId>,
    /// The metadata nodes with their endpoints.
    pub(super) members: BTreeMap<NodeId, String>,
    pub(super) voters: BTreeSet<NodeId>,
    /// The compute nodes. They are called like workers, so that the calls grow only linearly with their number.
    pub(super) compute: BTreeSet<NodeId>,
    /// Nodes that are drained or stopping, and so can take over no work.
    pub(super) draining: BTreeSet<NodeId>,
    /// Coordinators that are recorded as absent because of their links.
    pub(super) relieved: BTreeSet<NodeId>,
}

impl Roster {
    /// Reads the roles from a member's view of its group.
    #[must_use]
    pub fn new(status: &GroupStatus, state: &State) -> Self {
        let mut roster = Self {
            cluster: status.cluster,
            node: status.node,
            leader: status.leader,
            ..Self::default()
        };
        for member in &status.members {
            if member.peer.is_compute {
                roster.compute.insert(member.node);
                continue;
            }
            roster.voters.extend(member.is_voter.then_some(member.node));
            roster
                .members
                .insert(member.node, member.peer.endpoint.clone());
        }
        for (node, absence) in &state.absent {
            match absence {
                Absence::NoLake => roster.relieved.insert(*node),
                Absence::Drained | Absence::Stopping => roster.draining.insert(*node),
            };
        }
        for (node, worker) in &state.placement.workers {
            roster.draining.extend(worker.is_draining.then_some(*node));
        }
        roster
    }
}

/// A role that should move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// This node should lead.
    Lead(NodeId),
    /// This coordinator should leave jobs and pipelines to others.
    Relieve(NodeId),
    /// This coordinator cannot even finish what it has begun, so it is treated like a silent one.
    TakeOver(NodeId),
    /// The deciding node should give this worker no tasks.
    Avoid(NodeId),
}

/// What a coordinator can do, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    CutOff,
    NoWorker,
    Complete,
}

/// How well a node would lead. Earlier fields weigh more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LeaderRank {
    has_store: bool,
    complete_coordinators: usize,
    linked_voters: usize,
    workers: usize,
}

/// The nodes that have reported, and their failing calls.
#[derive(Default)]
struct LinkGraph {
    voters: Vec<NodeId>,
    workers: Vec<NodeId>,
    failing: BTreeSet<(NodeId, NodeId)>,
    without_store: BTreeSet<NodeId>,
}

impl LinkGraph {
    /// Calls count as failing once they have missed `missed_min` rounds.
    fn new(reports: &[Report], roster: &Roster, missed_min: u32) -> Self {
        let mut graph = Self::default();
        for report in reports {
            let node = report.node;
            if roster.voters.contains(&node) {
                graph.voters.push(node);
            }
            if report.is_worker && !roster.draining.contains(&node) {
                graph.workers.push(node);
            }
            if report.store.missed >= missed_min {
                graph.without_store.insert(node);
            }
            let failing = report
                .links
                .iter()
                .filter(|link| link.probe.missed >= missed_min);
            graph.failing.extend(failing.map(|link| (node, link.to)));
        }
        graph
    }

    fn are_linked(&self, a: NodeId, b: NodeId) -> bool {
        !self.failing.contains(&(a, b)) && !self.failing.contains(&(b, a))
    }

    fn can_serve(&self, node: NodeId, leader: NodeId) -> bool {
        !self.without_store.contains(&node) && self.are_linked(node, leader)
    }

    fn workers_of(&self, coordinator: NodeId, leader: NodeId) -> impl Iterator<Item = NodeId> {
        self.workers.iter().copied().filter(move |worker| {
            self.can_serve(*worker, leader) && self.are_linked(*worker, coordinator)
        })
    }

    fn fitness(&self, coordinator: NodeId, leader: NodeId) -> Fitness {
        if !self.can_serve(coordinator, leader) {
            Fitness::CutOff
        } else if self.workers_of(coordinator, leader).next().is_none() {
            Fitness::NoWorker
        } else {
            Fitness::Complete
        }
    }

    fn rank(&self, leader: NodeId) -> LeaderRank {
        let is_complete = |voter: &&NodeId| self.fitness(**voter, leader) == Fitness::Complete;
        let is_linked = |voter: &&NodeId| self.are_linked(**voter, leader);
        LeaderRank {
            has_store: !self.without_store.contains(&leader),
            complete_coordinators: self.voters.iter().filter(is_complete).count(),
            linked_voters: self.voters.iter().filter(is_linked).count(),
            workers: self.workers_of(leader, leader).count(),
        }
    }

    /// Workers of a coordinator that can all fetch from each other. It prefers itself, then the best connected.
    fn team(&self, coordinator: NodeId, leader: NodeId) -> Vec<NodeId> {
        let mut candidates: Vec<_> = self.workers_of(coordinator, leader).collect();
        candidates.sort_by_cached_key(|worker| {
            let unlinked = self
                .workers
                .iter()
                .filter(|other| !self.are_linked(*worker, **other));
            (*worker != coordinator, unlinked.count(), *worker)
        });
        let mut team = Vec::new();
        for worker in candidates {
            if team.iter().all(|other| self.are_linked(worker, *other)) {
                team.push(worker);
            }
        }
        team
    }
}

/// The roles that should move. If leadership should, the other verdicts assume that it has.
///
/// `doubt_rounds` missed rounds count against a node that would gain a role. Nodes notice a shared fault at different
/// times, so these can be fewer than make a link broken.
pub(super) fn decide(reports: &[Report], roster: &Roster, doubt_rounds: u32) -> BTreeSet<Verdict> {
    let broken = LinkGraph::new(reports, roster, ROUNDS_PER_TIMEOUT);
    let doubtful = LinkGraph::new(reports, roster, doubt_rounds);
    let mut verdicts = BTreeSet::new();
    let Some(mut leader) = roster.leader.filter(|node| broken.voters.contains(node)) else {
        return verdicts;
    };
    if broken.failing.is_empty() && broken.without_store.is_empty() {
        return verdicts;
    }

    let best = broken
        .voters
        .iter()
        .filter(|voter| !doubtful.failing.contains(&(leader, **voter)))
        .map(|voter| {
            (
                doubtful.rank(*voter),
                !roster.draining.contains(voter),
                *voter,
            )
        })
        .filter(|(rank, ..)| 2 * rank.linked_voters > roster.voters.len())
        .max();
    if let Some((rank, _, successor)) = best
        && rank > broken.rank(leader)
    {
        verdicts.insert(Verdict::Lead(successor));
        leader = successor;
    }

    let substitutes = broken
        .voters
        .iter()
        .filter(|voter| !roster.draining.contains(*voter));
    let best = substitutes
        .map(|voter| doubtful.fitness(*voter, leader))
        .max();
    for voter in &broken.voters {
        let fitness = broken.fitness(*voter, leader);
        if Some(fitness) < best {
            verdicts.insert(Verdict::Relieve(*voter));
            verdicts.extend((fitness == Fitness::CutOff).then_some(Verdict::TakeOver(*voter)));
        }
    }

    // The leader can always stand in for a compute node, and such a node is its own worker.
    for node in &roster.compute {
        if !broken.can_serve(*node, leader) && best > Some(Fitness::CutOff) {
            verdicts.extend([Verdict::Relieve(*node), Verdict::TakeOver(*node)]);
        }
    }

    let node = roster.node;
    if doubtful.fitness(node, leader) == Fitness::Complete
        || verdicts.contains(&Verdict::Relieve(node))
    {
        let team = broken.team(node, leader);
        let others = broken
            .workers
            .iter()
            .filter(|worker| **worker != node && !team.contains(worker));
        verdicts.extend(others.copied().map(Verdict::Avoid));
    }
    verdicts
}
