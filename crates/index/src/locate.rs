//! An index that is open: look-ups, and the commits that follow.

use std::ops::Range;
use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use object_store::path::Path;
use tidegate_change::key::{IndexHash, KeyRank, KeySpan};
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::{Error, Result};
use tokio::sync::OnceCell;

use crate::entry::{
    FileKind, FileRef, FileTable, GONE, Located, Location, Presence, PresenceOf, StoredHash,
    file_of,
};
use crate::format;
use crate::layers::{layers, shards_of};
use crate::manifest::{IndexManifest, MergedRuns, RunDescriptor, RunNames};
use crate::marks::Marks;
use crate::merge::{Merger, Source};
use crate::run::{Hit, Probe, Run, TAIL_BYTES};
use crate::sort::sort_by_hash;
use crate::writer::{Order, RunWriter, Target, entries_of, missing, write_merged};

/// Runs that are opened concurrently.
const CONCURRENT_OPENS: usize = 10;

/// The index of one table version.
///
/// Making one reads nothing; a run is opened (one or two reads) when it is first needed, and stays open in
/// the indexes that follow by [`Index::with_manifest`].
#[derive(Clone, Debug)]
pub struct Index {
    target: Target,
    manifest: IndexManifest,
    runs: Vec<Arc<Slot>>,
    marks: Marks,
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
            manifest,
            runs,
            marks: Marks::default(),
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

    /// The index of another version of the same table; runs that both name stay open.
    #[must_use]
    pub fn with_manifest(&self, manifest: IndexManifest) -> Self {
        let target = self.target.clone();
        Self::new(target.store, target.root, manifest)
            .with_marks(&self.marks)
            .sharing(self)
    }

    /// Only the runs that may hold a key of this span, for lookups of such keys.
    #[must_use]
    pub fn within(&self, span: &KeySpan) -> Self {
        let mut near = self.clone();
        near.manifest.runs.retain(|run| run.may_overlap(span));
        near.runs.retain(|slot| slot.descriptor.may_overlap(span));
        near
    }

    /// Whether some layer has several shards, among which a key's rank chooses.
    #[must_use]
    pub fn has_divided_layer(&self) -> bool {
        layers(&self.manifest.runs).len() < self.runs.len()
    }

    /// The same index with the runs that another one has open.
    pub(crate) fn sharing(mut self, other: &Self) -> Self {
        for slot in &mut self.runs {
            let same = |known: &&Arc<Slot>| known.descriptor == slot.descriptor;
            if let Some(known) = other.runs.iter().find(same) {
                *slot = Arc::clone(known);
            }
        }
        self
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
        let mut routed = vec![None; runs.len()];
        if ranks.len() != probes.len() {
            return routed;
        }
        let mut bounds = None;
        for layer in layers(runs) {
            let (shards, routed) = (&runs[layer.clone()], &mut routed[layer]);
            if shards.iter().any(|run| run.keys.is_none()) {
                continue;
            }
            routed.fill(Some(Vec::new()));
            let bounds = bounds.get_or_insert_with(|| ranks.iter().min().zip(ranks.iter().max()));
            let Some((least, greatest)) = *bounds else {
                continue;
            };
            // The keys of a task are usually within one shard.
            let near = shards_of(shards, least).start..shards_of(shards, greatest).end;
            let (shards, routed) = (&shards[near.clone()], &mut routed[near]);
            if let [only] = routed {
                *only = None;
                continue;
            }
            for probe in probes {
                let spanning = shards_of(shards, &ranks[format::size(probe.place)]);
                for own in routed[spanning].iter_mut().flatten() {
                    own.push(*probe);
                }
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

    /// Writes the changes of a commit and returns the index of the version that the commit makes.
    ///
    /// Where small runs become many, the newest are merged in the same step, with the changes as their newest;
    /// runs that the new manifest no longer names serve older versions and may go when those do.
    /// `presence` speaks for the new version. Nothing is visible before the manifest is committed.
    ///
    /// # Errors
    /// As [`Index::locate`], and `INTERNAL` when two changes are of one key.
    pub async fn commit(
        &self,
        changes: RunWriter,
        names: &mut RunNames,
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<IndexManifest> {
        self.manifest.check()?;
        if changes.is_empty() {
            return Ok(self.manifest.clone());
        }
        let kept = self.marks.kept_in(&self.manifest);
        let due = self.manifest.first_run_to_merge(entries_of(&changes), kept);
        if let (None, Some(runs)) = (due, changes.as_runs()) {
            let mut manifest = self.manifest.clone();
            manifest.runs.extend_from_slice(runs);
            return Ok(manifest);
        }
        let first = due.unwrap_or(self.runs.len());
        let run = self
            .merge(first..self.runs.len(), Some(changes), names, presence)
            .await?;
        let mut manifest = self.manifest.clone();
        manifest.runs.truncate(first);
        manifest.runs.extend(run);
        Ok(manifest)
    }

    /// Merges a range of runs that is due ([`IndexManifest::job_due`]).
    ///
    /// Commits may come meanwhile: [`IndexManifest::with_merged`] puts the result into the index of whatever
    /// version is the newest. `presence` speaks for the version of this index.
    ///
    /// # Errors
    /// As [`Index::locate`].
    pub async fn merge_runs(
        &self,
        range: Range<usize>,
        names: &mut RunNames,
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<MergedRuns> {
        self.manifest.check()?;
        let replaced = self.manifest.runs.get(range.clone()).unwrap_or_default();
        let run = self.merge(range, None, names, presence).await?;
        Ok(MergedRuns {
            replaced: replaced.to_vec(),
            runs: run.into_iter().collect(),
        })
    }

    /// Merges all runs into one and returns the index that has it.
    ///
    /// # Errors
    /// As [`Index::locate`].
    pub async fn compact(
        &self,
        names: &mut RunNames,
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<IndexManifest> {
        self.manifest.check()?;
        let mut manifest = self.manifest.clone();
        if !self.runs.is_empty() {
            let run = self
                .merge(0..self.runs.len(), None, names, presence)
                .await?;
            manifest.runs = run.into_iter().collect();
        }
        Ok(manifest)
    }

    /// Writes one run that stands for those of a range, with changes on top; None when nothing is left.
    async fn merge(
        &self,
        range: Range<usize>,
        changes: Option<RunWriter>,
        names: &mut RunNames,
        presence: &PresenceOf<'_>,
    ) -> Result<Option<RunDescriptor>> {
        let merged = self.manifest.runs.get(range.clone()).unwrap_or_default();
        let level = merged.iter().map(|run| run.level + 1).max();
        let added = changes.as_ref().map_or(0, entries_of);
        // Neighbours of one layer stay a shard.
        let spans = merged.iter().filter_map(|run| run.keys);
        let keys = spans.reduce(KeySpan::union);
        let keys = keys.filter(|_| changes.is_none() && layers(merged).len() == 1);
        let before = self.manifest.runs.get(..range.start).unwrap_or_default();
        let is_apart = |run: &RunDescriptor| {
            run.keys
                .zip(keys)
                .is_some_and(|(older, own)| older.last < own.first)
        };
        let order = Order {
            path: names.next_path(),
            keys,
            level: level.unwrap_or(0),
            entries_max: merged.iter().map(|run| run.entries).sum::<u64>() + added,
            is_oldest: before.iter().all(is_apart),
            inline_bytes_max: changes
                .as_ref()
                .map_or(0, |_| self.manifest.inline_bytes_max(range.start)),
        };
        let mut sources = self.sources(range).await?;
        if let Some(changes) = changes {
            sources.extend(changes.into_sources().await?);
        }
        write_merged(Merger::new(sources), &self.target, order, Some(presence)).await
    }

    /// Where the table and its runs lie.
    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// The entries of all keys, one for each.
    pub(crate) async fn merged(&self) -> Result<Merger> {
        self.manifest.check()?;
        Ok(Merger::new(self.sources(0..self.runs.len()).await?))
    }

    async fn sources(&self, range: Range<usize>) -> Result<Vec<Source>> {
        let mut sources = Vec::with_capacity(range.len() + 1);
        for slot in self.runs.get(range).unwrap_or_default() {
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
