//! Reads a submitted file as far as its ledger needs that.

use std::collections::{BTreeSet, HashMap};

use tidegate_apply::{SourceFile, SourceInput};
use tidegate_change::file_trace::{FileTrace, is_dated};
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::spec::TableMode;
use tidegate_change::{Error, Result};
use tidegate_cluster::{JobKind, JobSize, Workers, with_pool};
use tidegate_decode::{FileProfile, uncompressed_name, visit_records};
use xxhash_rust::xxh3::xxh3_64;

use super::{FileEntry, FileLedger, LedgerKeys};

/// The hash of a name or a batch id. It is never 0.
#[must_use]
pub fn name_hash(text: &str) -> u64 {
    xxh3_64(text.as_bytes()) | 1
}

/// How much a file repeats of an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileOverlap {
    /// Nothing, so its path merely gets new records.
    None,
    /// A few records, as new data may.
    Partial,
    /// So much that it is a correction.
    Most,
}

/// A file as it is now. Its hashes are those of a [`FileEntry`], without a key.
#[derive(Clone, Debug, Default)]
pub struct FileSighting {
    pub place: u64,
    pub(super) directories: u64,
    pub(super) partitions: u64,
    pub trace: FileTrace,
    pub(super) object: Option<u64>,
    pub(super) stored_bytes: u64,
    /// None until it has been read.
    pub profile: Option<FileProfile>,
}

impl FileSighting {
    /// A file with these directories above its name.
    #[must_use]
    pub fn new(above: &[&str], file: &SourceFile) -> Self {
        let above = above.iter().copied();
        let above = above.filter(|part| part.contains('=') || !is_on(Mutant::IgnoresDates));
        let path = Vec::from_iter(above.chain(uncompressed_name(&file.name).split('/')));
        let directories = |is_kept: fn(&&str) -> bool| {
            let kept = path.iter().copied().rev().skip(1).filter(is_kept);
            name_hash(&Vec::from_iter(kept).join("/"))
        };

        let mut trace = file.trace.unwrap_or_default();
        let mut object = None;
        // The copy of an upload may be an object too.
        if let (SourceInput::Object(remote), true) =
            (&file.input, trace.birth == 0 && file.origin.is_none())
        {
            let version = remote.version();
            if trace == FileTrace::of_key(&version.key) {
                // An object cannot be renamed, so its key identifies it.
                trace.birth = trace.path;
                object = version
                    .etag
                    .as_ref()
                    .map(|tag| name_hash(&format!("{}:{tag}", version.bytes)));
            }
        }
        Self {
            place: name_hash(&path.join("/")),
            directories: directories(|part| part.contains('=') || is_dated(part)),
            partitions: directories(|part| part.contains('=')),
            trace,
            object,
            stored_bytes: file.input.bytes().unwrap_or_default(),
            profile: None,
        }
    }

    /// Whether its entity tag shows when it changes.
    #[must_use]
    pub fn has_entity_tag(&self) -> bool {
        self.object.is_some()
    }

    /// A hash of its place and version, which tells submissions apart.
    #[must_use]
    pub fn version(&self) -> String {
        format!("{:x}:{:x};", self.place, self.content())
    }

    pub(super) fn content(&self) -> u128 {
        let digest = self.profile.as_ref().map_or(0, |profile| profile.digest);
        self.object.map_or(digest, u128::from)
    }

    /// Reads files, each with its starts of some lengths. A file that cannot be decompressed stays unread, so that its
    /// batch reports that.
    ///
    /// # Errors
    /// Failures of the disk or the store.
    pub async fn read(
        files: Vec<(SourceFile, BTreeSet<u64>)>,
        is_sampled: bool,
    ) -> Result<Vec<Option<FileProfile>>> {
        files.iter().for_each(|(file, _)| file.prefetch());
        let read = move |(file, lengths): (SourceFile, _)| {
            // Opening it shows a failure of the store, and a missing file.
            drop(file.open()?);
            match FileProfile::of(&|| file.open(), lengths, is_sampled) {
                Err(error) if error.code().is_io_failure() => Err(error.context(&file.name)),
                profile => Ok(profile.ok()),
            }
        };
        blocking(move || files.into_iter().map(read).collect()).await
    }

    /// How many of the records that were sampled from earlier files these files have.
    ///
    /// # Errors
    /// Failures of the disk or the store.
    pub async fn overlap(
        files: Vec<SourceFile>,
        earlier: &[FileEntry],
        keys: &LedgerKeys,
    ) -> Result<FileOverlap> {
        let Some(key) = earlier.iter().find_map(|entry| keys.get(entry.key)) else {
            return Ok(FileOverlap::None);
        };
        let (id, hash) = (key.id(), key.of_records());
        let comparable = earlier.iter().filter(|entry| entry.key == id);
        let (mut unseen, mut count) = (HashMap::<u32, usize>::new(), 0);
        for sample in comparable.flat_map(FileEntry::samples) {
            *unseen.entry(sample).or_default() += 1;
            count += 1;
        }
        blocking(move || {
            for file in files.iter().take_while(|_| count > 0) {
                match visit_records(&|| file.open(), &mut |record| {
                    if let Some(copies) = unseen.get_mut(&hash(record)) {
                        *copies = copies.saturating_sub(1);
                    }
                }) {
                    Err(error) if error.code().is_io_failure() => {
                        return Err(error.context(&file.name));
                    }
                    // The batch reports invalid records.
                    Ok(()) | Err(_) => {}
                }
            }
            Ok(match unseen.values().sum::<usize>() {
                all if all == count => FileOverlap::None,
                few if 2 * few < count => FileOverlap::Most,
                _ => FileOverlap::Partial,
            })
        })
        .await
    }
}

impl FileLedger {
    /// Reads the files that equal no entry, unless they were read with all lengths that matter. Objects that are so large that
    /// these workers will read them for this table stay unread, and are known only by their entity tags.
    ///
    /// # Errors
    /// Failures of the disk or the store.
    pub async fn read_unknown(
        &self,
        files: &[SourceFile],
        sightings: &mut [FileSighting],
        workers: Option<(&dyn Workers, &str)>,
    ) -> Result<()> {
        let mut unread = Vec::from_iter(files.iter().zip(sightings));
        unread.retain(|(_, sighting)| {
            self.same_as(sighting).is_none()
                && (sighting.profile.is_none() || !self.lengths_for(sighting).is_empty())
        });
        let objects = unread
            .iter()
            .filter(|(_, sighting)| sighting.has_entity_tag());
        let bytes = objects.map(|(_, sighting)| sighting.stored_bytes).sum();
        if let Some((workers, table)) = workers.filter(|_| bytes > 0) {
            let job = JobSize {
                table,
                bytes,
                kind: JobKind::Foreground,
            };
            // An error means that the batch needs workers and has none now, which it reports itself.
            if with_pool(workers, job, async |pool| Ok(pool.is_some()))
                .await
                .unwrap_or(true)
            {
                unread.retain(|(_, sighting)| !sighting.has_entity_tag());
            }
        }

        let asked = unread
            .iter()
            .map(|(file, sighting)| (SourceFile::clone(file), self.lengths_for(sighting)));
        let profiles = FileSighting::read(asked.collect(), self.mode == TableMode::Append).await?;
        for ((_, sighting), profile) in unread.into_iter().zip(profiles) {
            sighting.profile = profile;
        }
        Ok(())
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|e| Error::internal("failed to read the sources").with_source(e))?
}
