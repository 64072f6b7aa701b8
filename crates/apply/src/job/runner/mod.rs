//! Executes the tasks of one job on one node, and holds what later tasks or the coordinator fetch.
//!
//! - `sources`: tasks that read source files, and how their bytes get to a worker;
//! - `loading`: a read task that merges sorted input as it arrives;
//! - `lookups`: tasks that read the index for the coordinator;
//! - `merging`: tasks that fetch events; `serving`: the other side of a fetch;
//! - `results`: what a merge or a sweep returns, and the change rows that it holds back.

mod loading;
mod lookups;
mod merging;
mod results;
mod serving;
mod sources;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use futures::future::BoxFuture;
use tidegate_change::{Error, Result};
use tidegate_delta::{TableRoot, TableSnapshot};
use tokio::sync::OnceCell;
use tracing::Instrument;

pub(super) use self::lookups::add_stored_rows;
use super::copy::{Copied, CopyTask};
use super::pool::{CallError, Called, Peer, Rows};
use super::task::{Fetched, Order, Outcome, Reply, Task};
use crate::events::backlog::Backlog;
use crate::events::held::HeldEvents;
use crate::maintenance::compaction::rewrite::rewrite;
use crate::maintenance::export::{ExportSink, ExportTask};
use crate::maintenance::key_map;
use crate::maintenance::reshape::Reshape;
use crate::merge::merger::Merger;
use crate::merge::part::MergePart;
use crate::remote_object::{ObjectVersion, RemoteObject};
use crate::resources::spill::SpillDirectory;
use crate::resources::stage::Stage;
use crate::table::context::JobTable;
use crate::work::{PhaseMeans, SourceFile};

/// What a worker provides to the tasks of a job.
#[async_trait]
pub trait Host: Debug + Send + Sync {
    /// Where a file is that the coordinator named.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if this node may not read it.
    fn shared_file(&self, path: &Path) -> Result<PathBuf>;

    /// Opens an object that the coordinator named.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if this node may not read it.
    fn object(&self, version: ObjectVersion) -> Result<Arc<dyn RemoteObject>>;

    /// Opens the directory in which workers stage the files of an export to this location.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if this node may not write there.
    fn export_directory(&self, location: &str) -> Result<TableRoot>;

    /// Reads a range of a source database.
    async fn copy(&self, task: &CopyTask) -> Result<Copied>;

    /// Fetches rows of this job from a node, which may be this one.
    async fn fetch(&self, from: &Peer, what: Fetched) -> Called<Rows>;

    /// The memory for the results that all jobs of this worker hold.
    fn held_budget(&self) -> &HeldBudget;

    /// Index entries of a batch from which its tasks write them as runs, instead of sending them to the coordinator.
    /// It applies only to a table with one range.
    fn run_entries_min(&self) -> u64;
}

/// Memory for results that wait to be fetched. What does not fit goes to disk.
#[derive(Clone, Debug)]
pub struct HeldBudget(Arc<AtomicU64>);

/// A part of a [`HeldBudget`], which is free again when this is dropped.
#[derive(Debug)]
struct Reservation(HeldBudget, u64);

impl HeldBudget {
    /// A budget of so many bytes.
    #[must_use]
    pub fn new(bytes: u64) -> Self {
        Self(Arc::new(AtomicU64::new(bytes)))
    }

    fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let (bytes, order) = (bytes as u64, Ordering::SeqCst);
        let reserved = self
            .0
            .try_update(order, order, |free| free.checked_sub(bytes));
        reserved.ok().map(|_| Reservation(self.clone(), bytes))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.0.fetch_add(self.1, Ordering::SeqCst);
    }
}

/// What a try leaves on its node.
#[derive(Debug)]
enum Held {
    /// The events of the batch, for one merge on this node; None if there are none. A merger has begun with the others.
    Backlog(Option<Box<Backlog>>, Option<Box<Merger>>),
    /// Events that other tasks fetch; None if there are none.
    Events(Option<Arc<HeldEvents>>),
    /// A merge on the coordinator, or only the change rows of one on a worker.
    Merge(Box<MergePart>),
}

#[derive(Debug, Default)]
struct State {
    /// By the number of the try.
    held: BTreeMap<u32, (Held, Option<Reservation>)>,
    rows: BTreeMap<u32, Stage>,
    /// The latest round of reading. Nothing of an earlier one is needed.
    round: u32,
    head: Option<sources::Head>,
}

/// One job on one node. Its temporary files are removed when it is dropped.
#[derive(Debug)]
pub struct Runner {
    /// None on the coordinator.
    host: Option<Arc<dyn Host>>,
    /// Empty on a worker.
    sources: Vec<SourceFile>,
    state: Mutex<State>,
    snapshot: OnceCell<Arc<TableSnapshot>>,
}

impl Runner {
    /// A job on a worker.
    #[must_use]
    pub fn of_worker(host: Arc<dyn Host>) -> Arc<Self> {
        Arc::new(Self {
            host: Some(host),
            sources: Vec::new(),
            state: Mutex::default(),
            snapshot: OnceCell::new(),
        })
    }

    /// A job on its coordinator, which has the sources.
    #[must_use]
    pub fn of_coordinator(sources: &[SourceFile]) -> Arc<Self> {
        Arc::new(Self {
            host: None,
            sources: sources.to_vec(),
            state: Mutex::default(),
            snapshot: OnceCell::new(),
        })
    }

    /// The version that the job builds on, which is loaded once. Later commits may replace it in the node's cache.
    ///
    /// # Errors
    /// The failure of `load`.
    pub async fn snapshot(
        &self,
        load: impl Future<Output = Result<Arc<TableSnapshot>>>,
    ) -> Result<Arc<TableSnapshot>> {
        self.snapshot.get_or_try_init(|| load).await.cloned()
    }

    /// Runs a try, and holds its rows for the coordinator. `table` is the one that the order names.
    ///
    /// # Errors
    /// The failure of the task.
    pub async fn run(
        self: &Arc<Self>,
        order: &Order,
        table: Option<&JobTable>,
        means: &PhaseMeans,
    ) -> Called<Reply> {
        let (outcome, rows) = self.execute(order, table, means).await?;
        let kinds = rows.kinds();
        if !kinds.is_empty() {
            self.state().rows.insert(order.number, rows);
        }
        Ok(Reply { outcome, kinds })
    }

    /// Runs a try. The future is boxed, because the types of all tasks together are too deep for a caller's.
    pub(super) fn execute<'a>(
        self: &'a Arc<Self>,
        order: &'a Order,
        table: Option<&'a JobTable>,
        means: &'a PhaseMeans,
    ) -> BoxFuture<'a, Called<(Outcome, Stage)>> {
        let span = tracing::debug_span!("task", table = order.table.as_ref().map(|table| table.id.as_str()), attempt = %order.attempt, number = order.number);
        Box::pin(self.dispatch(order, table, means).instrument(span))
    }

    async fn dispatch(
        self: &Arc<Self>,
        order: &Order,
        table: Option<&JobTable>,
        means: &PhaseMeans,
    ) -> Called<(Outcome, Stage)> {
        let limits = &means.limits;
        let directory = SpillDirectory::new(limits, order.attempt);
        let mut rows = Stage::new(limits, &directory);
        let table = || table.ok_or_else(|| Error::internal("a task has no table"));
        let outcome = match &order.task {
            Task::Hash(task) => self.hash(task).await?,
            Task::Copy(task) => Outcome::Copy(self.host()?.copy(task).await?),
            Task::Outline(task) => self.outline(task, &directory).await?,
            Task::Count(task) => self.count(task, &directory).await?,
            Task::Read(task) if task.may_load => {
                Box::pin(self.read_and_load((order, task), table()?, means, &mut rows)).await?
            }
            Task::Read(task) => {
                self.read((order, task), means, &directory, &mut rows)
                    .await?
            }
            Task::Link(task) => Box::pin(self.link(task, table()?, order.writer, means)).await?,
            Task::Horizon(task) => Box::pin(lookups::horizon(task, table()?)).await?,
            Task::StoredRows(task) => Box::pin(lookups::stored_rows(task, table()?)).await?,
            Task::Vectors(task) => {
                Outcome::Vectors(Box::pin(task.run(table()?, order.writer)).await?)
            }
            Task::Merge(task) => {
                Box::pin(self.merge((order, task), table()?, means, &mut rows)).await?
            }
            Task::Tally(task) => {
                Outcome::Tally(Box::pin(task.tally(table()?, order.writer, limits)).await?)
            }
            Task::Sweep(task) => {
                let part = Box::pin(task.run(table()?, order.writer, limits)).await?;
                let handing = self.hand_over(order, part, task.is_for_feed, limits, &mut rows);
                Outcome::Merge(Box::pin(handing).await?)
            }
            Task::Verify(task) => {
                Outcome::Verify(Box::new(Box::pin(task.run(table()?, limits)).await?))
            }
            Task::Export(task) => {
                Box::pin(self.export(order, task, table()?, means, &mut rows)).await?
            }
            Task::WriteFeed(merge) => Box::pin(self.write_feed(*merge)).await?,
            _ => Box::pin(maintain(order, table()?, means, &mut rows)).await?,
        };
        Ok((outcome, rows))
    }

    async fn export(
        &self,
        order: &Order,
        task: &ExportTask,
        table: &JobTable,
        means: &PhaseMeans,
        rows: &mut Stage,
    ) -> Result<Outcome> {
        let mut sink = ExportSink::new(rows);
        if let (Some(staging), Some(host)) = (&task.staging, &self.host) {
            sink.stage_in(
                host.export_directory(&staging.location),
                staging.token,
                order.number,
            );
        }
        let count = task
            .run((table, order.writer), &means.limits, &mut sink)
            .await?;
        Ok(if sink.staged.is_empty() {
            Outcome::Export(count)
        } else {
            Outcome::StagedExport(count, sink.staged)
        })
    }

    /// Takes a merge that ran on the coordinator, or the change rows of one on a worker.
    pub(super) fn take_merge(&self, number: u32) -> Called<MergePart> {
        match self.state().held.remove(&number) {
            Some((Held::Merge(part), _)) => Ok(*part),
            _ => Err(CallError::not_held(format!("merge {number}"))),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn host(&self) -> Result<&Arc<dyn Host>> {
        let host = self.host.as_ref();
        host.ok_or_else(|| Error::internal("a task for a worker runs on the coordinator"))
    }
}

/// Runs a task that needs only the table.
async fn maintain(
    order: &Order,
    table: &JobTable,
    means: &PhaseMeans,
    rows: &mut Stage,
) -> Result<Outcome> {
    let limits = &means.limits;
    if let Task::Reshape(task) = &order.task {
        return Reshape::run(table, order.writer, task, limits)
            .await
            .map(Outcome::Reshape);
    }
    let view = table.view(order.writer)?;
    Ok(match &order.task {
        Task::Sample(task) => {
            let mut samples = Vec::with_capacity(task.files.len());
            for file in &task.files {
                samples.push(key_map::sample(&view, file, task.interval).await?);
            }
            Outcome::Sample(samples)
        }
        Task::Rewrite(task) => {
            Outcome::Rewrite(Box::new(rewrite(&view, task, limits, rows).await?))
        }
        Task::Erase(task) => Outcome::Erase(Box::new(Box::pin(task.run(view, limits)).await?)),
        Task::Index(task) => Outcome::Index(task.run(&view, limits).await?.map(Box::new)),
        Task::MergeRuns(runs) => {
            let (mut names, presence) = (view.run_names.clone(), view.presence_of());
            Outcome::MergeRuns(view.index.merge_runs(runs, &mut names, &presence).await?)
        }
        _ => return Err(Error::internal("a task of a batch is run as maintenance")),
    })
}
