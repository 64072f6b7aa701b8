//! The newest snapshot of each table, taken along from commit to commit.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::BoxFuture;
use tidegate_change::{Code, Digest, Error, Result, TableVersion};
use tidegate_delta::{DeltaLog, TableSnapshot};

use super::ClusterAccess;
use super::locks::TableLocks;
use crate::coordinator::log::draft::CommitDraft;
use crate::metadata::{Refusal, TableId, TableState};

/// Commits up to which a cached snapshot is advanced instead of read anew.
pub(super) const ADVANCE_MAX: u64 = 64;
/// Digests that every task of a batch carries. A few maintenance commits may lie between two batches.
const ANCESTORS_MAX: usize = 8;

/// Files of all snapshots that are kept, about a kilobyte each.
pub(super) const FILES_MAX: usize = 128 << 10;
/// What a snapshot takes beside its files, counted in files.
pub(super) const TABLE_FILES: usize = 32;
/// Bytes of all drafts that are kept; their actions take some times more.
const DRAFTS_BYTES_MAX: usize = 16 << 20;

/// A snapshot and the digest of its commit, unless that has expired.
pub(super) type Identified = (Arc<TableSnapshot>, Option<Digest>);

/// Snapshots by table; those that were not asked for longest go first.
#[derive(Debug, Default)]
pub(crate) struct SnapshotCache {
    kept: Mutex<Kept>,
    /// Whoever takes a table's snapshot along: others wait for it instead of doing the same.
    turns: TableLocks,
}

#[derive(Debug, Default)]
struct Kept {
    snapshots: BTreeMap<TableId, KeptSnapshot>,
    /// Commits that this process drafted, until a snapshot holds them.
    drafts: BTreeMap<TableId, (TableVersion, Arc<CommitDraft>)>,
    /// The size of the last commit that this process has found in its slot or written there.
    published: BTreeMap<TableId, (TableVersion, Digest, u64)>,
    uses_count: u64,
}

#[derive(Debug)]
struct KeptSnapshot {
    snapshot: Arc<TableSnapshot>,
    /// Digest of its commit. After a Delta log was rolled back, a version number can mean another commit.
    digest: Option<Digest>,
    /// Digests of the snapshots that it was advanced from, newest first.
    ancestors: Vec<Digest>,
    /// Number of its newest use.
    used: u64,
}

impl Kept {
    fn use_of(&mut self) -> u64 {
        self.uses_count += 1;
        self.uses_count
    }

    fn files_count(&self) -> usize {
        let files = self
            .snapshots
            .values()
            .map(|kept| kept.snapshot.files.len());
        files.sum::<usize>() + TABLE_FILES * self.snapshots.len()
    }

    /// Lets go of what was not asked for longest, but never of the newest.
    fn shrink(&mut self, files_max: usize) {
        while self.snapshots.len() > 1 && self.files_count() > files_max {
            let oldest = self.snapshots.iter().min_by_key(|(_, kept)| kept.used);
            let Some(oldest) = oldest.map(|(id, _)| id.clone()) else {
                return;
            };
            self.snapshots.remove(&oldest);
            self.published.remove(&oldest);
        }
    }
}

impl SnapshotCache {
    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self, id: &TableId) -> Option<Identified> {
        let mut kept = self.kept();
        let used = kept.use_of();
        let found = kept.snapshots.get_mut(id)?;
        found.used = used;
        Some((Arc::clone(&found.snapshot), found.digest))
    }

    /// The digests of a snapshot's commit and of some before it, newest first; none unless the snapshot is cached.
    pub(crate) fn ancestors(&self, id: &TableId, snapshot: &Arc<TableSnapshot>) -> Vec<Digest> {
        let kept = self.kept();
        let found = kept.snapshots.get(id);
        let Some(found) = found.filter(|found| Arc::ptr_eq(&found.snapshot, snapshot)) else {
            return Vec::new();
        };
        let mut all: Vec<Digest> = found
            .digest
            .iter()
            .chain(&found.ancestors)
            .copied()
            .collect();
        all.dedup();
        all.truncate(ANCESTORS_MAX);
        all
    }

    fn put(
        &self,
        id: &TableId,
        snapshot: &Arc<TableSnapshot>,
        digest: Option<Digest>,
        ancestors: Vec<Digest>,
    ) {
        let mut kept = self.kept();
        let new = KeptSnapshot {
            snapshot: Arc::clone(snapshot),
            digest,
            ancestors,
            used: kept.use_of(),
        };
        let drafted = kept.drafts.get(id);
        if drafted.is_some_and(|(version, _)| *version <= snapshot.version) {
            kept.drafts.remove(id);
        }
        kept.snapshots.insert(id.clone(), new);
        kept.shrink(FILES_MAX);
    }

    pub(crate) fn forget(&self, id: &TableId) {
        let mut kept = self.kept();
        kept.snapshots.remove(id);
        kept.published.remove(id);
        kept.drafts.remove(id);
    }

    /// Remembers a commit that may become a version, so that nobody here reads it.
    pub(crate) fn expect(&self, id: &TableId, version: TableVersion, draft: &Arc<CommitDraft>) {
        let mut kept = self.kept();
        let held = kept.drafts.values().map(|(_, draft)| draft.bytes.len());
        if held.sum::<usize>() + draft.bytes.len() > DRAFTS_BYTES_MAX {
            kept.drafts.clear();
        }
        if draft.bytes.len() <= DRAFTS_BYTES_MAX {
            let known = (version, Arc::clone(draft));
            kept.drafts.insert(id.clone(), known);
        }
    }

    /// Notes that a draft is in its slot. Only the next batch reads it back, concurrently with its other checks.
    pub(crate) fn confirm(&self, id: &TableId, version: TableVersion, draft: &CommitDraft) {
        let mut kept = self.kept();
        if kept.snapshots.contains_key(id) {
            let known = (version, draft.digest, draft.bytes.len() as u64);
            kept.published.insert(id.clone(), known);
        }
    }

    /// The size of a commit, if it is the last one that this process has published.
    fn published_bytes(&self, id: &TableId, head: (TableVersion, Option<Digest>)) -> Option<u64> {
        let (version, digest, bytes) = *self.kept().published.get(id)?;
        ((version, Some(digest)) == head).then_some(bytes)
    }

    /// The commit with that digest, if this process drafted it for that version.
    pub(crate) fn draft(
        &self,
        id: &TableId,
        version: TableVersion,
        digest: Digest,
    ) -> Option<Arc<CommitDraft>> {
        let kept = self.kept();
        let (known, draft) = kept.drafts.get(id)?;
        (*known == version && draft.digest == digest).then(|| Arc::clone(draft))
    }

    /// The cached snapshot, if it is of exactly that commit.
    pub(crate) fn cached(
        &self,
        id: &TableId,
        version: TableVersion,
        digest: Digest,
    ) -> Option<Arc<TableSnapshot>> {
        let (snapshot, known) = self.get(id)?;
        (snapshot.version == version && known == Some(digest)).then_some(snapshot)
    }

    /// The table at exactly that version, whose commit must have that digest where it is known.
    pub(crate) async fn at(
        &self,
        id: &TableId,
        log: &DeltaLog,
        (version, digest): (TableVersion, Option<Digest>),
    ) -> Result<Arc<TableSnapshot>> {
        let load = Box::pin(log.snapshot(Some(version)));
        self.at_or_load(id, log, (version, digest), &[], load).await
    }

    /// Like [`Self::at`], but awaits `load` if no cached snapshot is close to the version. A cached snapshot whose
    /// digest is `confirmed` is not compared with the log.
    pub(crate) async fn at_or_load(
        &self,
        id: &TableId,
        log: &DeltaLog,
        (version, digest): (TableVersion, Option<Digest>),
        confirmed: &[Digest],
        load: BoxFuture<'_, Result<TableSnapshot>>,
    ) -> Result<Arc<TableSnapshot>> {
        let known = || self.cached(id, version, digest?);
        if let Some(cached) = known() {
            return Ok(cached);
        }
        let turn = self.turns.of(id);
        let _turn = turn.lock().await;
        if let Some(cached) = known() {
            return Ok(cached);
        }
        let cached = self.get(id).filter(|(cached, _)| {
            cached.version <= version && version.0 - cached.version.0 <= ADVANCE_MAX
        });
        let draft = digest.and_then(|digest| self.draft(id, version, digest));
        let mut ancestors = Vec::new();
        let advanced = match cached {
            Some(cached) => {
                ancestors = self.ancestors(id, &cached.0);
                let is_published = self.published_bytes(id, (version, digest)).is_some();
                advance(cached, log, version, draft, is_published, confirmed).await?
            }
            None => None,
        };
        let (snapshot, found) = match advanced {
            Some(advanced) => advanced,
            None => {
                ancestors.clear();
                let (found, snapshot) = futures::join!(digest_at(log, version), load);
                let found = found?;
                require(version, found, digest)?;
                (Arc::new(snapshot?), found)
            }
        };
        require(version, found, digest)?;
        self.put(id, &snapshot, digest.or(found), ancestors);
        Ok(snapshot)
    }
}

/// Replays commits on a cached snapshot; None if the version must be read from the log instead.
pub(super) async fn advance(
    (mut snapshot, mut digest): Identified,
    log: &DeltaLog,
    version: TableVersion,
    draft: Option<Arc<CommitDraft>>,
    is_published: bool,
    confirmed: &[Digest],
) -> Result<Option<Identified>> {
    if let Some(draft) = draft.filter(|_| snapshot.version.next() == version)
        && (is_published || log.read_slot(version).await?.as_ref() == Some(&draft.bytes))
    {
        return Ok(Some((
            Arc::new(snapshot.advance(version, &draft.actions)?),
            Some(draft.digest),
        )));
    }
    let is_confirmed = digest.is_some_and(|digest| confirmed.contains(&digest));
    if !is_confirmed && digest_at(log, snapshot.version).await? != digest {
        return Ok(None);
    }
    while snapshot.version < version {
        let Some(commit) = log.read_commit_if_there(snapshot.version.next()).await? else {
            return Ok(None);
        };
        snapshot = match snapshot.advance(commit.version, &commit.actions) {
            // A later commit may have dropped the unsupported feature.
            Err(error) if error.code() == Code::Unsupported => return Ok(None),
            advanced => Arc::new(advanced?),
        };
        digest = Some(commit.digest());
    }
    Ok(Some((snapshot, digest)))
}

pub(super) async fn digest_at(log: &DeltaLog, version: TableVersion) -> Result<Option<Digest>> {
    Ok(log.read_slot(version).await?.map(|slot| Digest::of(&slot)))
}

/// Refuses bytes that are not those that were acknowledged.
pub(super) fn require(
    version: TableVersion,
    found: Option<Digest>,
    known: Option<Digest>,
) -> Result<()> {
    match (found, known) {
        (Some(found), Some(known)) if found != known => Err(Error::corrupt(format!(
            "version {version}: its commit is not the one that was acknowledged"
        ))),
        _ => Ok(()),
    }
}

impl ClusterAccess {
    /// The newest decided version of a table.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what the log says.
    pub fn snapshot<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<TableSnapshot>>> {
        Box::pin(async move {
            let found = self.table_named(name).await?;
            self.snapshot_of(name, found).await
        })
    }

    /// The same as far as this member knows.
    ///
    /// # Errors
    /// As [`Self::snapshot`].
    pub fn known_snapshot<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<TableSnapshot>>> {
        Box::pin(async move {
            let found = self.known_table_named(name).await?;
            self.snapshot_of(name, found).await
        })
    }

    /// The version and the size of a table's latest commit, if this process has published it.
    #[must_use]
    pub fn published_head(&self, id: &TableId, table: &TableState) -> Option<(TableVersion, u64)> {
        let head = table.head?;
        Some((
            head,
            self.snapshots
                .published_bytes(id, (head, table.head_digest))?,
        ))
    }

    async fn snapshot_of(
        &self,
        name: &str,
        (id, table): (TableId, Arc<TableState>),
    ) -> Result<Arc<TableSnapshot>> {
        let head = table
            .head
            .ok_or_else(|| Refusal::TableUnknown.into_error(name))?;
        let head = (head, table.head_digest);
        self.snapshots.at(&id, &self.log(&table)?, head).await
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;
    use object_store::path::Path;
    use tidegate_change::TableSpec;
    use tidegate_change::spec::ResolvedSpec;
    use tidegate_delta::actions::{Action, CommitInfo, to_bytes};
    use tidegate_delta::{CreateOutcome, TableDefinition, TableRoot};

    use super::*;

    async fn snapshot() -> Arc<TableSnapshot> {
        let text = "name: t\nkeys: [id]\nsequence_by: id\nschema:\n  - {name: id, type: long}\n";
        let spec = ResolvedSpec::declared(TableSpec::from_yaml(text).unwrap());
        let info = CommitInfo {
            in_commit_timestamp: Some(1),
            ..CommitInfo::default()
        };
        let mut actions = vec![Action::CommitInfo(info)];
        actions.extend(TableDefinition::create(&spec, "t", 1).unwrap().actions());
        let root = TableRoot::new(Arc::new(InMemory::new()), Path::from("t"));
        let log = DeltaLog::new(root);
        let created = log.create_commit(TableVersion(0), to_bytes(&actions).unwrap());
        assert!(matches!(created.await, CreateOutcome::Created));
        Arc::new(log.snapshot(None).await.unwrap())
    }

    #[tokio::test]
    async fn only_a_confirmed_snapshot_is_used_without_its_commit() {
        let log = DeltaLog::new(TableRoot::new(Arc::new(InMemory::new()), Path::from("t")));
        let digest = Digest::of(b"cached");
        for (confirmed, is_used) in [([digest], true), ([Digest::of(b"another")], false)] {
            let cached = (snapshot().await, Some(digest));
            let advanced = advance(cached, &log, TableVersion(0), None, false, &confirmed).await;
            assert_eq!(advanced.unwrap().is_some(), is_used);
        }
    }

    #[tokio::test]
    async fn what_was_not_asked_for_longest_goes_first_and_the_newest_never() {
        let (cache, snapshot) = (SnapshotCache::default(), snapshot().await);
        let ids = ["a", "b", "c"].map(|id| TableId(id.into()));
        for id in &ids {
            cache.put(id, &snapshot, None, Vec::new());
        }
        assert!(cache.get(&ids[0]).is_some());
        cache.kept().shrink(2 * TABLE_FILES);
        assert!(cache.get(&ids[1]).is_none());
        cache.kept().shrink(0);
        let left: Vec<_> = cache.kept().snapshots.keys().cloned().collect();
        assert_eq!(left, [ids[0].clone()]);
    }
}
