//! Small batches that commit before an earlier batch job, with the result of submission order.
//!
//! - this file: the side of the small batch, which keeps its input and leaves a note in its commit;
//! - `job`: the side of the job, which replays those batches on its [branch](tidegate_apply::passing);
//! - `history`: which commits a job replays; `rules`: what a table's spec allows;
//! - `branches`: the versions that a job's commit has replaced, for vacuum and compaction.
//!
//! The waits of [`State::job_ahead`](crate::metadata::State::job_ahead) only keep a job from starting again. Its commit is
//! safe because it has examined every version since its branch began, and `Prepare` expects the last of them.

mod history;
mod job;
mod rules;

use tidegate_apply::Manifest;
use tidegate_apply::passing::keep_input;
use tidegate_change::{Digest, Result};
use tidegate_delta::actions::{Action, DomainMetadata};

use self::history::PassingNote;
use super::Coordinator;
use super::batch::submit::Submitted;
use super::commit::attempt::OpenTry;
use crate::coordinator::log::resolved_spec;
use crate::metadata::{Entry, JobChange, JobNumber, Passage, TableState, WriterPlace};

/// The most input of a batch that passes a job. It is held in memory to be encrypted and replayed.
pub const PASSING_BYTES_MAX: u64 = 64 << 20;

/// What a table's unfinished jobs mean for one try of a batch.
#[derive(Debug)]
pub(crate) enum Clearance {
    /// It commits as if there were none.
    Free,
    /// It keeps its input for them, under this key.
    Passing(Digest),
    /// It must wait.
    Blocked(WriterPlace),
}

impl Submitted<'_> {
    fn input_bytes(&self) -> Option<u64> {
        let sources = self.request.sources.iter();
        sources.map(|source| source.input.bytes()).sum()
    }

    /// Its place among the jobs of its table.
    pub(crate) fn place(&self, passage: Passage, job: Option<JobNumber>) -> WriterPlace {
        let key = &self.request.key;
        let numbered = key.sequence.iter().map(|sequence| &sequence.source);
        WriterPlace {
            batch_id: Some(key.id.clone()),
            sources: numbered
                .chain(self.request.offsets.keys())
                .cloned()
                .collect(),
            passage,
            ..WriterPlace::of_edit(&self.id, self.arrival, job)
        }
    }
}

impl Coordinator {
    pub(crate) async fn clearance(
        &self,
        batch: &Submitted<'_>,
        table: &TableState,
    ) -> Result<Clearance> {
        let request = batch.request;
        let consensus = &self.cluster.consensus;
        if request.dry_run || !consensus.known_state().has_order(&batch.id, batch.arrival) {
            return Ok(Clearance::Free);
        }
        let passage = if self.writers.context.run().is_some() {
            Passage::Queued
        } else if request.editor.is_some() || request.replacement.is_some() {
            Passage::Edit
        } else if request.snapshot.is_some() || batch.cannot_pass {
            Passage::None
        } else {
            let snapshot = self.cluster.head_snapshot(&batch.id, table).await?;
            let is_small = batch
                .input_bytes()
                .is_some_and(|bytes| bytes <= PASSING_BYTES_MAX);
            rules::passage(&resolved_spec(&table.name, &snapshot)?.spec, is_small)
        };
        let place = batch.place(passage, self.writers.context.job());
        let state = consensus.known_state();
        if state.must_wait(&place) {
            return Ok(Clearance::Blocked(place));
        }
        Ok(match (passage, state.passing_key(&batch.id)) {
            (Passage::OneJob | Passage::AllJobs, Some(key)) => Clearance::Passing(key),
            _ => Clearance::Free,
        })
    }

    /// Keeps the input of a batch that was executed at `now_ms`, and returns the note for its commit.
    pub(crate) async fn leave_note(
        &self,
        open: &OpenTry<'_>,
        batch: &Submitted<'_>,
        manifest: &Manifest,
        key: Digest,
        now_ms: i64,
    ) -> Result<Action> {
        let attempt = self.cluster.attempt_id(open.attempt);
        keep_input(open.log.root(), attempt, &batch.request.sources, key).await?;
        let unpassed = self
            .cluster
            .known_state()
            .unpassed_jobs(open.id, batch.arrival.index);
        if !unpassed.is_empty() {
            let pass = JobChange::Pass {
                table: open.id.clone(),
                arrival: batch.arrival.index,
            };
            self.cluster
                .require(&open.table.name, Entry::Job(pass))
                .await?;
        }
        let note = PassingNote {
            arrival: batch.arrival.index,
            now_ms,
            bytes: batch.input_bytes().unwrap_or_default(),
            shape: manifest.shape,
        };
        DomainMetadata::of(history::DOMAIN, &note).map(Action::Domain)
    }
}
