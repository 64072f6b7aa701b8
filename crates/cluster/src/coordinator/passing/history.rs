//! What the commits since a job's submission mean for it: where its branch starts, and what it replays. Pure.

use serde::{Deserialize, Serialize};
use tidegate_change::source::InputOrder;
use tidegate_change::{AttemptId, BatchResult, Result, TableVersion};
use tidegate_delta::actions::Action;
use tidegate_delta::log::TableCommit;
use tidegate_delta::stored::OnBranch;
use tidegate_delta::{Domain, names};

use super::rules::OrderEffect;
use crate::coordinator::compaction;
use crate::coordinator::log::domain;
use crate::coordinator::log::references::attempt_of_commit;
use crate::metadata::JobNumber;

/// The domain of [`PassingNote`]. Only the commit that sets it is read.
pub(super) const DOMAIN: Domain = Domain::Passing;

/// What the commit of a batch that kept its input tells the jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PassingNote {
    /// The jobs up to this log index were submitted before the batch.
    pub arrival: u64,
    /// The batch's clock (R-G2).
    pub now_ms: i64,
    /// The size of its input.
    pub bytes: u64,
    /// A digest of the columns that its events set.
    pub shape: Option<u64>,
    /// What the order of its events meant; None if the cluster did not use it yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<InputOrder>,
}

/// A committed batch that can be replayed.
#[derive(Debug)]
pub(super) struct PassingBatch {
    pub attempt: AttemptId,
    pub note: PassingNote,
    pub result: BatchResult,
}

/// One version, as a job sees it.
#[derive(Debug)]
pub(super) enum Change {
    /// A batch that kept its input.
    Passing(Box<PassingBatch>),
    /// It changes nothing that a branch has.
    Unrelated,
    /// It only moves rows, so a branch may undo it. It has the oldest attempt whose files it has replaced.
    Compaction(u64),
    /// A batch that cannot be replayed, such as an earlier job.
    Batch,
    /// Anything else, such as an erasure or another engine's commit.
    Other,
}

impl Change {
    pub(super) fn of(commit: &TableCommit) -> Result<Self> {
        let is_unrelated = |action: &Action| match action {
            Action::Domain(domain) => Domain::rules_of(&domain.domain).branch == OnBranch::Ignored,
            other => matches!(other, Action::CommitInfo(_)),
        };
        if commit.actions.iter().all(is_unrelated) {
            return Ok(Self::Unrelated);
        }
        let Some((attempt, info)) = attempt_of_commit(commit).zip(commit.info()) else {
            return Ok(Self::Other);
        };
        if info.operation.as_deref() == Some(compaction::OPERATION) {
            let removed = commit.actions.iter().filter_map(|action| match action {
                Action::Remove(file) => Some(names::attempt_of(&file.path)),
                _ => None,
            });
            let oldest = removed.map(|attempt| attempt.map_or(0, |attempt| attempt.index));
            return Ok(Self::Compaction(oldest.min().unwrap_or(u64::MAX)));
        }
        let Some(result) = info.batch_result()? else {
            return Ok(Self::Other);
        };
        Ok(match domain(&commit.actions, DOMAIN) {
            Some(note) if !note.removed => Self::Passing(Box::new(PassingBatch {
                attempt,
                note: note.value()?,
                result,
            })),
            _ => Self::Batch,
        })
    }
}

/// Where a job's branch starts, given the versions since its submission.
#[derive(Debug)]
pub(super) struct BranchPlan {
    job: JobNumber,
    effect: OrderEffect,
    /// The version before the first batch that passed the job; None if the branch starts at the head.
    pub base: Option<TableVersion>,
    /// The batches to replay, oldest first.
    pub batches: Vec<PassingBatch>,
    /// Whether the job follows the batches that passed it, because it cannot replay them.
    pub is_reordered: bool,
}

impl BranchPlan {
    pub(super) fn new(job: JobNumber, effect: OrderEffect) -> Self {
        Self {
            job,
            effect,
            base: None,
            batches: Vec::new(),
            is_reordered: false,
        }
    }

    /// Takes the next version. Once the job is reordered, later versions do not matter.
    pub(super) fn add(&mut self, version: TableVersion, change: Change) {
        let Some(first) = self.batches.first() else {
            if let Change::Passing(batch) = change
                && batch.note.arrival >= self.job.0
                && !self.is_reordered
            {
                self.base = Some(TableVersion(version.0.saturating_sub(1)));
                self.batches.push(*batch);
            }
            return;
        };
        match (change, self.effect) {
            (Change::Passing(batch), _) => self.batches.push(*batch),
            (Change::Unrelated, _) | (Change::Compaction(_), OrderEffect::Events) => {}
            (Change::Compaction(oldest), _) if oldest >= first.attempt.index => {}
            // The head has these batches already. Applying them again lets them win their ties with the job.
            (Change::Compaction(_) | Change::Batch, OrderEffect::Ties) => self.base = None,
            _ => {
                self.base = None;
                self.batches.clear();
                self.is_reordered = true;
            }
        }
    }
}

/// The number of first batches that one merge replays with the result of replaying them one by one.
pub(super) fn group_len(batches: &[PassingBatch], effect: OrderEffect, bytes_max: u64) -> usize {
    let Some(first) = batches.first() else {
        return 0;
    };
    let mut bytes = 0;
    // Ties may be decided by column (R-T3b), and the limits of rejects apply to each batch.
    let joinable = batches.iter().take_while(|batch| {
        let counters = &batch.result.counters;
        bytes += batch.note.bytes;
        // The events of ordered batches break their ties alike in one merge (R-T7).
        let is_ordered = batch.note.order == Some(InputOrder::Ordered);
        (effect == OrderEffect::None || (effect == OrderEffect::Ties && is_ordered))
            // The numbers of different batches cannot be compared.
            && batch.note.order == first.note.order
            && batch.note.order != Some(InputOrder::Numbered)
            && bytes <= bytes_max
            && batch.note.shape.is_some()
            && batch.note.shape == first.note.shape
            && counters.ties + counters.quarantined == 0
    });
    joinable.count().max(1)
}
