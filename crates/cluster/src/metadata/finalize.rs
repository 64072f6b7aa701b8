//! `Finalize`: the slot holds the prepared bytes.

use serde::{Deserialize, Serialize};
use tidegate_change::TableVersion;

use super::{
    CommitKind, Outcome, Pending, Refusal, State, TableId, TableState, TableStatus, remember,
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
        let protocol = state.protocol;
        let table = state.table_mut(&self.table)?;
        if let Some(pending) = table.pending.take() {
            let (attempt, time_ms) = (pending.opened.attempt.clone(), pending.time_ms);
            finish(table, *pending, protocol);
            super::jobs::note_commit(state, &self.table, &attempt, self.version, time_ms);
        }
        Ok(Outcome::Finalized)
    }
}

fn finish(table: &mut TableState, pending: Pending, protocol: u32) {
    table.head = Some(pending.version);
    table.head_time_ms = pending.time_ms;
    table.head_attempt = Some(pending.opened.index);
    table.head_digest = Some(pending.commit_digest);
    table.summary = pending.summary;
    if let Some(rewind) = &pending.rewind {
        rewind.replace_in(table);
        if pending.opened.attempt.kind == CommitKind::Restore {
            table.status = TableStatus::Active;
        }
    }
    for batch in pending.opened.attempt.batches {
        table.batches_count += 1;
        let mark = batch.mark(pending.version, pending.time_ms);
        remember(&mut table.marks, &mut table.producers, mark, protocol);
    }
    for (partition, next) in pending.offsets {
        let known = table.offsets.entry(partition).or_insert(next);
        *known = next.max(*known);
    }
    if let Some(watermark) = pending.watermark {
        table.watermark = watermark;
    }
}
