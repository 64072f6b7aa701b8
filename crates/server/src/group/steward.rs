//! Brings a node into its cluster, then watches over the work of others while it leads.

use std::sync::Arc;
use std::time::Duration;

use tidegate_change::{Code, Error, Random, Result};
use tidegate_cluster::coordinator::Watch;
use tidegate_cluster::links::{LinkRecord, Verdict};
use tidegate_cluster::metadata::NodeId;
use tidegate_cluster::metadata::replicated::{GroupStatus, Member, Peer as MemberPeer};
use tidegate_engine::TableEngine;
use tidegate_engine::runtime::{pause, within};

use super::admission::{Admission, Candidate};
use super::channels::Channels;
use super::compute::departed;
use super::lake_check::LakeCheck;
use super::service::{Joined, identify, join};
use super::step::{Own, Peer, Step, next};

/// Time between two looks at the peers of a node that does not belong to its cluster yet.
const SETTLE_PAUSE: Duration = Duration::from_millis(100);
/// Time between two looks of a leader at unfinished work.
const WATCH_PAUSE: Duration = Duration::from_millis(500);
/// How long the end of a change of the members may take.
const FINISH_CHANGE: Duration = Duration::from_secs(2);
/// How long a peer may take to say who it is.
const IDENTIFY: Duration = Duration::from_millis(500);
/// How long the leader may take to take a node in.
const JOIN: Duration = Duration::from_secs(30);
/// Looks after which a node that does not lead asks the leader whether it still belongs to the cluster.
const CONFIRM_LOOKS: u32 = 4;
/// How long the leader may take to say so.
const CONFIRM: Duration = Duration::from_secs(2);

/// What a steward works with.
#[derive(Clone, Debug)]
pub(crate) struct StewardParts {
    pub(crate) embedded: Arc<TableEngine>,
    pub(crate) channels: Channels,
    pub(crate) admission: Admission,
    pub(crate) record: Arc<LinkRecord>,
    pub(crate) random: Arc<dyn Random>,
    /// How this node is reached.
    pub(crate) endpoint: String,
    pub(crate) is_compute: bool,
    /// All peers of the configuration.
    pub(crate) peers: Vec<String>,
    /// Silence after which a node's work is taken over.
    pub(crate) node_timeout: Duration,
}

/// Brings a node into its cluster and watches.
#[derive(Debug)]
pub(crate) struct Steward {
    parts: StewardParts,
    watch: Watch,
    /// Looks that found a change of the members half done, one after the other.
    changing_looks: u32,
}

impl Steward {
    pub(crate) fn new(parts: StewardParts) -> Self {
        Self {
            parts,
            watch: Watch::default(),
            changing_looks: 0,
        }
    }

    /// Brings the node into its cluster, tells when it is there, and watches for ever.
    ///
    /// Returns why the node must stop: it was removed, or belongs to another cluster.
    pub(crate) async fn run(mut self, settled: impl AsyncFnOnce() -> Result<()>) -> Error {
        if let Err(error) = self.settle().await {
            return error;
        }
        self.parts.embedded.scrub_until_done().await;

        // Until then, the turns of this node's previous process would keep other nodes from writing.
        let embedded = Arc::clone(&self.parts.embedded);
        let coordinator = &embedded.coordinator;
        while let Err(error) = coordinator.recovery.replace_earlier().await {
            if error.code() == Code::Fenced {
                return error;
            }
            tracing::warn!(%error, "failed to fence this node's previous process");
            if let Err(error) = self.rejoin().await {
                return error;
            }
            pause(WATCH_PAUSE).await;
        }
        if let Err(error) = settled().await {
            return error;
        }

        // Separate loops, because all work but the release of turns can wait for the store.
        let release_turns = async {
            loop {
                pause(WATCH_PAUSE).await;
                coordinator.writers.release_abandoned_turns().await;
            }
        };
        let free_names = async {
            loop {
                pause(WATCH_PAUSE).await;
                coordinator.definitions.forget_abandoned_tables().await;
            }
        };
        tokio::select! {
            error = Box::pin(self.watch()) => error,
            error = release_turns => error,
            error = free_names => error,
        }
    }

    /// Returns why the node must stop.
    async fn watch(&mut self) -> Error {
        let (mut looks, mut leading_looks) = (0_u32, 0);
        loop {
            pause(WATCH_PAUSE).await;
            let status = self.member().status();
            leading_looks = match status.leads() {
                true => leading_looks + 1,
                false => 0,
            };
            if leading_looks > 0 {
                self.lead(&status, WATCH_PAUSE * leading_looks).await;
            }
            looks = looks.wrapping_add(1);
            if !status.leads()
                && looks.is_multiple_of(CONFIRM_LOOKS)
                && let Err(error) = self.rejoin().await
            {
                return error;
            }
            if !is_settled(&status, &self.parts)
                && let Err(error) = self.settle().await
            {
                return error;
            }
        }
    }

    /// Whether the leader confirms that this node has the whole log. Otherwise a compute node asks to join, because one that was
    /// dropped hears nothing of that.
    async fn rejoin(&self) -> Result<bool> {
        match within(CONFIRM, self.member().confirm()).await {
            Some(Ok(())) => return Ok(true),
            Some(Err(error)) if error.code() == Code::Fenced => return Err(error),
            _ if self.parts.is_compute => {
                self.ask_to_join(&self.own(), self.parts.peers.clone())
                    .await?;
            }
            _ => {}
        }
        Ok(false)
    }

    fn member(&self) -> &Arc<Member> {
        self.parts.embedded.member()
    }

    /// Founds or joins the cluster; returns when this node has its place and has caught up.
    async fn settle(&self) -> Result<()> {
        let parts = &self.parts;
        let mut lake = LakeCheck::new(
            parts.embedded.lake().clone(),
            parts.channels.clone(),
            parts.endpoint.clone(),
            parts.peers.clone(),
        );
        loop {
            let has_lake = lake
                .run(Some(&self.member().status()), parts.random.as_ref())
                .await?;
            let own = self.own();
            let peers = self.ask_peers().await;
            match next(&own, &peers) {
                Step::Stay | Step::Found | Step::Ask(_) if !has_lake => {}
                Step::Stay if own.is_compute => {
                    if self.rejoin().await? {
                        return Ok(());
                    }
                }
                Step::Stay => {
                    let has_leader = self.member().status().leader.is_some();
                    if has_leader && self.member().ready(SETTLE_PAUSE).await.is_ok() {
                        return Ok(());
                    }
                    self.require_membership(&own, &peers).await?;
                }
                Step::Found => {
                    let peer = MemberPeer::at(&own.endpoint);
                    let random = self.parts.random.as_ref();
                    if let Err(error) = self.member().found(&peer, random).await {
                        tracing::warn!(%error, "failed to initialize the cluster");
                    }
                }
                Step::Ask(members) => self.ask_to_join(&own, members).await?,
                Step::Wait => {}
                Step::Refuse(why) => {
                    return Err(Error::new(Code::InvalidArgument, why)
                        .with_hint("cluster.peers must list the nodes of one cluster"));
                }
            }
            pause(SETTLE_PAUSE).await;
        }
    }

    fn own(&self) -> Own {
        let member = self.member();
        Own {
            node: member.node(),
            cluster: member.cluster(),
            is_about_to_found: member.is_about_to_found(),
            is_compute: self.parts.is_compute,
            is_settled: is_settled(&member.status(), &self.parts),
            endpoint: self.parts.endpoint.clone(),
        }
    }

    /// Asks all other peers at once who they are.
    async fn ask_peers(&self) -> Vec<Peer> {
        let others = self.parts.peers.iter();
        let others = others.filter(|peer| **peer != self.parts.endpoint);
        let asked = others.map(|endpoint| async move {
            let answer = match self.parts.channels.to(endpoint) {
                Ok(channel) => within(IDENTIFY, identify(channel)).await,
                Err(error) => Some(Err(error)),
            };
            Peer {
                endpoint: endpoint.clone(),
                answer: answer.and_then(Result::ok).map(|(answer, _)| answer),
            }
        });
        futures::future::join_all(asked).await
    }

    /// Where the node cannot catch up, its members tell whether they still know it.
    async fn require_membership(&self, own: &Own, peers: &[Peer]) -> Result<()> {
        if self.member().status().leader.is_some() {
            // A node that was removed while it was down still remembers a leader.
            match within(CONFIRM, self.member().confirm()).await {
                Some(Ok(())) => return Ok(()),
                Some(Err(error)) if error.code() == Code::Fenced => return Err(error),
                _ => {}
            }
        }
        let known = peers.iter().filter(|peer| peer.answer.is_some());
        let known: Vec<String> = known.map(|peer| peer.endpoint.clone()).collect();
        match known.is_empty() {
            true => Ok(()),
            false => self.ask_to_join(own, known).await,
        }
    }

    /// Asks members until one takes the node in; those that are no leaders tell who is.
    async fn ask_to_join(&self, own: &Own, mut members: Vec<String>) -> Result<()> {
        let candidate = Candidate {
            node: own.node,
            cluster: own.cluster,
            endpoint: own.endpoint.clone(),
            is_compute: own.is_compute,
        };
        let mut tries_left = members.len() + 2;
        members.reverse();
        while let Some(endpoint) = members.pop().filter(|_| tries_left > 0) {
            tries_left -= 1;
            let channel = self.parts.channels.to(&endpoint)?;
            match within(JOIN, join(channel, &candidate)).await {
                Some(Joined::Yes) => return Ok(()),
                Some(Joined::Leader(leader)) => members.push(leader),
                Some(Joined::No(error)) => match error.code() {
                    // It will never be otherwise.
                    Code::Fenced | Code::InvalidArgument => return Err(error),
                    code => {
                        if code == Code::PermissionDenied {
                            // Only a new connection presents a corrected certificate.
                            self.parts.channels.forget(&endpoint);
                        }
                        tracing::debug!(endpoint, %error, "failed to join the cluster");
                    }
                },
                None => tracing::warn!(endpoint, "the join request timed out"),
            }
        }
        Ok(())
    }

    /// What a leader does at each look.
    async fn lead(&mut self, status: &GroupStatus, leads_for: Duration) {
        let Self {
            parts,
            watch,
            changing_looks,
        } = self;
        let parts: &StewardParts = parts;
        *changing_looks = match status.is_changing {
            true => *changing_looks + 1,
            false => 0,
        };
        // Whoever began the change has it done by the second look, or is gone.
        if *changing_looks > 1 {
            finish_change(parts.embedded.member()).await;
        }
        let placement = parts
            .embedded
            .member()
            .with_state(|state| state.placement.clone());
        for node in departed(status, &placement, leads_for, parts.node_timeout) {
            if let Some(Err(error)) = within(FINISH_CHANGE, parts.admission.remove(node)).await {
                tracing::debug!(%node, %error, "failed to drop a compute node");
            }
        }
        // Without the store nothing can be ended.
        if !parts.record.misses_store() {
            let work = take_over(parts, watch, status, leads_for);
            // The work waits for the store as long as it takes. What is cut off when another node should lead is as
            // what a crash leaves: whoever leads next ends it.
            tokio::select! {
                () = work => {}
                () = until_deposed(parts.embedded.member()) => {}
            }
        }
    }
}

/// Ends a change of the members that its leader left half done: it would need all of the old majority for ever.
async fn finish_change(member: &Member) {
    match within(FINISH_CHANGE, member.finish_change()).await {
        Some(Ok(())) => tracing::info!("completed a membership change"),
        Some(Err(error)) => tracing::warn!(%error, "failed to complete a membership change"),
        None => tracing::warn!("timed out completing a membership change"),
    }
}

/// Waits until this node no longer leads.
async fn until_deposed(member: &Member) {
    while member.status().leads() {
        pause(WATCH_PAUSE).await;
    }
}

/// Looks after work whose coordinator is gone.
async fn take_over(
    parts: &StewardParts,
    watch: &mut Watch,
    status: &GroupStatus,
    leads_for: Duration,
) {
    let node_timeout = parts.node_timeout;
    // Until its absence is recorded, a node would claim its jobs again.
    let absent = parts
        .embedded
        .member()
        .with_state(|state| state.absent.clone());
    let gone = |node: NodeId| match status.member(node) {
        Some(_) if absent.contains_key(&node) && parts.record.holds(Verdict::TakeOver(node)) => {
            true
        }
        // One that never answered this leader has been silent since it leads.
        Some(member) => member.silence.unwrap_or(leads_for) >= node_timeout,
        None => true,
    };
    let coordinator = &parts.embedded.coordinator;
    if let Err(error) = coordinator.recovery.take_over(watch, &gone).await {
        tracing::debug!(%error, "failed to take over unfinished work");
    }
}

/// Whether the group has this node at its address, and as a voter unless it is a compute node.
fn is_settled(status: &GroupStatus, parts: &StewardParts) -> bool {
    let own = status.member(status.node);
    own.is_some_and(|own| own.is_voter != parts.is_compute && own.peer.endpoint == parts.endpoint)
}
