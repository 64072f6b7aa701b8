//! Lets a small batch commit before an earlier batch job, with the same result as in the order of submission.
//!
//! A backfill can run for hours, and the stream of the same table should not stop for that long. But order can matter,
//! for example in a tie, so the stream's batches cannot simply be applied first. Instead, the job works on a *branch*,
//! a private version of the table that no reader sees. A later batch *passes* the job: it commits to the table as
//! usual, and also stores a copy of its input, which is encrypted because it may hold masked or erased values. The job
//! replays that input on its branch, after its own events.
//!
//! ```text
//! table                                   branch of the job
//! v10                                     starts from v10, and applies the backfill
//! v11 = v10 + batch A, which passes
//! v12 = v11 + batch B, which passes       replays A, and then B
//!                                         takes a turn, so that the stream pauses, and replays any remaining batches
//! v13 = v10 + backfill + A + B            commits the difference between v12 and the branch
//! ```
//!
//! A batch waits for the job instead if it exceeds `PASSING_BYTES_MAX`, is a snapshot, a statement or a job, truncates
//! the table, changes columns, or shares a numbered source or a source partition with the job. It also waits if the job
//! is a snapshot, a column change or an erasure, if an earlier writer is waiting, or if the table's spec allows no
//! branch. A branch requires `mode: cdc`, SCD type 1 or 2, and a `change_data_feed` other than `true`.
//!
//! `Passage` classifies a writer by the jobs that it may pass, and `Clearance` is the resulting decision for one try.
//! If arrival order affects more than ties, as with a CDC format or `tombstone_retention`, a batch passes only if a
//! single batch job is ahead of it: a second job would need a version that has the first job but not the batch, and no
//! such version exists. Where order cannot matter, a batch that is not replayed may still commit between two jobs, while
//! neither works on a branch.
//!
//! The result can differ from the order of submission if a batch has passed a job, and a later commit cannot be
//! replayed, such as another job's. A compaction normally needs no replay, and never restarts a job (see
//! `BranchPlan::add` for the exception before a branch starts).
//!
//! - If the job finds that commit before its branch starts, as a second job finds the commit of the first, it starts
//!   from the latest version. If order decides only ties, and the commit is a batch, the job then replays the passing
//!   batches, so that they win their ties again. Otherwise it applies after them.
//! - If the job finds that commit while it works on its branch, it restarts, holds the table, and applies last.
//!
//! A job that applies after the batches that passed it fails if it meets a tie that the order decides. It warns with
//! `REORDERED` if the order can affect the rows in another way.
//!
//! Invariant: a job commits its branch only after it has examined every version since the branch began, and its
//! `Prepare` expects the last of them, so it cannot overwrite a batch. The waits of
//! [`State::job_ahead`](crate::metadata::State::job_ahead) are not needed for that: they only keep the job from
//! restarting.
//!
//! The parts of this module are:
//!
//! - this file: the side of the small batch, which stores its input and leaves a note in its commit;
//! - `job`: the side of the job, which replays those batches on its [branch](tidegate_apply::passing);
//! - `history`: which commits a job replays;
//! - `rules`: what a table's spec allows.
//!
//! `log::branches` records the versions that a job's commit has replaced, for vacuum and compaction.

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

/// The largest input of a batch that may pass a job. The input is held in memory to be encrypted and replayed.
pub const PASSING_BYTES_MAX: u64 = 64 << 20;

/// The decision whether one try of a batch may run, given the unfinished jobs of its table.
#[derive(Debug)]
pub(crate) enum Clearance {
    /// The batch commits normally, and no job has to replay it.
    Free,
    /// The batch commits before the jobs, and stores its input for their replay, encrypted with this key.
    Passing(Digest),
    /// The batch must wait at this position, for a job or for an earlier writer that has a reservation.
    Blocked(WriterPlace),
}

impl Submitted<'_> {
    /// Returns the total size of the input, or `None` if the size of a source is unknown.
    fn input_bytes(&self) -> Option<u64> {
        let sources = self.request.sources.iter();
        sources.map(|source| source.input.bytes()).sum()
    }

    /// Returns the position of this batch among the jobs of its table.
    ///
    /// The position names the batch's numbered source and partitions, because it may not pass a job that has any of
    /// them.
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
    /// Decides whether a batch runs normally, passes the table's jobs, or waits.
    ///
    /// The result reflects the Raft state that this node knows, so a try asks again after it has opened its attempt.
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

        // The passage specifies which jobs this kind of batch may pass on this table.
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

        // The Raft state determines whether the actual jobs allow that.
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

    /// Stores the input of a passing batch that was executed at `now_ms`, and returns the note for its commit.
    ///
    /// A job finds the batches to replay by these notes, and replays each with its original clock.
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

        // When a job is passed for the first time, Raft records the first version that may hold a passing batch.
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
            order: manifest.input_order,
        };
        DomainMetadata::of(history::DOMAIN, &note).map(Action::Domain)
    }
}
