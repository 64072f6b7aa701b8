//! `GcFloor`: all attempts below a floor are closed.

use serde::{Deserialize, Serialize};
use tidegate_change::TableVersion;

use super::{Outcome, Refusal, State, TableId, TableState};

/// Lets vacuum collect unreferenced files of older attempts, also those that a dead worker wrote late.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcFloor {
    /// The table.
    pub table: TableId,
    /// The floor.
    pub floor: u64,
    /// The proposer's time, milliseconds, where a vacuum begins with the entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<i64>,
}

/// When a table was vacuumed last: only ever used to tell when it is time again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Vacuumed {
    /// The newest version then.
    pub version: Option<TableVersion>,
    /// The time, milliseconds.
    pub time_ms: i64,
}

impl TableState {
    /// The oldest attempt whose end is not decided; none where all are closed.
    #[must_use]
    pub fn oldest_alive(&self) -> Option<u64> {
        let open = self.attempts.keys().next().copied();
        let pending = self.pending.as_ref().map(|pending| pending.opened.index);
        open.into_iter().chain(pending).min()
    }
}

impl GcFloor {
    pub(super) fn apply(&self, state: &mut State, index: u64) -> Result<Outcome, Refusal> {
        let alive = state.table(&self.table)?.oldest_alive();
        // No attempt may be opened later below the floor, so it cannot lie beyond this entry.
        if alive.is_some_and(|alive| alive < self.floor) || self.floor > state.attempt_number(index)
        {
            return Err(Refusal::Busy);
        }
        let table = state.table_mut(&self.table)?;
        table.gc_floor = table.gc_floor.max(self.floor);
        if let Some(time_ms) = self.time_ms {
            let version = table.head;
            table.vacuumed = Some(Vacuumed { version, time_ms });
        }
        Ok(Outcome::Done)
    }
}
