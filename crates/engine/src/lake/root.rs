//! The lake as a whole: the tables in it, and whether it is the cluster's lake.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use object_store::ObjectStore;
use object_store::path::Path;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::error::storage;
use tidegate_delta::{TableRoot, names};

use super::{Lake, Place};
use crate::stores::RemoteStores;
use crate::stores::download::DOWNLOAD_POOL;

impl Lake {
    /// The root of the lake.
    pub fn top(&self) -> TableRoot {
        match &self.place {
            Place::Local { shared, .. } => TableRoot::new(Arc::clone(shared) as _, Path::default()),
            Place::Remote { address, store, .. } => {
                TableRoot::new(Arc::clone(store), address.path().clone())
            }
        }
    }

    /// The same lake for health checks, on connections that busy work threads cannot delay.
    ///
    /// # Errors
    /// As for [`RemoteStores::open`].
    pub fn for_checks(&self, stores: &RemoteStores) -> Result<Self> {
        let mut lake = self.clone();
        if let Place::Remote { address, store, .. } = &mut lake.place {
            *store = stores.open_pool(address, "checks")?;
        }
        Ok(lake)
    }

    /// The lake's store, on the connections that downloads use.
    pub(crate) fn download_store(&self, stores: &RemoteStores) -> Result<Arc<dyn ObjectStore>> {
        match &self.place {
            Place::Local { shared, .. } => Ok(Arc::clone(shared)),
            Place::Remote { address, .. } => stores.open_pool(address, DOWNLOAD_POOL),
        }
    }

    /// The URL of a table, the same whichever way the lake's directory was named.
    pub(crate) fn url(&self, location: &str) -> String {
        match &self.place {
            Place::Local { root, .. } => {
                let root = root.canonicalize().unwrap_or_else(|_| root.clone());
                format!("file://{}", root.join(location).display())
            }
            Place::Remote { .. } => self.shown(location),
        }
    }

    /// Whether tables may be opened. A cluster node must first confirm that its peers use the same lake.
    pub fn is_confirmed(&self) -> bool {
        !self.is_unconfirmed.load(Ordering::Acquire)
    }

    pub fn set_confirmed(&self, is_confirmed: bool) {
        self.is_unconfirmed.store(!is_confirmed, Ordering::Release);
    }

    pub(super) fn require_confirmed(&self) -> Result<()> {
        let message = "this node has not yet confirmed that it shares the cluster's lake";
        self.is_confirmed()
            .then_some(())
            .ok_or_else(|| Error::new(Code::Unavailable, message))
    }

    /// The locations of all Delta tables, sorted.
    pub(crate) async fn table_locations(&self) -> Result<Vec<String>> {
        let top = self.top();
        let (mut waiting, mut found) = (vec![top.path().clone()], Vec::new());
        while let Some(directory) = waiting.pop() {
            let listed = top.store().list_with_delimiter(Some(&directory)).await;
            let children = listed.map_err(|e| storage(&directory, e))?.common_prefixes;
            if children
                .iter()
                .any(|child| child.filename() == Some(names::LOG_DIRECTORY))
            {
                let location = directory.as_ref().strip_prefix(top.path().as_ref());
                found.extend(location.map(|location| location.trim_start_matches('/').to_owned()));
            } else {
                let is_visible = |name: &str| !name.starts_with('.') && name != "lost+found";
                waiting.extend(
                    children
                        .into_iter()
                        .filter(|child| child.filename().is_some_and(is_visible)),
                );
            }
        }
        found.sort();
        Ok(found)
    }
}
