//! `Place`, `Drain` and `Exclude`: who works, and with which epoch.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::limits::{ENDPOINT_BYTES_MAX, NODES_MAX};
use super::{NodeId, Outcome, Refusal, State};

/// The workers of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Placement {
    /// Rises with every change.
    pub epoch: u64,
    /// Workers by node.
    pub workers: BTreeMap<NodeId, PlacedWorker>,
    /// Endpoints of dead workers. Only reported; no decision reads them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dead: BTreeMap<NodeId, String>,
    /// Workers on which tasks failed that succeeded elsewhere. A change to them does not raise the epoch.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub excluded: BTreeMap<NodeId, Exclusion>,
}

/// Why a worker's process is left out. It remains until a task succeeds there, or the process ends.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Exclusion {
    /// The process.
    pub incarnation: u64,
    /// The latest error.
    pub reason: String,
    /// Consecutive exclusions. Each lasts twice as long as the one before.
    pub count: u32,
    /// When the worker is tried again, in milliseconds.
    pub until_ms: i64,
}

/// A worker of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PlacedWorker {
    /// Where it is reached.
    pub endpoint: String,
    /// Random id of its process: another one knows nothing of what this one did.
    pub incarnation: u64,
    /// Whether it gets no more work; what it does may end.
    #[serde(default)]
    pub is_draining: bool,
}

/// How long a worker is left out the first time, and at most.
const EXCLUSION_MS_MIN: i64 = 30_000;
const EXCLUSION_MS_MAX: i64 = 16 * 60_000;
const REASON_CHARS_MAX: usize = 512;

/// Replaces the workers of the cluster; the epoch rises where they differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The epoch that the proposer saw.
    pub expected: u64,
    /// The workers.
    pub workers: BTreeMap<NodeId, PlacedWorker>,
}

impl Place {
    pub(super) fn apply(&self, state: &mut State) -> Result<Outcome, Refusal> {
        if self.workers.len() > NODES_MAX {
            return Err(Refusal::Limit {
                what: "workers".into(),
            });
        }
        let mut endpoints = self.workers.values().map(|worker| worker.endpoint.len());
        if endpoints.any(|bytes| bytes > ENDPOINT_BYTES_MAX) {
            return Err(Refusal::Limit {
                what: "bytes in an endpoint".into(),
            });
        }
        if state.placement.epoch != self.expected {
            return Err(Refusal::PlacementMoved {
                epoch: state.placement.epoch,
            });
        }
        state.note_stopped_workers(&self.workers.keys().copied().collect());
        let metadata_nodes = &state.metadata_nodes() | &state.removed;
        let placement = &mut state.placement;
        if placement.workers != self.workers {
            placement.note_deaths(&self.workers, &metadata_nodes);
            placement.workers.clone_from(&self.workers);
            placement.excluded.retain(|node, exclusion| {
                let worker = self.workers.get(node);
                worker.is_some_and(|worker| worker.incarnation == exclusion.incarnation)
            });
            placement.epoch += 1;
        }
        Ok(Outcome::Done)
    }
}

/// Gives a worker no more work until its process was replaced by another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// The worker.
    pub node: NodeId,
}

impl Drain {
    pub(super) fn apply(&self, state: &mut State) -> Result<Outcome, Refusal> {
        let placement = &mut state.placement;
        // Draining a dead worker takes it off the list.
        if placement.dead.remove(&self.node).is_some() {
            return Ok(Outcome::Done);
        }
        let worker = placement.workers.get_mut(&self.node);
        let worker = worker.ok_or(Refusal::WorkerUnknown)?;
        if !worker.is_draining {
            worker.is_draining = true;
            placement.epoch += 1;
        }
        Ok(Outcome::Done)
    }
}

/// Leaves a worker's process out for a while, or records that it works again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exclude {
    /// The worker.
    pub node: NodeId,
    /// Its process.
    pub incarnation: u64,
    /// The error of its task; None ends the exclusion.
    pub reason: Option<String>,
    /// The proposer's time, milliseconds.
    pub now_ms: i64,
}

impl Exclude {
    pub(super) fn apply(&self, state: &mut State) -> Outcome {
        self.apply_to(&mut state.placement);
        Outcome::Done
    }

    /// Changes a placement, unless the process has left it.
    pub fn apply_to(&self, placement: &mut Placement) {
        let worker = placement.workers.get(&self.node);
        if worker.is_none_or(|worker| worker.incarnation != self.incarnation) {
            return;
        }
        let Some(reason) = &self.reason else {
            placement.excluded.remove(&self.node);
            return;
        };
        let earlier = placement.excluded.get(&self.node);
        // Concurrent tasks report the same fault.
        if earlier.is_some_and(|earlier| self.now_ms < earlier.until_ms) {
            return;
        }
        let count = earlier.map_or(0, |earlier| earlier.count);
        let duration_ms = EXCLUSION_MS_MIN.saturating_mul(2_i64.saturating_pow(count));
        let exclusion = Exclusion {
            incarnation: self.incarnation,
            reason: reason.chars().take(REASON_CHARS_MAX).collect(),
            count: count.saturating_add(1),
            until_ms: self
                .now_ms
                .saturating_add(duration_ms.min(EXCLUSION_MS_MAX)),
        };
        placement.excluded.insert(self.node, exclusion);
    }
}

#[cfg(test)]
mod tests {
    use tidegate_change::WriterId;

    use super::*;

    const NODE: NodeId = NodeId(1);

    fn place(state: &mut State, incarnation: u64) {
        let worker = PlacedWorker {
            endpoint: "http://a:1".into(),
            incarnation,
            is_draining: false,
        };
        let place = Place {
            expected: state.placement.epoch,
            workers: BTreeMap::from([(NODE, worker)]),
        };
        place.apply(state).unwrap();
    }

    /// Returns the end of the exclusion afterwards.
    fn exclude(state: &mut State, reason: Option<&str>, now_ms: i64) -> Option<i64> {
        let exclude = Exclude {
            node: NODE,
            incarnation: 7,
            reason: reason.map(str::to_owned),
            now_ms,
        };
        exclude.apply(state);
        let exclusion = state.placement.excluded.get(&NODE);
        exclusion.map(|exclusion| exclusion.until_ms)
    }

    #[test]
    fn an_exclusion_doubles_until_the_worker_recovers_or_restarts() {
        let mut state = State::new(WriterId(1));
        place(&mut state, 7);
        assert_eq!(exclude(&mut state, Some("full"), 0), Some(30_000));
        assert_eq!(exclude(&mut state, Some("full"), 29_999), Some(30_000));
        assert_eq!(exclude(&mut state, Some("full"), 30_000), Some(90_000));
        assert_eq!(exclude(&mut state, None, 90_000), None);
        assert_eq!(exclude(&mut state, Some("full"), 90_000), Some(120_000));
        place(&mut state, 8);
        assert_eq!(exclude(&mut state, Some("full"), 200_000), None);
    }
}
