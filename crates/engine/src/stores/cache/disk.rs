//! The cache directory: a file per object, evicted by last use. All calls block.
//!
//! There is no index to load or repair. A file in use holds a shared lock, which protects it from eviction.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use rustix::fs::{Timespec, Timestamps, UTIME_NOW, futimens, statvfs};
use tempfile::NamedTempFile;

use super::entry::{Entry, Trailer};

/// Marks the files that eviction may delete.
const EXTENSION: &str = "tidegate-object";
/// Most entries: a process lists them before its first write.
const ENTRIES_MAX: u64 = 16 << 10;
/// What an entry takes in addition to its blocks.
const ENTRY_BYTES: u64 = 4 << 10;
/// Larger entries are synced when written, because verifying them before each mapping would take too long.
pub(super) const VERIFIED_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug)]
pub(super) struct Disk {
    directory: PathBuf,
    capacity: u64,
    /// What may be written before the directory is listed again.
    room: Mutex<Room>,
}

#[derive(Debug, Default)]
struct Room {
    bytes: u64,
    entries: u64,
}

/// An entry that is being written; dropping it deletes the file.
#[derive(Debug)]
pub(super) struct Draft {
    disk: Arc<Disk>,
    file: NamedTempFile,
    trailer: Trailer,
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn full() -> io::Error {
    io::Error::new(
        io::ErrorKind::StorageFull,
        "the object does not fit; check stores.cache.size and the free disk space",
    )
}

impl Disk {
    pub(super) fn new(directory: PathBuf, capacity: u64) -> Self {
        Self {
            directory,
            capacity,
            room: Mutex::default(),
        }
    }

    fn path(&self, key: &str) -> PathBuf {
        self.directory
            .join(format!("{}.{EXTENSION}", blake3::hash(key.as_bytes())))
    }

    pub(super) fn open(&self, key: &str) -> io::Result<Option<Entry>> {
        let Some(file) = if_found(File::open(self.path(key)))? else {
            return Ok(None);
        };
        file.lock_shared()?;
        let now = Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_NOW,
        };
        futimens(
            &file,
            &Timestamps {
                last_access: now,
                last_modification: now,
            },
        )?;
        Entry::open(file).map(Some)
    }

    pub(super) fn remove(&self, key: &str) -> io::Result<()> {
        if_found(fs::remove_file(self.path(key))).map(drop)
    }

    pub(super) fn clear(&self) -> io::Result<()> {
        let files = if_found(self.oldest_first())?.unwrap_or_default();
        files
            .into_iter()
            .try_for_each(|(.., path)| if_found(fs::remove_file(path)).map(drop))
    }

    /// Starts an entry of at least `size` bytes.
    pub(super) fn draft(self: &Arc<Self>, size: u64) -> io::Result<Draft> {
        if size > self.capacity {
            return Err(full());
        }
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)?;
        self.reserve(ENTRY_BYTES, 1)?;
        let file = NamedTempFile::with_suffix_in(format!(".{EXTENSION}"), &self.directory)?;
        file.as_file().lock_shared()?;
        Ok(Draft {
            disk: Arc::clone(self),
            file,
            trailer: Trailer::default(),
        })
    }

    fn reserve(&self, bytes: u64, entries: u64) -> io::Result<()> {
        let mut room = self.room.lock().unwrap_or_else(PoisonError::into_inner);
        if room.bytes < bytes || room.entries < entries {
            *room = self.evict(bytes)?;
        }
        room.bytes = room.bytes.checked_sub(bytes).ok_or_else(full)?;
        room.entries = room.entries.checked_sub(entries).ok_or_else(full)?;
        Ok(())
    }

    /// Frees `needed` bytes and a sixteenth of the capacity, as far as files are not in use.
    fn evict(&self, needed: u64) -> io::Result<Room> {
        let files = self.oldest_first()?;
        let mut used: u64 = files.iter().map(|(_, bytes, _)| bytes).sum();
        let mut count = files.len() as u64;
        // The metadata log and spilled batches need the disk more.
        let disk = statvfs(&self.directory)?;
        let capacity = self
            .capacity
            .min(used.midpoint(disk.f_bavail.saturating_mul(disk.f_frsize)));
        let wanted = needed + capacity / 16;
        for (_, bytes, path) in files {
            if used + wanted <= capacity && count <= ENTRIES_MAX - ENTRIES_MAX / 16 {
                break;
            }
            if remove_unused(&path)? {
                (used, count) = (used - bytes, count - 1);
            }
        }
        Ok(Room {
            bytes: capacity.saturating_sub(used).min(wanted),
            entries: ENTRIES_MAX.saturating_sub(count),
        })
    }

    fn oldest_first(&self) -> io::Result<Vec<(SystemTime, u64, PathBuf)>> {
        let mut files = Vec::new();
        for item in fs::read_dir(&self.directory)? {
            let item = item?;
            let path = item.path();
            if path.extension().is_some_and(|found| found == EXTENSION)
                && let Some(metadata) = if_found(item.metadata())?
            {
                files.push((metadata.modified()?, metadata.len() + ENTRY_BYTES, path));
            }
        }
        files.sort_unstable();
        Ok(files)
    }
}

/// Deletes a file unless it is locked; returns whether it is gone.
fn remove_unused(path: &Path) -> io::Result<bool> {
    match if_found(File::open(path))?.map(|file| file.try_lock()) {
        Some(Err(fs::TryLockError::WouldBlock)) => Ok(false),
        Some(Err(fs::TryLockError::Error(error))) => Err(error),
        Some(Ok(())) | None => if_found(fs::remove_file(path)).map(|_| true),
    }
}

impl Draft {
    pub(super) fn append<'a>(
        mut self,
        pieces: impl IntoIterator<Item = &'a bytes::Bytes>,
    ) -> io::Result<Self> {
        for bytes in pieces {
            self.disk.reserve(bytes.len() as u64, 0)?;
            self.file.write_all(bytes)?;
            self.trailer.update(bytes);
        }
        Ok(self)
    }

    pub(super) fn publish(mut self, key: &str, e_tag: Option<&str>) -> io::Result<()> {
        let is_large = self.trailer.size > VERIFIED_BYTES_MAX;
        self.trailer
            .write(e_tag.unwrap_or_default(), &mut self.file)?;
        if is_large {
            self.file.as_file().sync_data()?;
        }
        self.file.persist(self.disk.path(key))?;
        Ok(())
    }
}
