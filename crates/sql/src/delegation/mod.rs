//! Hands work to a compute node: a client's statement, or the refresh of a view.
//!
//! `order` is what travels, and `call` sends it and relays the result. This module chooses the node. `script::placement` decides
//! which statements go, and `flight::delegated` receives them.

mod call;
mod order;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidegate_cluster::metadata::{NodeId, State};

pub(crate) use call::{CallResult, send};
pub(crate) use order::{
    DelegatedOrder, DelegatedStatement, DelegatedWork, OrderReport, from_json, to_json,
};

/// How long a node gets no statements after one was lost there. Only the sender may be unable to reach it.
const AVOIDED_FOR: Duration = Duration::from_secs(10);

/// What one node knows about the statements that it has sent.
#[derive(Debug, Default)]
pub(crate) struct StatementLoads(Mutex<BTreeMap<NodeId, NodeLoad>>);

#[derive(Debug, Default)]
struct NodeLoad {
    /// Each running statement holds a clone.
    running: LoadToken,
    last_chosen: Duration,
    avoided_until: Duration,
}

/// Counts as one statement on a node until it is dropped.
pub(crate) type LoadToken = Arc<()>;

impl StatementLoads {
    fn nodes(&self) -> MutexGuard<'_, BTreeMap<NodeId, NodeLoad>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The least busy compute node, or among several the one that has waited longest.
    ///
    /// The turns in the replicated state show the writes that other nodes have sent, and the batches of pipelines.
    pub(crate) fn choose(&self, state: &State, now: Duration) -> Option<(NodeId, LoadToken)> {
        let available = state.available_compute();
        let mut nodes = self.nodes();
        nodes.retain(|node, _| state.compute.contains(node));
        for node in &available {
            nodes.entry(*node).or_default();
        }

        let usable = nodes
            .iter_mut()
            .filter(|(node, load)| available.contains(node) && load.avoided_until <= now);
        let (node, load) = usable.min_by_key(|(node, load)| {
            let turns = state
                .live_turns()
                .filter(|turn| turn.ticket.epoch.node == **node);
            let statements = Arc::strong_count(&load.running) - 1;
            (statements.max(turns.count()), statements, load.last_chosen)
        })?;
        load.last_chosen = now;
        Some((*node, Arc::clone(&load.running)))
    }

    pub(crate) fn avoid(&self, node: NodeId, now: Duration) {
        self.nodes().entry(node).or_default().avoided_until = now + AVOIDED_FOR;
    }
}

#[cfg(test)]
mod tests {
    use tidegate_change::WriterId;
    use tidegate_cluster::metadata::PlacedWorker;

    use super::*;

    #[test]
    fn statements_go_to_the_least_busy_node_that_is_usable() {
        let mut state = State::new(WriterId(1));
        for node in 1..=3 {
            let worker = PlacedWorker {
                endpoint: String::new(),
                incarnation: 0,
                is_draining: node == 3,
            };
            state.compute.insert(NodeId(node));
            state.placement.workers.insert(NodeId(node), worker);
        }
        let loads = StatementLoads::default();
        let choose = |seconds| loads.choose(&state, Duration::from_secs(seconds)).unwrap();
        let for_a_moment = |seconds| choose(seconds).0.0;

        let (first, _running) = choose(1);
        assert_eq!([first.0, for_a_moment(2), for_a_moment(3)], [1, 2, 2]);
        loads.avoid(NodeId(2), Duration::from_secs(3));
        assert_eq!([for_a_moment(4), for_a_moment(20)], [1, 2]);
    }
}
