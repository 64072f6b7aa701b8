//! `Adopt`: a table comes back from its log alone.

use serde::{Deserialize, Serialize};
use tidegate_change::{Digest, TableVersion};

use super::create_table::register;
use super::{LogProgress, Outcome, Refusal, State, TableId, TableState};

/// Takes a table with everything that its log says about progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adopt {
    /// The table's id.
    pub table: TableId,
    /// Its name.
    pub name: String,
    /// Its root.
    pub location: String,
    /// The newest version.
    pub head: TableVersion,
    /// Its commit time, milliseconds.
    pub head_time_ms: i64,
    /// Digest of its bytes, where its commit is there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head_digest: Option<Digest>,
    /// Progress at that version.
    #[serde(flatten)]
    pub progress: LogProgress,
    /// Highest attempt number of this metadata log that the table's files carry.
    #[serde(default)]
    pub attempt_max: u64,
}

impl Adopt {
    pub(super) fn apply(&self, state: &mut State, index: u64) -> Result<Outcome, Refusal> {
        let table = self.table_state(index, state.protocol)?;
        let outcome = register(state, &self.table, table)?;
        state.skip_attempts(index, self.attempt_max);
        Ok(outcome)
    }

    pub(super) fn table_state(
        &self,
        incarnation: u64,
        protocol: u32,
    ) -> Result<TableState, Refusal> {
        self.progress.check(protocol)?;
        let mut table = TableState::unborn(self.name.clone(), self.location.clone(), incarnation);
        table.head = Some(self.head);
        table.head_time_ms = self.head_time_ms;
        table.head_digest = self.head_digest;
        self.progress.replace_in(&mut table);
        table.require_room(0)?;
        Ok(table)
    }
}
