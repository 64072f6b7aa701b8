//! Sends a compute node the log in batches, unless it waits for an entry.
//!
//! openraft calls each member twice for an entry: to append it, and to commit it. Each append is a write to the member's disk.
//! A quorum needs that haste, but a compute node needs only its own proposals and reads at once. Without a pause, the cost of
//! every commit would grow with the number of compute nodes.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::type_config::TypeConfigExt;
use tokio::sync::watch;

use crate::metadata::NodeId;
use crate::metadata::replicated::types::Types;

/// How far a compute node that waits for nothing may be behind.
const LAG_MAX: Duration = Duration::from_millis(50);

/// The greatest index that each compute node waits for.
#[derive(Debug, Default)]
pub(crate) struct AwaitedIndexes(Mutex<BTreeMap<NodeId, watch::Sender<u64>>>);

impl AwaitedIndexes {
    pub(super) fn watch(&self, node: NodeId) -> watch::Receiver<u64> {
        let mut nodes = self.nodes();
        nodes.retain(|_, awaited| awaited.receiver_count() > 0);
        nodes.entry(node).or_default().subscribe()
    }

    pub(super) fn raise(&self, node: NodeId, index: u64) {
        if let Some(awaited) = self.nodes().get(&node) {
            awaited.send_modify(|known| *known = index.max(*known));
        }
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<NodeId, watch::Sender<u64>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits before the next call to a node that can apply the entries up to an index.
pub(super) async fn pause(awaited: &mut watch::Receiver<u64>, committed: u64) {
    let demand = async { drop(awaited.wait_for(|index| *index > committed).await) };
    // The next call is due either way.
    let _ = Types::timeout(LAG_MAX, demand).await;
}
