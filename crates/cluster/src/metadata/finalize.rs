//! `Finalize`: the slot holds the prepared bytes.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use tidegate_change::TableVersion;

use super::limits::BATCH_MARKS_MAX;
use super::{
    BatchMark, Outcome, Pending, ProducerMark, Refusal, State, TableId, TableState, TableStatus,
};

/// Makes the prepared attempt the head; proposed by whoever saw its bytes in the slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finalize {
    /// The table.
    pub table: TableId,
    /// The version.
    pub version: TableVersion,
    /// The attempt.
    pub attempt: u64,
}

impl Finalize {
    pub(super) fn apply(&self, state: &mut State) -> Result<Outcome, Refusal> {
        let table = state.table(&self.table)?;
        if table.head == Some(self.version) && table.head_attempt == Some(self.attempt) {
            return Ok(Outcome::Finalized);
        }
        table.require_pending(self.version, self.attempt)?;
        let table = state.table_mut(&self.table)?;
        if let Some(pending) = table.pending.take() {
            let (attempt, time_ms) = (pending.opened.attempt.clone(), pending.time_ms);
            finish(table, *pending);
            super::jobs::note_commit(state, &attempt, self.version, time_ms);
        }
        Ok(Outcome::Finalized)
    }
}

fn finish(table: &mut TableState, pending: Pending) {
    table.head = Some(pending.version);
    table.head_time_ms = pending.time_ms;
    table.head_attempt = Some(pending.opened.index);
    table.head_digest = Some(pending.commit_digest);
    if let Some(rewind) = &pending.rewind {
        rewind.replace_in(table);
        table.status = TableStatus::Active;
    }
    for batch in pending.opened.attempt.batches {
        table.batches_count += 1;
        let mark = batch.mark(pending.version, pending.time_ms);
        remember(&mut table.marks, &mut table.producers, mark);
    }
    for (partition, next) in pending.offsets {
        let known = table.offsets.entry(partition).or_insert(next);
        *known = next.max(*known);
    }
    if let Some(watermark) = pending.watermark {
        table.watermark = watermark;
    }
}

/// Notes that a batch is in the table; the oldest ids are forgotten, but for the places in their sources' sequences.
pub(crate) fn remember(
    marks: &mut VecDeque<BatchMark>,
    producers: &mut BTreeMap<String, ProducerMark>,
    mark: BatchMark,
) {
    if let Some(sequence) = &mark.sequence {
        let producer = producers.entry(sequence.source.clone()).or_default();
        producer.producer_epoch = producer.producer_epoch.max(sequence.producer_epoch);
    }
    marks.push_back(mark);
    if marks.len() > BATCH_MARKS_MAX
        && let Some(sequence) = marks.pop_front().and_then(|mark| mark.sequence)
        && let Some(producer) = producers.get_mut(&sequence.source)
    {
        producer.forgotten = producer.forgotten.max(Some(sequence.number));
    }
}
