//! The placement as a metadata member tells it.

use async_trait::async_trait;
use tidegate_change::Result;

use super::{LeaderAt, MetadataView, Placement, Placements};
use crate::metadata::consensus::Consensus;
use crate::metadata::replicated::Member;
use crate::metadata::{ClusterId, Entry, Exclude};

impl MetadataView for Member {
    fn leader(&self) -> LeaderAt {
        let status = self.status();
        let Some(leader) = status.leader else {
            return LeaderAt::Nowhere;
        };
        if leader == status.node {
            return LeaderAt::Here;
        }
        let peer = status.members.into_iter().find(|own| own.node == leader);
        peer.map_or(LeaderAt::Nowhere, |own| {
            LeaderAt::Endpoint(own.peer.endpoint)
        })
    }

    fn placement(&self) -> Placement {
        self.with_state(|state| state.placement.clone())
    }

    fn protocol(&self) -> u32 {
        Self::protocol(self)
    }

    fn scrubbing(&self) -> crate::metadata::Scrubbing {
        self.with_state(|state| state.scrubbing.clone())
    }

    fn cluster(&self) -> Option<ClusterId> {
        Self::cluster(self)
    }
}

#[async_trait]
impl Placements for Member {
    async fn current(&self) -> Result<Placement> {
        self.caught_up().await?;
        Ok(self.placement())
    }

    fn known(&self) -> Placement {
        self.placement()
    }

    async fn newer(&self, epoch: u64) -> Placement {
        self.when(|state| {
            let is_newer = state.placement.epoch > epoch;
            is_newer.then(|| state.placement.clone())
        })
        .await
    }

    async fn exclude(&self, exclude: Exclude) -> Result<()> {
        self.propose(Entry::Exclude(exclude)).await.map(drop)
    }
}
