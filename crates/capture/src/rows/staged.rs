//! Events that wait for their batch, in memory or in a temporary Arrow file.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::RecordBatch;
use tempfile::TempPath;
use tidegate_change::Result;
use tidegate_change::numbers::NumberDigits;
use tidegate_change::temp_rows::{HeldRows, TempRowsReader, TempRowsWriter};

/// A budget for events that need not be written to a file.
#[derive(Clone)]
pub struct StagingMemory(Arc<dyn Fn() -> Reservation + Send + Sync>);

/// A part of that budget, which is released when this is dropped.
pub(super) struct Reservation(Box<dyn FnMut(usize) -> bool + Send + Sync>);

impl StagingMemory {
    /// `reserve` starts a reservation: a function that records the bytes in use, and returns whether more fit.
    pub fn new<R>(reserve: impl Fn() -> R + Send + Sync + 'static) -> Self
    where
        R: FnMut(usize) -> bool + Send + Sync + 'static,
    {
        Self(Arc::new(move || Reservation(Box::new(reserve()))))
    }
}

impl fmt::Debug for StagingMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StagingMemory").finish_non_exhaustive()
    }
}

impl fmt::Debug for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reservation").finish_non_exhaustive()
    }
}

/// Finished events. Their file is deleted when this is dropped.
#[derive(Debug)]
pub struct Staged {
    /// The first events, if their writer had memory.
    pub held: Arc<HeldRows>,
    pub(super) _reservation: Option<Reservation>,
    /// The others, as an Arrow IPC stream.
    pub path: Option<TempPath>,
    /// Where to stage events that are derived from these.
    pub directory: PathBuf,
    /// The positions of the columns with a value that Delta cannot represent.
    pub unrepresentable: BTreeSet<usize>,
    /// The names of the columns with a decimal that was rounded.
    pub rounded: BTreeSet<String>,
}

/// A file of events that another node wrote, and that only the target can read.
#[derive(Debug)]
pub struct RemoteFile {
    /// What the target needs for that.
    pub handle: Box<dyn Any + Send + Sync>,
    /// As [`Staged::unrepresentable`].
    pub unrepresentable: BTreeSet<usize>,
    /// As [`Staged::rounded`].
    pub rounded: BTreeSet<String>,
    /// The digits of each of the layout's numbers.
    pub digits: BTreeMap<String, NumberDigits>,
}

impl Staged {
    /// Its events. They stay readable after the file is deleted.
    pub fn batches(&self) -> Box<dyn Iterator<Item = Result<RecordBatch>> + Send> {
        let held = self.held.batches.clone().into_iter().map(Ok);
        match self.path.as_deref().map(TempRowsReader::open).transpose() {
            Ok(reader) => Box::new(held.chain(reader.into_iter().flatten())),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }
}

/// Writes batches of one schema to a file, which it creates with the first row.
#[derive(Debug)]
pub struct StagedWriter {
    held: HeldRows,
    reservation: Option<Reservation>,
    /// Whether the next batch may be held. It stays false once a batch is in the file, which keeps their order.
    has_room: bool,
    directory: PathBuf,
    rows: TempRowsWriter,
    unrepresentable: BTreeSet<usize>,
    rounded: BTreeSet<String>,
}

impl StagedWriter {
    /// A writer without a file.
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self::derived_from([], directory)
    }

    /// A writer for events that are selected from other files. It keeps their notes about values.
    #[must_use]
    pub fn derived_from<'a>(files: impl IntoIterator<Item = &'a Staged>, directory: &Path) -> Self {
        let mut writer = Self {
            held: HeldRows::default(),
            reservation: None,
            has_room: false,
            directory: directory.to_owned(),
            rows: TempRowsWriter::named(directory),
            unrepresentable: BTreeSet::new(),
            rounded: BTreeSet::new(),
        };
        for file in files {
            writer.unrepresentable.extend(&file.unrepresentable);
            writer.rounded.extend(file.rounded.iter().cloned());
        }
        writer
    }

    /// A writer that holds its first events in memory, if it has any.
    pub(super) fn with_memory(directory: &Path, memory: Option<&StagingMemory>) -> Self {
        Self {
            reservation: memory.map(|memory| memory.0()),
            has_room: memory.is_some(),
            ..Self::new(directory)
        }
    }

    /// Appends events that take so many bytes, apart from the buffers that they share with earlier ones.
    pub(super) fn hold_or_write(&mut self, events: RecordBatch, bytes: usize) -> Result<()> {
        let Some(reservation) = self.reservation.as_mut().filter(|_| self.has_room) else {
            return self.write(&events);
        };
        self.held.batches.push(events);
        self.held.bytes += bytes;
        self.has_room = reservation.0(self.held.bytes);
        Ok(())
    }

    /// Appends events.
    ///
    /// # Errors
    /// `IO`.
    pub fn write(&mut self, events: &RecordBatch) -> Result<()> {
        self.rows.write(events)
    }

    /// The file; none if it has no events.
    ///
    /// # Errors
    /// `IO`.
    pub fn finish(self) -> Result<Option<Staged>> {
        let path = self.rows.into_path()?;
        if path.is_none() && self.held.batches.is_empty() {
            return Ok(None);
        }
        Ok(Some(Staged {
            held: Arc::new(self.held),
            _reservation: self.reservation,
            directory: self.directory,
            path,
            unrepresentable: self.unrepresentable,
            rounded: self.rounded,
        }))
    }
}
