//! The sweep of a batch: the stored rows that a snapshot lacks or a truncate reaches, although no event names them.
//!
//! The composer selects the files, once it knows which positions the merges have handled. Each key has one row or head, so
//! any division of the files gives tasks that are independent. `task` runs one, and `truncation` has the rules for SCD 1.

mod task;
mod truncation;

use std::sync::Arc;

use tidegate_change::Result;
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_delta::actions::AddFile;
use tidegate_merge::MergeMode;

pub(crate) use self::task::SweepTask;
use self::task::{SweepKind, SweptFile};
use super::Composer;
use crate::merge::snapshot;
use crate::merge::snapshot::missing::{self, Missing, Tally};
use crate::merge::writing::dead_rows::DeadRows;
use crate::resources::spill::SpillDirectory;

/// The two steps of a sweep, each as one task. Either may have no files.
#[derive(Debug)]
pub(crate) struct Sweep {
    /// Decides whether a snapshot is accepted.
    pub tallied: SweepTask,
    pub swept: SweepTask,
}

impl Composer {
    /// The files that must be read after all merges; None if there are none.
    ///
    /// # Errors
    /// The code of a quarantined row that a snapshot needs; disk failures.
    pub(crate) fn plan_sweep(&mut self) -> Result<Option<Sweep>> {
        let tallied = self.check_snapshot()?;
        let kind = SweepKind::of(&self.means);
        let swept = match kind {
            SweepKind::Missing => self.unseen_files()?,
            SweepKind::History => {
                let mut files = self.unseen_files()?;
                files.extend(self.means.table.states.files.iter().map(SweptFile::state));
                files
            }
            SweepKind::Truncate => self
                .truncated_files()?
                .iter()
                .map(SweptFile::data)
                .collect(),
        };
        if tallied.is_empty() && swept.is_empty() {
            return Ok(None);
        }
        let limits = &self.means.limits;
        let directory = SpillDirectory::new(limits, self.means.table.attempt);
        let empty = || DeadRows::new(&directory, limits.list_bytes());
        let output = &mut self.merged.output;
        // The results of the sweep add to the composer's positions, and a repeated task must not skip those.
        let seen = Arc::new(std::mem::replace(&mut output.seen, empty()));
        let skipped = if kind == SweepKind::Truncate {
            let mut replaced = empty();
            for path in output.dead.paths() {
                replaced.add_dead(Arc::clone(&path), &output.dead.of(&path)?)?;
            }
            Arc::new(replaced)
        } else {
            Arc::clone(&seen)
        };
        let plan = Arc::new(self.plan.clone());
        Ok(Some(Sweep {
            tallied: SweepTask::new(&plan, tallied, seen),
            swept: SweepTask::new(&plan, swept, skipped),
        }))
    }

    /// Accepts or rejects a snapshot by the counts of all tallied files.
    ///
    /// # Errors
    /// `TOO_MANY_DELETES`.
    pub(crate) fn take_tally(&mut self, tally: Tally) -> Result<()> {
        tally.check_fraction(&self.means.table.resolved.spec)?;
        if let Some(warning) = tally.scope_warning() {
            self.plan.settled.counts.warnings.push(warning);
        }
        Ok(())
    }

    /// Makes the checks of a snapshot that need no scan, and returns the files that the others need.
    fn check_snapshot(&mut self) -> Result<Vec<SweptFile>> {
        let Some(sequence) = &self.numbers.snapshot else {
            return Ok(Vec::new());
        };
        let table = &self.means.table;
        let settled = &mut self.plan.settled;
        missing::check_rejects(table, &self.merged.rejects, settled.counts.events)?;
        // The dump of a merged table must be new for each of its source tables.
        let dumped = settled
            .source_truncates
            .iter()
            .filter_map(|(name, _)| self.numbers.source_truncates.get(name));
        let latest = dumped
            .flat_map(|own| &own.earlier)
            .chain(&self.numbers.truncates)
            .max();
        if latest == Some(sequence) && !table.snapshot.files.is_empty() {
            return Err(snapshot::repeated_position(&table.resolved.spec.name));
        }
        if latest > Some(sequence) {
            let warning = snapshot::stale_position();
            if let Some(accepted) = &settled.accepted {
                accepted.check(&table.resolved.spec.name, [&warning])?;
            }
            settled.counts.warnings.push(warning);
        }
        let has_scope = Missing::new(&self.means, settled)?.has_scope();
        if table.resolved.spec.max_delete_fraction.is_some() && !self.unseen_files()?.is_empty() {
            self.files_where(|_, _| true)
        } else if has_scope {
            self.files_where(|_, seen| seen > 0)
        } else {
            Ok(Vec::new())
        }
    }

    /// The data files that may have live rows whose keys are not in the batch.
    fn unseen_files(&self) -> Result<Vec<SweptFile>> {
        self.files_where(|file, seen| {
            !file
                .num_records()
                .is_ok_and(|rows| seen + file.deleted_count() >= rows)
        })
    }

    /// Selects data files, given the number of their rows whose keys are in the batch.
    fn files_where(&self, selects: impl Fn(&AddFile, u64) -> bool) -> Result<Vec<SweptFile>> {
        let mut files = Vec::new();
        for file in self.means.table.snapshot.files.iter() {
            if selects(
                file,
                self.merged.output.seen.of(&file.path)?.positions.len(),
            ) {
                files.push(SweptFile::data(file));
            }
        }
        Ok(files)
    }

    fn truncated_files(&mut self) -> Result<Vec<Arc<AddFile>>> {
        let numbers = &self.numbers;
        // With hard deletes a truncate below an earlier one has nothing left to do.
        let rises = self.means.rules.mode() == MergeMode::Flagged
            || numbers.new_truncates.last() > numbers.truncates.iter().max();
        let sweeps = rises && !is_on(Mutant::TruncateOfNamedKeys);
        let greatest = numbers.new_truncates.last().filter(|_| sweeps);
        let sources = Vec::from_iter(numbers.truncated_sources());
        if greatest.is_none() && sources.is_empty() {
            return Ok(Vec::new());
        }
        let table = &self.means.table;
        let rules = numbers.sweep_rules(table, None)?;
        truncation::select_files(table, &rules, greatest, &sources, &mut self.merged.output)
    }
}
