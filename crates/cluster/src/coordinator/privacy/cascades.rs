//! The commits that carry an erasure from one table to another.

use futures::future::BoxFuture;
use tidegate_apply::InheritedKeys;
use tidegate_apply::erasure::Erasures;
use tidegate_change::{AttemptId, Result};
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::{Action, DomainMetadata};

use super::PrivacyCommits;
use crate::coordinator::TableDefinitions;
use crate::format;
use crate::metadata::TableState;

const OPERATION: &str = "ERASE";

impl PrivacyCommits {
    /// Commits a domain that is derived from the table's latest version.
    ///
    /// # Errors
    /// Those of `derive`, and of any commit.
    pub fn record_cascade<'a>(
        &'a self,
        name: &'a str,
        derive: &'a (dyn Fn(&TableSnapshot) -> Result<DomainMetadata> + Sync),
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(name).await?;
            let one_try = || async {
                let (table, snapshot) = self.reconciler.writable_head(&id, name).await?;
                let actions = vec![Action::Domain(derive(&snapshot)?)];
                self.committer
                    .commit_schema(&id, &table, OPERATION, actions)
                    .await
            };
            self.committer
                .retry_locked(&id, name, one_try)
                .await
                .map(drop)
        })
    }

    /// Gives a table the erased keys of another. Returns false if it already has rows.
    ///
    /// # Errors
    /// Those of any commit.
    pub fn inherit_keys<'a>(
        &'a self,
        name: &'a str,
        keys: &'a InheritedKeys,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(name).await?;
            let one_try = || async {
                let (table, snapshot) = self.reconciler.writable_head(&id, name).await?;
                if !snapshot.files.is_empty() {
                    return Ok(Some(keys.are_in(&Erasures::of(&snapshot)?)));
                }
                let write = |attempt| {
                    self.definitions
                        .key_actions(keys, &table, Some(&*snapshot), attempt)
                };
                let version = self
                    .committer
                    .commit_schema_with(&id, &table, OPERATION, write)
                    .await?;
                Ok(version.map(|_| true))
            };
            self.committer.retry_locked(&id, name, one_try).await
        })
    }
}

impl TableDefinitions {
    /// Adds the actions by which a table takes over erased keys.
    pub(crate) async fn with_keys(
        &self,
        mut actions: Vec<Action>,
        keys: Option<&InheritedKeys>,
        table: &TableState,
        attempt: AttemptId,
    ) -> Result<Vec<Action>> {
        if let Some(keys) = keys {
            actions.extend(self.key_actions(keys, table, None, attempt).await?);
        }
        Ok(actions)
    }

    async fn key_actions(
        &self,
        keys: &InheritedKeys,
        table: &TableState,
        snapshot: Option<&TableSnapshot>,
        attempt: AttemptId,
    ) -> Result<Vec<Action>> {
        let mut actions = keys
            .write(self.cluster.log(table)?.root(), snapshot, attempt)
            .await?;
        actions.push(format::declare_erasures());
        Ok(actions)
    }
}
