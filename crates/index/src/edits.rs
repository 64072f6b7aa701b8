//! Writes the changes of a commit to the key index, and merges index runs.
//!
//! The index is a list of immutable sorted files, called *runs*, in which the latest run that has a key decides. A
//! commit therefore only adds a run for each key range that it touches. Lookups slow down as runs accumulate, so a
//! commit may also merge its changes with the latest small runs of a range. Maintenance merges the large ones.
//!
//! The tasks of a commit write concurrently. Each returns an `IndexEdit`, which `IndexManifest::with_edit` applies to
//! the list. `MergePermits` allow only one task to merge the runs of a range, once it would have more than eight small
//! ones. This example shows just two of those, from oldest to latest:
//!
//! ```text
//! before    A (large): k1, k2, k3     B: k1 in file 7     C: k2 removed
//! changes   k1 in file 9
//! edit      D replaces B and C
//! after     A (large): k1, k2, k3     D: k1 in file 9, k2 removed
//! ```
//!
//! D must keep the entry "k2 removed", or a lookup would find the outdated entry in A.
//!
//! Invariant: merging runs never changes the result of a lookup. The key span of a merged run is the union of its
//! inputs' spans, and the merge never moves an entry past another run that may have the same key. It drops the entries
//! of removed keys only if no older run overlaps it.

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

/// The maximum number of runs that are written concurrently, so that a commit to many ranges takes few round trips.
const CONCURRENT_SMALL_WRITES: u64 = 32;
/// The approximate total of entries in the runs that are written concurrently. It limits the concurrency of large
/// merges, each of which holds tens of megabytes of buffers.
const CONCURRENT_ENTRIES: u64 = 1 << 20;

/// The key ranges whose small runs one task of a commit may merge.
///
/// Each pair is the number of a range, and the number of its oldest runs that must not be merged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergePermits(Vec<(usize, usize)>);

/// The runs that a task has written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexEdit {
    /// The runs that combine changes with older runs, together with the runs that they replace.
    pub merged: Vec<MergedRuns>,
    /// The runs that hold only changes, and replace no run.
    pub added: Vec<RunDescriptor>,
}

/// The inputs of one new run.
#[derive(Default)]
pub(crate) struct RunPlan {
    /// The positions in the manifest of the runs that the new run replaces, in ascending order.
    pub(crate) replaced: Vec<usize>,
    /// The commit's changes in this range. A merge by maintenance has none.
    pub(crate) changes: Option<RangeChanges>,
    /// The size up to which the run is stored in the manifest instead of a file.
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
    /// Adds the edit of another task, whose keys must be disjoint from this edit's.
    pub fn extend(&mut self, other: Self) {
        self.merged.extend(other.merged);
        self.added.extend(other.added);
    }

    /// Returns all runs that were written.
    pub fn runs(&self) -> impl Iterator<Item = &RunDescriptor> {
        let merged = self.merged.iter().flat_map(|merged| &merged.runs);
        merged.chain(&self.added)
    }
}

impl IndexManifest {
    /// Returns the manifest after a commit, given the combined edit that its tasks made to this version.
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
    /// Creates the permits with which one task may merge the small runs of `ranges`.
    ///
    /// The permits exclude the runs under a [`Mark`](crate::Mark) of this process, and those up to the last run that
    /// crosses a boundary.
    #[must_use]
    pub fn merge_permits(&self, ranges: impl IntoIterator<Item = usize>) -> MergePermits {
        let all = self.manifest().by_range(self.boundaries());
        let permit = |range: usize| {
            let runs = all.get(range)?;
            Some((range, self.marks().kept_in(&runs.runs).max(runs.crossed)))
        };
        MergePermits(ranges.into_iter().filter_map(permit).collect())
    }

    /// Returns whether every range has few enough runs for a commit to add large ones. This limit lets maintenance
    /// merge them long before a commit would have to.
    #[must_use]
    pub fn has_room_for_runs(&self) -> bool {
        let ranges = self.manifest().by_range(self.boundaries());
        ranges.iter().all(RangeRuns::has_room)
    }

    /// Writes the changes of one task of a commit. If a permitted range has many small runs, the latest ones are merged
    /// with its changes.
    ///
    /// `presence` reports whether a file is part of the version that the commit creates.
    ///
    /// # Errors
    /// The same as [`Index::locate`], and `INTERNAL` if two changes have the same key.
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

    /// Plans one new run for each range that has changes, and chooses the existing runs that it replaces.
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
                // Only an undivided index stores runs inline, because concurrent tasks cannot share the budget for
                // that.
                if !self.boundaries().is_divided() {
                    plan.inline_bytes_max = self.manifest().inline_bytes_max(first);
                }
            }
            plan.changes = Some(part);
            plans.push(plan);
        }
        plans
    }

    /// Writes all changes of a commit, and returns the manifest of the version that the commit creates.
    ///
    /// Nothing is visible until that manifest is committed. The runs that it no longer lists still serve older
    /// versions, and may be deleted with those.
    ///
    /// # Errors
    /// As [`Self::write_edit`].
    pub async fn commit(
        &self,
        changes: RunWriter,
        names: &mut RunNames,
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<IndexManifest> {
        // Changes that are not divided into ranges are merged as if the index had none.
        let undivided = (self.boundaries().is_divided() && !changes.has_ranges())
            .then(|| self.clone().with_boundaries(Default::default()));
        let index = undivided.as_ref().unwrap_or(self);

        let permits = index.merge_permits(0..index.boundaries().count());
        let edit = index.write_edit(changes.uncovered(), &permits, names, presence);
        self.manifest().with_edit(&edit.await?)
    }

    /// Merges a group of runs that is due for maintenance ([`IndexManifest::job_due`]).
    ///
    /// Other commits may happen concurrently, because [`IndexManifest::with_merged`] applies the result to the latest
    /// version. `presence` reports whether a file is part of this index's version.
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

    /// Merges all runs into one, and returns the manifest that lists it.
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

    /// Writes the planned runs concurrently, and collects them into one edit.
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

    /// Merges the replaced runs and the changes of one plan into a run. It writes no run if no entry remains.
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

    /// Describes the run that a plan produces: its key span, its level, and whether it may drop the entries of removed
    /// keys.
    fn order_of(&self, plan: &RunPlan, replaced: &[RunDescriptor], path: String) -> Order {
        // If any input has no span, it may hold any key, and the new run has no span either.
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

    /// Returns the total number of entries in a plan's inputs, which is an upper bound for the new run.
    fn entries_of(&self, plan: &RunPlan) -> u64 {
        let runs = &self.manifest().runs;
        let replaced = plan.replaced.iter().filter_map(|at| runs.get(*at));
        let changes = plan.changes.as_ref().map_or(0, RangeChanges::entries);
        changes + replaced.map(|run| run.entries).sum::<u64>()
    }
}
