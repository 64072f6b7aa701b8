//! Looks up keys in the key index, to find the file and row of each key's current row or tombstone.
//!
//! A batch must find the stored state of its keys without scanning the table. The index maps the hash of a key to that
//! location, in a list of immutable sorted files, called *runs*. A key can appear in several runs, so a lookup searches
//! them from the latest to the oldest, and stops searching for a key at its first entry:
//!
//! ```text
//! run 3 (latest)   k1: removed
//! run 2            k2: tombstone in state file s, row 0
//! run 1 (oldest)   k1: file a, row 4     k2: file a, row 5     k3: file a, row 6
//!
//! result           k1: absent     k2: tombstone (s, 0)     k3: live (a, 6)     k4: absent
//! ```
//!
//! A *shard* is a run that holds only the keys of one span. A *rank* is an encoding of a key that sorts like the key.
//! If the caller supplies ranks, a shard is searched only for the keys in its span, and is not opened if there are
//! none.
//!
//! Invariant: the latest run that has an entry for a key decides, and older entries are never used. If that entry marks
//! the key as removed, or refers to a file that the table has dropped, the key is absent. An entry that refers to an
//! unknown file is reported as corruption.

use std::collections::HashMap;
use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use object_store::path::Path;
use tidegate_change::key::{IndexHash, KeyRank, KeySpan};
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::store::DiskCache;
use tidegate_change::{Error, Result};
use tokio::sync::OnceCell;

use crate::boundaries::Boundaries;
use crate::entry::{
    FileKind, FileRef, FileTable, GONE, Located, Location, Presence, PresenceOf, StoredHash,
    file_of,
};
use crate::format;
use crate::manifest::{IndexManifest, RunDescriptor};
use crate::marks::Marks;
use crate::merge::{Merger, Source};
use crate::run::{Hit, Probe, Run, TAIL_BYTES};
use crate::sort::sort_by_hash;
use crate::writer::{Target, missing};

/// The maximum number of runs that are opened concurrently.
const CONCURRENT_OPENS: usize = 10;

/// The key index of one table version.
///
/// Creating it reads nothing. A run is opened, with one or two reads, when it is first needed, and stays open in the
/// indexes that [`Index::with_manifest`] derives from this one.
#[derive(Clone, Debug)]
pub struct Index {
    target: Target,
    manifest: Arc<IndexManifest>,
    runs: Vec<Arc<LazyRun>>,
    marks: Marks,
    boundaries: Boundaries,
}

/// A run that was opened in advance, before any manifest lists it.
#[derive(Clone, Debug)]
pub struct OpenRun(Arc<LazyRun>);

/// A run that is opened on first use.
#[derive(Debug)]
struct LazyRun {
    descriptor: RunDescriptor,
    open: OnceCell<Arc<Run>>,
}

impl Index {
    /// Creates the index that a manifest describes, for the table at `root` in the store.
    #[must_use]
    pub fn new(store: Arc<dyn ObjectStore>, root: Path, manifest: IndexManifest) -> Self {
        let runs = manifest
            .runs
            .iter()
            .map(|d| LazyRun::new(d.clone()))
            .collect();
        Self {
            target: Target { store, root },
            manifest: Arc::new(manifest),
            runs,
            marks: Marks::default(),
            boundaries: Boundaries::default(),
        }
    }

    /// Returns this index with marks, which keep its commits from merging the marked runs with later ones.
    pub(crate) fn with_marks(mut self, marks: &Marks) -> Self {
        self.marks = marks.clone();
        self
    }

    pub(crate) fn marks(&self) -> &Marks {
        &self.marks
    }

    /// Returns this index with the boundaries of the key ranges within which its runs are merged.
    #[must_use]
    pub fn with_boundaries(mut self, boundaries: Boundaries) -> Self {
        self.boundaries = boundaries;
        self
    }

    /// The boundaries at which new runs are cut.
    #[must_use]
    pub fn boundaries(&self) -> &Boundaries {
        &self.boundaries
    }

    /// Returns the index of another version of the same table. The runs that both versions list stay open.
    #[must_use]
    pub fn with_manifest(&self, manifest: IndexManifest) -> Self {
        let target = self.target.clone();
        Self::new(target.store, target.root, manifest)
            .with_marks(&self.marks)
            .with_boundaries(self.boundaries.clone())
            .sharing(self)
    }

    /// Returns an index with only the runs that may hold a key of `span`. It is valid only for lookups of such keys.
    #[must_use]
    pub fn within(&self, span: &KeySpan) -> Self {
        let mut near = self.clone();
        Arc::make_mut(&mut near.manifest)
            .runs
            .retain(|run| run.may_overlap(span));
        near.runs.retain(|slot| slot.descriptor.may_overlap(span));
        near
    }

    /// Returns whether at least two runs have disjoint spans, so that the rank of a key excludes one of them.
    #[must_use]
    pub fn has_disjoint_runs(&self) -> bool {
        let spans = self.manifest.runs.iter().filter_map(|run| run.keys);
        spans.clone().map(|span| span.last).min() < spans.map(|span| span.first).max()
    }

    /// Returns this index, sharing with `other` the open state of every run that both list.
    pub(crate) fn sharing(mut self, other: &Self) -> Self {
        let slots = other.runs.iter();
        let by_path: HashMap<&str, &Arc<LazyRun>> = slots
            .map(|slot| (slot.descriptor.path.as_str(), slot))
            .collect();
        for slot in &mut self.runs {
            if let Some(known) = by_path.get(slot.descriptor.path.as_str()).copied()
                && known.descriptor == slot.descriptor
            {
                *slot = Arc::clone(known);
            }
        }
        self
    }

    /// Closes the runs whose disk space the cache needs. It also closes those that are read from the store although the
    /// cache now has them, so that they are reopened as local files.
    pub(crate) fn close_runs_for(&mut self, cache: &dyn DiskCache) {
        for slot in &mut self.runs {
            let should_close = slot.open.get().is_some_and(|run| {
                if run.asks_for_ranges() {
                    cache.contains(run.path().as_ref())
                } else {
                    cache.wants_closed(run.path().as_ref())
                }
            });
            if should_close {
                *slot = LazyRun::new(slot.descriptor.clone());
            }
        }
    }

    /// Opens a run that is about to join the index. If it is a local file, this also preloads the parts that lookups
    /// read, so that the first batch that uses the run does not pay for that.
    ///
    /// # Errors
    /// As [`Index::locate`].
    pub async fn open_run(&self, run: &RunDescriptor) -> Result<OpenRun> {
        let slot = LazyRun::new(run.clone());
        slot.run(&self.target).await?.read_mapped()?;
        Ok(OpenRun(slot))
    }

    /// Returns this index, using the given open runs for those that its manifest lists.
    #[must_use]
    pub fn with_open_runs<'a>(mut self, runs: impl IntoIterator<Item = &'a OpenRun>) -> Self {
        for OpenRun(open) in runs {
            let same = |slot: &&mut Arc<LazyRun>| slot.descriptor == open.descriptor;
            if let Some(slot) = self.runs.iter_mut().find(same) {
                *slot = Arc::clone(open);
            }
        }
        self
    }

    /// The table's root.
    pub(crate) fn root(&self) -> &Path {
        &self.target.root
    }

    /// Returns whether lookups may send byte-range requests to the store, for runs that are neither in memory nor local
    /// files.
    ///
    /// A large unopened run counts as such a run. Unopened shards do not, because a worker never opens most of them.
    #[must_use]
    pub fn asks_for_ranges(&self) -> bool {
        self.runs.iter().any(|slot| match slot.open.get() {
            Some(run) => run.asks_for_ranges(),
            None => slot.descriptor.bytes > TAIL_BYTES && slot.descriptor.keys.is_none(),
        })
    }

    /// Whether some runs are shards, so that [`Self::locate_ranked`] reads less than [`Self::locate`].
    #[must_use]
    pub fn has_shards(&self) -> bool {
        self.manifest.runs.iter().any(|run| run.keys.is_some())
    }

    /// Estimates the bytes of memory that the open runs take.
    pub(crate) fn memory_bytes(&self) -> usize {
        let open = self.runs.iter().filter_map(|slot| slot.open.get());
        open.map(|run| run.memory_bytes()).sum()
    }

    /// The runs that make up the index.
    #[must_use]
    pub fn manifest(&self) -> &IndexManifest {
        &self.manifest
    }

    /// Seed of the table's index hashes.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.manifest.seed()
    }

    /// Finds keys by their hashes, and returns their locations in the same order. Sorted hashes are slightly cheaper.
    ///
    /// `presence` reports whether a file is part of the table's version. It is called at most once for each file of
    /// each run. This function is cancel safe.
    ///
    /// # Errors
    /// `CORRUPT` if a run's bytes differ from what was written or an entry refers to a missing file, `NOT_FOUND` if a
    /// run is missing, and any error of the store.
    pub async fn locate(
        &self,
        hashes: &[IndexHash],
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<Located> {
        self.locate_ranked(hashes, &[], presence).await
    }

    /// Finds keys like [`Self::locate`], but reads only the shards whose spans contain them. `ranks` is either empty or
    /// has one rank for each hash.
    ///
    /// # Errors
    /// As [`Self::locate`].
    pub async fn locate_ranked(
        &self,
        hashes: &[IndexHash],
        ranks: &[KeyRank],
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<Located> {
        self.manifest.check()?;
        let mut answer = LocatedKeys::new(hashes.len(), presence);
        if self.runs.is_empty() {
            return Ok(answer.finish());
        }

        // Each key becomes a probe, which is routed to the runs that may hold the key.
        let mut probes = probes(hashes)?;
        let mut routed = self.route(&probes, ranks);
        self.open_runs(&probes, &routed).await?;

        // The runs are searched from the latest to the oldest.
        let mut order: Vec<_> = self.runs.iter().zip(&mut routed).collect();
        if !is_on(Mutant::OldestRunWins) {
            order.reverse();
        }
        let mut has_hits = false;
        for (slot, routed) in order {
            // Keys that a later run has resolved must be removed first. A shard's own list is always filtered, and the
            // shared list only if there were hits since it was last filtered.
            let is_stale = routed.is_some() || std::mem::take(&mut has_hits);
            let probes = routed.as_mut().unwrap_or(&mut probes);
            if is_stale {
                probes.retain(|probe| !answer.is_resolved(probe.place));
            }
            if !slot.may_know(probes) {
                continue;
            }

            let run = slot.run(&self.target).await?;
            let found = run.search(probes).await?;
            if found.is_empty() {
                continue;
            }
            has_hits = true;
            let mut codes = vec![None; run.files().len() + 1];
            for hit in &found {
                answer.take(hit, run.files(), &mut codes)?;
            }
        }
        Ok(answer.finish())
    }

    /// Returns, for each run, the probes whose ranks are in its span, or `None` if the run must be searched for all
    /// probes.
    fn route(&self, probes: &[Probe], ranks: &[KeyRank]) -> Vec<Option<Vec<Probe>>> {
        let runs = &self.manifest.runs;
        let mut routed: Vec<Option<Vec<Probe>>> = vec![None; runs.len()];
        let ends = ranks.iter().copied().min().zip(ranks.iter().copied().max());
        let Some((first, last)) = ends.filter(|_| ranks.len() == probes.len()) else {
            return routed;
        };

        // A run that covers all requested ranks keeps `None`. The others start with an empty list.
        let sought = KeySpan { first, last };
        let mut partial: Vec<(usize, KeySpan)> = Vec::new();
        for (position, run) in runs.iter().enumerate() {
            let shared = run.span().intersection(&sought);
            if shared != Some(sought) {
                routed[position] = Some(Vec::new());
                partial.extend(shared.map(|span| (position, span)));
            }
        }

        // The ends of the spans divide the ranks into cells: one for each end, and one for each gap around them. Each
        // cell lists the runs that cover it, so one binary search finds all runs for a key.
        let ends = partial.iter().flat_map(|(_, span)| [span.first, span.last]);
        let ends: Boundaries = ends.collect();
        let cell_of = |rank: &KeyRank| match ends.ranks().binary_search(rank) {
            Ok(end) => 2 * end + 1,
            Err(gap) => 2 * gap,
        };
        let mut cells: Vec<Vec<usize>> = vec![Vec::new(); 2 * ends.count()];
        for (position, span) in partial {
            let spanned = cells.get_mut(cell_of(&span.first)..=cell_of(&span.last));
            for cell in spanned.unwrap_or_default() {
                cell.push(position);
            }
        }

        for probe in probes {
            for position in &cells[cell_of(&ranks[format::size(probe.place)])] {
                routed[*position].get_or_insert_default().push(*probe);
            }
        }
        routed
    }

    /// Opens the runs that a lookup may need, concurrently.
    async fn open_runs(&self, probes: &[Probe], routed: &[Option<Vec<Probe>>]) -> Result<()> {
        let closed = self.runs.iter().zip(routed).filter(|(slot, routed)| {
            !slot.open.initialized() && slot.may_know(routed.as_deref().unwrap_or(probes))
        });
        let opening: Vec<_> = closed
            .map(|(slot, _)| slot.run(&self.target).boxed())
            .collect();
        let mut opened = stream::iter(opening).buffer_unordered(CONCURRENT_OPENS);
        while opened.try_next().await?.is_some() {}
        Ok(())
    }

    /// Returns the store and the directory of the table and its runs.
    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// Returns a merged stream of all runs, which has the latest entry of each key.
    pub(crate) async fn merged(&self) -> Result<Merger> {
        self.manifest.check()?;
        let all = Vec::from_iter(0..self.runs.len());
        Ok(Merger::new(self.sources(&all).await?))
    }

    /// Opens the runs at these positions of the manifest as inputs of a merge.
    pub(crate) async fn sources(&self, positions: &[usize]) -> Result<Vec<Source>> {
        let mut sources = Vec::with_capacity(positions.len() + 1);
        for position in positions {
            let slot = self.runs.get(*position);
            let slot =
                slot.ok_or_else(|| Error::internal("index: a merge names an unknown run"))?;
            sources.push(Source::run(slot.run(&self.target).await?));
        }
        Ok(sources)
    }
}

impl LazyRun {
    fn new(descriptor: RunDescriptor) -> Arc<Self> {
        Arc::new(Self {
            descriptor,
            open: OnceCell::new(),
        })
    }

    /// Returns whether the run's range of hashes overlaps that of the probes, which must be sorted by hash.
    fn may_know(&self, probes: &[Probe]) -> bool {
        match (probes.first(), probes.last()) {
            (Some(first), Some(last)) => {
                first.hash.bits() <= self.descriptor.last
                    && last.hash.bits() >= self.descriptor.first
            }
            _ => false,
        }
    }

    /// Returns the open run. If several slices of a batch request it concurrently, the first opens it and the others
    /// wait.
    async fn run(&self, target: &Target) -> Result<Arc<Run>> {
        let open = async || {
            let run = Run::open(&target.store, &target.root, &self.descriptor).await?;
            Ok(Arc::new(run))
        };
        self.open.get_or_try_init(open).await.map(Arc::clone)
    }
}

/// Returns one probe for each hash, sorted by hash. Each probe records the position of its hash in `hashes`.
pub(crate) fn probes(hashes: &[IndexHash]) -> Result<Vec<Probe>> {
    let mut probes = Vec::with_capacity(hashes.len());
    for (place, hash) in hashes.iter().enumerate() {
        let place = u32::try_from(place)
            .map_err(|_| Error::internal("index: more hashes than a look-up takes"))?;
        probes.push(Probe {
            hash: StoredHash::of(*hash),
            place,
        });
    }

    sort_by_hash(
        &mut probes,
        |probe| probe.hash.high,
        |a, b| a.hash.cmp(&b.hash),
    );
    Ok(probes)
}

/// Collects the result of a lookup while the runs are searched from the latest to the oldest.
struct LocatedKeys<'a> {
    presence: &'a PresenceOf<'a>,
    files: FileTable,
    locations: Vec<Location>,
    /// Whether a run has had an entry for each key. This distinguishes a removed key from one that is not found yet.
    resolved: Vec<bool>,
}

impl<'a> LocatedKeys<'a> {
    fn new(count: usize, presence: &'a PresenceOf<'a>) -> Self {
        Self {
            presence,
            files: FileTable::default(),
            locations: vec![Location::Absent; count],
            resolved: vec![false; count],
        }
    }

    /// Records a hit in a run as the final location of its key.
    fn take(&mut self, hit: &Hit, files: &[FileRef], codes: &mut [Option<u32>]) -> Result<()> {
        if hit.code == GONE && is_on(Mutant::GoneIsForgotten) {
            return Ok(());
        }
        let place = usize::try_from(hit.place).unwrap_or(usize::MAX);
        let location = self.location(hit, files, codes)?;
        if let (Some(slot), Some(resolved)) =
            (self.locations.get_mut(place), self.resolved.get_mut(place))
        {
            *slot = location;
            *resolved = true;
        }
        Ok(())
    }

    /// Converts a hit in a run to a location.
    ///
    /// A run and the result number their files differently. `codes` caches the translation, so that `presence` is
    /// called only once for each file of the run.
    fn location(
        &mut self,
        hit: &Hit,
        files: &[FileRef],
        codes: &mut [Option<u32>],
    ) -> Result<Location> {
        if hit.code == GONE {
            return Ok(Location::Absent);
        }

        let slot = usize::try_from(hit.code)
            .ok()
            .and_then(|code| codes.get_mut(code));
        let (Some(slot), Some(file)) = (slot, file_of(files, hit.code)) else {
            return Err(Error::corrupt(
                "index run: an entry refers to an unknown file",
            ));
        };
        let code = match *slot {
            Some(code) => code,
            None => match (self.presence)(file) {
                Presence::Present => self.files.code(file),
                Presence::Dropped => GONE,
                Presence::Missing => return Err(missing(file)),
            },
        };
        *slot = Some(code);

        // File codes start at 1, and `GONE` is 0, so a dropped file yields no position.
        let (Some(position), row) = (code.checked_sub(1), hit.row) else {
            return Ok(Location::Absent);
        };
        Ok(match file.kind {
            FileKind::Data => Location::Live {
                file: position,
                row,
            },
            FileKind::State => Location::Tombstone {
                file: position,
                row,
            },
        })
    }

    fn is_resolved(&self, place: u32) -> bool {
        usize::try_from(place)
            .ok()
            .and_then(|p| self.resolved.get(p))
            .copied()
            .unwrap_or(true)
    }

    fn finish(self) -> Located {
        Located {
            files: self.files.into_files(),
            locations: self.locations,
        }
    }
}
