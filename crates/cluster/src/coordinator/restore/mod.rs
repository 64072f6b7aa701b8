//! Restore: a new version with the rows, hidden state and progress of an earlier one.
//!
//! No data file is copied. `actions` builds the commit, `log::restores` records which versions it undoes, and
//! `target` decides whether a version can be restored and recognises the `RESTORE` of another engine.

mod actions;
mod target;

use futures::future::BoxFuture;
use serde::Serialize;
use tidegate_change::spec::FeedMode;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_delta::TableDefinition;
use tidegate_delta::actions::Action;
use tidegate_delta::feed::record_changes;

use super::Reconciler;
use super::commit::attempt::{OpenTry, Progress};
use super::commit::rewrite_feed::RewriteFeed;
use super::notes::warnings;
use crate::coordinator::log::resolved_spec;
use crate::metadata::{CommitKind, TableId, TableState};

/// The operation in the table's history; other engines use the same name.
const OPERATION: &str = "RESTORE";

/// The result of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Restored {
    /// The table.
    pub table: String,
    /// The new version.
    pub version: TableVersion,
    /// The version whose contents it has.
    pub restored_version: TableVersion,
    /// Data files added back, or given their earlier deletion vector.
    pub files_added: u64,
    /// Data files removed, or given their earlier deletion vector.
    pub files_removed: u64,
    /// Whether a `table alter` was undone too.
    pub spec_changed: bool,
}

impl Reconciler {
    /// Returns a table to an earlier version, including its tombstones, watermark, offsets and batch ids. This
    /// also ends a quarantine that another engine's commits caused.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `INVALID_VERSION`, `EXPIRED` if the version was vacuumed, or a storage error.
    pub fn restore<'a>(
        &'a self,
        name: &'a str,
        version: TableVersion,
    ) -> BoxFuture<'a, Result<Restored>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(name).await?;
            // An unknown outcome is not retried: a second restore would undo batches that followed the first.
            let may_repeat = |error: &Error| error.code() == Code::Fenced;
            self.committer
                .retry_locked_if(&id, name, may_repeat, || self.try_restore(&id, version))
                .await
        })
    }

    async fn try_restore(&self, id: &TableId, version: TableVersion) -> Result<Option<Restored>> {
        self.publisher.resolve(id).await?;
        self.committer
            .close_leftovers(id, &*self.cluster.table(id).await?)
            .await?;
        self.sync_log(id).await?;
        self.commit_restore(id, &*self.cluster.table(id).await?, version)
            .await
    }

    /// Commits a restore on the head of `table`; None if another commit was first.
    pub(crate) async fn commit_restore(
        &self,
        id: &TableId,
        table: &TableState,
        version: TableVersion,
    ) -> Result<Option<Restored>> {
        let log = self.cluster.log(table)?;
        let attempt = self
            .committer
            .open_plain(id, table, CommitKind::Restore)
            .await?;
        let open = OpenTry {
            id,
            table,
            log: &log,
            attempt,
        };
        match Box::pin(self.publish_restore(&open, version)).await {
            Ok(Some(restored)) => Ok(Some(restored)),
            tried => open.ended(tried, self.committer.give_up(&open).await),
        }
    }

    async fn publish_restore(
        &self,
        open: &OpenTry<'_>,
        version: TableVersion,
    ) -> Result<Option<Restored>> {
        let name = &open.table.name;
        // ORDER: the target is checked after the attempt is open. No version expires until it is closed.
        let target = self.restore_target(open.id, open.table, version).await;
        let target = target.map_err(|e: Error| e.context(format!("table {name}")))?;
        let current = self.cluster.head_snapshot(open.id, open.table).await?;
        let target = TableDefinition::restorable(&current, target)?;
        let now_ms = self.cluster.clock.now_ms();
        let (mut actions, rewind) =
            actions::plan(&current, &target, &open.table.producers, now_ms)?;
        let spec = resolved_spec(name, &target)?.spec;
        if spec.change_data_feed == FeedMode::True {
            let attempt = self.cluster.attempt_id(open.attempt);
            record_changes(open.log, (&current, &target), attempt, &mut actions).await?;
            let feed =
                RewriteFeed::write(name, open.log, (&current, &target), attempt, &actions).await?;
            actions.extend(feed.change_files);
            if let Some(warning) = feed.warning {
                actions.extend(warnings::of_batch(&current, &[warning], &[], now_ms)?);
            }
        }
        // The restore may be undoing another engine's commit that removed the spec.
        let stored = resolved_spec(name, &current).ok().map(|own| own.spec);
        if let Some(stored) = &stored {
            let previous = Some((&*current, stored));
            warnings::follow_spec(&mut actions, previous, &spec, now_ms)?;
        }
        let count =
            |is: fn(&Action) -> bool| actions.iter().filter(|action| is(action)).count() as u64;
        let files_added = count(|action| matches!(action, Action::Add(_)));
        let files_removed = count(|action| matches!(action, Action::Remove(_)));
        let progress = Progress {
            rewind: Some(Box::new(rewind)),
            ..Progress::default()
        };
        let committed = self
            .committer
            .try_with_progress(open, (CommitKind::Restore, OPERATION), actions, progress)
            .await?;
        let Some(committed) = committed else {
            return Ok(None);
        };
        tracing::info!(table = name, version = %committed, restored_version = %version, "table restored");
        Ok(Some(Restored {
            table: name.clone(),
            version: committed,
            restored_version: version,
            files_added,
            files_removed,
            spec_changed: stored != Some(spec),
        }))
    }
}
