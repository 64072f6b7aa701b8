//! One node's record of links. It makes no calls and reads no clock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tidegate_change::{Code, Error, Result};
use tokio::sync::watch;

use super::probation::Probations;
use super::report::{Certificate, Link, LinkMessage, Probe, ROUNDS_PER_TIMEOUT, Report, Timing};
use super::roles::{Roster, Verdict, decide};
use crate::metadata::{Absence, NodeId, Presence, SetPresence};

/// Workers that a metadata node calls without a reason to doubt them.
const SAMPLED_WORKERS: usize = 8;
/// Rounds for which a node is called after the last reason to do so.
const CALLED_ROUNDS: u32 = 2 * ROUNDS_PER_TIMEOUT;
/// Calls before a timing is reported, because the first ones wait for DNS and TLS.
const TIMINGS_MIN: usize = 6;
const TIMINGS_KEPT: usize = 8;
/// Rounds before a node gives up leadership again. They double, unless it had no reason to for `CALM_ROUNDS` more.
const RESTRAINT_ROUNDS_MIN: u32 = 8;
const RESTRAINT_ROUNDS_MAX: u32 = 256;
const CALM_ROUNDS: u32 = 30;

/// What the leader must do to follow the verdicts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleChange {
    /// Transfer leadership to this voter.
    Transfer(NodeId),
    /// Propose this entry.
    Presence(SetPresence),
}

/// What a node knows about its own links and, on a metadata node, about those of all others.
#[derive(Debug)]
pub struct LinkRecord {
    state: Mutex<RecordState>,
    /// The verdicts that have lasted long enough to take effect.
    verdicts: watch::Sender<BTreeSet<Verdict>>,
}

#[derive(Debug, Default)]
struct RecordState {
    /// This node's report, without its calls.
    identity: Report,
    was_accepted: bool,
    /// A worker knows only the cluster's id.
    roster: Roster,
    store: Calls,
    callees: BTreeMap<NodeId, Callee>,
    heard: BTreeMap<NodeId, HeardReport>,
    /// The latest verdicts, with the rounds for which each has lasted.
    streaks: BTreeMap<Verdict, u32>,
    restraint_rounds: u32,
    rounds_since_transfer: u32,
    probations: Probations,
}

/// Calls may overlap, and any success counts, so a slow link is not a broken one.
#[derive(Debug, Default)]
struct Calls {
    probe: Probe,
    is_waiting: bool,
}

#[derive(Debug, Default)]
struct Callee {
    endpoint: String,
    calls: Calls,
    timings: VecDeque<Timing>,
    rounds_left: u32,
}

#[derive(Debug)]
struct HeardReport {
    report: Report,
    age_rounds: u32,
    is_relayed: bool,
}

impl HeardReport {
    fn is_first_hand(&self) -> bool {
        !self.is_relayed && self.age_rounds <= 1
    }
}

impl Calls {
    fn end_round(&mut self, to: &str) {
        self.probe.missed = self.probe.missed.saturating_add(u32::from(self.is_waiting));
        if self.probe.missed == ROUNDS_PER_TIMEOUT {
            tracing::warn!(to, error = self.probe.failure(), "a link is broken");
        }
    }

    fn note(&mut self, to: &str, error: Option<String>) {
        if error.is_none() {
            if self.probe.failure().is_some() {
                tracing::info!(target: "tidegate::node", to, "a link has recovered");
            }
            *self = Self::default();
        } else if self.is_waiting {
            self.probe.error = error;
        }
    }
}

impl RecordState {
    fn report(&self) -> Report {
        let links = self.callees.iter().map(|(node, callee)| Link {
            to: *node,
            endpoint: callee.endpoint.clone(),
            probe: callee.calls.probe.clone(),
            timing: callee
                .timings
                .iter()
                .copied()
                .min_by_key(|timing| timing.round_trip)
                .filter(|_| callee.timings.len() >= TIMINGS_MIN),
        });
        Report {
            store: self.store.probe.clone(),
            links: links.collect(),
            ..self.identity.clone()
        }
    }

    fn reports(&self) -> Vec<Report> {
        let heard = self.heard.values().map(|heard| heard.report.clone());
        std::iter::once(self.report()).chain(heard).collect()
    }

    fn keep_calling(&mut self, node: NodeId, endpoint: &str) {
        if node != self.identity.node {
            let callee = self.callees.entry(node).or_default();
            endpoint.clone_into(&mut callee.endpoint);
            callee.rounds_left = CALLED_ROUNDS;
        }
    }

    /// A metadata node calls its peers, a few workers, and the workers that any node fails to call, so that metadata
    /// nodes are compared by the same links. If many calls fail, it calls all workers.
    fn choose_callees(&mut self, roster: &Roster) {
        let reports = self.reports();
        let failing: BTreeSet<_> = reports.iter().flat_map(failing_callees).collect();
        let is_live_worker =
            |node: &NodeId| self.heard.contains_key(node) && !roster.draining.contains(node);
        let mut wanted = roster.members.clone();
        let workers = reports.iter().filter(|report| {
            is_live_worker(&report.node) && !roster.members.contains_key(&report.node)
        });
        for (position, worker) in workers.enumerate() {
            if position < SAMPLED_WORKERS
                || failing.len() >= SAMPLED_WORKERS
                || failing.contains(&worker.node)
            {
                wanted.insert(worker.node, worker.endpoint.clone());
            }
        }
        self.callees
            .retain(|node, _| wanted.contains_key(node) || is_live_worker(node));
        for (node, endpoint) in wanted {
            self.keep_calling(node, &endpoint);
        }
    }

    /// Updates the streaks. A single missed round delays a verdict, but does not end one that is in effect.
    fn judge(&mut self) {
        let reports = self.reports();
        let verdicts = |doubt_rounds| decide(&reports, &self.roster, doubt_rounds);
        let mut current = verdicts(1);
        current.extend(&verdicts(ROUNDS_PER_TIMEOUT) & &self.lasting());
        self.streaks.retain(|verdict, _| current.contains(verdict));
        for verdict in current {
            let rounds = self.streaks.entry(verdict).or_default();
            *rounds = rounds.saturating_add(1);
        }
        self.probations
            .end_round(|node| !self.streaks.contains_key(&Verdict::Relieve(node)));
    }

    fn lasting(&self) -> BTreeSet<Verdict> {
        let lasting = self
            .streaks
            .iter()
            .filter(|(_, rounds)| **rounds > ROUNDS_PER_TIMEOUT);
        lasting.map(|(verdict, _)| *verdict).collect()
    }

    /// Raft may elect a node again that cannot serve at all, and commits must not wait long for that one.
    fn may_transfer(&self) -> bool {
        let is_urgent = self
            .streaks
            .contains_key(&Verdict::Relieve(self.identity.node));
        self.rounds_since_transfer >= self.restraint_rounds
            || (is_urgent && self.rounds_since_transfer >= RESTRAINT_ROUNDS_MIN)
    }

    fn note_transfer(&mut self) {
        if self.rounds_since_transfer > self.restraint_rounds + CALM_ROUNDS {
            self.restraint_rounds = 0;
        }
        self.restraint_rounds =
            (2 * self.restraint_rounds).clamp(RESTRAINT_ROUNDS_MIN, RESTRAINT_ROUNDS_MAX);
        self.rounds_since_transfer = 0;
    }

    fn has_report(&self, node: NodeId) -> bool {
        node == self.identity.node || self.heard.contains_key(&node)
    }

    /// A coordinator's probation ends early if no metadata node takes work.
    fn may_return(&self, node: NodeId) -> bool {
        let roster = &self.roster;
        let takes_work = |voter: &NodeId| {
            self.has_report(*voter)
                && !roster.relieved.contains(voter)
                && !roster.draining.contains(voter)
        };
        self.has_report(node)
            && (self.probations.has_passed(node) || !roster.voters.iter().any(takes_work))
    }

    fn presence_change(&self, node: NodeId) -> Option<RoleChange> {
        let is_relieved = self.roster.relieved.contains(&node);
        let is_absent = is_relieved || self.roster.draining.contains(&node);
        let presence = match self.streaks.get(&Verdict::Relieve(node)) {
            Some(rounds) if *rounds > ROUNDS_PER_TIMEOUT && !is_absent => {
                Presence::Absent(Absence::NoLake)
            }
            None if is_relieved && self.may_return(node) => Presence::LakeFound,
            _ => return None,
        };
        Some(RoleChange::Presence(SetPresence { node, presence }))
    }
}

fn failing_callees(report: &Report) -> impl Iterator<Item = NodeId> {
    let failing = report.links.iter().filter(|link| link.probe.missed > 0);
    failing.map(|link| link.to)
}

impl LinkRecord {
    /// The empty record of the node that `identity` describes.
    #[must_use]
    pub fn new(identity: Report) -> Self {
        Self {
            state: Mutex::new(RecordState {
                identity,
                ..RecordState::default()
            }),
            verdicts: watch::Sender::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, RecordState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node's report, followed on a metadata node by the recent ones of all others.
    #[must_use]
    pub fn reports(&self) -> Vec<Report> {
        self.state().reports()
    }

    /// Sets the certificate that this node reports.
    pub fn set_certificate(&self, certificate: Option<Certificate>) {
        self.state().identity.certificate = certificate;
    }

    /// Notes that a leader has accepted a heartbeat of this process.
    pub fn note_accepted(&self) {
        self.state().was_accepted = true;
    }

    /// Whether a leader has ever accepted a heartbeat of this process.
    #[must_use]
    pub fn was_accepted(&self) -> bool {
        self.state().was_accepted
    }

    /// Ends a round, and returns the nodes to call in the next. Only a metadata node has a `roster`.
    pub fn next_round(&self, roster: Option<Roster>) -> BTreeMap<NodeId, String> {
        let mut state = self.state();
        state.rounds_since_transfer = state.rounds_since_transfer.saturating_add(1);
        state.heard.retain(|_, heard| {
            heard.age_rounds += 1;
            heard.age_rounds <= ROUNDS_PER_TIMEOUT
        });
        if let Some(roster) = roster {
            state.choose_callees(&roster);
            for node in &roster.relieved - &state.roster.relieved {
                state.probations.note_relieved(node);
            }
            state.roster = roster;
        }
        state.store.end_round("the store");
        state.callees.retain(|_, callee| callee.rounds_left > 0);
        let mut called = BTreeMap::new();
        for (node, callee) in &mut state.callees {
            callee.rounds_left -= 1;
            callee.calls.end_round(&callee.endpoint);
            callee.calls.is_waiting = true;
            called.insert(*node, callee.endpoint.clone());
        }
        // Verdicts outlast an election.
        if state.roster.leader.is_some() {
            state.judge();
            self.verdicts.send_replace(state.lasting());
        }
        called
    }

    /// What this node must do in this round, if it leads. A transfer that is returned delays the next one.
    pub fn take_changes(&self) -> Vec<RoleChange> {
        let mut state = self.state();
        if state.roster.leader != Some(state.identity.node) {
            return Vec::new();
        }
        let transfer = state
            .streaks
            .iter()
            .find_map(|(verdict, rounds)| match verdict {
                Verdict::Lead(successor) => Some((*successor, *rounds)),
                _ => None,
            });
        match transfer {
            Some((successor, rounds)) if rounds > ROUNDS_PER_TIMEOUT && state.may_transfer() => {
                state.note_transfer();
                vec![RoleChange::Transfer(successor)]
            }
            Some(_) => Vec::new(),
            None => state
                .roster
                .members
                .keys()
                .chain(&state.roster.compute)
                .filter_map(|node| state.presence_change(*node))
                .collect(),
        }
    }

    /// Starts to check a link on which a job's call has failed. Workers call each other only then.
    pub fn suspect(&self, node: NodeId, endpoint: &str) {
        let mut state = self.state();
        // A node has no callees until it knows the members.
        if !state.callees.is_empty() && !state.callees.contains_key(&node) {
            state.keep_calling(node, endpoint);
        }
    }

    /// Whether a worker that still gets tasks fails to call this node.
    #[must_use]
    pub fn is_missed_by_a_worker(&self, node: NodeId) -> bool {
        self.state()
            .heard
            .values()
            .any(|HeardReport { report, .. }| {
                report.is_worker
                    && failing_callees(report).any(|callee| callee == node)
                    && !self.holds(Verdict::Avoid(report.node))
            })
    }

    /// Records the outcome of a call to a node.
    pub fn note_call(&self, node: NodeId, outcome: Result<Timing, String>) {
        if let Some(callee) = self.state().callees.get_mut(&node) {
            if let Ok(timing) = &outcome {
                callee.timings.push_front(*timing);
                callee.timings.truncate(TIMINGS_KEPT);
            }
            callee.calls.note(&callee.endpoint, outcome.err());
        }
    }

    /// Whether to call the store in this round. Requests cost money, so unless the caller `has_reason`, a node calls it
    /// only while work waits in [`Self::wait_for`], or while some node's calls to the store fail.
    pub fn begin_store_call(&self, has_reason: bool) -> bool {
        let mut state = self.state();
        let is_doubted = state
            .heard
            .values()
            .any(|heard| heard.report.store.missed > 0);
        state.store.is_waiting |= has_reason || is_doubted || self.verdicts.receiver_count() > 0;
        state.store.is_waiting
    }

    /// Records the outcome of a call to the store.
    pub fn note_store_call(&self, outcome: Result<(), String>) {
        self.state().store.note("the store", outcome.err());
    }

    /// Whether this node's last round of calls to the store failed.
    #[must_use]
    pub fn misses_store(&self) -> bool {
        self.state().store.probe.missed > 0
    }

    /// The message for another node.
    #[must_use]
    pub fn message_for(&self, to: Option<NodeId>) -> LinkMessage {
        let state = self.state();
        let mut message = LinkMessage {
            cluster: state.roster.cluster,
            to,
            report: state.report(),
            relayed: Vec::new(),
            peers: BTreeMap::new(),
        };
        if to.is_some_and(|node| state.roster.members.contains_key(&node)) {
            let recent = state.heard.values().filter(|heard| heard.is_first_hand());
            message
                .relayed
                .extend(recent.map(|heard| heard.report.clone()));
        } else if let Some(worker) = to.and_then(|node| state.heard.get(&node)) {
            // A worker has no use for this node's links.
            message.report.links.clear();
            for live in failing_callees(&worker.report).filter_map(|node| state.heard.get(&node)) {
                message
                    .peers
                    .insert(live.report.node, live.report.endpoint.clone());
            }
            message.peers.extend(state.roster.members.clone());
        }

        // A compute node chooses workers and notices its own isolation, for which only the failing links count.
        if to.is_some_and(|node| state.roster.compute.contains(&node)) {
            let recent = state.heard.values().filter(|heard| heard.is_first_hand());
            message.report = state.report();
            message.relayed = recent.map(|heard| heard.report.clone()).collect();
            for report in message.relayed.iter_mut().chain([&mut message.report]) {
                report.links.retain(|link| link.probe.missed > 0);
            }
        }
        message
    }

    /// Takes in another node's message, and returns that node.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if it is meant for another node or cluster.
    pub fn receive(&self, message: LinkMessage) -> Result<NodeId> {
        let mut state = self.state();
        let node = state.identity.node;
        let clusters = state.roster.cluster.zip(message.cluster);
        if message.to.is_some_and(|to| to != node) || clusters.is_some_and(|(a, b)| a != b) {
            let message = format!("the endpoint now belongs to another node, {node}");
            return Err(Error::new(Code::InvalidArgument, message));
        }
        let sender = message.report.node;
        if state.roster.members.is_empty() {
            state.roster.cluster = state.roster.cluster.or(message.cluster);
            for (peer, endpoint) in &message.peers {
                state.keep_calling(*peer, endpoint);
            }
            return Ok(sender);
        }
        for report in message.relayed.into_iter().chain([message.report]) {
            let is_relayed = report.node != sender;
            let is_known = state
                .heard
                .get(&report.node)
                .is_some_and(HeardReport::is_first_hand);
            if report.node == node || (is_relayed && is_known) {
                continue;
            }
            let heard = HeardReport {
                report,
                age_rounds: u32::from(is_relayed),
                is_relayed,
            };
            state.heard.insert(heard.report.node, heard);
        }
        Ok(sender)
    }

    /// Whether a verdict is in effect.
    #[must_use]
    pub fn holds(&self, verdict: Verdict) -> bool {
        self.verdicts.borrow().contains(&verdict)
    }

    /// Waits until a verdict is in effect.
    pub async fn wait_for(&self, verdict: Verdict) {
        let mut verdicts = self.verdicts.subscribe();
        // The sender lives as long as this record, so the wait cannot fail.
        let _ = verdicts.wait_for(|all| all.contains(&verdict)).await;
    }
}
