//! What pipelines need from a data directory or a node: state, multi-table commits and source access.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_apply::SourceFile;
use tidegate_change::source::InputOrder;
use tidegate_change::{BatchResult, Error, Result, TableSpec, TableVersion};
use tidegate_cluster::coordinator::{DeriveSpec, Replacement, ViewCounts};
use tidegate_cluster::metadata::{
    BatchKey, ChangePipeline, Entry, NodeId, OffsetRange, Outcome, PipelineChange, State, TableId,
};
use tidegate_cluster::{BatchRequest, Cancellation, Consensus, Stores};
use tidegate_delta::{DeltaLog, TableRoot, TableSnapshot, names};

use crate::config::Sources;
use crate::embedded::entrance::BatchSubmitter;
use crate::embedded::host_node::HostNode;
use crate::embedded::upkeep::optimize::BackgroundUpkeep;
use crate::embedded::{OpenOptions, TableEngine};
use crate::input::addresses::confined;
use crate::reader::description::resolved_spec;
use crate::runtime::WorkThreads;
use crate::spool::copies::{StagedRange, copy_on_worker};
use crate::spool::staging::Staging;
use crate::stores::Address;

/// The tables that pipelines write to.
#[derive(Clone, Debug)]
pub struct Sink {
    embedded: Arc<TableEngine>,
    /// Keeps maintenance in the background while this sink exists.
    maintenance: Option<Arc<BackgroundUpkeep>>,
    /// Without it, any source may be read.
    sources: Option<Sources>,
    /// Set in a cluster.
    staging: Option<Arc<Staging>>,
}

/// One table's part of a batch.
#[derive(Debug)]
pub struct TableBatch {
    /// The table's name.
    pub table: String,
    /// The table that the batch was planned for.
    pub table_id: TableId,
    /// The batch's identity.
    pub key: BatchKey,
    /// The events.
    pub sources: Vec<SourceFile>,
    /// What their order means.
    pub input_order: InputOrder,
    /// Positions that are committed with the events.
    pub offsets: BTreeMap<String, OffsetRange>,
    /// Set if the events are a snapshot.
    pub snapshot: Option<tidegate_change::Snapshot>,
    /// The table's new definition, if the events replace all its rows.
    pub replacement: Option<Box<Replacement>>,
    /// What the expectations of views found in the events.
    pub view_counts: ViewCounts,
}

impl Sink {
    /// A local data directory.
    #[must_use]
    pub fn embedded(embedded: Arc<TableEngine>) -> Self {
        Self {
            embedded,
            maintenance: None,
            sources: None,
            staging: None,
        }
    }

    /// A node. Sources are confined to its configured directories and prefixes.
    #[must_use]
    pub fn node(node: &dyn HostNode) -> Self {
        Self {
            embedded: Arc::clone(node.embedded()),
            maintenance: None,
            sources: Some(node.sources().clone()),
            staging: node.staging().cloned(),
        }
    }

    /// Moves compaction to the background, for a process that keeps running.
    ///
    /// # Errors
    /// `IO` if threads cannot be started.
    pub fn maintain_in_background(&mut self) -> Result<()> {
        if self.maintenance.is_none() {
            let threads = || WorkThreads::start().map(Arc::new);
            self.maintenance = Some(BackgroundUpkeep::of(&self.embedded, threads)?);
        }
        Ok(())
    }

    /// The tables.
    #[must_use]
    pub fn tables(&self) -> &TableEngine {
        &self.embedded
    }

    /// The tables, for work that outlives this sink.
    #[must_use]
    pub fn shared_tables(&self) -> Arc<TableEngine> {
        Arc::clone(&self.embedded)
    }

    /// Clock, randomness, memory budget and object stores.
    #[must_use]
    pub fn options(&self) -> &OpenOptions {
        &self.embedded.options
    }

    /// This node's id.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.embedded.member().node()
    }

    /// A directory for temporary files, emptied at startup. It may not exist yet.
    #[must_use]
    pub fn scratch(&self) -> PathBuf {
        self.embedded.spool()
    }

    /// The replicated state, including everything acknowledged before this call.
    ///
    /// # Errors
    /// `NOT_LEADER` without a quorum.
    pub fn state(&self) -> BoxFuture<'_, Result<Arc<State>>> {
        Box::pin(async move { self.embedded.cluster().state().await })
    }

    /// This node's copy of the replicated state, which may be stale.
    #[must_use]
    pub fn local_state(&self) -> Arc<State> {
        self.embedded.member().state()
    }

    /// Changes a pipeline's record.
    ///
    /// # Errors
    /// `NOT_FOUND`, `INVALID_ARGUMENT` if the name is taken, `FENCED`, or a Raft error.
    pub fn change<'a>(
        &'a self,
        name: &'a str,
        change: PipelineChange,
    ) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(async move {
            let entry = Entry::Pipeline(ChangePipeline {
                name: name.to_owned(),
                change,
            });
            match self.embedded.member().propose(entry).await?.outcome {
                Outcome::Refused(refusal) => {
                    let message = format!("pipeline {name}: {}", refusal.sentence());
                    Err(Error::new(refusal.code(), message))
                }
                outcome => Ok(outcome),
            }
        })
    }

    /// The latest version of a table, with its spec.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage error.
    pub fn latest<'a>(
        &'a self,
        table: &'a str,
    ) -> BoxFuture<'a, Result<(Arc<TableSnapshot>, TableSpec)>> {
        Box::pin(async move {
            let snapshot = self.embedded.cluster().known_snapshot(table).await?;
            let spec = resolved_spec(table, &snapshot)?.spec;
            Ok((snapshot, spec))
        })
    }

    /// The latest spec of a table, with its columns and their history.
    ///
    /// # Errors
    /// Those of [`Self::latest`].
    pub fn resolved<'a>(
        &'a self,
        table: &'a str,
    ) -> BoxFuture<'a, Result<tidegate_change::spec::ResolvedSpec>> {
        Box::pin(async move {
            let snapshot = self.embedded.cluster().known_snapshot(table).await?;
            resolved_spec(table, &snapshot)
        })
    }

    /// Alters a table as [`TableEngine::alter_table_with`] does, but waits for no other writer if `derive` changes nothing.
    ///
    /// # Errors
    /// Those of [`TableEngine::alter_table_with`].
    pub fn alter<'a>(
        &'a self,
        table: &'a str,
        derive: &'a DeriveSpec<'a>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let stored = self.resolved(table).await?;
            if derive(&stored)? != stored.spec {
                self.embedded.alter_table_with(table, derive).await?;
            }
            Ok(())
        })
    }

    /// Opens a location in the lake.
    ///
    /// # Errors
    /// `INVALID_LOCATION`.
    pub fn root(&self, location: &str) -> Result<TableRoot> {
        self.embedded.lake().open(location)
    }

    /// Whether a location in the lake holds a Delta table. `likely_version` saves a listing if its commit exists.
    ///
    /// # Errors
    /// `INVALID_LOCATION`, or a storage error.
    pub fn holds_table<'a>(
        &'a self,
        location: &'a str,
        likely_version: TableVersion,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let root = self.root(&self.embedded.lake().confine(location)?)?;
            Ok(root.exists(&names::commit(likely_version)).await?
                || DeltaLog::new(root).latest_version().await?.is_some())
        })
    }

    /// Brings a table's metadata up to date with its Delta log.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED` or the cause of a new quarantine, or a storage error.
    pub fn synchronize<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<TableVersion>> {
        self.embedded.coordinator.reconciler.synchronize(table)
    }

    /// The canonical path of a source that may be read.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` or `NOT_FOUND`.
    pub fn source_path(&self, path: &Path) -> Result<PathBuf> {
        let shown = path.to_string_lossy();
        match &self.sources {
            Some(sources) => confined(&shown, path, &sources.directories),
            None => path
                .canonicalize()
                .map_err(|e| Error::io(format!("source {shown}"), e)),
        }
    }

    /// The address of a source that may be read.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` or `INVALID_LOCATION`.
    pub fn source_address(&self, url: &str) -> Result<Address> {
        match &self.sources {
            Some(sources) => sources.confined(url),
            None => Address::parse(url),
        }
    }

    /// Whether other nodes may have to read the sources of a batch.
    #[must_use]
    pub fn is_clustered(&self) -> bool {
        self.staging.is_some()
    }

    /// The number of workers that share the work of a job.
    #[must_use]
    pub fn workers(&self) -> usize {
        self.options().workers.count()
    }

    /// Has the worker whose turn it is read a range of a database with its [`RangeReader`](crate::RangeReader). Returns the
    /// file and the reader's reply; none without other workers.
    ///
    /// # Errors
    /// Those of the reader, or `UNAVAILABLE` if the worker is lost.
    pub fn copy_range<'a>(
        &'a self,
        table: &'a str,
        turn: usize,
        request: String,
    ) -> BoxFuture<'a, Result<Option<(StagedRange, String)>>> {
        Box::pin(async move {
            let Some(staging) = &self.staging else {
                return Ok(None);
            };
            let workers = &*self.options().workers;
            copy_on_worker((workers, staging), (table, turn), request, &self.scratch()).await
        })
    }

    /// Commits the batches with one Raft entry, leaving out those that fail. Results are in the same order.
    /// `stop` cancels them only while they wait to be admitted.
    pub fn commit<'a>(
        &'a self,
        batches: Vec<TableBatch>,
        stop: &'a Cancellation,
    ) -> BoxFuture<'a, Vec<Result<BatchResult>>> {
        Box::pin(async move {
            let cancellation = Cancellation::default();
            let request = |batch: TableBatch| BatchRequest {
                table: batch.table,
                table_id: Some(batch.table_id),
                key: batch.key,
                keying: None,
                sources: batch.sources,
                input_order: batch.input_order,
                offsets: batch.offsets,
                snapshot: batch.snapshot,
                view_counts: batch.view_counts,
                arrival: None,
                editor: None,
                replacement: batch.replacement,
                dry_run: false,
                cancellation: cancellation.clone(),
                observer: None,
            };
            let requests = batches.into_iter().map(request).collect();
            self.embedded
                .run_batch(requests, BatchSubmitter::Pipeline { stop })
                .await
        })
    }
}
