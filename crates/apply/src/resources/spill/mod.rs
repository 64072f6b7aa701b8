//! Temporary files of an attempt: what its memory does not hold.
//!
//! - [`SpillDirectory`]: one for each phase of an attempt, made on first use, removed with it.
//! - [`SpillFile`]: bytes that are appended once and read at positions; removed when nobody refers to it.
//! - `batches`: record batches in them, as Arrow IPC.
//!
//! Nothing here is durable or named by anything that is: a crash leaves files that the owner of the
//! directory removes when it starts again.

mod batches;
pub(crate) mod index_spill;
pub(crate) mod kept_batches;

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use rustix::buffer::spare_capacity;
use rustix::io::{pread, retry_on_intr};
use tidegate_change::{AttemptId, Code, Error, Result};

pub(crate) use batches::{SpilledBatch, batched};

use crate::resources::limits::Limits;

/// Smaller buffers of a batch are joined before they are written.
const WRITE_BUFFER_BYTES: usize = 32 << 10;

/// Phases of this process so far.
static PHASES: AtomicU64 = AtomicU64::new(0);

/// The temporary files of one phase of an attempt.
#[derive(Debug)]
pub(crate) struct SpillDirectory {
    /// None where the batch may not spill.
    path: Option<PathBuf>,
    memory_bytes: u64,
    made: OnceLock<()>,
    next: AtomicU64,
}

impl SpillDirectory {
    /// A directory for a phase of an attempt; nothing is made yet.
    pub(crate) fn new(limits: &Limits, attempt: AttemptId) -> Arc<Self> {
        // Several phases of an attempt may run in one process, each with files of its own.
        let phase = PHASES.fetch_add(1, Ordering::Relaxed);
        let below = |directory: &PathBuf| {
            let path = directory.join(format!("{attempt}-{phase}"));
            std::path::absolute(&path).unwrap_or(path)
        };
        Arc::new(Self {
            path: limits.spill_directory.as_ref().map(below),
            memory_bytes: limits.memory_bytes,
            made: OnceLock::new(),
            next: AtomicU64::new(0),
        })
    }

    /// Where others may put files, in directories of their own; None where the batch may not spill.
    pub(crate) fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// The directory, made.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` where the batch may not spill, or what the disk says.
    pub(crate) fn make(&self) -> Result<&Path> {
        let Some(path) = &self.path else {
            let message = format!(
                "the batch needs more memory than {} bytes",
                self.memory_bytes
            );
            return Err(Error::new(Code::ResourceExhausted, message)
                .with_hint("configure a spill directory, or split the batch"));
        };
        if self.made.get().is_none() {
            fs::create_dir_all(path).map_err(|e| failed(path, e))?;
            self.made.get_or_init(|| ());
        }
        Ok(path)
    }

    /// A new file.
    ///
    /// # Errors
    /// As [`Self::make`].
    pub(crate) fn file(self: &Arc<Self>) -> Result<SpillFile> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let path = self.make()?.join(format!("{number}.spill"));
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&path)
            .map_err(|e| failed(&path, e))?;
        Ok(SpillFile {
            file,
            path,
            length: AtomicU64::new(0),
            _directory: Arc::clone(self),
        })
    }
}

impl Drop for SpillDirectory {
    fn drop(&mut self) {
        let Some(path) = &self.path else { return };
        if let Err(error) = fs::remove_dir_all(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %path.display(), %error, "failed to remove temporary files");
        }
    }
}

/// One file for each concurrent writer, because the kernel locks a file for the duration of a write.
#[derive(Debug)]
pub(crate) struct SpillFiles {
    directory: Arc<SpillDirectory>,
    idle: Mutex<Vec<Arc<SpillFile>>>,
}

impl SpillFiles {
    pub(crate) fn new(directory: &Arc<SpillDirectory>) -> Self {
        Self {
            directory: Arc::clone(directory),
            idle: Mutex::default(),
        }
    }

    /// Calls `write` with a file that no other thread is writing.
    ///
    /// # Errors
    /// Those of `write` and of [`SpillDirectory::file`].
    pub(crate) fn with_idle<T>(
        &self,
        write: impl FnOnce(&Arc<SpillFile>) -> Result<T>,
    ) -> Result<T> {
        let idle = || self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let reused = idle().pop();
        let file = match reused {
            Some(file) => file,
            None => Arc::new(self.directory.file()?),
        };
        let written = write(&file);
        idle().push(file);
        written
    }
}

/// A place in a [`SpillFile`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    start: u64,
    length: usize,
}

/// A temporary file.
#[derive(Debug)]
pub(crate) struct SpillFile {
    file: File,
    path: PathBuf,
    length: AtomicU64,
    /// Keeps the directory until the file is gone.
    _directory: Arc<SpillDirectory>,
}

impl SpillFile {
    /// Appends the `length` bytes that `write` produces.
    ///
    /// # Errors
    /// `STORAGE_FULL`, or what else the disk says.
    pub(crate) fn append(
        &self,
        length: usize,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<Extent> {
        let start = self.length.fetch_add(length as u64, Ordering::Relaxed);
        let mut out = BufWriter::with_capacity(WRITE_BUFFER_BYTES, FileAt(&self.file, start));
        let written = write(&mut out).and_then(|()| out.flush());
        written.map_err(|e| failed(&self.path, e))?;
        match out.get_ref().1 - start == length as u64 {
            true => Ok(Extent { start, length }),
            false => Err(Error::internal("a spilled batch changed its length")),
        }
    }

    /// The file's path, for readers that open it themselves.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Makes it a sparse file of this size, to be filled by [`Self::write_at`].
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn set_len(&self, bytes: u64) -> Result<()> {
        self.file.set_len(bytes).map_err(|e| failed(&self.path, e))
    }

    /// # Errors
    /// `STORAGE_FULL` and other disk failures.
    pub(crate) fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        let written = self.file.write_all_at(bytes, offset);
        written.map_err(|e| failed(&self.path, e))
    }

    /// The bytes at a place.
    ///
    /// # Errors
    /// What the disk says.
    pub(crate) fn read(&self, extent: Extent) -> Result<Vec<u8>> {
        // Reading into spare capacity avoids zeroing the buffer first.
        let mut bytes = Vec::with_capacity(extent.length);
        while bytes.len() < extent.length {
            let offset = extent.start + bytes.len() as u64;
            let read = retry_on_intr(|| pread(&self.file, spare_capacity(&mut bytes), offset));
            if read.map_err(|e| failed(&self.path, e.into()))? == 0 {
                return Err(failed(&self.path, io::ErrorKind::UnexpectedEof.into()));
            }
        }
        bytes.truncate(extent.length);
        Ok(bytes)
    }
}

/// Writes to a file from an offset, without using the file's own position.
struct FileAt<'a>(&'a File, u64);

impl Write for FileAt<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write_at(bytes, self.1)?;
        self.1 += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for SpillFile {
    fn drop(&mut self) {
        // What stays goes with the directory.
        let _ = fs::remove_file(&self.path);
    }
}

fn failed(path: &Path, error: io::Error) -> Error {
    Error::io(format!("temporary file {}", path.display()), error)
}

#[cfg(test)]
mod tests {
    use tidegate_change::WriterId;

    use super::*;

    fn attempt(index: u64) -> AttemptId {
        AttemptId {
            writer: WriterId(1),
            index,
        }
    }

    #[test]
    fn files_go_when_they_are_dropped_and_the_directory_with_the_last() {
        let root = tempfile::tempdir().unwrap();
        let limits = Limits {
            memory_bytes: 0,
            spill_directory: Some(root.path().join("spill")),
            threads: None,
        };
        let directory = SpillDirectory::new(&limits, attempt(7));
        assert!(
            fs::metadata(root.path().join("spill")).is_err(),
            "made too early"
        );
        let file = directory.file().unwrap();
        let append = |bytes: &[u8]| {
            file.append(bytes.len(), |out| out.write_all(bytes))
                .unwrap()
        };
        let (first, second, third) = (append(b"one"), append(b""), append(b"three"));
        assert_eq!(file.read(third).unwrap(), b"three");
        assert_eq!(file.read(first).unwrap(), b"one");
        assert_eq!(file.read(second).unwrap(), b"");
        let other = directory.file().unwrap();
        let path = directory.path().unwrap().to_owned();
        assert_eq!(fs::read_dir(&path).unwrap().count(), 2);
        drop(directory);
        drop(file);
        assert_eq!(fs::read_dir(&path).unwrap().count(), 1);
        drop(other);
        assert!(fs::metadata(&path).is_err());
    }

    #[test]
    fn only_concurrent_writers_get_different_files() {
        let root = tempfile::tempdir().unwrap();
        let limits = Limits {
            spill_directory: Some(root.path().to_owned()),
            ..Limits::default()
        };
        let files = SpillFiles::new(&SpillDirectory::new(&limits, attempt(1)));
        let path = || files.with_idle(|file| Ok(file.path().to_owned()));
        let first = path().unwrap();
        assert_eq!(path().unwrap(), first);
        assert_ne!(files.with_idle(|_| path()).unwrap(), first);
    }

    #[test]
    fn a_batch_that_may_not_spill_is_refused() {
        let directory = SpillDirectory::new(&Limits::default(), attempt(1));
        assert_eq!(
            directory.file().unwrap_err().code(),
            Code::ResourceExhausted
        );
    }
}
