//! The workers of the cluster, and where pipelines run.
//!
//! - [`Placement`]: the workers and their epoch, as the replicated log holds them.
//! - [`Placement::seats_for`]: their order for a table (rendezvous hashing). Small jobs of different tables go to
//!   different workers, and a worker that joins or leaves changes the order of no others.
//! - [`pipeline_moves`]: which coordinator runs which pipeline.
//! - `registry`: what the leader hears from workers, and what the placement should be by it.
//!
//! Whatever changes the workers raises the epoch; work that names an older epoch than a worker knows is
//! refused there.

mod dead;
mod keeper;
mod member;
mod pipelines;
mod registry;
#[cfg(test)]
mod tests;

use std::fmt::Debug;

use async_trait::async_trait;
use tidegate_apply::job::Peer;
use tidegate_change::{Digest, Result};

use crate::metadata::{Exclude, NodeId};

pub use crate::metadata::{Exclusion, PlacedWorker, Placement};
pub use keeper::{LeaderAt, MetadataView, PlacementKeeper};
pub use pipelines::{Availability, PipelineDemand, pipeline_moves};
pub use registry::{Beat, Registry};

/// A process that works.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seat {
    /// Its node.
    pub node: NodeId,
    /// Its process.
    pub incarnation: u64,
    /// Where it is reached.
    pub endpoint: String,
}

/// Tells the newest placement.
#[async_trait]
pub trait Placements: Debug + Send + Sync {
    /// The placement, at least as new as any that was told to anybody before the call.
    ///
    /// # Errors
    /// When nobody can tell.
    async fn current(&self) -> Result<Placement>;

    /// The latest placement that this node has seen.
    fn known(&self) -> Placement;

    /// Waits until the placement is newer than that epoch. May be cancelled.
    async fn newer(&self, epoch: u64) -> Placement;

    /// Records or ends an exclusion.
    ///
    /// # Errors
    /// What keeps the entry from being decided.
    async fn exclude(&self, exclude: Exclude) -> Result<()>;
}

impl Placement {
    /// The processes that take work, in order of their nodes.
    #[must_use]
    pub fn seats(&self) -> Vec<Seat> {
        let active = self.workers.iter().filter(|(_, own)| !own.is_draining);
        active
            .map(|(node, own)| Seat {
                node: *node,
                incarnation: own.incarnation,
                endpoint: own.endpoint.clone(),
            })
            .collect()
    }

    /// Whether a process is there, draining or not.
    #[must_use]
    pub fn holds(&self, seat: &Seat) -> bool {
        let own = self.workers.get(&seat.node);
        own.is_some_and(|own| own.incarnation == seat.incarnation)
    }

    /// The processes that take work, in the order in which the jobs of a table use them.
    #[must_use]
    pub fn seats_for(&self, table: &str) -> Vec<Seat> {
        let mut seats = self.seats();
        let rank =
            |seat: &Seat| Digest::of(&[table.as_bytes(), &seat.node.0.to_le_bytes()].concat());
        seats.sort_by_cached_key(rank);
        seats
    }
}

impl From<&Seat> for Peer {
    fn from(seat: &Seat) -> Self {
        Self {
            node: seat.node.0,
            incarnation: seat.incarnation,
            endpoint: seat.endpoint.clone(),
        }
    }
}

impl From<&Peer> for Seat {
    fn from(peer: &Peer) -> Self {
        Self {
            node: NodeId(peer.node),
            incarnation: peer.incarnation,
            endpoint: peer.endpoint.clone(),
        }
    }
}
