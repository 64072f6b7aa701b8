//! The archive of batch ids, which honours an id for as long as its commit is in the Delta log.
//!
//! The metadata holds only the latest ids. Before it forgets one, the commit archives all of them in a run: a
//! sorted file of (hash of the id, version). Runs of similar size are merged. A hit is confirmed by reading
//! the commit, so collisions and expired entries are harmless. Ids that no run covers, because an older
//! release wrote them or a run is damaged, are read from the log and archived by the next batch.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidegate_change::{BatchId, Digest, Result, TableVersion};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{DeltaLog, Domain, SidePath};

use super::replay::{CommittedBatch, committed_between, committed_in};
use crate::coordinator::ClusterAccess;
use crate::coordinator::commit::attempt::OpenTry;
use crate::coordinator::log::emptied as last_emptying;
use crate::coordinator::log::restores::Restores;
use crate::metadata::limits::BATCH_MARKS_MAX;
use crate::metadata::{TableId, TableState};

pub(crate) const DOMAIN: Domain = Domain::BatchIds;
/// Bytes of cached archives above which the cache is cleared.
const CACHE_BYTES_MAX: usize = 32 << 20;

/// Eight bytes of the id's BLAKE3 hash, then the version in big-endian order.
type Record = [u8; 16];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ArchiveManifest {
    /// The runs cover all versions below this one.
    below: TableVersion,
    /// Oldest first.
    runs: Vec<Run>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    path: String,
    digest: Digest,
}

/// An archive in memory.
#[derive(Debug, Default)]
struct Archive {
    /// What it was loaded for.
    source: (ArchiveManifest, Restores),
    /// The oldest version whose id the metadata held then.
    remembered_from: Option<TableVersion>,
    runs: Vec<(Run, Bytes)>,
    /// Sorted records that are in no run.
    unarchived: Vec<Record>,
}

/// The latest archive of each table.
#[derive(Debug, Default)]
struct ArchiveCache(Mutex<BTreeMap<TableId, Arc<Archive>>>);

impl ArchiveCache {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<TableId, Arc<Archive>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn insert(&self, id: &TableId, archive: &Arc<Archive>) {
        let mut cached = self.lock();
        let bytes: usize = cached
            .values()
            .flat_map(|archive| archive.parts())
            .map(size_of_val)
            .sum();
        if bytes > CACHE_BYTES_MAX {
            cached.clear();
        }
        cached.insert(id.clone(), Arc::clone(archive));
    }
}

impl Archive {
    fn parts(&self) -> impl Iterator<Item = &[Record]> {
        self.runs
            .iter()
            .map(|(_, bytes)| records(bytes))
            .chain([self.unarchived.as_slice()])
    }

    /// The versions that may hold a batch.
    fn candidates(&self, id: &BatchId) -> Vec<TableVersion> {
        let range = record(id, TableVersion(0))..=record(id, TableVersion(u64::MAX));
        let mut versions = Vec::new();
        for part in self.parts() {
            let first = part.partition_point(|record| record < range.start());
            versions.extend(
                part.iter()
                    .skip(first)
                    .take_while(|record| range.contains(*record))
                    .map(version_of),
            );
        }
        versions
    }

    fn is_damaged(&self) -> bool {
        self.runs.len() < self.source.0.runs.len()
    }
}

/// Finds and stores the batch ids that the metadata no longer holds.
#[derive(Debug)]
pub(crate) struct BatchIdArchive {
    cluster: Arc<ClusterAccess>,
    cache: ArchiveCache,
}

impl BatchIdArchive {
    pub(crate) fn new(cluster: Arc<ClusterAccess>) -> Self {
        Self {
            cluster,
            cache: ArchiveCache::default(),
        }
    }

    /// Finds a batch whose id the metadata has forgotten.
    pub(crate) async fn archived_batch(
        &self,
        id: &TableId,
        table: &TableState,
        batch: &BatchId,
    ) -> Result<Option<CommittedBatch>> {
        if table.first_mark_number() == 0 {
            return Ok(None);
        }
        let log = self.cluster.log(table)?;
        let head = self.cluster.head_snapshot(id, table).await?;
        let last_emptied = last_emptying::version_of(&head)?;
        for version in self.archive(id, table, &log).await?.candidates(batch) {
            let mut batches = committed_in(log.clone(), version).await?.into_iter();
            if let Some(found) = batches.find(|found| found.id == *batch)
                && (version >= last_emptied || found.is_statement())
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Writes a run if the attempt's commit would otherwise forget an id, and returns the action that adds it.
    ///
    /// Batches with a sequence number are left out: their producer's mark rejects them permanently.
    pub(crate) async fn archive_ids(&self, open: &OpenTry<'_>) -> Result<Option<Action>> {
        let marks = &open.table.marks;
        let Some(oldest) = marks.front().filter(|_| marks.len() >= BATCH_MARKS_MAX) else {
            return Ok(None);
        };
        let archive = self.archive(open.id, open.table, open.log).await?;
        if oldest.version < archive.source.0.below && !archive.is_damaged() {
            return Ok(None);
        }
        let mut merged = archive.unarchived.clone();
        merged.extend(
            marks
                .iter()
                .filter(|mark| mark.sequence.is_none())
                .map(|mark| record(&mark.id, mark.version)),
        );
        let mut kept = archive.runs.clone();
        while let Some((_, bytes)) =
            kept.pop_if(|(_, bytes)| records(bytes).len() <= 2 * merged.len())
        {
            merged.extend(records(&bytes));
        }
        let mut runs: Vec<_> = kept.into_iter().map(|(run, _)| run).collect();
        if !merged.is_empty() {
            if runs.is_empty()
                && let Some((first, _)) = open.log.commit_range().await?
            {
                merged.retain(|record| version_of(record) >= first);
            }
            merged.sort_unstable();
            let bytes = merged.into_flattened();
            let path = format!(
                "{}/{}-0.run",
                SidePath::Batches,
                self.cluster.attempt_id(open.attempt)
            );
            let digest = Digest::of(&bytes);
            open.log.root().write(&path, bytes).await?;
            runs.push(Run { path, digest });
        }
        let manifest = ArchiveManifest {
            below: open.table.next_version(),
            runs,
        };
        Ok(Some(Action::Domain(DomainMetadata::of(DOMAIN, &manifest)?)))
    }

    async fn archive(
        &self,
        id: &TableId,
        table: &TableState,
        log: &DeltaLog,
    ) -> Result<Arc<Archive>> {
        let snapshot = self.cluster.head_snapshot(id, table).await?;
        let source: (ArchiveManifest, _) = (snapshot.domain(DOMAIN)?, Restores::of(&snapshot)?);
        let cached = self.cache.lock().get(id).map(Arc::clone);
        let remembered_from = table.marks.front().map(|mark| mark.version);
        let is_current = |cached: &&Arc<Archive>| {
            cached.source == source
                && (cached.remembered_from == remembered_from
                    || (!cached.is_damaged() && remembered_from <= Some(source.0.below)))
        };
        if let Some(cached) = cached.as_ref().filter(is_current) {
            return Ok(Arc::clone(cached));
        }
        let (runs, covered) = match read_runs(log, &source.0, &cached.unwrap_or_default()).await? {
            Some(runs) => (runs, source.0.below),
            None => {
                tracing::warn!(
                    table = table.name,
                    "rebuilding the damaged batch id archive from the Delta log"
                );
                (Vec::new(), TableVersion(0))
            }
        };
        let mut unarchived = Vec::new();
        if let Some(oldest) = table
            .marks
            .front()
            .filter(|_| table.first_mark_number() > 0)
        {
            committed_between(log, covered..oldest.version, |batch| {
                if !source.1.has_undone(batch.version) {
                    unarchived.push(record(&batch.id, batch.version));
                }
            })
            .await?;
        }
        unarchived.sort_unstable();
        let archive = Arc::new(Archive {
            source,
            remembered_from,
            runs,
            unarchived,
        });
        self.cache.insert(id, &archive);
        Ok(archive)
    }
}

/// The action that empties the archive, because the commits below a version are about to be deleted.
pub(crate) fn emptied(below: TableVersion) -> Result<Action> {
    let manifest = ArchiveManifest {
        below,
        runs: Vec::new(),
    };
    DomainMetadata::of(DOMAIN, &manifest).map(Action::Domain)
}

/// The runs of a manifest; None if one is missing or corrupt.
async fn read_runs(
    log: &DeltaLog,
    manifest: &ArchiveManifest,
    cached: &Archive,
) -> Result<Option<Vec<(Run, Bytes)>>> {
    let mut runs = Vec::new();
    for run in &manifest.runs {
        if let Some(known) = cached.runs.iter().find(|(known, _)| known == run) {
            runs.push(known.clone());
            continue;
        }
        match log.root().read_if_there(&run.path).await? {
            Some(bytes) if Digest::of(&bytes) == run.digest => runs.push((run.clone(), bytes)),
            _ => return Ok(None),
        }
    }
    Ok(Some(runs))
}

fn record(id: &BatchId, version: TableVersion) -> Record {
    let mut record = Record::default();
    let bytes = Digest::of(id.0.as_bytes())
        .0
        .into_iter()
        .take(8)
        .chain(version.0.to_be_bytes());
    record
        .iter_mut()
        .zip(bytes)
        .for_each(|(to, from)| *to = from);
    record
}

fn version_of(record: &Record) -> TableVersion {
    TableVersion(record.last_chunk().copied().map_or(0, u64::from_be_bytes))
}

fn records(bytes: &[u8]) -> &[Record] {
    bytes.as_chunks().0
}
