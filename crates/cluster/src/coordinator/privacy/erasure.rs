//! The steps of an erasure. Each is recorded in the table, so that a repeated erasure continues an interrupted one.
//!
//! 1. `remove_keys` commits a version without the keys. Its feed still has their rows, as deletes. If no version has
//!    them, it only records them, and the other steps are skipped.
//! 2. `start_history` commits the first version that stays.
//! 3. `delete_history` deletes everything before it, and `scrub` asks the nodes to clean their disks.
//! 4. `finish_erasure` lets newer events of the keys in.

use futures::future::BoxFuture;
use tidegate_apply::erasure::{self, Erasures, HistoryStart};
use tidegate_apply::job::{self, Removal};
use tidegate_change::{Code, Digest, Error, Result, TableVersion};
use tidegate_delta::actions::Action;
use tidegate_delta::log::{CommitOrigin, classify};
use tidegate_delta::{DeltaLog, TableSnapshot, names};

use super::PrivacyCommits;
use crate::coordinator::KeptVersions;
use crate::coordinator::access::hold::Hold;
use crate::coordinator::batch::batch_ids;
use crate::coordinator::{Publisher, VacuumReport};
use crate::format;
use crate::metadata::{Entry, Scrub, TableId};
use crate::workers::with_pool;

const OPERATION: &str = "ERASE";
/// Most versions that are read to find the last one that changed rows.
const LOOK_BACK: u64 = 64;

impl PrivacyCommits {
    /// Commits a version whose files and index lack the keys. Batches wait meanwhile.
    ///
    /// # Errors
    /// Those of any commit.
    pub fn remove_keys<'a>(
        &'a self,
        name: &'a str,
        removal: Removal<'a>,
    ) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(name).await?;
            let _quiet = self.writers.background.stop(&id).await;
            let one_try = || async {
                let (table, snapshot) = self.reconciler.writable_head(&id, name).await?;
                let (table, snapshot) = (&table, &snapshot);
                let write = |attempt| async move {
                    let (work, size) = self.definitions.rewriting(table, snapshot, attempt)?;
                    let run = |pool| job::erase(removal, &work, &self.cluster.options.limits, pool);
                    let mut actions = self
                        .writers
                        .context
                        .guard(with_pool(&*self.cluster.workers, size, run))
                        .await?;
                    actions.push(format::declare_erasures());
                    Ok(actions)
                };
                self.committer
                    .commit_schema_with(&id, table, OPERATION, write)
                    .await
            };
            self.committer.retry_locked(&id, name, one_try).await
        })
    }

    /// The start of the history after the last [`Self::remove_keys`]. Commits that version unless it exists.
    ///
    /// # Errors
    /// Those of any commit.
    pub fn start_history<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<HistoryStart>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(name).await?;
            let one_try = || async {
                let (table, snapshot) = self.reconciler.writable_head(&id, name).await?;
                // The erasure would wait for an attempt that a failed try has left open.
                self.committer.close_leftovers(&id, &table).await?;
                let erasures = Erasures::of(&snapshot)?;
                if erasures.start.is_some() {
                    return Ok(erasures.start);
                }
                let start = Some(HistoryStart {
                    version: table.next_version().0,
                    unchanged_from: unchanged_from(&self.cluster.log(&table)?, snapshot.version)
                        .await?,
                    time_ms: table.head_time_ms,
                });
                let mut actions = vec![Erasures { start, ..erasures }.action()?];
                if snapshot.domains.contains_key(batch_ids::DOMAIN) {
                    actions.push(batch_ids::emptied(table.next_version())?);
                }
                Ok(self
                    .committer
                    .commit_schema(&id, &table, OPERATION, actions)
                    .await?
                    .and(start))
            };
            self.committer.retry_locked(&id, name, one_try).await
        })
    }

    /// The attempt that started the history, if it is this cluster's. Any earlier attempt may write the keys, because
    /// another node can start a compaction while they are being removed.
    ///
    /// # Errors
    /// A failure of the store or the log.
    pub fn first_clean_attempt<'a>(
        &'a self,
        name: &'a str,
        start: HistoryStart,
    ) -> BoxFuture<'a, Result<Option<u64>>> {
        Box::pin(async move {
            let (_, table) = self.cluster.table_named(name).await?;
            let version = TableVersion(start.version);
            self.retention
                .first_attempt(&self.cluster.log(&table)?, (version, version))
                .await
        })
    }

    /// Deletes the files and the log of all versions before the start.
    ///
    /// # Errors
    /// `UNAVAILABLE` while Iceberg readers are sent to such a version, and those of a vacuum.
    pub fn delete_history<'a>(
        &'a self,
        name: &'a str,
        start: HistoryStart,
    ) -> BoxFuture<'a, Result<VacuumReport>> {
        Box::pin(async move {
            let (_, table) = self.cluster.table_named(name).await?;
            let first = TableVersion(start.version);
            if self
                .cluster
                .log(&table)?
                .commit_range()
                .await?
                .is_some_and(|(oldest, _)| oldest < first)
            {
                let checkpoint = || Box::pin(self.retention.checkpoint_at(name, Some(first)));
                match checkpoint().await {
                    // A former owner of the job has written this checkpoint meanwhile, and deletes the commits before it.
                    Err(error) if matches!(error.code(), Code::Expired | Code::NotFound) => {
                        checkpoint().await?
                    }
                    written => written?,
                };
            }
            let kept = KeptVersions::default();
            Box::pin(self.retention.vacuum_with(name, false, Some(first), kept)).await
        })
    }

    /// The random secret of the metadata, which is created at its first use.
    ///
    /// # Errors
    /// Those of the log.
    pub fn secret(&self) -> BoxFuture<'_, Result<Digest>> {
        Box::pin(async move {
            if let Some(secret) = self.cluster.known_state().secret {
                return Ok(secret);
            }
            let key = tidegate_apply::passing::new_key()?;
            self.cluster.propose(Entry::Secret { key }).await?;
            self.cluster
                .state()
                .await?
                .secret
                .ok_or_else(|| Error::internal("the metadata has no secret"))
        })
    }

    /// Proposes a step of the nodes' cleanup.
    ///
    /// # Errors
    /// Those of the log.
    pub fn scrub(&self, step: Scrub) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.cluster.propose(Entry::Scrub(step)).await.map(drop) })
    }

    /// Ends the erasure whose history has this start.
    ///
    /// # Errors
    /// `COMMIT_CONFLICT` if another erasure has begun since, and those of any commit.
    pub fn finish_erasure<'a>(
        &'a self,
        name: &'a str,
        start: HistoryStart,
    ) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(name).await?;
            let one_try = || async {
                let (table, snapshot) = self.reconciler.writable_head(&id, name).await?;
                if Erasures::of(&snapshot)?.start != Some(start) {
                    return Ok(Some(None));
                }
                let log = self.cluster.log(&table)?;
                let write = |attempt| erasure::finish(log.root(), &snapshot, attempt);
                Ok(self
                    .committer
                    .commit_schema_with(&id, &table, OPERATION, write)
                    .await?
                    .map(Some))
            };
            let overtaken = || {
                Error::new(
                    Code::CommitConflict,
                    format!("table {name}: another erasure has begun"),
                )
                .with_hint("repeat this one")
            };
            self.committer
                .retry_locked(&id, name, one_try)
                .await?
                .ok_or_else(overtaken)
        })
    }
}

impl Publisher {
    /// Deletes a file that this node has written to the log if an erasure has deleted its version meanwhile, as can
    /// happen while a node is paused. A later vacuum deletes the file if this fails.
    ///
    /// The caller must have proposed an entry since the write. An erasure expires the versions before it lists the log,
    /// so either it lists the file, or this node knows of the expiry.
    pub(crate) async fn delete_if_erased(&self, id: &TableId, version: TableVersion, path: &str) {
        let deletion = async {
            let table = self.cluster.consensus.known_table(id).await?;
            let Some(table) = table.filter(|table| version < table.oldest_kept) else {
                return Ok(());
            };
            let newest = self.cluster.head_snapshot(id, &table).await?;
            let log = self.cluster.log(&table)?;
            let first = erased_before(&log, &newest, table.oldest_kept).await?;
            if first.is_none_or(|first| version >= first) {
                return Ok(());
            }
            Hold::new(&self.cluster, id, None).check().await?;
            log.root().delete(path).await
        };
        if let Err(error) = Box::pin(deletion).await {
            tracing::warn!(table_id = %id, path, %error, "failed to delete the log file of an expired version");
        }
    }
}

/// The latest version before which an erasure deletes the log. Nothing needs the earlier files once their versions have
/// expired and that version has a checkpoint.
pub(crate) async fn erased_before(
    log: &DeltaLog,
    newest: &TableSnapshot,
    oldest_kept: TableVersion,
) -> Result<Option<TableVersion>> {
    let erasures = Erasures::of(newest)?;
    for start in erasures.start.into_iter().chain(erasures.earlier_start) {
        let first = TableVersion(start.version);
        if first <= oldest_kept && log.root().exists(&names::checkpoint(first)).await? {
            return Ok(Some(first));
        }
    }
    Ok(None)
}

/// The version after the last one up to `head` that may have changed rows or columns.
async fn unchanged_from(log: &DeltaLog, head: TableVersion) -> Result<u64> {
    let changes = |action: &Action| match action {
        Action::Add(file) => file.data_change,
        Action::Remove(file) => file.data_change,
        other => matches!(other, Action::Cdc(_) | Action::Metadata(_)),
    };
    let mut first = head.0 + 1;
    while first > head.0.saturating_sub(LOOK_BACK)
        && let Some(commit) = log.read_commit_if_there(TableVersion(first - 1)).await?
        && !matches!(classify(&commit), CommitOrigin::Foreign { .. })
        && !commit.actions.iter().any(changes)
    {
        first -= 1;
    }
    Ok(first)
}
