//! Writes runs: the changes of a commit, and merges.

use std::collections::BTreeMap;
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::path::Path;
use tidegate_change::key::{IndexHash, KeySpan};
use tidegate_change::text::binary::write_base64;
use tidegate_change::{Error, Result};
use tidegate_delta::Upload;

use crate::boundaries::Boundaries;
use crate::entry::{
    Entry, FileKind, FileOrdinal, FileRef, FileTable, GONE, Presence, PresenceOf, RawEntry,
    StoredHash,
};
use crate::error;
use crate::format::encoder::{RunEncoder, RunShape};
use crate::format::wide;
use crate::keys::IndexKeys;
use crate::manifest::RunDescriptor;
use crate::merge::{Doubles, Merged, Merger, Source};
use crate::run::path_below;
use crate::sort::{Sorter, Spill};

/// An upper bound of what an entry adds to a large run: 20 bytes, and its share of the directory and the filter.
const ENTRY_BYTES_MAX: u64 = 32;

/// Where runs are written: a store and the table's root in it.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) root: Path,
}

/// The changes of one commit: one entry for each key whose state or place changed. Each key range gets its own run.
#[derive(Debug, Default)]
pub struct RunWriter {
    files: FileTable,
    /// The changes whose range is unknown, which are all changes of an index without boundaries.
    sorter: Sorter,
    /// Their span, if the caller has told it.
    keys: Option<KeySpan>,
    ranges: BTreeMap<usize, (Sorter, KeySpan)>,
}

/// The changes that become one run.
#[derive(Debug)]
pub(crate) struct RangeChanges {
    files: Arc<FileTable>,
    sorter: Sorter,
    pub(crate) span: Option<KeySpan>,
}

impl RangeChanges {
    pub(crate) fn entries(&self) -> u64 {
        wide(self.sorter.len())
    }

    /// The range that has all its keys, if there is one.
    pub(crate) fn range_in(&self, boundaries: &Boundaries) -> Option<usize> {
        let ranges = boundaries.ranges_of(self.span);
        (ranges.len() == 1).then_some(ranges.start)
    }

    /// The changes as the newest source of a merge, which refuses two of one key.
    pub(crate) async fn into_source(mut self) -> Result<Source> {
        let sorted = self.sorter.finish().await?;
        Ok(Source::sorted(sorted, &self.files, Doubles::Refused))
    }
}

impl RunWriter {
    /// A writer without changes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A writer without changes whose memory is bounded: [`RunWriter::relieve`] puts what exceeds it into a
    /// temporary place, which the caller removes when the writer is gone.
    #[must_use]
    pub fn with_spill(spill: Spill) -> Self {
        Self {
            sorter: Sorter::new(Some(spill)),
            ..Self::default()
        }
    }

    /// The same writer for work that others must not wait for: it sorts on the thread that asks alone.
    #[must_use]
    pub fn on_own_thread(mut self) -> Self {
        self.sorter.on_own_thread();
        self
    }

    /// Takes the changes, and leaves an empty writer with the same memory bound. Write them before it spills again,
    /// because both use the same temporary files.
    #[must_use]
    pub fn take(&mut self) -> Self {
        let empty = Self {
            sorter: self.sorter.sibling(0),
            ..Self::default()
        };
        std::mem::replace(self, empty)
    }

    /// Makes a task's run in an index without boundaries a shard that spans these keys too. A caller that uses this must
    /// cover all its changes.
    pub fn cover(&mut self, keys: Option<KeySpan>) {
        self.keys = self.keys.into_iter().chain(keys).reduce(KeySpan::union);
    }

    /// Forgets what [`Self::cover`] was told, because other changes may have followed.
    #[must_use]
    pub fn uncovered(mut self) -> Self {
        self.keys = None;
        self
    }

    pub(crate) fn has_ranges(&self) -> bool {
        !self.ranges.is_empty()
    }

    /// The files that the changes name.
    pub(crate) fn files(&self) -> &[FileRef] {
        self.files.files()
    }

    /// Makes room for this many more changes.
    pub fn reserve(&mut self, additional: usize) {
        self.sorter.reserve(additional);
    }

    /// Names a file, by its path relative to the table's root; the same file gets the same ordinal.
    pub fn file(&mut self, file: &FileRef) -> FileOrdinal {
        FileOrdinal(self.files.code(file))
    }

    /// Says where a key's state is from this commit on. In any order, once for each key.
    ///
    /// The range of the key is unknown, so an index with boundaries will need a rebuild.
    ///
    /// # Errors
    /// `INTERNAL` when the file is of the wrong kind.
    pub fn push_unranked(&mut self, hash: IndexHash, entry: Entry) -> Result<()> {
        let (code, row, kind) = match entry {
            Entry::Live { file, row } => (file.0, row, Some(FileKind::Data)),
            Entry::Tombstone { file, row } => (file.0, row, Some(FileKind::State)),
            Entry::Gone => (GONE, 0, None),
        };
        if self.files.kind(code) != kind {
            return Err(Error::internal(
                "index: an entry names a file of the wrong kind",
            ));
        }
        let hash = StoredHash::of(hash);
        self.sorter.push(RawEntry { hash, code, row });
        Ok(())
    }

    /// Says that these keys are in consecutive rows of a data or state file.
    ///
    /// # Errors
    /// `INTERNAL` when a position exceeds 32 bits.
    pub fn push_rows(&mut self, file: &FileRef, first: u32, keys: &IndexKeys) -> Result<()> {
        if u64::from(first) + wide(keys.len()) > 1 << u32::BITS {
            return Err(Error::internal("index: a file of more than 2^32 rows"));
        }
        let code = self.files.code(file);
        self.push_keys(keys, code, first..=u32::MAX);
        Ok(())
    }

    /// Says that the table knows nothing of these keys any more.
    pub fn push_gone(&mut self, keys: &IndexKeys) {
        self.push_keys(keys, GONE, std::iter::repeat(0));
    }

    fn push_keys(&mut self, keys: &IndexKeys, code: u32, rows: impl Iterator<Item = u32>) {
        for (range, span) in &keys.spans {
            let empty = || (self.sorter.sibling(range + 1), *span);
            let (_, known) = self.ranges.entry(*range).or_insert_with(empty);
            *known = known.union(*span);
        }
        let mut entries = keys.hashes.iter().zip(rows).map(|(hash, row)| RawEntry {
            hash: StoredHash::of(*hash),
            code,
            row,
        });
        for (range, count) in &keys.stretches {
            let sorter = match range.and_then(|range| self.ranges.get_mut(&range)) {
                Some((sorter, _)) => sorter,
                None => &mut self.sorter,
            };
            sorter.extend(entries.by_ref().take(*count));
        }
    }

    /// Number of changes.
    #[must_use]
    pub fn len(&self) -> usize {
        let ranges = self.ranges.values().map(|(sorter, _)| sorter.len());
        self.sorter.len() + ranges.sum::<usize>()
    }

    /// Whether there is no change.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Puts the changes in memory aside once they exceed what memory may hold.
    ///
    /// # Errors
    /// `STORAGE_FULL` or what else the temporary place says.
    pub async fn relieve(&mut self) -> Result<()> {
        while let Some(sorter) = self.range_to_release() {
            sorter.release().await?;
        }
        self.sorter.relieve().await
    }

    /// The range with the most changes in memory, if all ranges together fill it.
    fn range_to_release(&mut self) -> Option<&mut Sorter> {
        let held: usize = self.ranges.values().map(|(sorter, _)| sorter.held()).sum();
        if held < self.sorter.held_max() {
            return None;
        }
        let sorters = self.ranges.values_mut().map(|(sorter, _)| sorter);
        sorters.max_by_key(|sorter| sorter.held())
    }

    /// The changes of each touched range, in key order.
    pub(crate) fn into_ranges(self) -> Vec<RangeChanges> {
        let files = Arc::new(self.files);
        let ranges = self.ranges.into_values();
        ranges
            .map(|(sorter, span)| (sorter, Some(span)))
            .chain([(self.sorter, self.keys)])
            .map(|(sorter, span)| RangeChanges {
                files: Arc::clone(&files),
                sorter,
                span,
            })
            .filter(|changes| changes.entries() > 0)
            .collect()
    }

    /// The changes of all ranges as the sources of one merge.
    pub(crate) async fn into_sources(self) -> Result<Vec<Source>> {
        let mut sources = Vec::new();
        for changes in self.into_ranges() {
            sources.push(changes.into_source().await?);
        }
        Ok(sources)
    }
}

/// A run that is to be written.
pub(crate) struct Order {
    /// Relative to the target's root.
    pub(crate) path: String,
    /// Set for a shard.
    pub(crate) keys: Option<KeySpan>,
    pub(crate) level: u32,
    /// Most entries that it may have.
    pub(crate) entries_max: u64,
    /// Whether no older run exists, so that gone keys need no entry.
    pub(crate) is_oldest: bool,
    /// The size up to which it is stored in its descriptor.
    pub(crate) inline_bytes_max: u64,
}

/// Writes what sources merge to as one run; None when nothing is left. `presence` tells which files the
/// table's version holds; without it all are.
pub(crate) async fn write_merged(
    mut merger: Merger,
    target: &Target,
    order: Order,
    presence: Option<&PresenceOf<'_>>,
) -> Result<Option<RunDescriptor>> {
    let path = path_below(&target.root, &order.path)?;
    let bytes_max = order.entries_max.saturating_mul(ENTRY_BYTES_MAX);
    let mut upload = Upload::with_bytes_max(Arc::clone(&target.store), path, bytes_max)
        .with_errors(error::storage);
    let shape = RunShape {
        entries_max: order.entries_max,
        // Shards of a single rank are all searched for each of its keys.
        has_filter: !order.is_oldest || order.keys.is_some_and(|keys| keys.first == keys.last),
    };
    let mut coding = Coding {
        encoder: RunEncoder::new(FileTable::default(), shape),
        codes: merger
            .sources()
            .iter()
            .map(|source| vec![None; source.files().len() + 1])
            .collect(),
        presence,
    };
    let mut step = Vec::new();
    loop {
        merger.step(&mut step).await?;
        if step.is_empty() {
            break;
        }
        for merged in &step {
            let mut entry = merged.entry;
            entry.code = coding.code(&merger, merged)?;
            if entry.code == GONE {
                entry.row = 0;
                if order.is_oldest {
                    continue;
                }
            }
            coding.encoder.push(entry)?;
        }
        if coding.encoder.waiting() >= upload.missing_bytes() {
            upload.take(&mut coding.encoder.drain()).await?;
        }
    }
    let Some((mut last, footer, bytes)) = coding.encoder.finish() else {
        return Ok(None);
    };
    let mut run = RunDescriptor::new(order.path, &footer, bytes, order.level);
    run.keys = order.keys;
    if bytes <= order.inline_bytes_max {
        let mut text = Vec::new();
        write_base64(&last, &mut text);
        run.inline = Some(text.into_iter().map(char::from).collect());
    } else {
        upload.take(&mut last).await?;
        upload.finish().await?;
    }
    Ok(Some(run))
}

/// Translates the files of sources into those of the run.
struct Coding<'a> {
    encoder: RunEncoder,
    /// By source and code, once asked.
    codes: Vec<Vec<Option<u32>>>,
    presence: Option<&'a PresenceOf<'a>>,
}

impl Coding<'_> {
    /// The run's code of an entry's file; [`GONE`] for a file that the table dropped.
    fn code(&mut self, merger: &Merger, merged: &Merged) -> Result<u32> {
        if merged.entry.code == GONE {
            return Ok(GONE);
        }
        let slot = usize::try_from(merged.entry.code)
            .ok()
            .and_then(|code| self.codes.get_mut(merged.source)?.get_mut(code));
        if let Some(Some(code)) = slot {
            return Ok(*code);
        }
        let (Some(slot), Some(file)) = (slot, merger.file(merged)) else {
            return Err(Error::internal(
                "index: an entry names a file that its run lacks",
            ));
        };
        let presence = self.presence.map_or(Presence::Present, |ask| ask(file));
        let code = match presence {
            Presence::Present => self.encoder.code(file),
            Presence::Dropped => GONE,
            Presence::Missing => return Err(missing(file)),
        };
        *slot = Some(code);
        Ok(code)
    }
}

/// An entry of the index names a file that the table does not know.
pub(crate) fn missing(file: &FileRef) -> Error {
    Error::corrupt(format!(
        "the key index refers to {}, which is not in the table",
        file.path
    ))
    .with_hint("the index is derived from the table: rebuild it")
}
