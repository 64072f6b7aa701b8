//! Rows in a temporary file, as an uncompressed Arrow IPC stream.
//!
//! Other nodes read some of these files, so a change of the format needs a new cluster protocol.

use std::fmt;
use std::fs::File;
use std::io::{BufReader, BufWriter, Seek};
use std::path::{Path, PathBuf};

use arrow::array::RecordBatch;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use tempfile::{NamedTempFile, TempPath};

use crate::{Code, Error, Result};

/// A failure to prepare, write or read temporary rows.
pub fn failed(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::new(Code::Io, "failed to stage rows in a temporary file").with_source(error)
}

/// Batches of one schema that stay in memory instead of a temporary file.
#[derive(Clone, Default)]
pub struct HeldRows {
    /// The rows.
    pub batches: Vec<RecordBatch>,
    /// Their size in memory.
    pub bytes: usize,
}

impl HeldRows {
    /// The content that their file would have.
    ///
    /// # Errors
    /// `IO` if they cannot be encoded.
    pub fn to_stream(&self) -> Result<Vec<u8>> {
        let Some(first) = self.batches.first() else {
            return Ok(Vec::new());
        };
        let mut stream = StreamWriter::try_new(Vec::new(), first.schema_ref()).map_err(failed)?;
        for batch in &self.batches {
            stream.write(batch).map_err(failed)?;
        }
        stream.into_inner().map_err(failed)
    }
}

impl fmt::Debug for HeldRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeldRows").finish_non_exhaustive()
    }
}

/// Writes batches of one schema to a file, which it creates with the first row.
pub struct TempRowsWriter {
    directory: PathBuf,
    is_named: bool,
    stream: Option<StreamWriter<BufWriter<File>>>,
    path: Option<TempPath>,
}

impl TempRowsWriter {
    /// A writer whose file has a path, which [`Self::into_path`] returns.
    #[must_use]
    pub fn named(directory: &Path) -> Self {
        Self {
            is_named: true,
            ..Self::unnamed(directory)
        }
    }

    /// A writer whose file has no path, so that not even a killed process leaves it behind.
    #[must_use]
    pub fn unnamed(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            is_named: false,
            stream: None,
            path: None,
        }
    }

    /// Appends rows.
    ///
    /// # Errors
    /// `IO`, or the reason why the file cannot be created.
    pub fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let file = self.create_file();
                let file = file.map_err(|e| Error::io(self.directory.display(), e))?;
                let stream = StreamWriter::try_new_buffered(file, batch.schema_ref());
                self.stream.insert(stream.map_err(failed)?)
            }
        };
        stream.write(batch).map_err(failed)
    }

    /// Completes a named file, which is deleted when its path is dropped. None if it has no rows.
    ///
    /// # Errors
    /// `IO`.
    pub fn into_path(mut self) -> Result<Option<TempPath>> {
        self.finish()?;
        Ok(self.path)
    }

    /// Completes the file, and reads it from the start.
    ///
    /// # Errors
    /// `IO`.
    pub fn into_reader(mut self) -> Result<TempRowsReader> {
        let Some(mut file) = self.finish()? else {
            return Ok(TempRowsReader(None));
        };
        file.rewind().map_err(failed)?;
        TempRowsReader::new(file)
    }

    fn create_file(&mut self) -> std::io::Result<File> {
        if !self.is_named {
            return tempfile::tempfile_in(&self.directory);
        }
        let (file, path) = NamedTempFile::new_in(&self.directory)?.into_parts();
        self.path = Some(path);
        Ok(file)
    }

    fn finish(&mut self) -> Result<Option<File>> {
        let Some(stream) = self.stream.take() else {
            return Ok(None);
        };
        let buffered = stream.into_inner().map_err(failed)?;
        let file = buffered.into_inner().map_err(|e| failed(e.into_error()))?;
        Ok(Some(file))
    }
}

impl fmt::Debug for TempRowsWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TempRowsWriter").finish_non_exhaustive()
    }
}

/// The batches of a temporary file. They stay readable after the file is deleted.
#[derive(Debug)]
pub struct TempRowsReader(Option<StreamReader<BufReader<File>>>);

impl TempRowsReader {
    /// Opens a named file.
    ///
    /// # Errors
    /// `IO`.
    pub fn open(path: &Path) -> Result<Self> {
        Self::new(File::open(path).map_err(failed)?)
    }

    fn new(file: File) -> Result<Self> {
        let stream = StreamReader::try_new_buffered(file, None).map_err(failed)?;
        Ok(Self(Some(stream)))
    }
}

impl Iterator for TempRowsReader {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.0.as_mut()?.next()?.map_err(failed))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Int64Array};

    use super::*;

    fn batch(values: &[i64]) -> RecordBatch {
        let column: ArrayRef = Arc::new(Int64Array::from(values.to_vec()));
        RecordBatch::try_from_iter([("id", column)]).unwrap()
    }

    #[test]
    fn an_unnamed_file_returns_its_rows_and_is_never_listed() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = TempRowsWriter::unnamed(directory.path());
        for values in [&[1, 2][..], &[], &[3]] {
            writer.write(&batch(values)).unwrap();
        }
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        let batches: Result<Vec<_>> = writer.into_reader().unwrap().collect();
        assert_eq!(batches.unwrap(), [batch(&[1, 2]), batch(&[3])]);
    }

    #[test]
    fn a_named_file_is_an_ipc_stream_that_outlives_its_path() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = TempRowsWriter::named(directory.path());
        writer.write(&batch(&[1])).unwrap();
        let path = writer.into_path().unwrap().unwrap();
        // Arrow's "IPC Streaming Format": a continuation marker first, and an end-of-stream marker last.
        let bytes = std::fs::read(&path).unwrap();
        assert!(bytes.starts_with(&[0xff; 4]));
        assert!(bytes.ends_with(&[0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0]));
        let mut reader = TempRowsReader::open(&path).unwrap();
        drop(path);
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        assert_eq!(reader.next().unwrap().unwrap(), batch(&[1]));
    }

    #[test]
    fn no_file_is_created_without_rows() {
        let missing = Path::new("no such directory");
        let mut writer = TempRowsWriter::named(missing);
        writer.write(&batch(&[])).unwrap();
        assert!(writer.into_path().unwrap().is_none());
        let reader = TempRowsWriter::unnamed(missing).into_reader().unwrap();
        assert_eq!(reader.count(), 0);
    }
}
