//! The replicated log as the rest sees it: propose an entry, read the state.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use tidegate_change::{Result, WriterId};

use super::{Entry, Outcome, State, TableId, TableState};

/// An entry that is durable on a quorum and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Its log index.
    pub index: u64,
    /// What it did.
    pub outcome: Outcome,
}

/// The log that orders everything about tables.
///
/// Its methods may be cancelled; a proposal that was cancelled may still be decided.
#[async_trait]
pub trait Consensus: Debug + Send + Sync {
    /// Id that attempts of this log carry.
    fn writer(&self) -> WriterId;

    /// Makes an entry durable on a quorum and applies it.
    ///
    /// # Errors
    /// `NOT_LEADER` when it was certainly not decided, `OUTCOME_UNKNOWN` when nobody can tell, or what ended
    /// this member. A refused entry is an `Ok` with a refusal.
    async fn propose(&self, entry: Entry) -> Result<Applied>;

    /// The state, which holds at least all entries whose proposal has returned to anybody before the call.
    ///
    /// # Errors
    /// When this member cannot tell.
    async fn read(&self) -> Result<Arc<State>>;

    /// The state as this member has it, which may lag behind the group's.
    fn known_state(&self) -> Arc<State>;

    /// Pauses a caller that polls the state. It returns when this member's state meets the condition, or earlier.
    async fn pause_until(&self, _condition: &(dyn for<'s> Fn(&'s State) -> bool + Sync)) {
        tokio::task::yield_now().await;
    }

    /// One table of the state that [`Self::read`] returns. This is cheaper with many tables, because the next entry must
    /// copy a state that a caller still holds.
    ///
    /// # Errors
    /// As [`Self::read`].
    async fn table(&self, id: &TableId) -> Result<Option<Arc<TableState>>> {
        Ok(self.read().await?.tables.get(id).map(Arc::clone))
    }

    /// The same by name, with its id.
    ///
    /// # Errors
    /// As [`Self::read`].
    async fn table_named(&self, name: &str) -> Result<Option<(TableId, Arc<TableState>)>> {
        let state = self.read().await?;
        let found = state.table_named(name);
        Ok(found.map(|(id, table)| (id.clone(), Arc::clone(table))))
    }

    /// A table as this member has it, without a word of the group: with everything that earlier calls of this
    /// member have returned, and not always with what others did since.
    ///
    /// For steps whose decision is checked again when it is made: by the entry that is proposed, or by a slot of
    /// a table's log.
    ///
    /// # Errors
    /// As [`Self::read`].
    async fn known_table(&self, id: &TableId) -> Result<Option<Arc<TableState>>> {
        self.table(id).await
    }

    /// The same by name, with its id.
    ///
    /// # Errors
    /// As [`Self::read`].
    async fn known_table_named(&self, name: &str) -> Result<Option<(TableId, Arc<TableState>)>> {
        self.table_named(name).await
    }
}
