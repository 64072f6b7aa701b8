//! The latest few versions of each table that is being read, prepared for lookups.
//!
//! Batches keep only a table's newest snapshot, in the [`SnapshotCache`]. A read may name an earlier one, because a commit
//! overtook it or because it reads at a source transaction. It must then neither replay the log nor displace the
//! batches' snapshot. Versions share most of their memory with each other and with that cache.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_apply::{OpenIndexes, TableRanges};
use tidegate_change::{Result, TableVersion};
use tidegate_delta::{DeltaLog, TableRoot, TableSnapshot};
use tidegate_query::keyed::KeyedVersion;

use super::locks::TableLocks;
use super::snapshots::{
    ADVANCE_MAX, FILES_MAX, Identified, SnapshotCache, TABLE_FILES, advance, digest_at, require,
};
use crate::heads::Head;
use crate::metadata::TableId;

const VERSIONS_MAX: usize = 4;

/// A version as reads use it.
#[derive(Debug)]
pub(crate) struct ReadVersion {
    pub(crate) head: Head,
    pub(crate) keyed: Arc<KeyedVersion>,
    pub(crate) ranges: TableRanges,
}

#[derive(Debug, Default)]
pub(crate) struct ReadVersions {
    kept: Mutex<Kept>,
    /// One read prepares a table's version, and the others wait for it.
    turns: TableLocks,
}

#[derive(Debug, Default)]
struct Kept {
    /// The number of each table's last use, and its versions in the order in which they were added.
    tables: BTreeMap<TableId, (u64, VecDeque<Arc<ReadVersion>>)>,
    uses: u64,
}

impl Kept {
    /// Drops the tables that were not read for longest, but never the last one.
    fn shrink(&mut self) {
        let files = |versions: &VecDeque<Arc<ReadVersion>>| {
            TABLE_FILES
                + versions
                    .back()
                    .map_or(0, |own| own.keyed.snapshot().files.len())
        };
        let mut total: usize = self
            .tables
            .values()
            .map(|(_, versions)| files(versions))
            .sum();
        while total > FILES_MAX && self.tables.len() > 1 {
            let oldest = self.tables.iter().min_by_key(|(_, (used, _))| *used);
            let oldest = oldest.map(|(id, _)| id.clone());
            let removed = oldest.and_then(|id| self.tables.remove(&id));
            total -= removed.map_or(total, |(_, versions)| files(&versions));
        }
    }
}

impl ReadVersions {
    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The version whose commit has exactly that digest. `open` is called only if it is not cached.
    pub(crate) async fn at(
        &self,
        (id, head): (&TableId, Head),
        (batches, indexes): (&SnapshotCache, &OpenIndexes),
        open: impl FnOnce() -> Result<TableRoot>,
    ) -> Result<Arc<ReadVersion>> {
        if let Some(version) = self.find(id, head) {
            return Ok(version);
        }
        let turn = self.turns.of(id);
        let _turn = turn.lock().await;
        if let Some(version) = self.find(id, head) {
            return Ok(version);
        }

        let root = open()?;
        let snapshot = match batches.cached(id, head.version, head.digest) {
            Some(snapshot) => snapshot,
            None => {
                let base = self.nearest(id, head.version, batches.get(id));
                Box::pin(load(&DeltaLog::new(root.clone()), head, base)).await?
            }
        };
        let version = Arc::new(ReadVersion {
            head,
            ranges: TableRanges::from_snapshot(&snapshot),
            keyed: Arc::new(KeyedVersion::new(root, snapshot, indexes.clone())?),
        });

        let mut kept = self.kept();
        kept.uses += 1;
        let uses = kept.uses;
        let (used, versions) = kept.tables.entry(id.clone()).or_default();
        *used = uses;
        versions.drain(..versions.len().saturating_sub(VERSIONS_MAX - 1));
        versions.push_back(Arc::clone(&version));
        kept.shrink();
        Ok(version)
    }

    pub(crate) fn clear(&self) {
        self.kept().tables.clear();
    }

    fn find(&self, id: &TableId, head: Head) -> Option<Arc<ReadVersion>> {
        let mut kept = self.kept();
        kept.uses += 1;
        let uses = kept.uses;
        let (used, versions) = kept.tables.get_mut(id)?;
        *used = uses;
        versions.iter().find(|own| own.head == head).cloned()
    }

    /// The cached snapshot from which a version is reached with the fewest commits, if there are not too many.
    fn nearest(
        &self,
        id: &TableId,
        version: TableVersion,
        other: Option<Identified>,
    ) -> Option<Identified> {
        let kept = self.kept();
        let versions = kept
            .tables
            .get(id)
            .into_iter()
            .flat_map(|(_, versions)| versions);
        let own = versions.map(|own| (Arc::clone(own.keyed.snapshot()), Some(own.head.digest)));
        let is_near = |(base, _): &Identified| {
            version
                .0
                .checked_sub(base.version.0)
                .is_some_and(|commits| commits <= ADVANCE_MAX)
        };
        own.chain(other)
            .filter(is_near)
            .max_by_key(|(base, _)| base.version)
    }
}

async fn load(log: &DeltaLog, head: Head, base: Option<Identified>) -> Result<Arc<TableSnapshot>> {
    let advanced = match base {
        Some(base) => advance(base, log, head.version, None, false, &[]).await?,
        None => None,
    };
    let (snapshot, digest) = match advanced {
        Some(advanced) => advanced,
        None => {
            let replay = Box::pin(log.snapshot(Some(head.version)));
            let (digest, snapshot) = futures::try_join!(digest_at(log, head.version), replay)?;
            (Arc::new(snapshot), digest)
        }
    };
    require(head.version, digest, Some(head.digest))?;
    Ok(snapshot)
}
