//! `Expire`: vacuum gives up the versions below one.

use serde::{Deserialize, Serialize};
use tidegate_change::TableVersion;

use super::{CommitKind, Outcome, Refusal, State, TableId};

/// Orders vacuum and restore: no restore is running at this entry, and later ones reject the expired versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expire {
    /// The table.
    pub table: TableId,
    /// The oldest version whose files are kept.
    pub oldest_kept: TableVersion,
}

impl Expire {
    pub(super) fn apply(&self, state: &mut State) -> Result<Outcome, Refusal> {
        let table = state.table_mut(&self.table)?;
        table.require_active()?;
        let prepared = table.pending.iter().map(|pending| &pending.opened.attempt);
        if table
            .attempts
            .values()
            .chain(prepared)
            .any(|attempt| attempt.kind == CommitKind::Restore)
        {
            return Err(Refusal::Busy);
        }
        table.oldest_kept = table.oldest_kept.max(self.oldest_kept);
        Ok(Outcome::Done)
    }
}
