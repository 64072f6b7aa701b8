//! A Delta table by its location, for queries.

use std::fmt;

use tidegate_change::Result;
use tidegate_engine::{HostNode, RemoteStores, Sink};
use tidegate_query::Rows;

use crate::foreign::Foreign;

/// One version of any Delta table.
#[derive(Clone)]
pub struct ExternalTable(Foreign);

impl ExternalTable {
    /// Opens the latest version for a local user.
    ///
    /// # Errors
    /// `NOT_FOUND`, `TABLE_NOT_FOUND`, `UNSUPPORTED` for a table feature, or storage errors.
    pub async fn anywhere(location: &str, stores: &RemoteStores) -> Result<Self> {
        Foreign::open(location, stores, None).await.map(Self)
    }

    /// Opens the latest version within the configured sources of a node.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` outside of them, and those of [`Self::anywhere`].
    pub async fn confined(location: &str, node: &dyn HostNode) -> Result<Self> {
        let sink = Sink::node(node);
        let opened = Foreign::open(location, &sink.options().stores, Some(&sink));
        opened.await.map(Self)
    }

    /// The rows, as the inserts of a change feed.
    ///
    /// # Errors
    /// Storage errors.
    pub async fn inserts(&self) -> Result<Rows> {
        self.0.snapshot(None).await
    }
}

impl fmt::Debug for ExternalTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {} of table {}", self.0.version(), self.0.id())
    }
}
