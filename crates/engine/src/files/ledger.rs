//! Compares submitted files with the entries of a ledger.
//!
//! Skipping a new file loses rows, and applying a known one doubles them or lets old events win their ties. The comparison
//! therefore goes from the strongest evidence to the weakest, and an entry that explains one file cannot explain another:
//!
//! 1. The file has the place and the content of an entry.
//! 2. It has the content of an entry at another place, or starts with that, and the rename is proven.
//! 3. It has the inode of an entry at another place, so it was renamed and has changed.
//! 4. It has the place of an entry, so it has grown or changed.
//!
//! For example, `a.log` was applied and then rotated. `a.1.log` has its inode and starts with its content, so only its later
//! records are applied. That explains the entry, and the new `a.log` is a new file instead of a changed one.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use tidegate_apply::{FileAdmission, SourceFile, changed_file};
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::spec::{OnInvalid, TableMode, TableSpec};
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_decode::SAMPLED_RECORDS;

use super::{FileEntry, FileOverlap, FileSighting, LedgerKeys};

/// How a file relates to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileStanding {
    /// It has the entry's content, perhaps under another name.
    Applied(FileEntry),
    /// It starts with the entry's content, of which so many bytes are whole records.
    Grown(FileEntry, u64),
    /// It has the entry's place, but other content.
    Changed(FileEntry),
    /// It has the entry's place and another length, and the key of the entry's hashes is lost.
    Incomparable(FileEntry),
    /// No entry explains it.
    New,
}

impl FileStanding {
    /// The entry that it names.
    #[must_use]
    pub fn entry(&self) -> Option<&FileEntry> {
        match self {
            Self::Applied(entry)
            | Self::Grown(entry, _)
            | Self::Changed(entry)
            | Self::Incomparable(entry) => Some(entry),
            Self::New => None,
        }
    }

    /// Whether the file continues a line that was applied.
    #[must_use]
    pub fn continues_line(&self) -> bool {
        matches!(self, Self::Grown(entry, whole_bytes) if *whole_bytes < entry.bytes)
    }
}

/// What to do with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileVerdict {
    /// The table has it. If it has moved, the ledger gets this entry.
    Skip(Option<FileEntry>),
    /// It is applied in this way, and the ledger gets this entry.
    Apply(FileAdmission, FileEntry),
    /// It has changed, and the table cannot replace its rows.
    Stop,
}

/// The entries that may concern some files.
#[derive(Debug)]
pub struct FileLedger {
    keys: LedgerKeys,
    pub(super) mode: TableMode,
    /// Whether the table may have applied only a few records of a file.
    has_rejects: bool,
    /// The hash of the batch id that the caller chose, or 0.
    batch: u64,
    /// By place, oldest first.
    places: BTreeMap<u64, Vec<FileEntry>>,
    by_birth: HashMap<u64, Vec<FileEntry>>,
    /// By tag: the latest entry.
    latest: HashMap<u64, FileEntry>,
}

impl FileLedger {
    /// The ledger of a table, as a batch with this hash of its id sees it.
    #[must_use]
    pub fn new(
        keys: LedgerKeys,
        spec: &TableSpec,
        batch: u64,
        mut entries: Vec<FileEntry>,
    ) -> Self {
        entries.sort_by_key(|entry| (entry.order, entry.place, entry.tag));
        entries.dedup();
        let (mut places, mut by_birth) =
            (BTreeMap::<_, Vec<_>>::new(), HashMap::<_, Vec<_>>::new());
        for entry in &entries {
            places.entry(entry.place).or_default().push(*entry);
            if entry.trace.birth != 0 {
                by_birth.entry(entry.trace.birth).or_default().push(*entry);
            }
        }
        Self {
            keys,
            mode: spec.mode,
            has_rejects: spec.on_invalid != OnInvalid::Fail,
            batch,
            places,
            by_birth,
            latest: entries.iter().map(|entry| (entry.tag, *entry)).collect(),
        }
    }

    fn at(&self, place: u64) -> &[FileEntry] {
        self.places.get(&place).map_or(&[], Vec::as_slice)
    }

    fn born_with(&self, file: &FileSighting) -> impl DoubleEndedIterator<Item = &FileEntry> {
        let entries = self.by_birth.get(&file.trace.birth).into_iter().flatten();
        entries.filter(|entry| entry.place != file.place && entry.partitions == file.partitions)
    }

    /// The entries of the batch id, each the latest of a file that no other has replaced.
    pub fn of_batch(&self) -> impl Iterator<Item = &FileEntry> {
        self.latest
            .values()
            .filter(|entry| entry.batch == self.batch && self.batch != 0)
            .filter(|entry| !self.is_replaced(entry, &FileSighting::default()))
    }

    /// Whether it has an entry at the place of a file.
    #[must_use]
    pub fn knows_place(&self, file: &FileSighting) -> bool {
        self.places.contains_key(&file.place)
    }

    /// The lengths with which a file must be read, because it may start with an entry's content. Empty if it equals one.
    #[must_use]
    pub(super) fn lengths_for(&self, file: &FileSighting) -> BTreeSet<u64> {
        let entries = self.at(file.place).iter().chain(self.born_with(file));
        let bytes = file
            .profile
            .as_ref()
            .map_or(u64::MAX, |profile| profile.bytes);
        let lengths = entries
            .map(|entry| entry.bytes)
            .filter(|length| (1..bytes).contains(length));
        lengths.filter(|_| self.same_as(file).is_none()).collect()
    }

    /// Whether a file has an entry's content. Without the entry's key, an equal length must do.
    fn equals(&self, entry: &FileEntry, file: &FileSighting) -> bool {
        let profile = file.profile.as_ref();
        let Some(key) = self.keys.get(entry.key) else {
            return entry.place == file.place
                && entry.bytes == profile.map_or(file.stored_bytes, |read| read.bytes);
        };
        file.object
            .is_some_and(|version| key.object(version) == entry.object)
            || profile.is_some_and(|read| {
                read.bytes == entry.bytes && key.content(read.digest) == entry.digest
            })
    }

    fn growth(&self, entry: &FileEntry, file: &FileSighting) -> Option<FileStanding> {
        let start = file.profile.as_ref()?.starts.get(&entry.bytes)?;
        let is_start = self.keys.get(entry.key)?.content(start.digest) == entry.digest;
        is_start.then_some(FileStanding::Grown(*entry, start.whole_bytes))
    }

    /// Whether other content has since replaced the rows of an entry, as far as a file at this path is concerned.
    ///
    /// Two directories may have files of one name, and those do not replace each other.
    fn is_replaced(&self, entry: &FileEntry, file: &FileSighting) -> bool {
        let is_elsewhere = |later: &FileEntry| {
            let path = file.trace.path;
            path != 0 && entry.trace.path == path && ![0, path].contains(&later.trace.path)
        };
        let mut later = self
            .at(entry.place)
            .iter()
            .filter(|later| later.replaces && later.order > entry.order);
        !is_on(Mutant::SkipsReverted) && later.any(|later| !is_elsewhere(later))
    }

    /// The latest entry at a file's place that has its content, and still counts.
    #[must_use]
    pub(super) fn same_as(&self, file: &FileSighting) -> Option<FileEntry> {
        let mut entries = self
            .at(file.place)
            .iter()
            .rev()
            .filter(|_| !is_on(Mutant::AppliesTwice));
        entries
            .find(|entry| self.equals(entry, file) && !self.is_replaced(entry, file))
            .copied()
    }

    fn renamed(&self, file: &FileSighting, explained: &HashSet<u64>) -> Option<FileStanding> {
        let born = || {
            self.born_with(file)
                .rev()
                .filter(|entry| !self.is_replaced(entry, file))
        };
        // Within a batch id, a file with equal content has only left its path if it is not among the others.
        let mut vanished = self.of_batch().filter(|entry| {
            entry.directories == file.directories
                && entry.place != file.place
                && !explained.contains(&entry.tag)
        });
        let equal = born().find(|entry| self.equals(entry, file));
        let equal = equal.or_else(|| vanished.find(|entry| self.equals(entry, file)));
        let found = equal.map(|entry| FileStanding::Applied(*entry));
        // A file that starts with an earlier version may have changed or grown since a later one.
        let mut latest = born().filter(|entry| self.latest.get(&entry.tag) == Some(entry));
        let found = found.or_else(|| latest.find_map(|entry| self.growth(entry, file)));
        found.filter(|_| !is_on(Mutant::IgnoresRenames) && !is_on(Mutant::AppliesTwice))
    }

    fn changed_after_rename(
        &self,
        file: &FileSighting,
        explained: &HashSet<u64>,
    ) -> Option<FileStanding> {
        let last = self.by_birth.get(&file.trace.birth)?.last()?;
        let has_moved = last.place != file.place && last.partitions == file.partitions;
        let is_open = self.keys.get(last.key).is_some() && !explained.contains(&last.tag);
        (has_moved && is_open && !is_on(Mutant::IgnoresRenames))
            .then_some(FileStanding::Changed(*last))
    }

    fn successor(
        &self,
        file: &FileSighting,
        is_open: impl Fn(&FileEntry) -> bool,
    ) -> Option<FileStanding> {
        let is_here = |entry: &&FileEntry| {
            self.latest
                .get(&entry.tag)
                .is_some_and(|last| last.place == entry.place)
        };
        let entries = || {
            self.at(file.place)
                .iter()
                .rev()
                .filter(is_here)
                .filter(|entry| is_open(entry))
        };
        let last = entries().next()?;
        let starts = entries().filter(|entry| !self.is_replaced(entry, file));
        let grown = starts.filter_map(|entry| self.growth(entry, file));
        let longest = grown.max_by_key(|standing| standing.entry().map(|entry| entry.bytes));
        Some(match longest {
            // The file continues an earlier version in another way than a later version did, so it corrects that one.
            Some(FileStanding::Grown(entry, _))
                if self
                    .latest
                    .get(&entry.tag)
                    .is_some_and(|last| last.bytes > entry.bytes) =>
            {
                FileStanding::Changed(*self.latest.get(&entry.tag)?)
            }
            Some(grown) => grown,
            None if self.keys.get(last.key).is_none() => FileStanding::Incomparable(*last),
            None => FileStanding::Changed(*last),
        })
    }

    /// The standing of each file of a batch.
    #[must_use]
    pub fn recognize(&self, files: &[FileSighting]) -> Vec<FileStanding> {
        let mut standings = vec![FileStanding::New; files.len()];
        let mut explained = HashSet::new();
        let mut pass = |find: &dyn Fn(&FileSighting, &HashSet<u64>) -> Option<FileStanding>| {
            for (file, standing) in files.iter().zip(&mut standings) {
                if *standing == FileStanding::New {
                    *standing = find(file, &explained).unwrap_or(FileStanding::New);
                    explained.extend(standing.entry().map(|entry| entry.tag));
                }
            }
        };

        pass(&|file, _| self.same_as(file).map(FileStanding::Applied));
        pass(&|file, explained| self.renamed(file, explained));
        pass(&|file, explained| self.changed_after_rename(file, explained));
        pass(&|file, explained| {
            self.successor(file, |entry| {
                !explained.contains(&entry.tag) && entry.trace.path == file.trace.path
            })
        });
        pass(&|file, explained| self.successor(file, |entry| !explained.contains(&entry.tag)));
        standings
    }

    /// The entry of a file that is new. Equal files at one place get one tag, so their rows are duplicates.
    #[must_use]
    fn entry_of(&self, file: &FileSighting) -> FileEntry {
        let (key, profile) = (&self.keys.current, file.profile.as_ref());
        let mut sampled = profile
            .iter()
            .flat_map(|read| &read.samples)
            .copied()
            .map(key.of_records());
        FileEntry {
            batch: self.batch,
            tag: key.tag(
                file.place,
                profile.map_or_else(|| file.content(), |read| read.digest),
            ),
            key: key.id(),
            bytes: profile.map_or(file.stored_bytes, |read| read.bytes),
            object: file.object.map_or(0, |version| key.object(version)),
            digest: profile.map_or(0, |read| key.content(read.digest)),
            samples: std::array::from_fn(|_| sampled.next().unwrap_or(0)),
            ..Self::moved(&FileEntry::default(), file)
        }
    }

    /// An entry at the place where its file is now.
    #[must_use]
    pub fn moved(entry: &FileEntry, file: &FileSighting) -> FileEntry {
        FileEntry {
            place: file.place,
            directories: file.directories,
            partitions: file.partitions,
            trace: file.trace,
            replaces: false,
            ..*entry
        }
    }

    /// How much a changed file repeats of its entry. Within a batch id, every change is a correction.
    ///
    /// # Errors
    /// Failures of the disk or the store.
    pub async fn overlap(
        &self,
        standing: FileStanding,
        (file, sighting): (&SourceFile, &FileSighting),
    ) -> Result<FileOverlap> {
        let FileStanding::Changed(entry) = standing else {
            return Ok(FileOverlap::None);
        };
        // Nothing tells about a file that was too large to be read here.
        let is_unread =
            self.mode == TableMode::Append && (entry.digest == 0 || sighting.profile.is_none());
        if is_unread || (self.batch != 0 && entry.batch == self.batch) {
            return Ok(FileOverlap::Most);
        }
        FileSighting::overlap(vec![file.clone()], &[entry], &self.keys).await
    }

    /// The warning for a file that is applied although it repeats records, which a table without a sequence cannot replace.
    #[must_use]
    pub fn caveat(&self, name: &str, overlap: FileOverlap, is_accepted: bool) -> Option<Warning> {
        let message = "the file repeats a few records of its earlier version, and counts as new data; if it is a correction, \
                       delete the earlier rows";
        match overlap {
            FileOverlap::Most if is_accepted && self.mode != TableMode::Cdc => {
                Some(changed_file(name))
            }
            FileOverlap::Partial if self.mode == TableMode::Append => {
                Some(Warning::new(WarningCode::FileNameReused, message).at(name))
            }
            _ => None,
        }
    }

    /// What to do with a file. `is_accepted` says that the user wants it applied whole, although it has changed.
    #[must_use]
    pub fn decide(
        &self,
        file: &FileSighting,
        standing: FileStanding,
        overlap: FileOverlap,
        is_accepted: bool,
    ) -> FileVerdict {
        let (is_append, is_correction) =
            (self.mode == TableMode::Append, overlap == FileOverlap::Most);
        let (mut entry, mut admission) = (self.entry_of(file), FileAdmission::default());
        match standing {
            FileStanding::Applied(known) => {
                return FileVerdict::Skip(
                    (known.place != file.place).then(|| Self::moved(&known, file)),
                );
            }
            FileStanding::New => {}
            FileStanding::Grown(..) if is_on(Mutant::IgnoresGrowth) => {}
            FileStanding::Grown(known, whole_bytes) => {
                (entry.tag, admission.applied_bytes) = (known.tag, whole_bytes);
            }
            FileStanding::Incomparable(_) if !is_accepted => return FileVerdict::Stop,
            FileStanding::Changed(_)
                if self.mode == TableMode::InsertOnly && is_correction && !is_accepted =>
            {
                return FileVerdict::Stop;
            }
            FileStanding::Changed(known) | FileStanding::Incomparable(known) => {
                // An append table keeps the rows of a file that was merely overwritten.
                (entry.replaces, admission.is_repeat) = (is_correction || !is_append, true);
                // Only the table can tell whether the earlier rows are gone, or are all in the file.
                admission.is_revision =
                    is_append && is_correction && !is_accepted && !is_on(Mutant::AppendsCorrection);
                (admission.is_compared, admission.is_reload) = (true, is_correction);
                // All samples of a file may have been rejects, but a short file is sampled completely.
                let is_unsure = self.has_rejects && known.samples().count() > SAMPLED_RECORDS / 2;
                // A file of this name in another directory may keep growing too.
                let is_at_its_path = known.trace.path == file.trace.path;
                admission.shares_tag = admission.is_revision
                    || (is_append
                        && is_at_its_path
                        && (overlap == FileOverlap::Partial || is_unsure));
                if admission.shares_tag || (!is_append && is_at_its_path) {
                    entry.tag = known.tag;
                }
            }
        }
        admission.tag = is_append.then_some(entry.tag);
        FileVerdict::Apply(admission, entry)
    }

    /// Applies a file as if it were new. Under this random tag, an append table adds all its records again.
    #[must_use]
    pub fn force(&self, file: &FileSighting, tag: u64) -> FileVerdict {
        let admission = FileAdmission {
            tag: (self.mode == TableMode::Append).then_some(tag),
            is_repeat: true,
            is_reload: true,
            ..FileAdmission::default()
        };
        FileVerdict::Apply(
            admission,
            FileEntry {
                tag,
                ..self.entry_of(file)
            },
        )
    }

    /// The entries of the batch id that no file explains, and in whose directories it has a new file.
    #[must_use]
    pub fn vanished(&self, files: &[FileSighting], standings: &[FileStanding]) -> Vec<FileEntry> {
        let explained: HashSet<_> = standings
            .iter()
            .filter_map(FileStanding::entry)
            .map(|entry| entry.tag)
            .collect();
        let new = files
            .iter()
            .zip(standings)
            .filter(|(_, standing)| **standing == FileStanding::New);
        let directories: HashSet<_> = new.map(|(file, _)| file.directories).collect();
        let is_vanished = |entry: &&FileEntry| {
            !explained.contains(&entry.tag) && directories.contains(&entry.directories)
        };
        self.of_batch().filter(is_vanished).copied().collect()
    }

    /// The keys of its hashes.
    #[must_use]
    pub fn keys(&self) -> &LedgerKeys {
        &self.keys
    }
}
