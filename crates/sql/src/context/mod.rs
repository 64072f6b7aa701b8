//! What all statements of a host share, and what each one runs with.

mod views;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;
use datafusion::execution::SessionState;
use tidegate_change::{Digest, ReadConsistency, Result};
use tidegate_cluster::metadata::Epoch;
use tidegate_engine::TableEngine;
use tidegate_engine::access::Caller;
use tidegate_engine::lineage::RefreshStart;
use tidegate_engine::statements::ViewCounts;
use tidegate_pipeline::derived::ConsistentRead;
use tidegate_server::extension::{Mirrors, NodeHandle};

use crate::delegation::StatementLoads;
use crate::execution::Deadline;
use crate::host::{DelegateHost, Host};
use crate::session::Session;
use crate::warnings::StatementWarnings;
pub(crate) use views::{Comparison, ViewOperations};

/// Runs SQL on the tables of a directory or a node.
#[derive(Clone, Debug)]
pub struct Engine {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) state: Arc<SessionState>,
    pub(crate) views: &'static dyn ViewOperations,
}

/// Everything that a statement runs with.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub(crate) engine: Engine,
    pub(crate) caller: Caller,
    pub(crate) session: Session,
    pub(crate) parameters: Vec<ScalarValue>,
    pub(crate) deadline: Deadline,
    /// What the call asks for, unless its session has a setting.
    pub(crate) consistency: Option<ReadConsistency>,
    /// Whether `current` needs no wait, because the columns are only a preview or an earlier call has waited.
    pub(crate) skips_wait: bool,
    /// Set on a node.
    pub(crate) mirrors: Option<Arc<dyn Mirrors>>,
    /// Set if large statements may go to compute nodes.
    pub(crate) loads: Option<Arc<StatementLoads>>,
    /// Whether queries return their columns without running.
    pub(crate) plans_only: bool,
    /// The batch id and content by which a retried statement commits once.
    pub(crate) retry_key: Option<(String, Digest)>,
    /// The `work` of the running statement's job, by which a compute node finds that job.
    pub(crate) job_work: Option<String>,
    /// What `current_user()` returns. A flow keeps the name of its creator.
    pub(crate) user: String,
    /// While a script is checked, the columns of the tables that it would create, by lowercase name.
    pub(crate) assumed: BTreeMap<String, SchemaRef>,
    /// Whether a stream means all that it has now.
    pub(crate) reads_streams_whole: bool,
    /// Whether a view fails instead of reading inputs that are not ready.
    pub(crate) is_triggered: bool,
    /// When the refresh that runs in this context began.
    pub(crate) refresh_started: Option<RefreshStart>,
    /// What the views of the statement found, except those that a batch reports.
    pub(crate) view_counts: ViewCounts,
    pub(crate) warnings: StatementWarnings,
}

impl Engine {
    /// Opens the tables for writing.
    ///
    /// # Errors
    /// If the directory cannot be opened.
    pub async fn tables(&self) -> Result<Arc<TableEngine>> {
        self.host.writer().await
    }

    /// The same engine, for work that must not depend on the node where it runs.
    pub(crate) fn as_delegate(&self, node: &NodeHandle, epoch: Option<Epoch>) -> Self {
        let node = node.clone();
        Self {
            host: Arc::new(DelegateHost { node, epoch }),
            ..self.clone()
        }
    }

    pub(crate) fn context(&self, caller: Caller) -> Context {
        Context {
            engine: self.clone(),
            user: caller.name().to_owned(),
            caller,
            session: Session::default(),
            parameters: Vec::new(),
            deadline: Deadline::default(),
            consistency: None,
            skips_wait: false,
            mirrors: None,
            loads: None,
            retry_key: None,
            job_work: None,
            plans_only: false,
            assumed: BTreeMap::new(),
            reads_streams_whole: false,
            is_triggered: false,
            refresh_started: None,
            view_counts: ViewCounts::default(),
            warnings: StatementWarnings::default(),
        }
    }
}

impl Context {
    /// The tables, as a writer whose batches and maintenance stop if the statement is cancelled.
    pub(crate) async fn writer(&self) -> Result<Arc<TableEngine>> {
        let tables = self.engine.host.writer().await?;
        let Some(cancellation) = self.deadline.cancellation.clone() else {
            return Ok(tables);
        };
        let context = tables.coordinator.context().for_statement(cancellation);
        Ok(Arc::new(tables.with_context(context)))
    }

    /// The consistency that the session or the call has chosen, if any.
    pub(crate) fn read_consistency(&self) -> Result<Option<ReadConsistency>> {
        Ok(self.session.read_consistency()?.or(self.consistency))
    }

    /// What waits for the tables of a query; None if it opens them at once.
    pub(crate) async fn consistent_read(&self) -> Result<Option<ConsistentRead<'_>>> {
        let consistency = match self.read_consistency()? {
            None | Some(ReadConsistency::Table) => return Ok(None),
            Some(ReadConsistency::Current) if self.skips_wait => ReadConsistency::Transaction,
            Some(consistency) => consistency,
        };
        let host = match self.engine.host.node() {
            Some(node) => tidegate_pipeline::Host::node(node),
            None => tidegate_pipeline::Host::embedded(self.engine.tables().await?),
        };
        let mirrors = self.mirrors.as_deref();
        Ok(Some(ConsistentRead::new(
            host,
            mirrors,
            consistency,
            self.deadline.remaining(),
        )))
    }
}
