//! A table's lasting warnings. They are stored in its log, so they commit with the batch that caused them.

use futures::future::BoxFuture;
use tidegate_change::{LastingWarning, LastingWarnings, Result, TableVersion, Warning};
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::{Action, DomainMetadata};

use super::Coordinator;
use crate::metadata::TableId;

/// The action that adds a batch's warnings to the table's, and withdraws any that its actions resolve.
pub(super) fn of_batch(
    snapshot: &TableSnapshot,
    warnings: &[Warning],
    actions: &[Action],
    time_ms: i64,
) -> Result<Option<Action>> {
    let old_files = super::old_files::warnings(snapshot, actions);
    let mut lasting = warnings
        .iter()
        .filter(|warning| warning.is_lasting())
        .chain(&old_files)
        .peekable();
    let ended = Vec::from_iter(tidegate_apply::progress::ended_warning(actions)?);
    if lasting.peek().is_none() && ended.is_empty() {
        return Ok(None);
    }
    let before: LastingWarnings = snapshot.domain(LastingWarnings::DOMAIN)?;
    let mut stored = before.clone();
    ended.iter().for_each(|warning| stored.withdraw(warning));
    for warning in lasting {
        stored.record(warning, time_ms);
    }
    (stored != before).then(|| store(&stored)).transpose()
}

fn store(warnings: &LastingWarnings) -> Result<Action> {
    DomainMetadata::of(LastingWarnings::DOMAIN, warnings).map(Action::Domain)
}

impl Coordinator {
    /// Records a warning that belongs to no batch, as a new version.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, or a storage error.
    pub fn warn<'a>(
        &'a self,
        name: &'a str,
        warning: &'a Warning,
    ) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            let now_ms = self.parts.clock.now_ms();
            let record = |stored: &mut LastingWarnings| stored.record(warning, now_ms);
            Ok(self.edit_warnings(name, "WARN", record).await?.0)
        })
    }

    /// Removes and returns the warnings with one of the codes, or all if no code is given.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, or a storage error.
    pub fn acknowledge<'a>(
        &'a self,
        name: &'a str,
        codes: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<LastingWarning>>> {
        Box::pin(async move {
            let remove = |stored: &mut LastingWarnings| stored.acknowledge(codes);
            Ok(self
                .edit_warnings(name, "ACKNOWLEDGE WARNINGS", remove)
                .await?
                .1)
        })
    }

    /// Removes warnings whose cause has ended.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, or a storage error.
    pub fn withdraw<'a>(
        &'a self,
        name: &'a str,
        has_ended: &'a (dyn Fn(&Warning) -> bool + Sync),
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let remove = |stored: &mut LastingWarnings| stored.withdraw_if(has_ended);
            let edited = self
                .edit_warnings(name, "ACKNOWLEDGE WARNINGS", remove)
                .await;
            edited.map(drop)
        })
    }

    async fn edit_warnings<T>(
        &self,
        name: &str,
        operation: &'static str,
        edit: impl Fn(&mut LastingWarnings) -> T,
    ) -> Result<(TableVersion, T)> {
        let (id, _) = self.table_named(name).await?;
        let one_try = || self.try_edit_warnings(&id, name, operation, &edit);
        self.retry_beside_jobs(&id, name, one_try).await
    }

    /// Returns none if another commit was first.
    async fn try_edit_warnings<T>(
        &self,
        id: &TableId,
        name: &str,
        operation: &'static str,
        edit: &impl Fn(&mut LastingWarnings) -> T,
    ) -> Result<Option<(TableVersion, T)>> {
        let (table, snapshot) = self.writable_head(id, name).await?;
        let before: LastingWarnings = snapshot.domain(LastingWarnings::DOMAIN)?;
        let mut after = before.clone();
        let outcome = edit(&mut after);
        if after == before {
            return Ok(Some((snapshot.version, outcome)));
        }
        let actions = vec![store(&after)?];
        let version = self.commit_schema(id, &table, operation, actions).await?;
        Ok(version.map(|version| (version, outcome)))
    }
}
