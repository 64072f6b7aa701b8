//! Cleans a node's own disk after an erasure: the metadata file, and the object cache.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use futures::future::BoxFuture;
use tidegate_change::{Error, Result};
use tidegate_cluster::metadata::{NodeId, Scrub, State};

use crate::embedded::TableEngine;
use crate::lake::Lake;
use crate::runtime::pause;

const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// In the directory of a node without a log: the index of the last request that it followed.
const MARK_FILE: &str = "scrubbed";

fn due(state: &State, node: NodeId) -> Option<u64> {
    let scrubbing = &state.scrubbing;
    scrubbing.expects(node).then_some(scrubbing.index)
}

impl TableEngine {
    pub(crate) async fn scrub_if_due(&self) -> Result<()> {
        let (_turn, node) = (self.scrubbing.lock().await, self.member().node());
        let Some(index) = self.member().with_state(|state| due(state, node)) else {
            return Ok(());
        };
        self.cluster().evict_reads();
        self.lake().clear_cache()?;
        self.member().scrub(index).await?;
        self.coordinator
            .privacy
            .scrub(Scrub::Done { node, index })
            .await
    }

    /// Retries until this node has followed the last request.
    pub fn scrub_until_done(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while let Err(error) = self.scrub_if_due().await {
                tracing::warn!(%error, "failed to clean up after an erasure; retrying");
                pause(RETRY_PAUSE).await;
            }
        })
    }
}

/// Follows the requests of other nodes, as long as this one runs.
///
/// # Errors
/// None: it retries, and never returns.
pub async fn follow(embedded: Arc<TableEngine>) -> Result<()> {
    let member = embedded.member();
    loop {
        member.when(|state| due(state, member.node())).await;
        embedded.scrub_until_done().await;
    }
}

/// The cache of a node without a log, which learns of requests from its heartbeats.
#[derive(Clone, Debug)]
pub struct WorkerCache {
    lake: Lake,
    mark: PathBuf,
}

impl WorkerCache {
    pub fn new(lake: Lake, directory: &Path) -> Self {
        Self {
            lake,
            mark: directory.join(MARK_FILE),
        }
    }

    /// Empties the cache, unless that was done for the request with this index.
    ///
    /// # Errors
    /// An I/O error, if the cache may still have erased data.
    pub fn scrub(&self, index: u64) -> Result<()> {
        let failed = |e| Error::io(self.mark.display(), e);
        match fs::read_to_string(&self.mark) {
            Ok(done) if done == index.to_string() => return Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => self.lake.clear_cache()?,
        }
        // The mark only saves emptying the cache again after a restart, so a full disk must not stop the worker.
        if let Err(error) = fs::write(&self.mark, index.to_string()) {
            tracing::warn!(%error, path = %self.mark.display(), "failed to record that the cache was emptied");
        }
        Ok(())
    }
}
