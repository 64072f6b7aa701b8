//! `Scrub`: after an erasure, each node rewrites its metadata file and empties its cache.
//!
//! Log entries hold commits, whose statistics name keys.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::limits::NODES_MAX;
use super::{NodeId, Outcome, State};
use crate::format::Feature;

/// The last request, and the nodes that have yet to follow it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Scrubbing {
    /// Its log index. No node may keep an entry up to it.
    pub index: u64,
    /// The members and workers of that time that have not reported.
    pub pending: BTreeSet<NodeId>,
    /// The workers that have stopped or died, and were not removed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub stopped: BTreeSet<NodeId>,
    /// The workers that were stopped at the last request, and have not reported. No erasure waits for them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub absent: BTreeSet<NodeId>,
}

impl Scrubbing {
    pub(crate) fn is_unused(&self) -> bool {
        self.index == 0 && self.stopped.is_empty()
    }

    /// Whether a node has yet to follow the last request.
    #[must_use]
    pub fn expects(&self, node: NodeId) -> bool {
        self.pending.contains(&node) || self.absent.contains(&node)
    }

    pub(super) fn note_stopped(&mut self, node: NodeId) {
        if self.stopped.len() < NODES_MAX {
            self.stopped.insert(node);
        }
    }
}

impl State {
    /// The workers that missed the last request because they were not running.
    #[must_use]
    pub fn absent_workers(&self) -> Vec<NodeId> {
        if Feature::STOPPED_WORKERS.is_in(self.protocol) {
            return self.scrubbing.absent.iter().copied().collect();
        }
        self.placement.dead.keys().copied().collect()
    }

    /// Updates the stopped workers, given the nodes that will be `running` workers.
    pub(super) fn note_stopped_workers(&mut self, running: &BTreeSet<NodeId>) {
        if !Feature::STOPPED_WORKERS.is_in(self.protocol) {
            return;
        }
        let metadata_nodes = self.metadata_nodes();
        let is_stopped = |node: &NodeId| {
            !running.contains(node)
                && !metadata_nodes.contains(node)
                && !self.removed.contains(node)
        };
        self.scrubbing.stopped.retain(is_stopped);
        // A worker may have died before the cluster was upgraded, and a compute node before its first heartbeat.
        let workers = self.placement.workers.keys();
        for node in workers
            .chain(self.placement.dead.keys())
            .chain(&self.compute)
        {
            if is_stopped(node) {
                self.scrubbing.note_stopped(*node);
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scrub {
    /// Asks all nodes.
    Request,
    /// A node has followed a request.
    Done {
        /// The node.
        node: NodeId,
        /// The request's index.
        index: u64,
    },
    /// A stopped worker was removed, and its disk is no longer reported.
    Forget {
        /// The worker.
        node: NodeId,
    },
}

impl Scrub {
    pub(super) fn apply(&self, state: &mut State, at: u64) -> Outcome {
        match self {
            Self::Request => {
                let running = BTreeSet::from_iter(state.placement.workers.keys().copied());
                state.note_stopped_workers(&running);
                state.scrubbing.index = at;
                state.scrubbing.pending = &state.metadata_nodes() | &running;
                state.scrubbing.absent = state.scrubbing.stopped.clone();
            }
            Self::Done { node, index } if *index >= state.scrubbing.index => {
                state.scrubbing.pending.retain(|own| own != node);
                state.scrubbing.absent.remove(node);
            }
            Self::Done { .. } => {}
            Self::Forget { node } => {
                if state.scrubbing.stopped.remove(node) {
                    state.scrubbing.pending.remove(node);
                    state.scrubbing.absent.remove(node);
                    state.placement.dead.remove(node);
                }
            }
        }
        Outcome::Done
    }
}

#[cfg(test)]
mod tests {
    use tidegate_change::WriterId;

    use super::*;

    #[test]
    fn a_report_for_an_earlier_request_does_not_count() {
        let mut state = State::new(WriterId(1));
        state.set_members([NodeId(1), NodeId(2)].into(), [].into());
        Scrub::Request.apply(&mut state, 5);
        Scrub::Request.apply(&mut state, 6);
        Scrub::Done {
            node: NodeId(1),
            index: 5,
        }
        .apply(&mut state, 7);
        Scrub::Done {
            node: NodeId(2),
            index: 6,
        }
        .apply(&mut state, 8);
        assert_eq!(
            state.scrubbing,
            Scrubbing {
                index: 6,
                pending: [NodeId(1)].into(),
                ..Scrubbing::default()
            }
        );
    }

    #[test]
    fn a_compute_node_that_leaves_stays_in_the_receipts_and_may_return() {
        let (meta, compute) = (NodeId(1), NodeId(2));
        let mut state = State::new(WriterId(1));
        state.protocol = crate::format::PROTOCOL;
        state.set_members([meta, compute].into(), [compute].into());
        state.set_members([meta].into(), [].into());
        Scrub::Request.apply(&mut state, 5);
        assert_eq!(state.scrubbing.pending, [meta].into());
        assert_eq!(state.absent_workers(), [compute]);
        assert!(state.removed.is_empty());

        state.set_members([meta, compute].into(), [compute].into());
        assert!(state.scrubbing.expects(compute));
    }

    #[test]
    fn a_dead_worker_is_reported_in_every_protocol_but_recorded_only_after_the_upgrade() {
        let mut state = State::new(WriterId(1));
        state.placement.dead.insert(NodeId(7), "http://a:1".into());
        for (protocol, is_recorded) in [(9, false), (10, true)] {
            state.protocol = protocol;
            Scrub::Request.apply(&mut state, 5);
            assert_eq!(state.absent_workers(), [NodeId(7)]);
            assert_eq!(state.scrubbing.stopped.contains(&NodeId(7)), is_recorded);
            assert!(state.scrubbing.pending.is_empty());
        }
    }
}
