//! Writes the runs of commits and merges, one for each key range.
//!
//! A merge keeps the union of its spans, and never passes a run that may share a key with it. It drops the entries of
//! removed keys only if no older run overlaps it.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize};
use tidegate_change::key::KeySpan;
use tidegate_change::{Error, Result};

use crate::entry::{FileRef, Presence, PresenceOf};
use crate::jobs::RunGroup;
use crate::layers::RangeRuns;
use crate::locate::Index;
use crate::manifest::{IndexManifest, MergedRuns, RunDescriptor, RunNames};
use crate::merge::Merger;
use crate::writer::{Order, RangeChanges, RunWriter, write_merged};

/// Small runs that are written concurrently, so that a commit to many ranges takes few round trips.
const CONCURRENT_SMALL_WRITES: u64 = 32;
/// Entries of the runs that are written concurrently. A large merge holds tens of megabytes of buffers.
const CONCURRENT_ENTRIES: u64 = 1 << 20;

/// The ranges whose small runs one task of a commit merges. Each has the number of its oldest runs that must stay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergePermits(Vec<(usize, usize)>);

/// The runs that a task has written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexEdit {
    /// Changes that were merged with older runs.
    pub merged: Vec<MergedRuns>,
    /// Runs that hold only changes.
    pub added: Vec<RunDescriptor>,
}

/// The inputs of one new run.
#[derive(Default)]
pub(crate) struct RunPlan {
    /// The positions of the runs that it replaces, ascending.
    pub(crate) replaced: Vec<usize>,
    pub(crate) changes: Option<RangeChanges>,
    pub(crate) inline_bytes_max: u64,
}

impl MergePermits {
    /// Whether no range may be merged.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl IndexEdit {
    /// Adds the edit of a task with other keys.
    pub fn extend(&mut self, other: Self) {
        self.merged.extend(other.merged);
        self.added.extend(other.added);
    }

    /// All runs that were written.
    pub fn runs(&self) -> impl Iterator<Item = &RunDescriptor> {
        let merged = self.merged.iter().flat_map(|merged| &merged.runs);
        merged.chain(&self.added)
    }
}

impl IndexManifest {
    /// The index after a commit, given the edits that its tasks made of this version.
    ///
    /// # Errors
    /// `INTERNAL` if two tasks merged the same run, or a task had another version.
    pub fn with_edit(&self, edit: &IndexEdit) -> Result<Self> {
        let mut manifest = self.clone();
        for merged in &edit.merged {
            let positions = manifest.positions_of(&merged.replaced).ok_or_else(|| {
                Error::internal("index: a task merged runs that the version does not have")
            })?;
            manifest.remove_runs(&positions);
        }
        manifest.runs.extend(edit.runs().cloned());
        Ok(manifest)
    }
}

impl Index {
    /// Lets one task merge the small runs of some ranges, except those under a [`Mark`](crate::Mark) of this process.
    #[must_use]
    pub fn merge_permits(&self, ranges: impl IntoIterator<Item = usize>) -> MergePermits {
        let all = self.manifest().by_range(self.boundaries());
        let permit = |range: usize| {
            let runs = all.get(range)?;
            Some((range, self.marks().kept_in(&runs.runs).max(runs.crossed)))
        };
        MergePermits(ranges.into_iter().filter_map(permit).collect())
    }

    /// Whether a commit may add large runs to every range, so that maintenance merges them long before a commit has to.
    #[must_use]
    pub fn has_room_for_runs(&self) -> bool {
        let ranges = self.manifest().by_range(self.boundaries());
        ranges.iter().all(RangeRuns::has_room)
    }

    /// Writes the changes of one task of a commit. Where a permitted range has many small runs, the newest are merged
    /// with its changes. `presence` speaks for the new version.
    ///
    /// # Errors
    /// As [`Index::locate`], and `INTERNAL` when two changes are of one key.
    pub async fn write_edit(
        &self,
        changes: RunWriter,
        permits: &MergePermits,
        names: &mut RunNames,
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<IndexEdit> {
        self.manifest().check()?;
        let plans = self.plan_commit(changes, permits);
        self.write_runs(plans, names, Some(presence)).await
    }

    fn plan_commit(&self, changes: RunWriter, permits: &MergePermits) -> Vec<RunPlan> {
        let ranges = self.manifest().by_range(self.boundaries());
        let permits: BTreeMap<usize, usize> = permits.0.iter().copied().collect();
        let mut plans = Vec::new();
        for part in changes.into_ranges() {
            let mut plan = RunPlan::default();
            if let Some(range) = part.range_in(self.boundaries())
                && let Some((runs, kept)) = ranges.get(range).zip(permits.get(&range))
            {
                let first = runs.first_to_merge(part.entries(), *kept);
                plan.replaced = runs.positions[first..].to_vec();
                // Tasks cannot share the budget of inline bytes.
                if !self.boundaries().is_divided() {
                    plan.inline_bytes_max = self.manifest().inline_bytes_max(first);
                }
            }
            plan.changes = Some(part);
            plans.push(plan);
        }
        plans
    }

    /// Writes all changes of a commit and returns the index of the version that the commit makes.
    ///
    /// Runs that the new manifest no longer names serve older versions and may go when those do. Nothing is visible
    /// before the manifest is committed.
    ///
    /// # Errors
    /// As [`Self::write_edit`].
    pub async fn commit(
        &self,
        changes: RunWriter,
        names: &mut RunNames,
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<IndexManifest> {
        // Changes from workers of an older release have no ranges, and must be merged nevertheless.
        let undivided = (self.boundaries().is_divided() && !changes.has_ranges())
            .then(|| self.clone().with_boundaries(Default::default()));
        let index = undivided.as_ref().unwrap_or(self);
        let permits = index.merge_permits(0..index.boundaries().count());
        let edit = index.write_edit(changes.uncovered(), &permits, names, presence);
        self.manifest().with_edit(&edit.await?)
    }

    /// Merges runs that are due ([`IndexManifest::job_due`]).
    ///
    /// Commits may come meanwhile: [`IndexManifest::with_merged`] puts the result into the index of whatever
    /// version is the newest. `presence` speaks for the version of this index.
    ///
    /// # Errors
    /// As [`Index::locate`].
    pub async fn merge_runs(
        &self,
        group: &RunGroup,
        names: &mut RunNames,
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<MergedRuns> {
        self.manifest().check()?;
        let plan = RunPlan {
            replaced: group.positions(),
            ..RunPlan::default()
        };
        self.write_run(plan, names.next_path(), Some(presence))
            .await
    }

    /// Merges all runs into one and returns the index that has it.
    ///
    /// # Errors
    /// As [`Index::locate`].
    pub async fn compact(
        &self,
        names: &mut RunNames,
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<IndexManifest> {
        let all = RunGroup::of(&Vec::from_iter(0..self.manifest().runs.len()));
        let mut manifest = self.manifest().cleared();
        manifest.runs = self.merge_runs(&all, names, presence).await?.runs;
        Ok(manifest)
    }

    pub(crate) async fn write_runs(
        &self,
        plans: Vec<RunPlan>,
        names: &mut RunNames,
        presence: Option<&PresenceOf<'_>>,
    ) -> Result<IndexEdit> {
        let mut largest = 1_u64;
        let mut writes: Vec<BoxFuture<'_, Result<MergedRuns>>> = Vec::new();
        for plan in plans {
            largest = largest.max(self.entries_of(&plan));
            writes.push(self.write_run(plan, names.next_path(), presence).boxed());
        }
        let at_once = (CONCURRENT_ENTRIES / largest).clamp(2, CONCURRENT_SMALL_WRITES);
        // All writes finish before a failure is returned, so that cleanup finds their files.
        let results: Vec<Result<MergedRuns>> = stream::iter(writes)
            .buffered(usize::try_from(at_once).unwrap_or(1))
            .collect::<Vec<_>>()
            .boxed()
            .await;
        let mut edit = IndexEdit::default();
        for result in results {
            let written = result?;
            if written.replaced.is_empty() {
                edit.added.extend(written.runs);
            } else {
                edit.merged.push(written);
            }
        }
        Ok(edit)
    }

    async fn write_run(
        &self,
        plan: RunPlan,
        path: String,
        presence: Option<&PresenceOf<'_>>,
    ) -> Result<MergedRuns> {
        let replaced = self.manifest().runs_at(&plan.replaced);
        let order = self.order_of(&plan, &replaced, path);
        let mut sources = self.sources(&plan.replaced).await?;
        if let Some(changes) = plan.changes {
            sources.push(changes.into_source().await?);
        }
        let run = write_merged(Merger::new(sources), self.target(), order, presence).await?;
        Ok(MergedRuns {
            replaced,
            runs: Vec::from_iter(run),
        })
    }

    fn order_of(&self, plan: &RunPlan, replaced: &[RunDescriptor], path: String) -> Order {
        let spans = replaced.iter().map(|run| run.keys);
        let spans = spans.chain(plan.changes.iter().map(|changes| changes.span));
        let keys = spans.reduce(|a, b| Some(a?.union(b?))).flatten();
        let older = plan.replaced.first().copied().unwrap_or(usize::MAX);
        let mut older = self.manifest().runs.iter().take(older);
        Order {
            path,
            keys,
            level: replaced.iter().map(|run| run.level + 1).max().unwrap_or(0),
            entries_max: self.entries_of(plan),
            is_oldest: !older.any(|run| run.may_overlap(&keys.unwrap_or(KeySpan::ALL))),
            inline_bytes_max: plan.inline_bytes_max,
        }
    }

    fn entries_of(&self, plan: &RunPlan) -> u64 {
        let runs = &self.manifest().runs;
        let replaced = plan.replaced.iter().filter_map(|at| runs.get(*at));
        let changes = plan.changes.as_ref().map_or(0, RangeChanges::entries);
        changes + replaced.map(|run| run.entries).sum::<u64>()
    }
}
