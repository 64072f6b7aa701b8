//! What a prepared commit becomes: only the content of its slot decides.
//!
//! Anybody may run this for any prepared commit, any number of times and at once: all write the same
//! bytes into a slot that is written once, and all read the same answer from it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::{ObjectStore, ObjectStoreExt};
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::spec::TableMode;
use tidegate_change::{AttemptId, Code, Digest, Error, Result, TableVersion};
use tidegate_delta::actions::parse_commit;
use tidegate_delta::log::{CommitOrigin, TableCommit, classify};
use tidegate_delta::{CreateOutcome, DeltaLog, names};

use super::conflicts::{ConflictCounts, Conflicts};
use crate::coordinator::ClusterAccess;
use crate::coordinator::log::draft::{CommitDraft, fence, rebased, time_of};
use crate::coordinator::log::presence::is_obsolete;
use crate::coordinator::log::references::files_of_attempt;
use crate::coordinator::log::resolved_spec;
use crate::coordinator::log::{presence, references};
use crate::format::Feature;
use crate::metadata::{
    Abort, CommitBytes, Entry, Finalize, Outcome, Pending, Rebase, SlotEvidence, TableId,
    TableState,
};

/// Writes of an empty slot before the caller is told to come again.
const PUT_TRIES: u32 = 4;
/// How old the knowledge may be that a commit is prepared, nanoseconds, when its slot is written: a publisher
/// that was away for longer looks again, since log clean-up may have emptied the slot meanwhile (K22).
/// It is short because an erasure deletes commits without a retention period.
const SIGHT_NS_MAX: u64 = 500_000_000;
/// Files of a prepared commit that are looked up at one time.
const LOOKS_AT_ONCE: usize = 64;
/// Steps of one resolution: each ends a prepared commit or moves it by a version.
const STEPS_MAX: u32 = 64;

/// Publishes prepared commits in the Delta log.
#[derive(Debug)]
pub struct Publisher {
    pub(crate) cluster: Arc<ClusterAccess>,
    pub(crate) conflicts: Conflicts,
}

impl Publisher {
    pub(crate) fn new(cluster: Arc<ClusterAccess>) -> Self {
        Self {
            cluster,
            conflicts: Conflicts::default(),
        }
    }

    /// Decides what is prepared on a table, until nothing is.
    ///
    /// # Errors
    /// `UNAVAILABLE` kinds when the store does not say what is in the slot; the commit stays prepared.
    pub fn resolve<'a>(&'a self, id: &'a TableId) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            // Where nothing is known to be prepared, the next entry tells whether that was old.
            if self.cluster.known_table(id).await?.pending.is_none() {
                return Ok(());
            }
            let seen_ns = self.cluster.clock.monotonic_ns();
            self.cluster.table(id).await?;
            self.resolve_seen(id, seen_ns).await
        })
    }

    /// The same where this member's state is known to be no older than a time: that of a proposal, or of a look.
    pub(crate) async fn resolve_seen(&self, id: &TableId, mut seen_ns: u64) -> Result<()> {
        for _ in 0..STEPS_MAX {
            let table = self.cluster.known_table(id).await?;
            let Some(pending) = &table.pending else {
                return Ok(());
            };
            let next_ns = self.cluster.clock.monotonic_ns();
            self.resolve_step(id, &table, pending, seen_ns).await?;
            // A step ends with an entry or a look, with which the state is as new as that.
            seen_ns = next_ns;
        }
        Err(Error::new(
            Code::CommitConflict,
            "failed to publish a prepared commit because of concurrent writes",
        ))
    }

    async fn resolve_step(
        &self,
        id: &TableId,
        table: &TableState,
        pending: &Pending,
        seen_ns: u64,
    ) -> Result<()> {
        let log = self.cluster.log(table)?;
        let is_inherited = self
            .cluster
            .snapshots
            .draft(id, pending.version, pending.commit_digest)
            .is_none();
        if is_inherited && Box::pin(is_obsolete(id, table, pending, &log)).await? {
            return self.abort_prepared(id, pending, Digest::of(&[])).await;
        }
        let ours = self.prepared_commit(id, &log, pending).await?;
        let to_write = match &ours {
            Some(draft) => draft.bytes.clone(),
            None => {
                fence(
                    self.cluster.attempt_id(pending.opened.index),
                    pending.time_ms,
                )?
                .bytes
            }
        };
        let written = self.write_slot(&log, (id, pending), &to_write, seen_ns);
        let Some(slot) = written.await? else {
            return Ok(());
        };
        if Digest::of(&slot) == pending.commit_digest {
            if let Some(draft) = &ours {
                self.cluster.snapshots.confirm(id, pending.version, draft);
            }
            self.finalize(id, table, pending, &log).await?;
            self.report_commit(&table.name, pending.version, ours.as_deref());
            return Ok(());
        }
        let actions = parse_commit(&names::commit(pending.version), &slot)?;
        let commit = TableCommit {
            version: pending.version,
            bytes: slot,
            actions,
        };
        // A restore records its own version, so it is planned again instead of rebased.
        match ours.filter(|_| pending.rewind.is_none()) {
            Some(ours) if Box::pin(self.is_beside(id, table, &log, &commit)).await? => {
                self.rebase(id, table, pending, (&log, &ours, &commit))
                    .await
            }
            Some(_) | None => self.abort_prepared(id, pending, commit.digest()).await,
        }
    }

    /// Whether a commit of others touches nothing that a commit of ours builds on (K14): one without data, or
    /// rows that came into a table without keys.
    async fn is_beside(
        &self,
        id: &TableId,
        table: &TableState,
        log: &DeltaLog,
        commit: &TableCommit,
    ) -> Result<bool> {
        match (classify(commit), table.head) {
            (CommitOrigin::Harmless, _) => Ok(true),
            (CommitOrigin::Foreign { .. }, Some(head)) if references::is_append(commit) => {
                let head = (head, table.head_digest);
                let snapshot = self.cluster.snapshots.at(id, log, head).await?;
                let resolved = resolved_spec(&table.name, &snapshot)?;
                Ok(resolved.spec.mode == TableMode::Append)
            }
            (CommitOrigin::Foreign { .. } | CommitOrigin::Own { .. }, _) => Ok(false),
        }
    }

    /// A prepared commit, if its bytes and the files that it names are still there.
    async fn prepared_commit(
        &self,
        id: &TableId,
        log: &DeltaLog,
        pending: &Pending,
    ) -> Result<Option<Arc<CommitDraft>>> {
        let attempt = self.cluster.attempt_id(pending.opened.index);
        let drafted = self
            .cluster
            .snapshots
            .draft(id, pending.version, pending.commit_digest);
        let draft = match drafted {
            Some(draft) => draft,
            None => match self.prepared_bytes(log, pending).await? {
                Some(bytes) => Arc::new(CommitDraft::parse(pending.version, bytes)?),
                None => return Ok(None),
            },
        };
        let named = match is_on(Mutant::FilesUnchecked) {
            true => BTreeSet::new(),
            false => files_of_attempt(attempt, &draft.actions)?,
        };
        let looks: Vec<_> = named
            .iter()
            .map(|path| presence::is_there(log, path))
            .collect();
        let looks = stream::iter(looks).buffer_unordered(LOOKS_AT_ONCE);
        let are_there = looks.try_all(std::future::ready);
        Ok(are_there.await?.then_some(draft))
    }

    async fn prepared_bytes(&self, log: &DeltaLog, pending: &Pending) -> Result<Option<Bytes>> {
        let bytes = match &pending.bytes {
            CommitBytes::Inline(text) => Some(Bytes::copy_from_slice(text.as_bytes())),
            CommitBytes::Staged => {
                let attempt = self.cluster.attempt_id(pending.opened.index);
                let [flat, nested] = [names::staged_commit, names::nested_staged_commit]
                    .map(|path| path(attempt, pending.version));
                match log.root().read_if_there(&flat).await? {
                    None => log.root().read_if_there(&nested).await?,
                    found => found,
                }
            }
        };
        Ok(bytes.filter(|bytes| Digest::of(bytes) == pending.commit_digest))
    }

    /// Writes the slot of a prepared commit if it is empty and returns what is in it; none where the commit is
    /// prepared no more.
    async fn write_slot(
        &self,
        log: &DeltaLog,
        (id, pending): (&TableId, &Pending),
        bytes: &Bytes,
        mut seen_ns: u64,
    ) -> Result<Option<Bytes>> {
        let version = pending.version;
        let mut last = None;
        for _ in 0..PUT_TRIES {
            if !self.is_prepared_still(id, pending, &mut seen_ns).await? {
                return Ok(None);
            }
            match log.create_commit(version, bytes.clone()).await {
                CreateOutcome::Created => return Ok(Some(bytes.clone())),
                CreateOutcome::Exists => {
                    if let Some(slot) = mistaken(bytes) {
                        return Ok(Some(slot));
                    }
                }
                CreateOutcome::Unknown(error) => last = Some(error),
            }
            // Neither answer says whose commit it is, only the slot does.
            if let Some(slot) = log.read_slot(version).await? {
                if slot != *bytes {
                    presence::read_again(log, version, &slot).await?;
                }
                return Ok(Some(slot));
            }
        }
        Err(last.unwrap_or_else(|| {
            Error::new(
                Code::Io,
                format!("version {version}: the store rejected the commit, but no commit exists"),
            )
        }))
    }

    /// Whether a commit is prepared, as far as was seen lately; who has not looked for long looks again.
    async fn is_prepared_still(
        &self,
        id: &TableId,
        pending: &Pending,
        seen_ns: &mut u64,
    ) -> Result<bool> {
        let now_ns = self.cluster.clock.monotonic_ns();
        if now_ns.saturating_sub(*seen_ns) <= SIGHT_NS_MAX {
            return Ok(true);
        }
        *seen_ns = now_ns;
        Ok(self.cluster.table(id).await?.pending.as_deref() == Some(pending))
    }

    async fn finalize(
        &self,
        id: &TableId,
        table: &TableState,
        pending: &Pending,
        log: &DeltaLog,
    ) -> Result<()> {
        let attempt = pending.opened.index;
        // The slot is ours, so nobody needs the staged bytes any more; they go before the entry after which
        // nobody would look for them.
        if pending.bytes == CommitBytes::Staged
            && let Err(error) = remove_staged(log, self.cluster.attempt_id(attempt)).await
        {
            tracing::warn!(table = table.name, %error, "failed to delete a staged commit");
        }
        let entry = Finalize {
            table: id.clone(),
            version: pending.version,
            attempt,
        };
        // A refusal means that somebody else was first with the same decision.
        self.cluster.propose(Entry::Finalize(entry)).await?;
        self.delete_if_erased(id, pending.version, &names::commit(pending.version))
            .await;
        Ok(())
    }

    async fn rebase(
        &self,
        id: &TableId,
        table: &TableState,
        pending: &Pending,
        (log, ours, foreign): (&DeltaLog, &CommitDraft, &TableCommit),
    ) -> Result<()> {
        // Commits of others need not say when they were made.
        let foreign_time_ms = time_of(foreign.info()).unwrap_or(table.head_time_ms);
        let foreign_time_ms = foreign_time_ms.max(table.head_time_ms);
        let time_ms = pending.time_ms.max(foreign_time_ms + 1);
        let next = pending.version.next();
        let draft = rebased(ours, pending.version, next, time_ms)?;
        let bytes = self.stage(log, pending.opened.index, next, &draft).await?;
        let entry = Rebase {
            table: id.clone(),
            version: pending.version,
            foreign_digest: foreign.digest(),
            foreign_time_ms,
            attempt: pending.opened.index,
            commit_digest: draft.digest,
            bytes,
            time_ms,
        };
        if let Outcome::Rebased(_) = self.cluster.propose(Entry::Rebase(entry)).await?.outcome {
            Conflicts::count(&self.conflicts.rebased);
        }
        Ok(())
    }

    async fn abort_prepared(&self, id: &TableId, pending: &Pending, seen: Digest) -> Result<()> {
        let evidence = SlotEvidence {
            version: pending.version,
            digest: seen,
        };
        let entry = Abort {
            table: id.clone(),
            attempt: pending.opened.index,
            evidence: Some(evidence),
        };
        if let Outcome::Aborted = self.cluster.propose(Entry::Abort(entry)).await?.outcome {
            Conflicts::count(&self.conflicts.recomputed);
        }
        self.delete_if_erased(id, pending.version, &names::commit(pending.version))
            .await;
        Ok(())
    }

    /// Puts the bytes of a commit where any resolver finds them.
    pub(crate) async fn stage(
        &self,
        log: &DeltaLog,
        attempt: u64,
        version: TableVersion,
        draft: &CommitDraft,
    ) -> Result<CommitBytes> {
        if draft.bytes.len() <= self.cluster.options.inline_bytes_max
            && let Ok(text) = std::str::from_utf8(&draft.bytes)
        {
            return Ok(CommitBytes::Inline(text.to_owned()));
        }
        self.stage_file(log, attempt, version, draft).await
    }

    /// Stages a commit in a file, whatever its size.
    pub(crate) async fn stage_file(
        &self,
        log: &DeltaLog,
        attempt: u64,
        version: TableVersion,
        draft: &CommitDraft,
    ) -> Result<CommitBytes> {
        let is_flat = Feature::RERUNS.is_in(self.cluster.known_state().protocol);
        let path = if is_flat {
            names::staged_commit
        } else {
            names::nested_staged_commit
        };
        let path = path(self.cluster.attempt_id(attempt), version);
        log.root().write(&path, draft.bytes.clone()).await?;
        Ok(CommitBytes::Staged)
    }

    /// How often commits of others met those of this coordinator.
    #[must_use]
    pub fn conflicts(&self) -> ConflictCounts {
        self.conflicts.read()
    }
}

/// Removes the staged commits of an attempt, which a rebase may have made several.
async fn remove_staged(log: &DeltaLog, attempt: AttemptId) -> Result<()> {
    let root = log.root();
    let directory = root.location(names::STAGED_DIRECTORY)?;
    let failed = |e: object_store::Error| {
        Error::new(Code::Io, format!("failed to clear {directory}")).with_source(e)
    };
    let listed: Vec<_> = root
        .store()
        .list(Some(&directory))
        .try_collect()
        .await
        .map_err(failed)?;
    let is_own = |object: &&object_store::ObjectMeta| {
        let below = object.location.as_ref().strip_prefix(directory.as_ref());
        below.is_some_and(|below| {
            below.ends_with(".json")
                && names::attempt_of(&format!("{}{below}", names::STAGED_DIRECTORY))
                    == Some(attempt)
        })
    };
    for object in listed.iter().filter(is_own) {
        root.store()
            .delete(&object.location)
            .await
            .map_err(failed)?;
    }
    Ok(())
}

/// What a deliberate bug takes a taken slot for, without a look; nothing in the product.
fn mistaken(ours: &Bytes) -> Option<Bytes> {
    const HARMLESS: &str =
        r#"{"commitInfo":{"timestamp":1,"inCommitTimestamp":1,"operation":"X"}}"#;
    const FOREIGN: &str = r#"{"remove":{"path":"x","dataChange":true}}"#;
    if is_on(Mutant::ExistsIsOurs) {
        Some(ours.clone())
    } else if is_on(Mutant::ExistsIsForeign) {
        Some(Bytes::from_static(FOREIGN.as_bytes()))
    } else if is_on(Mutant::ConflictIsForeign) {
        Some(Bytes::from_static(HARMLESS.as_bytes()))
    } else {
        None
    }
}
