//! `CatchUp`: stale metadata is replaced by what the Delta log records.

use serde::{Deserialize, Serialize};
use tidegate_change::TableVersion;

use super::{Adopt, Outcome, Refusal, State, TableState};

/// Moves the head over commits that this metadata log once decided and then lost in a rollback.
///
/// Open and aborted attempts are forgotten without clean-up, because any of them may have committed. Vacuum
/// deletes the files of those that did not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUp {
    /// The stale head.
    pub expected: Option<TableVersion>,
    /// The table according to its Delta log.
    pub found: Adopt,
}

impl CatchUp {
    pub(super) fn apply(&self, state: &mut State, index: u64) -> Result<Outcome, Refusal> {
        let table = state.table(&self.found.table)?;
        if let Some(pending) = &table.pending {
            return Err(Refusal::PendingExists {
                version: pending.version,
            });
        }
        if table.head != self.expected || table.head >= Some(self.found.head) {
            return Err(Refusal::HeadMoved { head: table.head });
        }
        let current = TableState {
            status: table.status.clone(),
            owner: table.owner,
            vacuumed: table.vacuumed,
            oldest_kept: table.oldest_kept,
            ..self.found.table_state(table.incarnation, state.protocol)?
        };
        *state.table_mut(&self.found.table)? = current;
        state.skip_attempts(index, self.found.attempt_max);
        Ok(Outcome::Done)
    }
}
