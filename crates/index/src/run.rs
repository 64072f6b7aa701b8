//! A run that is open for reading: its directory, filter and file table are in memory, small ones as a whole.
//! Large ones are mapped where the store has them as files.

use std::fs::File;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{GetOptions, GetResultPayload, ObjectStore, ObjectStoreExt};
use tidegate_change::store::FileWanted;
use tidegate_change::text::binary::parse_base64;
use tidegate_change::{Error, Result};

use crate::entry::{FileRef, RawEntry, StoredHash};
use crate::error;
use crate::format::block::Block;
use crate::format::directory::Directory;
use crate::format::filter::Filter;
use crate::format::footer::{self, FOOTER_BYTES, Footer};
use crate::format::{SlotBits, wide};
use crate::manifest::RunDescriptor;
use crate::{mapping, scattered};

/// Bytes at the end of a run that are read to open it; a run that is no longer stays in memory.
pub(crate) const TAIL_BYTES: u64 = 1 << 20;
/// A larger local run is read with `pread`. Lookups rarely return to its pages, so a mapping would cost a page fault for
/// each key and grow the resident set to the size of the run.
const MAPPED_BYTES_MAX: u64 = 1 << 30;
/// Bytes of the run that one round of a look-up reaches over; a store may read all that lies between.
const ROUND_BYTES: u64 = 8 << 20;
/// Bytes of blocks in one round of a lookup in a local file, which is read without the bytes between them.
const FILE_ROUND_BYTES: u64 = 1 << 20;
/// Rounds that wait for the store at a time.
const ROUNDS_AT_ONCE: usize = 8;
/// Bytes between two blocks that are read along: copying them costs less than another read. Stores with dear
/// requests join further ranges themselves (`get_ranges`).
const GAP_BYTES: u64 = 4 << 10;

/// A run that is open for reading.
#[derive(Debug)]
pub(crate) struct Run {
    store: Arc<dyn ObjectStore>,
    path: Path,
    slots: SlotBits,
    directory: Directory,
    filter: Option<Filter>,
    files: Arc<[FileRef]>,
    /// All bytes of a small run.
    whole: Option<Bytes>,
    /// All bytes of a large run on this machine, for reads here and there.
    mapped: Option<Bytes>,
    /// A local run that is too large to map.
    file: Option<File>,
    /// Which blocks of the bytes above were right when they were first read.
    checked: Checked,
}

/// A hash that is looked for, and its place in the question.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Probe {
    pub(crate) hash: StoredHash,
    pub(crate) place: u32,
}

/// What a run knows of a probe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hit {
    pub(crate) place: u32,
    pub(crate) code: u32,
    pub(crate) row: u32,
}

/// A slot and the probes that it may know.
struct Visit<'p> {
    slot: usize,
    probes: &'p [Probe],
}

/// Slots that are visited with one call of the store, and what is read for them.
#[derive(Default)]
struct Round<'p> {
    visits: Vec<Visit<'p>>,
    ranges: Vec<Range<u64>>,
}

impl Run {
    /// Opens the run that a manifest names, with one or two reads.
    pub(crate) async fn open(
        store: &Arc<dyn ObjectStore>,
        root: &Path,
        descriptor: &RunDescriptor,
    ) -> Result<Self> {
        Self::open_mapping(store, root, descriptor, MAPPED_BYTES_MAX).await
    }

    async fn open_mapping(
        store: &Arc<dyn ObjectStore>,
        root: &Path,
        descriptor: &RunDescriptor,
        mapped_bytes_max: u64,
    ) -> Result<Self> {
        let path = path_below(root, &descriptor.path)?;
        let bytes = descriptor.bytes;
        let mut start = bytes.saturating_sub(TAIL_BYTES);
        let (mut tail, local) = match (&descriptor.inline, start) {
            (Some(text), _) => {
                let run = parse_base64(text)
                    .ok()
                    .filter(|run| start == 0 && wide(run.len()) == bytes);
                (
                    Bytes::from(run.ok_or_else(|| error::corrupt(&path, "invalid inline run"))?),
                    None,
                )
            }
            (None, 0) => (read(store.as_ref(), &path, 0..bytes).await?, None),
            (None, _) => read_or_map(store.as_ref(), &path, start..bytes).await?,
        };
        let (mapped, file) = local.unzip();
        let footer = tail
            .last_chunk::<FOOTER_BYTES>()
            .and_then(|chunk| Footer::open(chunk, bytes))
            .ok_or_else(|| error::corrupt(&path, "footer does not match its checksum"))?;
        if !descriptor.agrees_with(&footer) {
            return Err(error::corrupt(&path, "footer does not match the manifest"));
        }
        if footer.directory_offset < start {
            start = footer.directory_offset;
            tail = match &mapped {
                Some(run) => slice(run, 0, &(start..bytes)).unwrap_or_default(),
                None => read(store.as_ref(), &path, start..bytes).await?,
            };
        }
        let part = |range: Range<u64>| slice(&tail, start, &range).unwrap_or_default();
        let wrong = |what: &str| error::corrupt(&path, what);
        let directory = part(footer.directory());
        let slots = footer.slots.slots();
        let directory = Directory::open(&directory, footer.directory_offset, slots)
            .ok_or_else(|| wrong("directory does not match its checksum"))?;
        let filter = match footer.filter() {
            none if none.is_empty() => None,
            range => Some(
                Filter::open(&part(range), footer.filter_offset)
                    .ok_or_else(|| wrong("filter does not match its checksum"))?,
            ),
        };
        let files = footer::open_files(&part(footer.file_table()), &footer)
            .ok_or_else(|| wrong("file table does not match its checksum"))?;
        Ok(Self {
            store: Arc::clone(store),
            path,
            slots: footer.slots,
            directory,
            filter,
            files: files.into(),
            whole: (start == 0).then_some(tail),
            mapped: mapped.filter(|_| bytes <= mapped_bytes_max),
            file: file.filter(|_| bytes > mapped_bytes_max),
            checked: Checked::new(slots),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The files that entries name by their codes.
    pub(crate) fn files(&self) -> &Arc<[FileRef]> {
        &self.files
    }

    /// Bytes that the open run takes, about. What is mapped is the system's cache, which gives way.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.directory.bytes()
            + self.filter.as_ref().map_or(0, Filter::bytes)
            + self.whole.as_ref().map_or(0, Bytes::len)
            + self.files.iter().map(|file| file.path.len()).sum::<usize>()
    }

    pub(crate) fn slot_count(&self) -> usize {
        self.directory.slots()
    }

    /// The slots of the hashes whose upper 64 bits are in a range.
    pub(crate) fn slots_of(&self, hashes: &RangeInclusive<u64>) -> Range<usize> {
        let slot = |high: u64| self.slots.slot(StoredHash { high, low: 0 });
        slot(*hashes.start())..slot(*hashes.end()) + 1
    }

    /// The size of the blocks of some slots.
    pub(crate) fn bytes_of(&self, slots: &Range<usize>) -> u64 {
        let start = |slot| self.directory.range(slot).start;
        start(slots.end).saturating_sub(start(slots.start))
    }

    /// Whether entries are read from the store at every look-up.
    pub(crate) fn asks_for_ranges(&self) -> bool {
        self.whole.is_none() && self.mapped.is_none() && self.file.is_none()
    }

    /// Reads what is mapped, in order, as look-ups would here and there.
    pub(crate) fn read_mapped(&self) -> Result<()> {
        let Some(mapped) = &self.mapped else {
            return Ok(());
        };
        (0..self.slot_count())
            .try_for_each(|slot| self.block(mapped, 0, slot, Some(&self.checked)).map(drop))
    }

    /// All entries of the next slots, in hash order, and the slot behind them.
    pub(crate) async fn read_from(
        &self,
        slot: usize,
        bytes: u64,
    ) -> Result<(Vec<RawEntry>, usize)> {
        let end = self.directory.end_of(slot, bytes);
        let range = self.directory.range(slot).start..self.directory.range(end).start;
        // Not out of the mapping: the system reads ahead only where it is asked for the bytes.
        let whole = self.whole.as_ref();
        let bytes = self
            .read_ranges(whole, std::slice::from_ref(&range))
            .await?;
        let bytes = bytes.first().cloned().unwrap_or_default();
        let checked = whole.map(|_| &self.checked);
        let mut entries = Vec::new();
        for slot in slot..end {
            if let Some(block) = self.block(&bytes, range.start, slot, checked)? {
                entries.extend((0..block.len()).map(|position| block.entry(position)));
            }
        }
        Ok((entries, end))
    }

    /// What the run knows of the probes, which are in hash order.
    pub(crate) async fn search(&self, probes: &[Probe]) -> Result<Vec<Hit>> {
        let passed: Vec<Probe>;
        let probes = match &self.filter {
            None => probes,
            Some(filter) => {
                let may_know = |probe: &&Probe| filter.may_know(probe.hash);
                passed = probes.iter().filter(may_know).copied().collect();
                passed.as_slice()
            }
        };
        // Boxed, so that callers may look up in a spawned task: an opaque future per closure is not general
        // enough over the lifetimes of run and probes.
        let rounds = self.rounds(probes);
        let answers: Vec<BoxFuture<'_, Result<Vec<Hit>>>> = rounds
            .iter()
            .map(|round| self.visit(round).boxed())
            .collect();
        let mut answers = stream::iter(answers).buffered(ROUNDS_AT_ONCE);
        let mut hits = Vec::new();
        while let Some(found) = answers.try_next().await? {
            hits.extend(found);
        }
        Ok(hits)
    }

    /// Cuts the way of the probes through the run into rounds.
    fn rounds<'p>(&self, mut probes: &'p [Probe]) -> Vec<Round<'p>> {
        let mut rounds = Vec::new();
        let (mut round, mut end, mut bytes) = (Round::default(), 0, 0);
        while let Some(first) = probes.first() {
            let slot = self.slots.slot(first.hash);
            let inside = |probe: &&Probe| self.slots.slot(probe.hash) == slot;
            let count = probes.iter().take_while(inside).count();
            let (known, beyond) = probes.split_at_checked(count).unwrap_or((probes, &[]));
            probes = beyond;
            let range = self.directory.range(slot);
            if range.is_empty() {
                continue;
            }
            let is_full = match self.file {
                Some(_) => bytes >= FILE_ROUND_BYTES,
                None => range.end > end,
            };
            if is_full {
                (end, bytes) = (range.start + ROUND_BYTES, 0);
                rounds.push(std::mem::take(&mut round));
            }
            bytes += range.end - range.start;
            round.visits.push(Visit {
                slot,
                probes: known,
            });
            match round.ranges.last_mut() {
                Some(last) if range.start <= last.end + GAP_BYTES => last.end = range.end,
                _ => round.ranges.push(range),
            }
        }
        rounds.push(round);
        rounds
    }

    async fn visit(&self, round: &Round<'_>) -> Result<Vec<Hit>> {
        let in_memory = self.whole.as_ref().or(self.mapped.as_ref());
        let pieces = self.read_ranges(in_memory, &round.ranges).await?;
        let mut pieces = round.ranges.iter().zip(&pieces).peekable();
        let checked = in_memory.map(|_| &self.checked);
        let mut hits = Vec::new();
        for visit in &round.visits {
            let start = self.directory.range(visit.slot).start;
            while pieces.next_if(|(range, _)| range.end <= start).is_some() {}
            let Some((range, bytes)) = pieces.peek() else {
                return Err(error::corrupt(&self.path, "unexpected end of file"));
            };
            let Some(block) = self.block(bytes, range.start, visit.slot, checked)? else {
                continue;
            };
            for probe in visit.probes {
                hits.extend(block.find(probe.hash).map(|entry| Hit {
                    place: probe.place,
                    code: entry.code,
                    row: entry.row,
                }));
            }
        }
        Ok(hits)
    }

    /// Ranges of the run, out of all its bytes where they are given.
    async fn read_ranges(&self, run: Option<&Bytes>, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        let pieces = match run {
            Some(run) => ranges
                .iter()
                .map(|range| slice(run, 0, range).unwrap_or_default())
                .collect(),
            None if ranges.is_empty() => Vec::new(),
            None => {
                let read = match &self.file {
                    Some(file) => {
                        scattered::read(file, ranges).map_err(|e| object_store::Error::Generic {
                            store: "local file",
                            source: e.into(),
                        })
                    }
                    None => self.store.get_ranges(&self.path, ranges).await,
                };
                read.map_err(|e| error::storage(&self.path, e))?
            }
        };
        let whole =
            |(range, bytes): (&Range<u64>, &Bytes)| wide(bytes.len()) == range.end - range.start;
        match pieces.len() == ranges.len() && ranges.iter().zip(&pieces).all(whole) {
            true => Ok(pieces),
            false => Err(error::corrupt(&self.path, "unexpected end of file")),
        }
    }

    /// The block of a slot in bytes that begin at `start` in the run; None for a slot without entries. `checked` says
    /// what is known of bytes that stay.
    fn block<'b>(
        &self,
        bytes: &'b Bytes,
        start: u64,
        slot: usize,
        checked: Option<&Checked>,
    ) -> Result<Option<Block<'b>>> {
        let range = self.directory.range(slot);
        if range.is_empty() {
            return Ok(None);
        }
        let at = |place: u64| usize::try_from(place.checked_sub(start)?).ok();
        let own = at(range.start).zip(at(range.end));
        let bytes = own.and_then(|(from, to)| bytes.get(from..to));
        let block = bytes.and_then(|bytes| match checked {
            Some(checked) if checked.has(slot) => Block::reopen(bytes, self.slots, slot),
            _ => Block::open(bytes, range.start, self.slots, slot)
                .inspect(|_| checked.iter().for_each(|checked| checked.note(slot))),
        });
        let wrong = || error::corrupt(&self.path, "block does not match its checksum");
        block.ok_or_else(wrong).map(Some)
    }
}

/// A bit for each slot.
#[derive(Debug)]
struct Checked(Vec<AtomicU64>);

impl Checked {
    fn new(slots: usize) -> Self {
        let words = slots.div_ceil(64);
        Self((0..words).map(|_| AtomicU64::new(0)).collect())
    }

    fn has(&self, slot: usize) -> bool {
        let word = self.0.get(slot / 64);
        word.is_some_and(|word| word.load(Ordering::Relaxed) & (1 << (slot % 64)) != 0)
    }

    fn note(&self, slot: usize) {
        if let Some(word) = self.0.get(slot / 64) {
            word.fetch_or(1 << (slot % 64), Ordering::Relaxed);
        }
    }
}

/// The object's path: the table's root and a path below it.
pub(crate) fn path_below(root: &Path, relative: &str) -> Result<Path> {
    let below = Path::parse(relative).map_err(|e| {
        Error::corrupt(format!("index manifest: invalid path {relative:?}")).with_source(e)
    })?;
    Ok(root.parts().chain(below.parts()).collect())
}

/// Reads exactly these bytes.
async fn read(store: &dyn ObjectStore, path: &Path, range: Range<u64>) -> Result<Bytes> {
    if range.is_empty() {
        return Ok(Bytes::new());
    }
    match store.get_range(path, range.clone()).await {
        Ok(bytes) => exactly(path, &range, bytes),
        Err(e) => Err(not_read(store, path, &range, e).await),
    }
}

/// Reads exactly the last bytes of a run; maps all of it where the store has it as a file.
async fn read_or_map(
    store: &dyn ObjectStore,
    path: &Path,
    tail: Range<u64>,
) -> Result<(Bytes, Option<(Bytes, File)>)> {
    let mut options = GetOptions {
        range: Some(tail.clone().into()),
        ..GetOptions::default()
    };
    options.extensions.insert(FileWanted);
    let answer = match store.get_opts(path, options).await {
        Ok(answer) => answer,
        Err(e) => return Err(not_read(store, path, &tail, e).await),
    };
    match answer.payload {
        GetResultPayload::File(file, _) if answer.meta.size >= tail.end => {
            match mapping::map(&file, tail.end) {
                Ok(run) => Ok((slice(&run, 0, &tail).unwrap_or_default(), Some((run, file)))),
                // Not every file system can: ranges are read as from other stores.
                Err(_) => Ok((read(store, path, tail).await?, None)),
            }
        }
        GetResultPayload::File(..) => Err(error::corrupt(path, "unexpected end of file")),
        GetResultPayload::Stream(_) => match answer.bytes().await {
            Ok(bytes) => Ok((exactly(path, &tail, bytes)?, None)),
            Err(e) => Err(not_read(store, path, &tail, e).await),
        },
    }
}

fn exactly(path: &Path, range: &Range<u64>, bytes: Bytes) -> Result<Bytes> {
    match wide(bytes.len()) == range.end - range.start {
        true => Ok(bytes),
        false => Err(error::corrupt(path, "unexpected end of file")),
    }
}

/// Why a range could not be read: every store has its own answer to one behind the end.
async fn not_read(
    store: &dyn ObjectStore,
    path: &Path,
    range: &Range<u64>,
    error: object_store::Error,
) -> Error {
    match store.head(path).await {
        Ok(object) if object.size < range.end => error::corrupt(path, "unexpected end of file"),
        Ok(_) | Err(_) => error::storage(path, error),
    }
}

/// A range of the run out of bytes that begin at `start`.
fn slice(bytes: &Bytes, start: u64, range: &Range<u64>) -> Option<Bytes> {
    let from = usize::try_from(range.start.checked_sub(start)?).ok()?;
    let to = usize::try_from(range.end.checked_sub(start)?).ok()?;
    (from <= to && to <= bytes.len()).then(|| bytes.slice(from..to))
}

#[cfg(test)]
mod tests {
    use object_store::local::LocalFileSystem;
    use tidegate_change::IndexHash;

    use super::*;
    use crate::merge::Merger;
    use crate::writer::{Order, RunWriter, Target, write_merged};

    #[tokio::test]
    async fn a_run_too_large_to_map_is_searched_in_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let store = Arc::new(LocalFileSystem::new_with_prefix(&directory).unwrap());
        let target = Target {
            store,
            root: Path::default(),
        };
        let hashes: Vec<_> = (0..150_000)
            .map(|key| IndexHash::of_integer(key, 1))
            .collect();
        let mut changes = RunWriter::new();
        let keys = crate::IndexKeys::unranked(hashes.clone());
        changes.push_rows(&FileRef::data("a"), 0, &keys).unwrap();
        let order = Order {
            path: "a.run".into(),
            level: 0,
            entries_max: wide(hashes.len()),
            is_oldest: true,
            inline_bytes_max: 0,
            keys: None,
        };
        let merger = Merger::new(changes.into_sources().await.unwrap());
        let written = write_merged(merger, &target, order, None)
            .await
            .unwrap()
            .unwrap();
        let run = Run::open_mapping(&target.store, &target.root, &written, 0)
            .await
            .unwrap();
        assert!(run.mapped.is_none() && run.file.is_some());
        let probe = |(place, hash)| Probe {
            hash: StoredHash::of(hash),
            place,
        };
        let mut probes: Vec<_> = (0..).zip(hashes).step_by(1_000).map(probe).collect();
        probes.sort_by_key(|probe| probe.hash);
        let hits = run.search(&probes).await.unwrap();
        assert_eq!(hits.iter().filter(|hit| hit.row == hit.place).count(), 150);
    }
}
