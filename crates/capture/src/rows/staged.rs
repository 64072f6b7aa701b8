//! Temporary Arrow files in which events wait for their batch.

use std::any::Any;
use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use tempfile::{NamedTempFile, TempPath};
use tidegate_change::{Code, Error, Result};

/// A finished file of events, which is deleted when this is dropped.
#[derive(Debug)]
pub struct Staged {
    /// An Arrow IPC stream.
    pub path: TempPath,
    /// The positions of the columns with a value that Delta cannot represent.
    pub unrepresentable: BTreeSet<usize>,
}

/// A file of events that another node wrote, and that only the target can read.
#[derive(Debug)]
pub struct RemoteFile {
    /// What the target needs for that.
    pub handle: Box<dyn Any + Send + Sync>,
    /// As [`Staged::unrepresentable`].
    pub unrepresentable: BTreeSet<usize>,
}

impl Staged {
    /// Its events. They stay readable after the file is deleted.
    pub fn batches(&self) -> Box<dyn Iterator<Item = Result<RecordBatch>> + Send> {
        let file = File::open(&self.path).map_err(ArrowError::from);
        match file.and_then(|file| StreamReader::try_new_buffered(file, None)) {
            Ok(reader) => Box::new(reader.map(|batch| batch.map_err(failed))),
            Err(error) => Box::new(std::iter::once(Err(failed(error)))),
        }
    }
}

/// Writes batches of one schema to a file, which it creates with the first row.
pub struct StagedWriter {
    directory: PathBuf,
    output: Option<(StreamWriter<BufWriter<File>>, TempPath)>,
}

impl fmt::Debug for StagedWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StagedWriter").finish_non_exhaustive()
    }
}

impl StagedWriter {
    /// A writer without a file.
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            output: None,
        }
    }

    /// Appends events.
    ///
    /// # Errors
    /// `IO`.
    pub fn write(&mut self, events: &RecordBatch) -> Result<()> {
        if events.num_rows() == 0 {
            return Ok(());
        }
        let (writer, _) = match &mut self.output {
            Some(output) => output,
            None => {
                let file = NamedTempFile::new_in(&self.directory);
                let file = file.map_err(|e| Error::io(self.directory.display(), e))?;
                let (file, path) = file.into_parts();
                let writer = StreamWriter::try_new_buffered(file, events.schema_ref());
                self.output.insert((writer.map_err(failed)?, path))
            }
        };
        writer.write(events).map_err(failed)
    }

    /// The file; none if it has no events.
    ///
    /// # Errors
    /// `IO`.
    pub fn finish(self) -> Result<Option<Staged>> {
        let Some((mut writer, path)) = self.output else {
            return Ok(None);
        };
        writer.finish().map_err(failed)?;
        writer.flush().map_err(failed)?;
        Ok(Some(Staged {
            path,
            unrepresentable: BTreeSet::new(),
        }))
    }
}

pub(super) fn failed(error: ArrowError) -> Error {
    Error::new(Code::Io, "failed to stage events in a temporary file").with_source(error)
}
