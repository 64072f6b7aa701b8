//! The hook through which higher layers (pipelines, SQL) add services and tasks to a node.

mod handle;
pub(crate) mod mirrors;
pub(crate) mod sql;
mod views;

use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_change::Result;
use tonic::service::RoutesBuilder;

pub use handle::NodeHandle;
pub use mirrors::Mirrors;
pub use sql::{FlightMessages, FlightSql, SqlCall, is_sql_command};
pub use tidegate_engine::monitoring::PartitionLagView;
pub use views::{
    ConsoleResult, ConsoleSql, LagSample, MirrorCheck, MirrorMask, MirrorObstacle, MirrorRequest,
    MirrorStep, MirrorTable, PipelineEventView, PipelineMonitor, PipelineOperation,
    PipelineTableView, PipelineView, SourceTableView,
};

/// Installs an extension. Runs once on each metadata or compute node, before it serves and before a leader is known.
pub type Install = fn(&NodeHandle, &mut Extensions) -> Result<()>;

/// What extensions add to a node.
#[derive(Default)]
pub struct Extensions {
    /// Additional gRPC services. Each method needs an access rule.
    pub services: RoutesBuilder,
    /// Background tasks. Each returns soon after [`NodeHandle::stopped`]; an error or a panic ends the node.
    pub tasks: Vec<BoxFuture<'static, Result<()>>>,
    /// The Flight SQL handler.
    pub flight_sql: Option<Arc<dyn FlightSql>>,
    /// Pipeline status, for metrics and the console.
    pub pipelines: Option<Arc<dyn PipelineMonitor>>,
    /// Chooses the versions of mirrored tables. SQL takes it from here, so pipelines are installed first.
    pub mirrors: Option<Arc<dyn Mirrors>>,
    /// Runs the console's queries.
    pub queries: Option<Arc<dyn ConsoleSql>>,
}

impl fmt::Debug for Extensions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Extensions").finish_non_exhaustive()
    }
}
