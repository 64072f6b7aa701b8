//! What pipelines and SQL need from the node that they run in.

use std::sync::Arc;

use super::TableEngine;
use crate::config::Sources;
use crate::spool::{Spool, Staging};

/// A node that holds an [`TableEngine`] and restricts the locations that its clients may read.
pub trait HostNode: Sync {
    /// The node's tables.
    fn embedded(&self) -> &Arc<TableEngine>;

    /// Whether the node runs inside an embedded command, and so may read whatever its user can.
    fn is_hosted(&self) -> bool;

    /// The locations that may be read.
    fn sources(&self) -> &Sources;

    /// Where downloads are stored.
    fn spool(&self) -> &Spool;

    /// Where files are staged for other nodes. Only a cluster has it.
    fn staging(&self) -> Option<&Arc<Staging>>;
}
