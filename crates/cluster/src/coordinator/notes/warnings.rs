//! A table's lasting warnings. They are stored in its log, so they commit with the batch that caused them.

use futures::future::BoxFuture;
use tidegate_change::view::Obstacles;
use tidegate_change::{Error, LastingWarnings, Result, TableSpec, TableVersion, Warning};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{Domain, TableSnapshot};
use tidegate_iceberg::{downgrade_warning, shared_location_warning};

use super::{TableNotes, old_files};
use crate::metadata::TableId;

/// The action that adds a batch's warnings to the table's, and withdraws any that its actions resolve.
pub(crate) fn of_batch(
    snapshot: &TableSnapshot,
    warnings: &[Warning],
    actions: &[Action],
    time_ms: i64,
) -> Result<Option<Action>> {
    let old_files = old_files::warnings(snapshot, actions);
    let mut lasting = warnings
        .iter()
        .filter(|warning| warning.is_lasting())
        .chain(&old_files)
        .peekable();
    let ended = Vec::from_iter(tidegate_apply::progress::ended_warning(actions)?);
    if lasting.peek().is_none() && ended.is_empty() {
        return Ok(None);
    }
    let before: LastingWarnings = snapshot.domain(Domain::Warnings)?;
    let mut stored = before.clone();
    ended.iter().for_each(|warning| stored.withdraw(warning));
    for warning in lasting {
        stored.record(warning, time_ms);
    }
    (stored != before).then(|| store(&stored)).transpose()
}

/// Adds to a commit's actions the warnings that its spec raises or ends. A new table has no `previous` version and spec.
pub(crate) fn follow_spec(
    actions: &mut Vec<Action>,
    previous: Option<(&TableSnapshot, &TableSpec)>,
    spec: &TableSpec,
    time_ms: i64,
) -> Result<()> {
    let mut ended = previous.and_then(|(_, spec)| shared_location_warning(spec));
    let mut raised = shared_location_warning(spec);
    if ended == raised {
        (ended, raised) = (None, None);
    }
    let downgrade = previous.and_then(|(_, earlier)| downgrade_warning(earlier, spec));
    if ended.is_none() && raised.is_none() && downgrade.is_none() {
        return Ok(());
    }
    let is_warnings = |action: &Action| matches!(action, Action::Domain(domain) if domain.domain == Domain::Warnings);
    let pending = actions
        .iter()
        .position(is_warnings)
        .map(|at| actions.remove(at));
    let mut stored: LastingWarnings = match (pending, previous) {
        (Some(Action::Domain(domain)), _) => serde_json::from_str(&domain.configuration)
            .map_err(|e| Error::internal("failed to parse a commit's warnings").with_source(e))?,
        (_, Some((snapshot, _))) => snapshot.domain(Domain::Warnings)?,
        (_, None) => LastingWarnings::default(),
    };
    if let Some(ended) = ended {
        stored.withdraw_if(|warning| warning.code == ended.code);
    }
    for raised in raised.iter().chain(&downgrade) {
        stored.record(raised, time_ms);
    }
    actions.push(store(&stored)?);
    Ok(())
}

fn store(warnings: &LastingWarnings) -> Result<Action> {
    DomainMetadata::of(Domain::Warnings, warnings).map(Action::Domain)
}

impl TableNotes {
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
            let now_ms = self.cluster.clock.now_ms();
            let record = |stored: &mut LastingWarnings| stored.record(warning, now_ms);
            Ok(self.edit_warnings(name, "WARN", record).await?.0)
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

    /// Edits the warnings of a view and its obstacles, in one commit. `edit` gets the latest version.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, a storage error, or that of `edit`.
    pub fn edit_view<'a>(
        &'a self,
        name: &'a str,
        edit: impl Fn(&TableSnapshot, &mut LastingWarnings) -> Result<Obstacles> + Send + Sync + 'a,
    ) -> BoxFuture<'a, Result<()>> {
        let actions = move |snapshot: &TableSnapshot, warnings: &mut LastingWarnings| {
            let obstacles = edit(snapshot, warnings)?;
            let is_new = obstacles != snapshot.domain::<Obstacles>(Domain::ViewObstacles)?;
            let action = Action::Domain(DomainMetadata::of(Domain::ViewObstacles, &obstacles)?);
            Ok((Vec::from_iter(is_new.then_some(action)), ()))
        };
        Box::pin(async move { self.edit_notes(name, "VIEW STATE", actions).await.map(drop) })
    }

    async fn edit_warnings<T>(
        &self,
        name: &str,
        operation: &'static str,
        edit: impl Fn(&mut LastingWarnings) -> T,
    ) -> Result<(TableVersion, T)> {
        let only_warnings =
            |_: &TableSnapshot, warnings: &mut LastingWarnings| Ok((Vec::new(), edit(warnings)));
        self.edit_notes(name, operation, only_warnings).await
    }

    /// `edit` may return other actions for the same commit.
    pub(super) async fn edit_notes<T>(
        &self,
        name: &str,
        operation: &'static str,
        edit: impl Fn(&TableSnapshot, &mut LastingWarnings) -> Result<(Vec<Action>, T)>,
    ) -> Result<(TableVersion, T)> {
        let (id, _) = self.cluster.table_named(name).await?;
        let one_try = || self.try_edit_notes(&id, name, operation, &edit);
        self.committer.retry_beside_jobs(&id, name, one_try).await
    }

    /// Returns none if another commit was first.
    async fn try_edit_notes<T>(
        &self,
        id: &TableId,
        name: &str,
        operation: &'static str,
        edit: &impl Fn(&TableSnapshot, &mut LastingWarnings) -> Result<(Vec<Action>, T)>,
    ) -> Result<Option<(TableVersion, T)>> {
        let (table, snapshot) = self.reconciler.writable_head(id, name).await?;
        let before: LastingWarnings = snapshot.domain(Domain::Warnings)?;
        let mut after = before.clone();
        let (mut actions, outcome) = edit(&snapshot, &mut after)?;
        if after != before {
            actions.push(store(&after)?);
        }
        if actions.is_empty() {
            return Ok(Some((snapshot.version, outcome)));
        }
        let version = self
            .committer
            .commit_schema(id, &table, operation, actions)
            .await?;
        Ok(version.map(|version| (version, outcome)))
    }
}
