//! Remembers workers that died, so that status and metrics keep showing them.

use std::collections::{BTreeMap, BTreeSet};

use super::{PlacedWorker, Placement};
use crate::metadata::NodeId;
use crate::metadata::limits::NODES_MAX;

impl Placement {
    /// Records the workers that are missing from `next` and did not drain first. A worker is forgotten when it, or
    /// a replacement at its endpoint, is placed again. Metadata `members` are listed by Raft instead.
    pub(crate) fn note_deaths(
        &mut self,
        next: &BTreeMap<NodeId, PlacedWorker>,
        members: &BTreeSet<NodeId>,
    ) {
        for (node, worker) in &self.workers {
            let has_died = !next.contains_key(node) && !worker.is_draining;
            if has_died && !members.contains(node) && self.dead.len() < NODES_MAX {
                self.dead.insert(*node, worker.endpoint.clone());
            }
        }
        self.dead.retain(|node, endpoint| {
            !next.contains_key(node) && next.values().all(|worker| worker.endpoint != *endpoint)
        });
    }
}
