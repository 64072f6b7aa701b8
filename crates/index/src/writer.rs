//! Writes runs: the changes of a commit, and merges.

use std::sync::Arc;

use object_store::ObjectStore;
use object_store::path::Path;
use tidegate_change::key::{IndexHash, KeySpan};
use tidegate_change::text::binary::write_base64;
use tidegate_change::{Error, Result};
use tidegate_delta::Upload;

use crate::entry::{
    Entry, FileKind, FileOrdinal, FileRef, FileTable, GONE, Presence, PresenceOf, RawEntry,
    StoredHash,
};
use crate::error;
use crate::format::encoder::{RunEncoder, RunShape};
use crate::format::wide;
use crate::manifest::RunDescriptor;
use crate::merge::{Doubles, Merged, Merger, Source};
use crate::prepared::Prepared;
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

/// The changes of one commit: one entry for each key whose state or place changed.
#[derive(Debug, Default)]
pub struct RunWriter {
    files: FileTable,
    sorter: Sorter,
    /// A run that stands for all changes.
    prepared: Option<Prepared>,
    keys: Option<KeySpan>,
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
            sorter: self.sorter.emptied(),
            ..Self::default()
        };
        std::mem::replace(self, empty)
    }

    /// The changes of a run that is written already; no others join them.
    pub(crate) fn of_prepared(prepared: Prepared) -> Self {
        Self {
            prepared: Some(prepared),
            ..Self::default()
        }
    }

    /// The runs that hold just these changes, if they are written already.
    pub(crate) fn as_runs(&self) -> Option<&[RunDescriptor]> {
        self.prepared.as_ref()?.whole()
    }

    /// Makes the prepared run a shard that spans these keys too. A caller that uses this must cover all its changes.
    pub fn cover(&mut self, keys: Option<KeySpan>) {
        self.keys = self.keys.into_iter().chain(keys).reduce(KeySpan::union);
    }

    /// The span of a shard.
    pub(crate) fn keys(&self) -> Option<KeySpan> {
        self.keys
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
    /// # Errors
    /// `INTERNAL` when the file is of the wrong kind, or a prepared run stands for the changes.
    pub fn push(&mut self, hash: IndexHash, entry: Entry) -> Result<()> {
        let (code, row, kind) = match entry {
            Entry::Live { file, row } => (file.0, row, Some(FileKind::Data)),
            Entry::Tombstone { file, row } => (file.0, row, Some(FileKind::State)),
            Entry::Gone => (GONE, 0, None),
        };
        if self.prepared.is_some() {
            return Err(Error::internal("index: a prepared run takes no changes"));
        }
        if self.files.kind(code) != kind {
            return Err(Error::internal(
                "index: an entry names a file of the wrong kind",
            ));
        }
        let hash = StoredHash::of(hash);
        self.sorter.push(RawEntry { hash, code, row });
        Ok(())
    }

    /// Says that these keys are in rows of a data file that follow each other, as [`Self::push`] does one by one.
    ///
    /// # Errors
    /// As [`Self::push`]; `INTERNAL` when a position exceeds 32 bits.
    pub fn push_rows(&mut self, file: FileOrdinal, first: u32, hashes: &[IndexHash]) -> Result<()> {
        let Some((last, rest)) = hashes.split_last() else {
            return Ok(());
        };
        let behind = u32::try_from(rest.len())
            .ok()
            .and_then(|rows| first.checked_add(rows));
        let row = behind.ok_or_else(|| Error::internal("index: a file of more than 2^32 rows"))?;
        // What is checked of one holds for all.
        self.push(*last, Entry::Live { file, row })?;
        let entry = |(row, hash): (u32, &IndexHash)| RawEntry {
            hash: StoredHash::of(*hash),
            code: file.0,
            row,
        };
        self.sorter.extend((first..).zip(rest).map(entry));
        Ok(())
    }

    /// Number of changes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.prepared
            .as_ref()
            .map_or_else(|| self.sorter.len(), Prepared::len)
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
        self.sorter.relieve().await
    }

    /// The changes as the newest sources of a merge, which refuses two of one key.
    pub(crate) async fn into_sources(mut self) -> Result<Vec<Source>> {
        if let Some(prepared) = &self.prepared {
            return Ok(prepared.sources());
        }
        let sorted = self.sorter.finish().await?;
        Ok(vec![Source::sorted(sorted, &self.files, Doubles::Refused)])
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

/// The number of changes as a run counts them.
pub(crate) fn entries_of(changes: &RunWriter) -> u64 {
    wide(changes.len())
}

/// An entry of the index names a file that the table does not know.
pub(crate) fn missing(file: &FileRef) -> Error {
    Error::corrupt(format!(
        "the key index refers to {}, which is not in the table",
        file.path
    ))
    .with_hint("the index is derived from the table: rebuild it")
}
