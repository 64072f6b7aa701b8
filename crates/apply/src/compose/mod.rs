//! The commit of a batch, composed of what its tasks did.
//!
//! It gathers what several tasks share: the dead positions of old files, the index, rejects files, and the domains.
//! `sweep` plans and runs the tasks for the rows that no event names.

mod caveats;
mod merged_rejects;
mod reject_limit;
pub(crate) mod sweep;
mod warnings;

use std::sync::Arc;

use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::spec::TableMode;
use tidegate_change::spec::layout::SequenceSource;
use tidegate_change::{Error, Result};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::names;
use tokio::task::JoinSet;

use crate::events::reject;
use crate::merge::history;
use crate::merge::key_changes::journal::Journal;
use crate::merge::merged::Merged;
use crate::merge::part::{MergePart, PartialManifest};
use crate::merge::plan::{BatchTable, MergePlan, Numbers};
use crate::merge::slice::SliceMeans;
use crate::merge::writing::dead_rows::DeadRows;
use crate::merge::writing::feed_decision::{FeedDecision, FeedOutline};
use crate::merge::writing::vectors::WrittenVectors;
use crate::resources::spill::SpillDirectory;
use crate::resources::stage::Stage;
use crate::resources::threads::{died, start};
use crate::table::progress::{
    Progress, RejectsChange, RejectsFile, StateManifest, sequence_from_json, sequence_to_json,
};
use crate::table::{TableView, progress, retention, state_files};
use crate::work::{Manifest, PhaseMeans};

/// Composes a commit.
#[derive(Debug)]
pub(crate) struct Composer {
    table: BatchTable,
    plan: MergePlan,
    numbers: Numbers,
    means: SliceMeans,
    merged: Merged,
    tasks_have_changes: bool,
}

impl Composer {
    /// A commit of nothing yet.
    ///
    /// # Errors
    /// `CORRUPT` when the plan contradicts the table.
    pub(crate) fn new(table: &BatchTable, plan: &MergePlan, means: &PhaseMeans) -> Result<Self> {
        let numbers = Numbers::new(&table.view, plan)?;
        let directory = SpillDirectory::new(&means.limits, table.view.attempt);
        Ok(Self {
            means: SliceMeans::new(&table.view, &numbers, &means.limits)?,
            merged: Merged::new(&means.limits, &directory)?,
            table: table.clone(),
            plan: plan.clone(),
            numbers,
            tasks_have_changes: false,
        })
    }

    /// Takes the rows of a task.
    ///
    /// # Errors
    /// `CORRUPT` when they have another schema; disk failures.
    pub(crate) async fn take_stage(&mut self, stage: Stage) -> Result<()> {
        self.merged.take_stage(stage).await
    }

    /// Takes the only merge of a batch as it is, including its change rows. Only rejects may have come before it.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn take_part(&mut self, part: MergePart) -> Result<()> {
        let mut own = part.merged;
        for rejects in own.rejects.take_each() {
            self.merged.rejects.push(rejects?)?;
        }
        std::mem::swap(&mut own.rejects, &mut self.merged.rejects);
        self.merged = own;
        Ok(())
    }

    /// Takes what a task on another node reports apart from rows.
    ///
    /// # Errors
    /// `CORRUPT` when it contradicts the table.
    pub(crate) fn take_manifest(&mut self, manifest: PartialManifest) -> Result<()> {
        self.merged.take_manifest(&self.table, manifest)
    }

    /// Notes whether a task has change rows, which it may still hold.
    pub(crate) fn take_outline(&mut self, outline: FeedOutline) {
        self.tasks_have_changes |= outline.has_changes;
    }

    /// What the decision on change files must know of all results so far.
    #[must_use]
    pub(crate) fn outline(&self) -> FeedOutline {
        let mut outline = self.merged.outline(self.means.rules.feed());
        outline.has_changes |= self.tasks_have_changes;
        outline
    }

    /// The dead positions of all results so far. Whoever removes some must pass their vectors to [`Self::take_vectors`].
    pub(crate) fn dead_rows(&mut self) -> &mut DeadRows {
        &mut self.merged.output.dead
    }

    /// Takes the deletion vectors that a task has written.
    pub(crate) fn take_vectors(&mut self, vectors: WrittenVectors) {
        self.merged.output.vectors.add(vectors);
    }

    /// Writes what is left and says what the commit must say.
    ///
    /// # Errors
    /// Failures of storage; `CORRUPT` when the parts contradict the table.
    pub(crate) async fn compose(mut self, decision: FeedDecision) -> Result<Manifest> {
        let table = Arc::clone(&self.table.view);
        let output = &mut self.merged.output;
        output.finish_feed(&table, decision).await?;
        let data_change = decision != FeedDecision::Invisible;
        let mut actions = std::mem::take(&mut self.table.definition);
        // Each takes a core for itself.
        let (index, own) = (output.take_index(), Arc::clone(&table));
        let mut writing = JoinSet::new();
        start(&mut writing, async move { index.write(&own).await });
        let files = output.file_actions(&table, data_change).await;
        let index = writing.join_next().await;
        actions.append(&mut files?);
        let index = index.ok_or_else(|| Error::internal("no index is written"))?;
        actions.extend(output.take_written_index(index.map_err(died)??));
        let mut states = retention::surviving(&table);
        states.append(&mut output.states);
        let states = StateManifest { files: states };
        if states != table.states {
            actions.push(Action::Domain(DomainMetadata::of(
                progress::STATE,
                &states,
            )?));
        }
        actions.extend(self.write_rejects().await?);
        actions.extend(Box::pin(self.advance_journal()).await?);
        actions.extend(
            self.numbers
                .store_source_truncates(&table, self.means.rules.mode())?,
        );
        let partition_warning = warnings::many_partitions(&table, &actions);
        let mut progress = self.next_progress()?;
        progress.has_warned_of_partitions |= partition_warning.is_some();
        if progress != table.progress {
            actions.push(Action::Domain(DomainMetadata::of(
                progress::PROGRESS,
                &progress,
            )?));
        }
        let mut settled = self.plan.settled;
        actions.extend(settled.domains.drain(..).map(Action::Domain));
        caveats::report_reader_features(&table.snapshot, &actions, &mut settled.counts.warnings);
        let output = &mut self.merged.output;
        let counters = &mut output.counters;
        counters.events = settled.counts.events;
        counters.ignored = settled.counts.ignored;
        counters.absent = settled.counts.absent;
        counters.unrepresentable = settled.counts.unrepresentable;
        counters.unresolved = self.merged.unresolved;
        let tie = self.merged.tie_example.as_deref();
        let mark = caveats::check_truncated_sequence(&table.snapshot, &settled, counters, tie)?;
        actions.extend(mark);
        actions.extend(caveats::judge_old_images(
            &settled,
            &self.merged.old_images,
        )?);
        if let Some(numbering) = settled.numbering.filter(|_| counters.inserted > 0) {
            actions.push(Action::Domain(numbering.domain()?));
        }
        let mut warnings = warnings::of_batch(
            (&table.resolved.spec, &table.layout),
            &settled.counts,
            counters,
            (self.merged.tie_example, settled.ties.order),
        );
        let timing = &settled.counts.timing;
        timing.report(&table.resolved.spec, counters, &mut warnings);
        warnings.extend(history::unknown_tracked_columns(&table));
        warnings.extend(partition_warning);
        Ok(Manifest {
            actions,
            counters: *counters,
            watermark: progress.watermark,
            offsets: settled.counts.offsets,
            other: settled.counts.other,
            expectations: settled.counts.expectations,
            written: std::mem::take(&mut output.written),
            downloaded_bytes: table.downloaded_bytes(),
            resolved: settled.evolved.then_some(settled.resolved),
            warnings,
            ..Manifest::default()
        })
    }

    /// Adds the batch's departures to the journal of key changes, and drops old ones (R-K6).
    async fn advance_journal(&mut self) -> Result<Option<Action>> {
        let (report, output) = (&self.merged.key_changes, &mut self.merged.output);
        let changes = (&report.journal, &mut self.merged.departures);
        let (table, rules) = (&self.table.view, &self.means.rules);
        let (action, abandoned) = Journal::advance(table, rules, changes, output).await?;
        for warning in report.warnings(abandoned) {
            if let Some(accepted) = &self.plan.settled.accepted {
                accepted.check(&table.resolved.spec.name, [&warning])?;
            }
            self.plan.settled.counts.warnings.push(warning);
        }
        Ok(action)
    }

    /// Writes the rejects, a file for as many as fit into memory, merges small files and forgets old ones.
    async fn write_rejects(&mut self) -> Result<Vec<Action>> {
        let (table, merged) = (&self.table.view, &mut self.merged);
        let counters = &mut merged.output.counters;
        counters.quarantined = merged.rejects.rows();
        let mut written = Vec::new();
        let version = table.snapshot.version.next().0;
        for group in merged.rejects.take_groups() {
            let path = names::rejects_file(table.attempt, table.next_file());
            let batch = reject::sorted_rejects(&group.load()?)?;
            let has_parked = reject::has_parked(&batch)?;
            if !has_parked {
                let events = self.plan.settled.counts.events;
                reject_limit::check(&table.resolved.spec, counters.quarantined, events)?;
            }
            counters.bytes_written += state_files::write_file(&table.root, &path, &batch).await?;
            counters.files_written += 1;
            merged.output.written.push(path.clone());
            written.push(RejectsFile {
                path,
                rows: batch.num_rows() as u64,
                version,
                arrived_ms: table.now_ms,
                decoded_bytes: Some(batch.get_array_memory_size() as u64),
                has_parked,
                ..RejectsFile::default()
            });
        }
        let retention_ms = table.resolved.spec.rejects_retention.ms();
        let mut change = RejectsChange {
            added: written,
            begin_ms: retention_ms.map(|ms| table.now_ms.saturating_sub(ms)),
            unreplayed: tidegate_query::replayable::next_version(&table.snapshot).cast_unsigned(),
            ..RejectsChange::default()
        };
        let paths = Box::pin(merged_rejects::merge(table, &mut change, counters)).await?;
        merged.output.written.extend(paths);
        progress::rejects_actions(&table.snapshot, change)
    }

    fn next_progress(&self) -> Result<Progress> {
        let (table, numbers): (&TableView, _) = (&self.table.view, &self.numbers);
        let encoder = &table.encoder;
        let before: Option<SequenceBytes> = sequence_from_json(encoder, &table.progress.watermark)?
            .filter(|_| !is_on(Mutant::WatermarkFalls));
        // Tables without a sequence have none to remember (R-W1). The next snapshot must follow the bounds of a seed.
        let has_sequence = table.layout.sequence_by != SequenceSource::None
            || table.resolved.spec.mode == TableMode::Snapshot;
        let greatest = self.merged.max_sequence.clone().filter(|_| has_sequence);
        let watermark = before.max(greatest).max(numbers.max_truncate.clone());
        let watermark = watermark.max(numbers.snapshot.clone());
        let mut former_watermark = table.progress.former_watermark.clone();
        if sequence_from_json(encoder, &former_watermark)? <= watermark {
            former_watermark = serde_json::Value::Null;
        }
        let mut watermark = sequence_to_json(encoder, watermark.as_ref())?;
        if table.layout.sequence_by == SequenceSource::Position {
            watermark = tidegate_decode::without_unused_members(watermark);
        }
        Ok(Progress {
            watermark,
            former_watermark,
            source: self.plan.settled.source.clone(),
            truncates: numbers.remembered(table, self.means.rules.mode())?,
            horizon: sequence_to_json(encoder, numbers.horizon.as_ref())?,
            times: numbers.times.clone(),
            purged_before_ms: table.purged_before_ms,
            has_warned_of_partitions: table.progress.has_warned_of_partitions,
        })
    }
}
