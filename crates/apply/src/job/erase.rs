//! The jobs of an erasure: tasks search the files, copy those that hold a key, and then purge the index.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use tidegate_change::{Code, Result};
use tidegate_delta::actions::{Action, DomainMetadata, parse_commit};
use tidegate_index::IndexManifest;

use super::pool::Pool;
use super::scheduler::{Job, unexpected};
use super::task::{Outcome, Task};
use super::{index, scans};
use crate::maintenance::privacy::erasure::estimate::{count, estimate, holders};
use crate::maintenance::privacy::erasure::files::File;
use crate::maintenance::privacy::erasure::finder::{Found, ScanTask, Scanner};
use crate::maintenance::privacy::erasure::purge::PurgeTask;
use crate::maintenance::privacy::erasure::ranks;
use crate::maintenance::privacy::erasure::record::enter;
use crate::maintenance::privacy::erasure::rewrite::{Replacement, hidden_actions};
use crate::maintenance::privacy::erasure::search::search;
use crate::maintenance::privacy::erasure::task::{EraseOutcome, EraseTask, Step};
use crate::maintenance::privacy::erasure::{
    Erasures, Estimate, HistoryStart, Search, Selection, add_warnings,
};
use crate::maintenance::verify::VerifyWork;
use crate::resources::limits::Limits;
use crate::table::TableView;
use crate::table::context::{COORDINATOR, JobTable};
use crate::table::progress;
use crate::table::ranges::TableRanges;
use crate::work::PhaseMeans;

/// The bytes that each worker searches before the results are reported.
const ROUND_BYTES: u64 = 4 << 30;
/// What opening a file costs, in the same unit.
const FILE_BYTES_MIN: u64 = 1 << 20;

struct EraseJob {
    job: Job,
    view: TableView,
}

impl EraseJob {
    fn new(table: &JobTable, limits: &Limits, pool: Option<Arc<dyn Pool>>) -> Result<Box<Self>> {
        let means = PhaseMeans {
            limits: limits.clone(),
            observer: None,
        };
        let bytes = table
            .snapshot
            .files
            .iter()
            .map(|file| file.size.unsigned_abs())
            .sum();
        Ok(Box::new(Self {
            job: Job::new(pool, (table.attempt, means), &[], bytes).on(table),
            view: table.view(COORDINATOR)?,
        }))
    }

    /// Divides some items among tasks.
    fn tasks<T>(
        &self,
        items: Vec<T>,
        bytes: impl Fn(&T) -> u64,
        step: impl Fn(Vec<T>) -> Step,
    ) -> Result<Vec<Task>> {
        let task_bytes = scans::task_bytes(items.iter().map(&bytes).sum(), self.job.width()?);
        let shares = scans::shares(items, bytes, task_bytes).into_iter();
        Ok(shares
            .map(|share| Task::Erase(Arc::new(EraseTask(step(share)))))
            .collect())
    }

    async fn run(&self, tasks: Vec<Task>) -> Result<Vec<EraseOutcome>> {
        let mut outcomes = Vec::new();
        if tasks.is_empty() {
            return Ok(outcomes);
        }
        for outcome in Box::pin(self.job.run_all(tasks)).await? {
            let Outcome::Erase(outcome) = outcome else {
                return Err(unexpected());
            };
            outcomes.push(*outcome);
        }
        Ok(outcomes)
    }

    /// Copies the files without the erased rows, and returns the actions that put the copies in their places.
    async fn replace(
        &self,
        holders: Vec<(File, Found)>,
    ) -> Result<(Vec<Action>, Vec<Replacement>)> {
        let tasks = self.tasks(holders, |(file, _)| cost(file), Step::Replace)?;
        let mut actions = Vec::new();
        let mut replacements = Vec::new();
        for outcome in self.run(tasks).await? {
            if !outcome.actions.is_empty() {
                actions.extend(parse_commit("replaced files", outcome.actions.as_bytes())?);
            }
            replacements.extend(outcome.replacements);
        }
        actions.extend(hidden_actions(&self.view, &replacements)?);
        Ok((actions, replacements))
    }

    /// The index and the ranges without the keys; None if the index must be rebuilt.
    async fn purge(
        &self,
        selection: &Selection,
        replacements: Vec<Replacement>,
    ) -> Result<Option<(IndexManifest, TableRanges)>> {
        // The keys of the deleted rows are unknown, and any rank may be one of them.
        if selection.purges_deleted_rows && !ranks::in_version(&self.view.snapshot).is_empty() {
            return Ok(None);
        }
        let Some(keys) = selection.keys(&self.view)? else {
            return Ok(None);
        };
        let Some(mut whole) = PurgeTask::plan(&self.view, &keys, replacements).await? else {
            return Ok(None);
        };
        let affected = std::mem::take(&mut whole.runs);
        let step = |runs| {
            let mut task = whole.clone();
            task.runs = runs;
            Step::Purge(task)
        };
        let tasks = self.tasks(affected, |run| run.bytes, step)?;
        let outcomes = self.run(tasks).await?;
        let mut purged = BTreeMap::from_iter(outcomes.into_iter().flat_map(|outcome| outcome.runs));
        let mut manifest = self.view.index.manifest().clone();
        for run in std::mem::take(&mut manifest.runs) {
            manifest
                .runs
                .extend(purged.remove(&run.path).unwrap_or(Some(run)));
        }
        let erased = ranks::revealing(&keys)?;
        let ranges = self.view.ranges.without(&erased);
        ranks::widen_runs(&mut manifest, ranges.boundaries(), &erased);
        Ok(Some((manifest, ranges)))
    }

    /// Builds the index of the version that the actions make. Adds one that deletes the boundaries, because any of
    /// them may be an erased key.
    async fn rebuild(
        &mut self,
        table: &JobTable,
        actions: &mut Vec<Action>,
    ) -> Result<IndexManifest> {
        let mut domains = Vec::from_iter(TableRanges::default().action(&table.snapshot)?);
        actions.extend_from_slice(&domains);
        let next = JobTable {
            snapshot: Arc::new(
                table
                    .snapshot
                    .advance(table.snapshot.version.next(), actions)?,
            ),
            ..table.clone()
        };
        domains.push(Erasures::of(&next.snapshot)?.action()?);
        self.job.advance(&next, &domains)?;
        Box::pin(index::build(&self.job, &next)).await
    }
}

fn cost(file: &File) -> u64 {
    file.bytes().max(FILE_BYTES_MIN)
}

#[async_trait]
impl Scanner for EraseJob {
    async fn scan(
        &self,
        mut task: ScanTask,
        report: &mut (dyn FnMut(BTreeMap<String, Found>) + Send),
    ) -> Result<()> {
        let round_bytes = ROUND_BYTES * self.job.worker_count()?.max(1) as u64;
        let rounds = scans::shares(std::mem::take(&mut task.files), cost, round_bytes);
        for files in rounds {
            let tasks = self.tasks(files, cost, |files| {
                Step::Scan(ScanTask {
                    files,
                    ..task.clone()
                })
            })?;
            for outcome in self.run(tasks).await? {
                report(outcome.found);
            }
        }
        Ok(())
    }
}

/// What erasing a selection would do. The workers of the pool find the table at `location`.
///
/// # Errors
/// Failures of storage or of workers.
pub fn estimate_erasure<'a>(
    work: &'a VerifyWork,
    selection: &'a Selection,
    location: &'a str,
    pool: Option<Arc<dyn Pool>>,
) -> BoxFuture<'a, Result<Estimate>> {
    Box::pin(async move {
        let job = EraseJob::new(&work.job_table(location), &work.limits, pool)?;
        Box::pin(estimate(&job.view, selection, &*job)).await
    })
}

/// Searches all files in a table's directory for its erased keys.
///
/// # Errors
/// Failures of storage or of workers.
pub fn search_erased<'a>(
    work: &'a VerifyWork,
    location: &'a str,
    pool: Option<Arc<dyn Pool>>,
) -> BoxFuture<'a, Result<Search>> {
    Box::pin(async move {
        if Erasures::of(&work.snapshot)? == Erasures::default() {
            return Ok(Search::default());
        }
        let job = EraseJob::new(&work.job_table(location), &work.limits, pool)?;
        Box::pin(search(&job.view, &*job)).await
    })
}

/// The first commit of an erasure.
#[derive(Clone, Copy, Debug)]
pub struct Removal<'a> {
    /// What it removes.
    pub selection: &'a Selection,
    /// What was found before the table was locked.
    pub estimate: &'a Estimate,
    /// Whether the index is rebuilt, instead of keeping the runs that lack the keys.
    pub rebuilds_index: bool,
}

/// The actions of the commit that removes the keys from the current version. Without a match, they only record the keys.
///
/// # Errors
/// Failures of storage or of workers.
pub fn erase<'a>(
    removal: Removal<'a>,
    table: &'a JobTable,
    limits: &'a Limits,
    pool: Option<Arc<dyn Pool>>,
) -> BoxFuture<'a, Result<Vec<Action>>> {
    Box::pin(async move {
        let selection = removal.selection;
        let mut job = EraseJob::new(table, limits, pool)?;
        let mut erasures = Erasures::of(&table.snapshot)?;
        let holders = Box::pin(holders(&job.view, selection, &*job)).await?;
        if !removal.estimate.has_match && holders.is_empty() && erasures.unfinished.is_none() {
            erasures.start.get_or_insert(HistoryStart::COMPLETE);
            return Ok(enter(&job.view, selection, removal.estimate, erasures)
                .await?
                .into());
        }
        let mut rewritten = erasures.unfinished.unwrap_or_default();
        count(&job.view, &holders, &mut rewritten).await?;
        let mut erasures = erasures.restarted(table.attempt, rewritten);
        add_warnings(&mut erasures.warnings, removal.estimate.warnings.clone());

        let (mut actions, replacements) = job.replace(holders).await?;
        let purged = if removal.rebuilds_index {
            Ok(None)
        } else {
            Box::pin(job.purge(selection, replacements)).await
        };
        let manifest = match purged {
            Ok(Some((manifest, ranges))) => {
                actions.extend(ranges.action(&table.snapshot)?);
                manifest
            }
            Err(error) if !matches!(error.code(), Code::Corrupt | Code::NotFound) => {
                return Err(error);
            }
            // A rebuild also repairs a corrupt index.
            Ok(None) | Err(_) => job.rebuild(table, &mut actions).await?,
        };
        let paths = |manifest: &IndexManifest| {
            BTreeSet::from_iter(manifest.runs.iter().map(|run| run.path.clone()))
        };
        erasures.kept_runs = &paths(&manifest) & &paths(job.view.index.manifest());
        actions.push(Action::Domain(DomainMetadata::set(
            progress::INDEX,
            manifest.to_json()?,
        )));
        actions.extend(enter(&job.view, selection, removal.estimate, erasures).await?);
        Ok(actions)
    })
}
