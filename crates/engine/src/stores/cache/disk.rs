//! The cache directory: a file per object, evicted by last use. All calls block.
//!
//! There is no index to load or repair. A file in use holds a shared lock, which protects it from eviction.
//! The runs of a table's current index are evicted last, and only for other runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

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
/// How long an unused run is protected. A daily batch keeps its index, but a dropped table or a moved range does not.
const PROTECTED_FOR: Duration = Duration::from_secs(2 * 24 * 60 * 60);
/// Readers are asked to close a file at most this often, because opening it again verifies it.
const CLOSE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ObjectKind {
    Index,
    Vectors,
    State,
    Data,
}

impl ObjectKind {
    /// The label `kind` of metrics.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Index => "index",
            Self::Vectors => "deletion_vectors",
            Self::State => "other",
            Self::Data => "data",
        }
    }
}

#[derive(Debug)]
pub(super) struct Disk {
    directory: PathBuf,
    pub(super) capacity: u64,
    /// What may be written before the directory is listed again.
    room: Mutex<Room>,
    /// By index directory, the keys of the current runs and of those cached since.
    live_runs: Mutex<BTreeMap<String, Vec<String>>>,
    /// Files that eviction skipped because they were open.
    to_close: Mutex<BTreeSet<PathBuf>>,
    /// How often the directory was cleared. A request that began before an erasure must not leave an entry after it.
    generation: AtomicU64,
}

#[derive(Debug, Default)]
struct Room {
    bytes: u64,
    entries: u64,
}

/// The last use, size and path of an entry.
type ListedFile = (SystemTime, u64, PathBuf);

/// An entry that is being written; dropping it deletes the file.
#[derive(Debug)]
pub(super) struct Draft {
    disk: Arc<Disk>,
    file: NamedTempFile,
    trailer: Trailer,
    kind: ObjectKind,
    generation: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn touch(file: &File) -> io::Result<()> {
    let now = Timespec {
        tv_sec: 0,
        tv_nsec: UTIME_NOW,
    };
    let times = Timestamps {
        last_access: now,
        last_modification: now,
    };
    Ok(futimens(file, &times)?)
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
            live_runs: Mutex::default(),
            to_close: Mutex::default(),
            generation: AtomicU64::default(),
        }
    }

    fn path(&self, key: &str) -> PathBuf {
        self.directory
            .join(format!("{}.{EXTENSION}", blake3::hash(key.as_bytes())))
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    fn require_generation(&self, generation: u64) -> io::Result<()> {
        if generation == self.generation() {
            return Ok(());
        }
        Err(io::Error::other(
            "an erasure emptied the cache during the request",
        ))
    }

    pub(super) fn set_live_runs(&self, directory: String, keys: Vec<String>) {
        lock(&self.live_runs).insert(directory, keys);
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.path(key).is_file()
    }

    pub(super) fn wants_closed(&self, key: &str) -> bool {
        let to_close = lock(&self.to_close);
        !to_close.is_empty() && to_close.contains(&self.path(key))
    }

    pub(super) fn open(&self, key: &str) -> io::Result<Option<Entry>> {
        let path = self.path(key);
        lock(&self.to_close).remove(&path);
        let Some(file) = if_found(File::open(path))? else {
            return Ok(None);
        };
        file.lock_shared()?;
        touch(&file)?;
        Entry::open(file).map(Some)
    }

    pub(super) fn remove(&self, key: &str) -> io::Result<()> {
        if_found(fs::remove_file(self.path(key))).map(drop)
    }

    pub(super) fn clear(&self) -> io::Result<()> {
        self.generation.fetch_add(1, Ordering::SeqCst);
        let files = if_found(self.oldest_first())?.unwrap_or_default();
        files
            .into_iter()
            .try_for_each(|(.., path)| if_found(fs::remove_file(path)).map(drop))
    }

    /// Starts an entry of at least `size` bytes.
    pub(super) fn draft(
        self: &Arc<Self>,
        size: u64,
        kind: ObjectKind,
        generation: u64,
    ) -> io::Result<Draft> {
        if size > self.capacity {
            return Err(full());
        }
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)?;
        self.reserve(ENTRY_BYTES, 1, kind)?;
        let file = NamedTempFile::with_suffix_in(format!(".{EXTENSION}"), &self.directory)?;
        file.as_file().lock_shared()?;
        self.require_generation(generation)?;
        Ok(Draft {
            disk: Arc::clone(self),
            file,
            trailer: Trailer::default(),
            kind,
            generation,
        })
    }

    fn reserve(&self, bytes: u64, entries: u64, kind: ObjectKind) -> io::Result<()> {
        let mut room = lock(&self.room);
        if room.bytes < bytes || room.entries < entries {
            *room = self.evict(bytes, kind)?;
        }
        room.bytes = room.bytes.checked_sub(bytes).ok_or_else(full)?;
        room.entries = room.entries.checked_sub(entries).ok_or_else(full)?;
        Ok(())
    }

    /// Frees `needed` bytes and a sixteenth of the capacity, as far as files are neither in use nor protected.
    fn evict(&self, needed: u64, kind: ObjectKind) -> io::Result<Room> {
        let files = self.oldest_first()?;
        let mut used: u64 = files.iter().map(|(_, bytes, _)| bytes).sum();
        let mut count = files.len() as u64;
        // The metadata log and spilled batches need the disk more.
        let disk = statvfs(&self.directory)?;
        let capacity = self
            .capacity
            .min(used.midpoint(disk.f_bavail.saturating_mul(disk.f_frsize)));
        let wanted = needed + capacity / 16;
        for (used_at, bytes, path) in self.eviction_order(files, kind) {
            if used + wanted <= capacity && count <= ENTRIES_MAX - ENTRIES_MAX / 16 {
                break;
            }
            if self.remove_unused(path, used_at)? {
                (used, count) = (used - bytes, count - 1);
            }
        }
        Ok(Room {
            bytes: capacity.saturating_sub(used).min(wanted),
            entries: ENTRIES_MAX.saturating_sub(count),
        })
    }

    /// The files that may be evicted for an object of this kind. Also forgets files that are gone.
    fn eviction_order(&self, files: Vec<ListedFile>, kind: ObjectKind) -> Vec<ListedFile> {
        let listed: BTreeSet<&PathBuf> = files.iter().map(|(.., path)| path).collect();
        lock(&self.to_close).retain(|path| listed.contains(path));
        let mut live = BTreeSet::new();
        lock(&self.live_runs).retain(|_, keys| {
            let before = live.len();
            let paths = keys.iter().map(|key| self.path(key));
            live.extend(paths.filter(|path| listed.contains(path)));
            live.len() > before
        });
        let (protected, mut order): (Vec<_>, Vec<_>) =
            files.into_iter().partition(|(used_at, _, path)| {
                live.contains(path) && used_at.elapsed().unwrap_or_default() < PROTECTED_FOR
            });
        if kind == ObjectKind::Index {
            order.extend(protected);
        }
        order
    }

    /// Deletes a file unless it is locked; returns whether it is gone.
    fn remove_unused(&self, path: PathBuf, used_at: SystemTime) -> io::Result<bool> {
        let Some(file) = if_found(File::open(&path))? else {
            return Ok(true);
        };
        match file.try_lock() {
            Ok(()) => if_found(fs::remove_file(path)).map(|_| true),
            Err(fs::TryLockError::Error(error)) => Err(error),
            Err(fs::TryLockError::WouldBlock) => {
                // Lookups in an open run leave no trace here, so only closing it shows whether it is still needed.
                if used_at.elapsed().unwrap_or_default() >= CLOSE_INTERVAL {
                    touch(&file)?;
                    lock(&self.to_close).insert(path);
                }
                Ok(false)
            }
        }
    }

    fn oldest_first(&self) -> io::Result<Vec<ListedFile>> {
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

impl Draft {
    pub(super) fn append<'a>(
        mut self,
        pieces: impl IntoIterator<Item = &'a bytes::Bytes>,
    ) -> io::Result<Self> {
        for bytes in pieces {
            self.disk.reserve(bytes.len() as u64, 0, self.kind)?;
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
        let _locked = self.file.persist(self.disk.path(key))?;
        if self.kind == ObjectKind::Index
            && let Some((directory, _)) = key.rsplit_once('/')
        {
            let mut live_runs = lock(&self.disk.live_runs);
            live_runs
                .entry(directory.to_owned())
                .or_default()
                .push(key.to_owned());
        }
        // Clearing misses a file that is renamed meanwhile. After this error, the caller removes the entry.
        self.disk.require_generation(self.generation)
    }
}
