//! Takes in what commits of others did: a commit of our own, of kind `Maintenance`, after which index and
//! hidden state know every row again (commit protocol, "Foreign commits").

use std::sync::Arc;

use tidegate_apply::{ForeignWork, Integration, is_index_damage};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableSnapshot;

use super::Reconciler;
use super::foreign::{self, Tail};
use crate::coordinator::commit::attempt::OpenTry;
use crate::coordinator::commit::conflicts::Conflicts;
use crate::coordinator::log::resolved_spec;
use crate::metadata::{CommitKind, TableId, TableState};

/// What history shows.
const OPERATION: &str = "INTEGRATE";

/// What others did, up to the head.
struct Found {
    before: Arc<TableSnapshot>,
    after: Arc<TableSnapshot>,
    /// The first commit that changed something, for people.
    change: String,
}

/// What an integration came to.
enum Taken {
    /// There was nothing to take in.
    Nothing,
    /// It is in the log.
    Committed,
    /// Another commit was first.
    Lost,
}

impl Reconciler {
    /// Takes in what others committed behind the newest own commit, and returns the state that has nothing to
    /// be taken in; none when yet another commit was first.
    ///
    /// # Errors
    /// `FOREIGN_DUPLICATE` or `FOREIGN_REWRITE` after the table was put into quarantine; failures of storage.
    pub(crate) async fn integrate(&self, id: &TableId) -> Result<Option<Arc<TableState>>> {
        let table = self.cluster.known_table(id).await?;
        // A head of our own: what was below it was taken in before it.
        if table.head_attempt.is_some() {
            return Ok(Some(table));
        }
        let found = match self.find_foreign(id, &table).await {
            Ok(None) => return Ok(Some(table)),
            Ok(Some(found)) => found,
            Err(error) => return Err(self.refused(id, &table, error, None).await),
        };
        let restored = self.foreign_restore(id, &table, &found.before, &found.after);
        if let Some(version) = Box::pin(restored).await? {
            Box::pin(self.commit_restore(id, &table, version)).await?;
            let table = self.cluster.known_table(id).await?;
            return Ok(table.head_attempt.is_some().then_some(table));
        }
        if let Err(error) = foreign::check_declared(id, &found.before, &found.after) {
            return Err(self.refused(id, &table, error, None).await);
        }
        let mut tried = self.try_integration(id, &table, &found, false).await;
        if let Err(error) = &tried
            && is_index_damage(error)
        {
            tracing::warn!(table = table.name, %error, "the key index is rebuilt from the table");
            tried = self.try_integration(id, &table, &found, true).await;
        }
        match tried {
            Err(error) => Err(self.refused(id, &table, error, Some(&found.change)).await),
            Ok(Taken::Nothing) => Ok(Some(table)),
            Ok(Taken::Committed) => {
                let table = self.cluster.known_table(id).await?;
                Ok(table.head_attempt.is_some().then_some(table))
            }
            Ok(Taken::Lost) => Ok(None),
        }
    }

    async fn find_foreign(&self, id: &TableId, table: &TableState) -> Result<Option<Found>> {
        let Some(head) = table.head else {
            return Ok(None);
        };
        let log = self.cluster.log(table)?;
        let Tail::Foreign(base, change) = foreign::tail(&log, head).await? else {
            return Ok(None);
        };
        let before = self.cluster.snapshots.at(id, &log, (base, None)).await?;
        let after = self
            .cluster
            .snapshots
            .at(id, &log, (head, table.head_digest))
            .await;
        let after = after.map_err(|e| match e.code() {
            // Such as a protocol that this build does not have.
            Code::Unsupported => Error::new(Code::ForeignRewrite, e.to_string()).with_source(e),
            _ => e,
        })?;

        Ok(Some(Found {
            before,
            after,
            change,
        }))
    }

    /// The error of a refusal, with the table in quarantine for what cannot be taken in.
    async fn refused(
        &self,
        id: &TableId,
        table: &TableState,
        error: Error,
        change: Option<&str>,
    ) -> Error {
        match error.code() {
            Code::ForeignRewrite | Code::ForeignDuplicate => {
                let why = match change {
                    Some(change) => format!("{change}: {error}"),
                    None => error.to_string(),
                };
                match Box::pin(self.foreign_remedy(id, table)).await {
                    Ok(remedy) => {
                        self.quarantine(id, table, (error.code(), why), remedy)
                            .await
                    }
                    Err(failure) => failure,
                }
            }
            _ => error,
        }
    }

    async fn try_integration(
        &self,
        id: &TableId,
        table: &TableState,
        found: &Found,
        rebuild_index: bool,
    ) -> Result<Taken> {
        let log = self.cluster.log(table)?;
        let mut work = ForeignWork {
            root: log.root().clone(),
            resolved: resolved_spec(&table.name, &found.before)?,
            before: Arc::clone(&found.before),
            after: Arc::clone(&found.after),
            attempt: self.cluster.attempt_id(0),
            now_ms: self.cluster.clock.now_ms(),
            rebuild_index,
            limits: self.cluster.options.limits.clone(),
            indexes: self.cluster.indexes.clone(),
        };
        if !work.is_needed() {
            return Ok(Taken::Nothing);
        }
        let attempt = self
            .committer
            .open_plain(id, table, CommitKind::Maintenance)
            .await?;
        work.attempt = self.cluster.attempt_id(attempt);
        let open = OpenTry {
            id,
            table,
            log: &log,
            attempt,
        };
        match self.publish_integration(&open, work).await {
            Ok(true) => Ok(Taken::Committed),
            tried => {
                let ended = open.ended(tried, self.committer.give_up(&open).await);
                ended.map(|_| Taken::Lost)
            }
        }
    }

    async fn publish_integration(&self, open: &OpenTry<'_>, work: ForeignWork) -> Result<bool> {
        let Integration { actions, counts } = self.cluster.workers.integrate(work).await?;
        let kind = CommitKind::Maintenance;
        let committed = self
            .committer
            .try_plain(open, (kind, OPERATION), actions)
            .await?;
        if committed.is_none() {
            return Ok(false);
        }
        Conflicts::count(&self.publisher.conflicts.integrated);
        tracing::info!(
            table = open.table.name,
            inserted = counts.inserted,
            updated = counts.updated,
            deleted = counts.deleted,
            rewritten = counts.rewritten,
            "reconciled commits of other engines"
        );
        Ok(true)
    }
}
