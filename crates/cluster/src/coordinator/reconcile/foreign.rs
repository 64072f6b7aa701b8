//! Commits of others behind the head, and a log that is shorter than it should be; `integration` takes in
//! what they did to rows.

use std::sync::Arc;

use tidegate_change::{Code, Digest, Error, Result, TableVersion};
use tidegate_delta::actions::Action;
use tidegate_delta::log::{CommitOrigin, TableCommit, classify};
use tidegate_delta::{DeltaLog, Domain, TableDefinition, TableSnapshot, names};

use super::Reconciler;
use super::remedy::Remedy;
use crate::coordinator::log::draft::time_of;
use crate::coordinator::log::presence::{is_there, read_again};
use crate::metadata::limits::REASON_BYTES_MAX;
use crate::metadata::{
    Entry, Outcome, Quarantine, REMEDY_SEPARATOR, Refusal, SyncForeign, TableId, TableState,
};

/// Integrations of one call: each is lost to a commit of others that came meanwhile.
const INTEGRATIONS_MAX: u32 = 32;

impl Reconciler {
    /// Takes commits of others into the history and into what Tidegate keeps beside the rows; quarantines the
    /// table for those that cannot be taken in.
    ///
    /// Nothing may be prepared on the table. Returns the state whose head is an own commit, or behind whose
    /// newest own commit nothing needs to be known. Only that head may be built on: another coordinator may
    /// at any time move the head over commits that it has yet to take in.
    pub(crate) async fn follow_log(&self, id: &TableId) -> Result<Arc<TableState>> {
        for _ in 0..INTEGRATIONS_MAX {
            self.sync_log(id).await?;
            if let Some(known) = Box::pin(self.integrate(id)).await? {
                let table = self.cluster.known_table(id).await?;
                if table.head_attempt.is_some() || table.head == known.head {
                    return Ok(table);
                }
                continue;
            }
            self.publisher.resolve(id).await?;
        }
        Err(Error::new(
            Code::CommitConflict,
            "other engines commit faster than their changes can be reconciled",
        ))
    }

    /// Moves the head over commits of others.
    ///
    /// A log is cleaned from its old end. So where the head's commit is, all behind it are, and the first slot
    /// that is empty is the log's end: a look at two slots, however long the log is.
    pub(crate) async fn sync_log(&self, id: &TableId) -> Result<()> {
        let mut table = self.cluster.known_table(id).await?;
        let log = self.cluster.log(&table)?;
        let (is_head_there, next) = futures::join!(
            self.has_head(id, &table, &log),
            log.read_commit_if_there(table.next_version())
        );
        let is_head_there = is_head_there?;
        if is_head_there && next?.is_none() {
            return Ok(());
        }
        if !is_head_there {
            // An old head may have been cleaned away behind others' commits: the group knows the newest.
            table = self.cluster.table(id).await?;
        }
        let listed = match is_head_there {
            true => None,
            false => self.listed(id, &table, &log).await?,
        };
        self.check_head(id, &table, &log).await?;
        loop {
            let next = table.next_version();
            let commit = log.read_commit_if_there(next).await?;
            if commit.is_none() && listed.is_none_or(|latest| next > latest) {
                return Ok(());
            }
            match commit {
                Some(commit) if !matches!(classify(&commit), CommitOrigin::Own { .. }) => {
                    self.follow_commit(id, &table, &commit).await?;
                }
                unknown => Box::pin(self.follow_unknown(id, &table, unknown.is_some())).await?,
            }
            table = self.cluster.known_table(id).await?;
        }
    }

    /// Whether the head's commit is in the log, checked as by [`Self::check_head`].
    async fn has_head(&self, id: &TableId, table: &TableState, log: &DeltaLog) -> Result<bool> {
        let Some(head) = table.head else {
            return Ok(false);
        };
        let name = names::commit(head);
        let (is_there, checked) = futures::join!(
            is_there(log, &name),
            Box::pin(self.check_head(id, table, log))
        );
        checked.and(is_there)
    }

    /// Handles a version after the head that Tidegate wrote, or whose commit has expired.
    async fn follow_unknown(&self, id: &TableId, table: &TableState, exists: bool) -> Result<()> {
        self.require_current(id, table).await?;
        if self.catch_up(id, table).await? {
            return Ok(());
        }
        let version = table.next_version();
        let why = match exists {
            true => format!(
                "version {version} or a later one was written by another directory or cluster"
            ),
            false => format!("version {version} expired from the Delta log before it was read"),
        };
        Err(self
            .quarantine(id, table, (Code::ForeignRewrite, why), Remedy::Adopt)
            .await)
    }

    /// The newest version of a log that lacks its head's commit; quarantines the table where the log ends
    /// before it.
    async fn listed(
        &self,
        id: &TableId,
        table: &TableState,
        log: &DeltaLog,
    ) -> Result<Option<TableVersion>> {
        let latest = log.latest_version().await?;
        if latest >= table.head {
            return Ok(latest);
        }
        require_gone(table, log).await?;
        let shown = latest.map_or_else(|| "none".to_owned(), |latest| latest.to_string());
        let head = table.head.unwrap_or_default();
        let why = format!("its log ends at version {shown}, but version {head} was acknowledged");
        Err(self
            .quarantine(id, table, (Code::LogBehindRaft, why), Remedy::RepairLog)
            .await)
    }

    /// Quarantines a table whose newest commit is not the one that was acknowledged.
    ///
    /// A head that this process has already read is not checked again, but one that it wrote is. A head that only a
    /// checkpoint holds cannot be checked.
    async fn check_head(&self, id: &TableId, table: &TableState, log: &DeltaLog) -> Result<()> {
        let (Some(head), Some(known)) = (table.head, table.head_digest) else {
            return Ok(());
        };
        if self.cluster.snapshots.cached(id, head, known).is_some()
            && self.cluster.published_head(id, table).is_none()
        {
            return Ok(());
        }
        match log.read_slot(head).await? {
            Some(slot) if Digest::of(&slot) != known => {
                read_again(log, head, &slot).await?;
                let why =
                    format!("the commit of version {head} is not the one that was acknowledged");
                Err(self
                    .quarantine(id, table, (Code::Corrupt, why), Remedy::RepairLog)
                    .await)
            }
            Some(_) | None => Ok(()),
        }
    }

    async fn follow_commit(
        &self,
        id: &TableId,
        table: &TableState,
        commit: &TableCommit,
    ) -> Result<()> {
        let version = commit.version;
        let entry = SyncForeign {
            table: id.clone(),
            version,
            digest: commit.digest(),
            time_ms: time_of(commit.info()).unwrap_or(table.head_time_ms),
        };
        match self
            .cluster
            .propose(Entry::SyncForeign(entry))
            .await?
            .outcome
        {
            // The prepared commit moves the head over this version, or is aborted.
            Outcome::Refused(Refusal::PendingExists { .. }) => self.publisher.resolve(id).await,
            // Any other refusal means that somebody else was first with the same decision.
            _ => Ok(()),
        }
    }

    /// Puts a table into quarantine for what was found in `table`, and returns the error that says so; that
    /// another commit was first when the table is no longer as it was then.
    pub(crate) async fn quarantine(
        &self,
        id: &TableId,
        table: &TableState,
        (code, why): (Code, String),
        remedy: Remedy,
    ) -> Error {
        // What others wrote is told, and may be long.
        let mut reason = format!("{code}: {why}");
        let hint = remedy.hint(table);
        reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX / 2));
        reason.extend([REMEDY_SEPARATOR, &hint]);
        reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
        let entry = Quarantine {
            table: id.clone(),
            expected: table.head,
            reason,
        };
        match self
            .cluster
            .require(&table.name, Entry::Quarantine(entry))
            .await
        {
            Err(error) => error,
            Ok(_) => Error::new(code, format!("table {}: {why}", table.name)).with_hint(hint),
        }
    }
}

/// A listing without the head counts only where the head cannot be read either.
async fn require_gone(table: &TableState, log: &DeltaLog) -> Result<()> {
    let Some(head) = table.head else {
        return Ok(());
    };
    match log.read_slot(head).await? {
        None => Ok(()),
        Some(_) => {
            let message = format!(
                "table {}: version {head} exists but is missing from the log listing",
                table.name
            );
            Err(Error::new(Code::Io, message))
        }
    }
}

/// What lies between the head and the newest own commit.
#[derive(Debug)]
pub(crate) enum Tail {
    /// Nothing that changes rows.
    Quiet,
    /// Commits of others behind the own one of that version; what the first found of them did.
    Foreign(TableVersion, String),
}

/// Looks from the head down to the newest own commit: all below it is known.
///
/// # Errors
/// `FOREIGN_REWRITE` when that commit is gone from the log and others changed the table; what the log says.
pub(crate) async fn tail(log: &DeltaLog, head: TableVersion) -> Result<Tail> {
    let mut change = None;
    let mut version = head;
    loop {
        let Some(commit) = log.read_commit_if_there(version).await? else {
            return unknown_tail(log, head, change).await;
        };
        match classify(&commit) {
            CommitOrigin::Own { .. } => {
                return Ok(change.map_or(Tail::Quiet, |what| Tail::Foreign(version, what)));
            }
            CommitOrigin::Harmless => {}
            CommitOrigin::Foreign { what, engine } => {
                let what = foreign_change(&commit, what, engine);
                if commit
                    .actions
                    .iter()
                    .any(|a| matches!(a, Action::Unknown(_)))
                {
                    let why = format!("{what}, and an unknown action");
                    return Err(Error::new(Code::ForeignRewrite, why));
                }
                change = Some(what);
            }
        }
        let Some(below) = version.0.checked_sub(1) else {
            return unknown_tail(log, head, change).await;
        };
        version = TableVersion(below);
    }
}

/// Without the newest own commit only the names of the live files tell whether others were there.
async fn unknown_tail(log: &DeltaLog, head: TableVersion, change: Option<String>) -> Result<Tail> {
    let refused = |why| Err(Error::new(Code::ForeignRewrite, why));
    if let Some(change) = change {
        return refused(format!("{change}, and the earlier commits have expired"));
    }
    let snapshot = log.snapshot(Some(head)).await?;
    match snapshot.files.iter().find(|file| !file.is_own()) {
        None => Ok(Tail::Quiet),
        Some(file) => refused(format!(
            "version {head} holds file {}, which another engine wrote or deleted rows of",
            file.path
        )),
    }
}

/// Refuses what others changed beside the files between two versions.
///
/// # Errors
/// `FOREIGN_REWRITE`, with what they changed.
pub(crate) fn check_declared(
    id: &TableId,
    before: &TableSnapshot,
    after: &TableSnapshot,
) -> Result<()> {
    let refused = |what: String| {
        let message = format!("another writer changed {what} by version {}", after.version);
        Err(Error::new(Code::ForeignRewrite, message))
    };
    if let Some(what) = TableDefinition::conflict(before, after) {
        return refused(what);
    }
    let names = before.domains.keys().chain(after.domains.keys());
    let mut kept = names.filter(|name| Domain::is_reserved(name));
    if let Some(name) = kept.find(|name| before.domains.get(*name) != after.domains.get(*name)) {
        return refused(format!("the domain {name}"));
    }
    let prefix = format!("{id}/");
    let names = before.transactions.keys().chain(after.transactions.keys());
    let mut own = names.filter(|name| name.starts_with(&prefix));
    let version = |snapshot: &TableSnapshot, name: &String| {
        snapshot.transactions.get(name).map(|txn| txn.version)
    };
    match own.find(|name| version(before, name) != version(after, name)) {
        Some(name) => refused(format!("the offset {name}")),
        None => Ok(()),
    }
}

/// What a stranger's commit did, with the first file that it names.
fn foreign_change(commit: &TableCommit, what: &str, engine: Option<String>) -> String {
    let version = commit.version;
    let engine = engine.unwrap_or_else(|| "another engine".to_owned());
    let file = commit.actions.iter().find_map(|action| match action {
        Action::Add(add) => Some(&add.path),
        Action::Remove(remove) => Some(&remove.path),
        _ => None,
    });
    let file = file.map_or_else(String::new, |path| format!(" of file {path}"));
    format!("version {version} by {engine} contains {what}{file}")
}
