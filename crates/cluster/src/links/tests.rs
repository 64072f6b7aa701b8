//! The verdicts for random matrices of links, and records that exchange reports over such links.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidegate_change::Digest;

use super::roles::decide;
use super::*;
use crate::metadata::{Absence, NodeId, Presence, SetPresence};

/// The store, as the target of a cut.
const STORE: NodeId = NodeId(0);

/// The true state of a network.
#[derive(Debug, Default)]
pub(crate) struct LinkMatrix {
    pub(crate) voters: Vec<NodeId>,
    pub(crate) workers: Vec<NodeId>,
    pub(crate) cuts: BTreeSet<(NodeId, NodeId)>,
}

impl LinkMatrix {
    fn new(voters: u64, workers: impl Iterator<Item = u64>) -> Self {
        Self {
            voters: (1..=voters).map(NodeId).collect(),
            workers: workers.map(NodeId).collect(),
            cuts: BTreeSet::new(),
        }
    }

    fn nodes(&self) -> BTreeSet<NodeId> {
        self.voters.iter().chain(&self.workers).copied().collect()
    }

    /// Cuts random links, except those among the `spared` nodes and from them to the store.
    pub(crate) fn cut_randomly(&mut self, seed: u64, spared: &[NodeId]) {
        let ends = [&self.voters[..], &self.workers[..], &[STORE]].concat();
        self.cuts.clear();
        for (row, from) in ends.iter().enumerate() {
            for (column, to) in ends.iter().enumerate() {
                let roll = Digest::of(format!("{seed} {row} {column}").as_bytes()).0[0];
                let is_spared = spared.contains(from) && (spared.contains(to) || *to == STORE);
                if from != to && !is_spared && u64::from(roll) < 24 * (1 + seed % 7) {
                    self.cuts.insert((*from, *to));
                }
            }
        }
    }

    fn calls(&self, from: NodeId, to: NodeId) -> bool {
        !self.cuts.contains(&(from, to))
    }

    /// Whether a job would commit. It uses every worker that the leader hears, unless the coordinator avoids it.
    pub(crate) fn commits(
        &self,
        coordinator: NodeId,
        leader: NodeId,
        holds: impl Fn(Verdict) -> bool,
    ) -> bool {
        let mut team = self.workers.clone();
        team.retain(|worker| self.calls(*worker, leader) && !holds(Verdict::Avoid(*worker)));
        let has_worker = !team.is_empty();
        team.push(coordinator);
        has_worker
            && !holds(Verdict::Relieve(coordinator))
            && self.calls(coordinator, leader)
            && self.calls(leader, coordinator)
            && self.calls(leader, STORE)
            && team
                .iter()
                .all(|a| self.calls(*a, STORE) && team.iter().all(|b| self.calls(*a, *b)))
    }

    fn report(&self, node: NodeId) -> Report {
        let probe = |to| Probe {
            missed: ROUNDS_PER_TIMEOUT * u32::from(!self.calls(node, to)),
            error: None,
        };
        let link = |to| Link {
            to,
            endpoint: String::new(),
            probe: probe(to),
            timing: None,
        };
        Report {
            node,
            is_worker: self.workers.contains(&node),
            store: probe(STORE),
            links: self
                .nodes()
                .into_iter()
                .filter(|to| !self.calls(node, *to))
                .map(link)
                .collect(),
            ..Report::default()
        }
    }

    fn roster(&self, node: NodeId, leader: NodeId) -> Roster {
        Roster {
            node,
            leader: Some(leader),
            members: self
                .voters
                .iter()
                .map(|node| (*node, String::new()))
                .collect(),
            voters: self.voters.iter().copied().collect(),
            ..Roster::default()
        }
    }

    fn verdicts(&self, roster: &Roster) -> BTreeSet<Verdict> {
        let reports: Vec<_> = self
            .nodes()
            .into_iter()
            .map(|node| self.report(node))
            .collect();
        decide(&reports, roster, 1)
    }
}

/// The records of all nodes of a matrix.
pub(crate) struct Mesh {
    pub(crate) matrix: LinkMatrix,
    pub(crate) records: BTreeMap<NodeId, LinkRecord>,
}

impl Mesh {
    pub(crate) fn new(matrix: LinkMatrix) -> Self {
        let record = |node| (node, LinkRecord::new(matrix.report(node)));
        let records = matrix.nodes().into_iter().map(record).collect();
        Self { matrix, records }
    }

    /// Runs a round on every node, as if all had work. Returns the changes with the nodes that ask for them.
    pub(crate) fn round(&self, roster: impl Fn(NodeId) -> Roster) -> Vec<(NodeId, RoleChange)> {
        let matrix = &self.matrix;
        let mut changes = Vec::new();
        for (&from, record) in &self.records {
            for (_, to) in matrix
                .cuts
                .iter()
                .filter(|(node, to)| *node == from && matrix.workers.contains(to))
            {
                record.suspect(*to, "");
            }
            let roster = matrix.voters.contains(&from).then(|| roster(from));
            let mut callees: Vec<_> = record.next_round(roster).into_keys().collect();
            if callees.is_empty() {
                callees.clone_from(&matrix.voters);
            }
            for to in callees.into_iter().filter(|to| matrix.calls(from, *to)) {
                let callee = &self.records[&to];
                callee.receive(record.message_for(Some(to))).unwrap();
                record.receive(callee.message_for(Some(from))).unwrap();
                record.note_call(
                    to,
                    Ok(Timing {
                        round_trip: Duration::ZERO,
                        skew_ms: 0,
                    }),
                );
            }
            if record.begin_store_call(true) && matrix.calls(from, STORE) {
                record.note_store_call(Ok(()));
            }
            changes.extend(
                record
                    .take_changes()
                    .into_iter()
                    .map(|change| (from, change)),
            );
        }
        changes
    }

    /// Three voters, of which node 1 leads, and the workers 4 and 5.
    fn settled() -> Self {
        let mut mesh = Self::new(LinkMatrix::new(3, 4..=5));
        assert!(mesh.run(&[], 3).is_empty());
        mesh
    }

    /// Runs rounds with exactly these cuts, and returns the changes without applying them.
    fn run(&mut self, cuts: &[(u64, u64)], rounds: u32) -> Vec<RoleChange> {
        self.matrix.cuts = cuts.iter().map(|(a, b)| (NodeId(*a), NodeId(*b))).collect();
        let mut changes = Vec::new();
        for _ in 0..rounds {
            changes.extend(self.round(|node| self.matrix.roster(node, NodeId(1))));
        }
        changes.into_iter().map(|(_, change)| change).collect()
    }
}

#[test]
fn a_connected_majority_with_a_worker_commits_whatever_else_is_cut() {
    for seed in 0..1_000_u64 {
        let voters = 3 + 2 * (seed % 2);
        // In a third of the clusters, some voters are workers too.
        let first_worker = if seed.is_multiple_of(3) {
            2
        } else {
            voters + 1
        };
        let mut matrix = LinkMatrix::new(voters, first_worker..=voters + 3);
        let majority: Vec<_> = (0..=voters / 2)
            .map(|n| NodeId(1 + (n + seed / 6) % voters))
            .collect();
        matrix.cut_randomly(seed, &[&majority[..], &[NodeId(voters + 2)]].concat());
        // Raft elects any node that can call a majority.
        let is_electable = |node: &NodeId| {
            matrix
                .voters
                .iter()
                .filter(|to| matrix.calls(*node, **to))
                .count()
                >= majority.len()
        };
        let mut leader = matrix.voters.iter().copied().find(is_electable).unwrap();
        let mut former = BTreeSet::new();
        while let Some(Verdict::Lead(next)) =
            matrix.verdicts(&matrix.roster(leader, leader)).pop_first()
        {
            assert!(former.insert(leader), "seed {seed}: leadership circles");
            assert!(
                matrix.calls(leader, next) && is_electable(&next),
                "seed {seed}"
            );
            leader = next;
        }
        let mut served = Vec::new();
        for &node in &matrix.voters {
            let verdicts = matrix.verdicts(&matrix.roster(node, leader));
            if matrix.commits(node, leader, |verdict| verdicts.contains(&verdict)) {
                served.push(node);
            } else {
                assert!(
                    verdicts.contains(&Verdict::Relieve(node)),
                    "seed {seed}: {node} keeps its jobs"
                );
            }
        }
        assert!(served.len() >= majority.len(), "seed {seed}: {matrix:?}");
        // Five voters can form several connected majorities that no single leader serves.
        assert!(
            voters > 3 || majority.iter().all(|node| served.contains(node)),
            "seed {seed}: {matrix:?}"
        );
    }
}

#[test]
fn a_leader_steps_aside_if_it_lacks_callers_workers_or_the_store() {
    let uncallable = [(2, 1), (3, 1), (4, 1), (5, 1)];
    let without_workers = [(1, 4), (1, 5), (4, 1), (5, 1)];
    for cuts in [&uncallable[..], &without_workers[..], &[(1, 0)]] {
        let changes = Mesh::settled().run(cuts, 10);
        assert_eq!(
            changes.first(),
            Some(&RoleChange::Transfer(NodeId(3))),
            "{cuts:?}"
        );
    }
}

#[test]
fn a_coordinator_without_workers_is_relieved_until_it_has_one() {
    let mut mesh = Mesh::settled();
    let node = NodeId(2);
    let change = |presence| RoleChange::Presence(SetPresence { node, presence });
    let changes = mesh.run(&[(2, 4), (2, 5)], 10);
    assert_eq!(
        changes.first(),
        Some(&change(Presence::Absent(Absence::NoLake)))
    );
    assert!(!mesh.records[&node].holds(Verdict::TakeOver(node)));
    mesh.run(&[(2, 4)], 3);
    let changes = mesh.round(|viewer| Roster {
        relieved: BTreeSet::from([node]),
        ..mesh.matrix.roster(viewer, NodeId(1))
    });
    assert_eq!(changes, [(NodeId(1), change(Presence::LakeFound))]);
}

#[test]
fn shared_faults_brief_faults_and_silence_move_nothing() {
    let no_store = [(1, 0), (2, 0), (3, 0), (4, 0), (5, 0)];
    let mut mesh = Mesh::settled();
    // The leader notices the outage first, and its end last.
    assert!(mesh.run(&[(1, 0)], 3).is_empty());
    assert!(mesh.run(&no_store, 10).is_empty());
    assert!(!mesh.records[&NodeId(1)].holds(Verdict::Avoid(NodeId(4))));
    assert!(mesh.run(&[(1, 0)], 1).is_empty());
    for _ in 0..3 {
        assert!(mesh.run(&[], 2).is_empty());
        assert!(mesh.run(&[(2, 1), (3, 1)], 4).is_empty());
    }
    assert!(mesh.run(&[(1, 4), (2, 4), (3, 4)], 10).is_empty());
    let isolated = [1, 3, 4, 5].map(|other| [(2, other), (other, 2)]).concat();
    assert!(Mesh::settled().run(&isolated, 10).is_empty());
}

#[test]
fn a_node_that_keeps_leading_steps_aside_ever_more_rarely() {
    // Pauses of 8, 16 and 32 rounds fit, and one of 64 more does not.
    let transfer = RoleChange::Transfer(NodeId(3));
    assert_eq!(
        Mesh::settled().run(&[(1, 4)], 100),
        vec![transfer.clone(); 4]
    );
    // One that cannot serve tries every 8 rounds, and does not blame the nodes that cannot call it.
    let uncallable = [(2, 1), (3, 1), (4, 1), (5, 1)];
    assert_eq!(Mesh::settled().run(&uncallable, 36), vec![transfer; 4]);
}

#[test]
fn drained_nodes_are_no_substitutes() {
    let mut matrix = LinkMatrix::new(3, 4..=5);
    matrix.cuts.insert((NodeId(2), STORE));
    let mut roster = matrix.roster(NodeId(1), NodeId(1));
    assert!(
        matrix
            .verdicts(&roster)
            .contains(&Verdict::TakeOver(NodeId(2)))
    );
    roster.draining.extend([NodeId(1), NodeId(3)]);
    assert!(matrix.verdicts(&roster).is_empty());
}

#[test]
fn an_idle_node_of_a_large_cluster_calls_few_nodes_and_no_store() {
    let mut mesh = Mesh::new(LinkMatrix::new(3, 4..204));
    assert!(mesh.run(&[], 3).is_empty());
    let leader = &mesh.records[&NodeId(1)];
    let reports = leader.reports();
    assert_eq!(reports.len(), 203);
    assert_eq!(reports[0].links.len(), 2 + 8);
    assert_eq!(reports[202].links.len(), 3);
    assert!(!leader.begin_store_call(false));
}

#[test]
fn a_node_refuses_a_message_for_the_former_owner_of_its_endpoint() {
    let mesh = Mesh::settled();
    let message = mesh.records[&NodeId(1)].message_for(Some(NodeId(2)));
    assert!(mesh.records[&NodeId(3)].receive(message).is_err());
}

#[test]
fn a_flapping_coordinator_returns_later_unless_it_is_needed() {
    let mut mesh = Mesh::settled();
    let mut rounds_until_return = |draining: &[NodeId]| {
        mesh.run(&[], 1);
        let roster = |node| Roster {
            relieved: [NodeId(2)].into(),
            draining: draining.iter().copied().collect(),
            ..mesh.matrix.roster(node, NodeId(1))
        };
        (1..300).find(|_| !mesh.round(roster).is_empty()).unwrap()
    };
    for expected in [1, 16, 32] {
        assert_eq!(rounds_until_return(&[]), expected);
    }
    assert_eq!(rounds_until_return(&[NodeId(1), NodeId(3)]), 1);
}
