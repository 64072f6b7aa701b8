//! What all services of a node work with.

mod exports;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use tidegate_change::{Code, Digest, Error, Result};
use tidegate_cluster::WriterContext;
use tidegate_cluster::links::Verdict;
use tidegate_cluster::placement::PlacementKeeper;
use tidegate_engine::TableEngine;
use tidegate_engine::batches::Records;
use tidegate_engine::embedded::BackgroundUpkeep;
use tidegate_engine::input::SourceSet;
use tidegate_engine::privacy::Eraser;
use tidegate_engine::runtime::WorkThreads;
use tidegate_engine::spool::{Spool, Staging};
use tidegate_rpc::peers::Peers;
use tokio::sync::{Semaphore, watch};

use crate::config::Config;
use crate::group::Elsewhere;
use crate::group::work::NodeWork;
use crate::health::Health;

/// What all services of a node work with. Clones are one and the same.
///
/// A trait object, so that the compiler need not find out for each method of each service that all the types in it may
/// be shared between threads: that took two thirds of the time of building this crate.
#[derive(Clone)]
pub(crate) struct Serving(Arc<dyn Deref<Target = Parts> + Send + Sync>);

/// Exports that a node coordinates at a time. They divide an amount of memory equal to that of its queries.
pub(crate) const CONCURRENT_EXPORTS: usize = 2;

/// What a node serves with.
#[derive(Clone, Debug)]
pub(crate) struct Parts {
    pub(crate) embedded: Arc<TableEngine>,
    pub(crate) eraser: Eraser,
    /// Whether the node runs inside an embedded command.
    pub(crate) is_hosted: bool,
    /// Keeps maintenance in the background while the node runs.
    pub(crate) _upkeep: Arc<BackgroundUpkeep>,
    /// Sources that a submission has listed, by job id, so that its first run need not list them again.
    pub(crate) listings: Arc<Mutex<BTreeMap<String, Listed>>>,
    pub(crate) threads: Arc<WorkThreads>,
    pub(crate) spool: Spool,
    /// Takes large uploads, in a cluster.
    pub(crate) staging: Option<Arc<Staging>>,
    /// Turns of puts that are received.
    pub(crate) puts: Arc<Semaphore>,
    /// Turns of exports.
    pub(crate) exports: Arc<Semaphore>,
    pub(crate) config: Arc<Config>,
    /// How others reach this node.
    pub(crate) endpoint: String,
    /// Who belongs to the cluster, and the way to them.
    pub(crate) elsewhere: Elsewhere,
    /// Who is a node of the cluster.
    pub(crate) peers: Peers,
    pub(crate) health: Arc<Health>,
    /// Parts of batches that it does, its own and those of others; none where no other node is.
    pub(crate) work: Option<ServedWork>,
    pub(crate) stops: watch::Sender<bool>,
}

/// The sources of a request, with their digest once it is known.
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) sources: SourceSet,
    pub(crate) digest: Option<Digest>,
    /// The keys of its fingerprint, because an entity tag can be a digest of the object.
    pub(crate) keys: tidegate_engine::input::DigestKeys,
}

impl Deref for Serving {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0
    }
}

impl fmt::Debug for Serving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl Serving {
    pub(crate) fn new(parts: Parts) -> Self {
        Self(Arc::new(Box::new(parts)))
    }

    /// Returns a handle to the same node whose writes have another context.
    pub(crate) fn with_context(&self, context: WriterContext) -> Self {
        let mut parts = Parts::clone(self);
        parts.embedded = Arc::new(self.embedded.with_context(context));
        parts.eraser = parts.eraser.through(Arc::clone(&parts.embedded));
        Self::new(parts)
    }

    /// The registry of this node's jobs and batches.
    pub(crate) fn records(&self) -> &Records {
        &self.embedded.entrance.records
    }

    /// Ends what would go on without end: watches wait no more, batches are taken no more.
    pub(crate) fn begin_stop(&self) {
        self.stops.send_replace(true);
        self.embedded.entrance.close();
    }

    /// Whether the node has begun to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        *self.stops.borrow()
    }

    /// Waits until the node stops.
    pub(crate) async fn stopped(&self) {
        let mut stops = self.stops.subscribe();
        // The sender lives as long as this value: the wait cannot fail.
        let _ = stops.wait_for(|stops| *stops).await;
    }

    /// Waits until this node has lost the store or the leader, while another coordinator has both.
    async fn cut_off(&self) {
        let verdict = Verdict::TakeOver(self.embedded.member().node());
        match &self.work {
            Some(work) => work.own.record.wait_for(verdict).await,
            None => std::future::pending().await,
        }
    }

    /// Runs work that may be dropped.
    ///
    /// # Errors
    /// The error of the work, or `code` once this node is cut off. `UNAVAILABLE` makes clients try another node, and
    /// tells them that nothing was done.
    pub(crate) async fn unless_cut_off<T>(
        &self,
        code: Code,
        work: BoxFuture<'_, Result<T>>,
    ) -> Result<T> {
        tokio::select! {
            biased;
            () = self.cut_off() => {}
            result = work => return result,
        }
        Err(
            Error::new(code, "this node cannot reach the store or the leader")
                .with_hint("use another node; `tidegate cluster status` shows the broken link"),
        )
    }

    /// What those hear who wait while the node stops.
    pub(crate) fn stopping() -> Error {
        Error::new(Code::Unavailable, "the node is shutting down")
    }
}

/// What a node with the log does for batches.
#[derive(Clone, Debug)]
pub(crate) struct ServedWork {
    pub(crate) own: NodeWork,
    /// Hears workers while the node leads.
    pub(crate) keeper: Arc<PlacementKeeper>,
}
