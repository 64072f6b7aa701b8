//! Keeps the placement true on the node that leads: hears workers, proposes what changes.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError};

use tidegate_change::clock::Clock;
use tidegate_change::{Code, Error, Result};

use super::{Beat, PlacedWorker, Placement, Registry};
use crate::format::Release;
use crate::metadata::consensus::Consensus;
use crate::metadata::{
    Absence, ClusterId, Drain, Entry, NodeId, Outcome, Place, Presence, SetPresence,
};

/// Who leads the metadata group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderAt {
    /// This node.
    Here,
    /// Another one, at this endpoint.
    Endpoint(String),
    /// Nobody, as far as this node knows.
    Nowhere,
}

/// What a node sees of the metadata without asking others.
pub trait MetadataView: Debug + Send + Sync {
    /// Who leads, as far as this node knows.
    fn leader(&self) -> LeaderAt;

    /// The placement as this node has it, which may lag behind.
    fn placement(&self) -> Placement;

    /// The group, once the node belongs to one.
    fn cluster(&self) -> Option<ClusterId>;

    /// The active protocol.
    fn protocol(&self) -> u32;

    /// The cleanup after the last erasure.
    fn scrubbing(&self) -> crate::metadata::Scrubbing;
}

/// Keeps the placement.
#[derive(Debug)]
pub struct PlacementKeeper {
    consensus: Arc<dyn Consensus>,
    view: Arc<dyn MetadataView>,
    clock: Arc<dyn Clock>,
    registry: Mutex<Registry>,
    /// What the workers run, as their heartbeats report.
    releases: Mutex<BTreeMap<NodeId, Release>>,
    /// How many jobs each worker holds, as its heartbeats report.
    jobs: Mutex<BTreeMap<NodeId, u32>>,
}

impl PlacementKeeper {
    /// A keeper that takes workers for dead after that silence.
    #[must_use]
    pub fn new(
        consensus: Arc<dyn Consensus>,
        view: Arc<dyn MetadataView>,
        clock: Arc<dyn Clock>,
        dead_after_ns: u64,
    ) -> Self {
        Self {
            consensus,
            view,
            clock,
            releases: Mutex::default(),
            jobs: Mutex::default(),
            registry: Mutex::new(Registry::new(dead_after_ns)),
        }
    }

    /// Who leads, and should be told.
    #[must_use]
    pub fn leader(&self) -> LeaderAt {
        self.view.leader()
    }

    /// The group, once this node belongs to one.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.view.cluster()
    }

    /// The active protocol.
    #[must_use]
    pub fn protocol(&self) -> u32 {
        self.view.protocol()
    }

    /// Records up to which request a worker has emptied its cache. Returns the index of the last request.
    ///
    /// # Errors
    /// Those of the log.
    pub async fn note_scrubbed(&self, node: NodeId, index: u64) -> Result<u64> {
        let asked = self.view.scrubbing();
        if index >= asked.index && asked.expects(node) {
            self.consensus
                .propose(Entry::Scrub(crate::metadata::Scrub::Done { node, index }))
                .await?;
        }
        Ok(asked.index)
    }

    /// Records what a worker runs.
    pub fn note_release(&self, node: NodeId, release: Release) {
        self.releases().insert(node, release);
    }

    /// What a worker runs; None unless it has reported to this leader.
    #[must_use]
    pub fn release_of(&self, node: NodeId) -> Option<Release> {
        self.releases().get(&node).cloned()
    }

    fn releases(&self) -> std::sync::MutexGuard<'_, BTreeMap<NodeId, Release>> {
        self.releases.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records how many jobs a worker holds.
    pub fn note_jobs(&self, node: NodeId, count: u32) {
        self.jobs().insert(node, count);
    }

    /// How many jobs a worker holds; None unless it has reported to this leader.
    #[must_use]
    pub fn jobs_of(&self, node: NodeId) -> Option<u32> {
        self.jobs().get(&node).copied()
    }

    fn jobs(&self) -> std::sync::MutexGuard<'_, BTreeMap<NodeId, u32>> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hears a worker; returns the placement's epoch, which the worker must know before it works.
    ///
    /// # Errors
    /// `NOT_LEADER`, or what keeps a new worker from being placed.
    pub async fn hear(&self, beat: Beat) -> Result<u64> {
        if self.view.leader() != LeaderAt::Here {
            return Err(not_leader());
        }
        self.with_registry(|registry, now_ns| registry.hear(beat, now_ns));
        self.tick().await
    }

    /// Proposes what the placement should be, if this node leads; returns the epoch.
    ///
    /// # Errors
    /// What keeps the entry from being decided.
    pub async fn tick(&self) -> Result<u64> {
        if self.view.leader() != LeaderAt::Here {
            self.with_registry(|registry, _| registry.step_down());
            self.releases().clear();
            self.jobs().clear();
            return Ok(self.view.placement().epoch);
        }
        let current = self.view.placement();
        let wanted = self.with_registry(|registry, now_ns| registry.wanted(&current, now_ns));
        match wanted {
            None => Ok(current.epoch),
            Some(workers) => {
                self.releases().retain(|node, _| workers.contains_key(node));
                self.jobs().retain(|node, _| workers.contains_key(node));
                self.propose(&current, workers).await
            }
        }
    }

    async fn propose(
        &self,
        current: &Placement,
        workers: BTreeMap<NodeId, PlacedWorker>,
    ) -> Result<u64> {
        let mut dead = current.workers.clone();
        dead.retain(|node, worker| !worker.is_draining && !workers.contains_key(node));
        let expected = current.epoch;
        let entry = Entry::Place(Place { expected, workers });
        match self.consensus.propose(entry).await?.outcome {
            Outcome::Done => {
                for (node, worker) in dead {
                    tracing::warn!(%node, endpoint = worker.endpoint, "a worker is dead: its heartbeats do not reach the leader");
                }
                Ok(self.view.placement().epoch)
            }
            // Somebody else changed it; the next tick sees that.
            Outcome::Refused(_) => Ok(self.view.placement().epoch),
            _ => Err(Error::internal("a placement was not decided")),
        }
    }

    /// Gives a node no more work and moves its pipelines; running batches may finish.
    ///
    /// # Errors
    /// `NOT_FOUND` for an unknown node, or what keeps the entry from being decided.
    pub async fn drain(&self, node: NodeId) -> Result<()> {
        drain(self.consensus.as_ref(), node).await
    }

    fn with_registry<T>(&self, act: impl FnOnce(&mut Registry, u64) -> T) -> T {
        let now_ns = self.clock.monotonic_ns();
        let mut registry = self.registry.lock().unwrap_or_else(PoisonError::into_inner);
        act(&mut registry, now_ns)
    }
}

/// Drains a node as a coordinator and as a worker. It may have only one of these roles.
async fn drain(consensus: &dyn Consensus, node: NodeId) -> Result<()> {
    let presence = Presence::Absent(Absence::Drained);
    let mut is_known = false;
    for entry in [
        Entry::SetPresence(SetPresence { node, presence }),
        Entry::Drain(Drain { node }),
    ] {
        is_known |= consensus.propose(entry).await?.outcome == Outcome::Done;
    }
    if !is_known {
        let message = format!("node {node}: is not in the cluster");
        return Err(Error::new(Code::NotFound, message));
    }
    Ok(())
}

fn not_leader() -> Error {
    Error::new(Code::NotLeader, "this node does not lead the cluster")
}
