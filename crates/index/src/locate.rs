//! An index that is open for lookups.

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

/// Runs that are opened concurrently.
const CONCURRENT_OPENS: usize = 10;

/// The index of one table version.
///
/// Making one reads nothing; a run is opened (one or two reads) when it is first needed, and stays open in
/// the indexes that follow by [`Index::with_manifest`].
#[derive(Clone, Debug)]
pub struct Index {
    target: Target,
    manifest: Arc<IndexManifest>,
    runs: Vec<Arc<Slot>>,
    marks: Marks,
    boundaries: Boundaries,
}

/// A run that is open before an index names it.
#[derive(Clone, Debug)]
pub struct OpenRun(Arc<Slot>);

/// A run that is opened on first use.
#[derive(Debug)]
struct Slot {
    descriptor: RunDescriptor,
    open: OnceCell<Arc<Run>>,
}

impl Index {
    /// The index that a manifest names, of the table at `root` in the store.
    #[must_use]
    pub fn new(store: Arc<dyn ObjectStore>, root: Path, manifest: IndexManifest) -> Self {
        let runs = manifest.runs.iter().map(|d| Slot::new(d.clone())).collect();
        Self {
            target: Target { store, root },
            manifest: Arc::new(manifest),
            runs,
            marks: Marks::default(),
            boundaries: Boundaries::default(),
        }
    }

    /// The same index, whose commits heed these marks.
    pub(crate) fn with_marks(mut self, marks: &Marks) -> Self {
        self.marks = marks.clone();
        self
    }

    pub(crate) fn marks(&self) -> &Marks {
        &self.marks
    }

    /// The same index, whose runs are merged within these boundaries.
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

    /// The index of another version of the same table; runs that both name stay open.
    #[must_use]
    pub fn with_manifest(&self, manifest: IndexManifest) -> Self {
        let target = self.target.clone();
        Self::new(target.store, target.root, manifest)
            .with_marks(&self.marks)
            .with_boundaries(self.boundaries.clone())
            .sharing(self)
    }

    /// Only the runs that may hold a key of this span, for lookups of such keys.
    #[must_use]
    pub fn within(&self, span: &KeySpan) -> Self {
        let mut near = self.clone();
        Arc::make_mut(&mut near.manifest)
            .runs
            .retain(|run| run.may_overlap(span));
        near.runs.retain(|slot| slot.descriptor.may_overlap(span));
        near
    }

    /// Whether some runs do not overlap, so that a key's rank chooses among them.
    #[must_use]
    pub fn has_disjoint_runs(&self) -> bool {
        let spans = self.manifest.runs.iter().filter_map(|run| run.keys);
        spans.clone().map(|span| span.last).min() < spans.map(|span| span.first).max()
    }

    /// The same index with the runs that another one has open.
    pub(crate) fn sharing(mut self, other: &Self) -> Self {
        let slots = other.runs.iter();
        let by_path: HashMap<&str, &Arc<Slot>> = slots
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

    /// Closes the runs whose room the cache needs, and those that it has downloaded since they were opened.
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
                *slot = Slot::new(slot.descriptor.clone());
            }
        }
    }

    /// Opens a run that is to join the index, and reads all that look-ups read of it where it is a file of this
    /// machine: else the first batch that meets the run would.
    ///
    /// # Errors
    /// As [`Index::locate`].
    pub async fn open_run(&self, run: &RunDescriptor) -> Result<OpenRun> {
        let slot = Slot::new(run.clone());
        slot.run(&self.target).await?.read_mapped()?;
        Ok(OpenRun(slot))
    }

    /// The same index, which has these runs open if it names them.
    #[must_use]
    pub fn with_open_runs<'a>(mut self, runs: impl IntoIterator<Item = &'a OpenRun>) -> Self {
        for OpenRun(open) in runs {
            let same = |slot: &&mut Arc<Slot>| slot.descriptor == open.descriptor;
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

    /// Whether lookups ask the store for ranges of runs that are neither in memory nor local files, as unopened ones may
    /// be. Unopened shards do not count, because a worker never opens most of them.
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

    /// Bytes that open runs take, about.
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

    /// Finds keys by their hashes, in any order; sorted ones are a little cheaper.
    ///
    /// `presence` says what the table's version thinks of a file; it is asked once for each file and run.
    ///
    /// # Errors
    /// `CORRUPT` when a run's bytes are not what was written or an entry names a missing file, `NOT_FOUND`
    /// when a run is lost, and what the store says. Cancel safe.
    pub async fn locate(
        &self,
        hashes: &[IndexHash],
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<Located> {
        self.locate_ranked(hashes, &[], presence).await
    }

    /// As [`Self::locate`], but reads only the shards that span the keys. `ranks` has one for each hash, or none.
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
        let mut answer = Answer::new(hashes.len(), presence);
        if self.runs.is_empty() {
            return Ok(answer.finish());
        }
        let mut probes = probes(hashes)?;
        let mut routed = self.route(&probes, ranks);
        self.open_runs(&probes, &routed).await?;
        let mut order: Vec<_> = self.runs.iter().zip(&mut routed).collect();
        if !is_on(Mutant::OldestRunWins) {
            order.reverse();
        }
        let mut has_hits = false;
        for (slot, routed) in order {
            // Keys that a newer run has answered are dropped only when the list is needed again.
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

    /// By run: the probes that a shard spans, or None if the run needs all of them.
    fn route(&self, probes: &[Probe], ranks: &[KeyRank]) -> Vec<Option<Vec<Probe>>> {
        let runs = &self.manifest.runs;
        let mut routed: Vec<Option<Vec<Probe>>> = vec![None; runs.len()];
        let ends = ranks.iter().copied().min().zip(ranks.iter().copied().max());
        let Some((first, last)) = ends.filter(|_| ranks.len() == probes.len()) else {
            return routed;
        };
        let sought = KeySpan { first, last };
        let mut partial: Vec<(usize, KeySpan)> = Vec::new();
        for (position, run) in runs.iter().enumerate() {
            let shared = run.span().intersection(&sought);
            if shared != Some(sought) {
                routed[position] = Some(Vec::new());
                partial.extend(shared.map(|span| (position, span)));
            }
        }
        // Each end of a span is a cell, and so is each gap between two. One search then finds all runs of a key.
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

    /// Where the table and its runs lie.
    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// The entries of all keys, one for each.
    pub(crate) async fn merged(&self) -> Result<Merger> {
        self.manifest.check()?;
        let all = Vec::from_iter(0..self.runs.len());
        Ok(Merger::new(self.sources(&all).await?))
    }

    /// The entries of the runs at some positions.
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

impl Slot {
    fn new(descriptor: RunDescriptor) -> Arc<Self> {
        Arc::new(Self {
            descriptor,
            open: OnceCell::new(),
        })
    }

    fn may_know(&self, probes: &[Probe]) -> bool {
        match (probes.first(), probes.last()) {
            (Some(first), Some(last)) => {
                first.hash.bits() <= self.descriptor.last
                    && last.hash.bits() >= self.descriptor.first
            }
            _ => false,
        }
    }

    /// The open run. Slices of a batch ask for it at once: the first opens it, and the others wait.
    async fn run(&self, target: &Target) -> Result<Arc<Run>> {
        let open = async || {
            let run = Run::open(&target.store, &target.root, &self.descriptor).await?;
            Ok(Arc::new(run))
        };
        self.open.get_or_try_init(open).await.map(Arc::clone)
    }
}

/// The hashes in order, each with its place in the question.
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

/// Gathers what runs say, newest first.
struct Answer<'a> {
    presence: &'a PresenceOf<'a>,
    files: FileTable,
    locations: Vec<Location>,
    resolved: Vec<bool>,
}

impl<'a> Answer<'a> {
    fn new(count: usize, presence: &'a PresenceOf<'a>) -> Self {
        Self {
            presence,
            files: FileTable::default(),
            locations: vec![Location::Absent; count],
            resolved: vec![false; count],
        }
    }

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

    /// `codes` translates the run's codes into the answer's, once asked.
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
