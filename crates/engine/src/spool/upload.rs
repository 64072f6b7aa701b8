//! The files of one upload. They start in the spool. In a cluster they move to the lake once they are large or the spool
//! is full, so that the coordinator's disk does not limit a batch.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use object_store::path::Path as StorePath;
use tidegate_apply::{ObjectVersion, SourceInput};
use tidegate_change::{Error, Result};
use tidegate_decode::StreamLayout;

use super::SpoolDirectory;
use super::staging::{STAGED_SOURCE, Staging};

/// The size up to which an upload stays in the spool, which costs no requests.
const SPOOLED_BYTES_MAX: u64 = 1 << 30;
const BUFFER_BYTES: usize = 256 << 10;

/// Writes the files of an upload, one after another. Blocks. Clones share the files, which go with the last one.
#[derive(Clone, Debug)]
pub struct Upload(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    spool: SpoolDirectory,
    staging: Option<Arc<Staging>>,
    is_staged: bool,
    files: Vec<UploadedFile>,
    /// Writes the last file.
    output: Option<Output>,
    /// The error behind a failed [`Write`], which encoders would otherwise replace with their own.
    failure: Option<Error>,
}

#[derive(Debug)]
struct UploadedFile {
    location: Location,
    bytes: u64,
    layout: Option<StreamLayout>,
}

#[derive(Debug)]
enum Location {
    Spool(PathBuf),
    Lake(StorePath),
}

#[derive(Debug)]
enum Output {
    Spool(BufWriter<File>),
    Lake(Box<tidegate_delta::Upload>, Arc<Staging>),
}

fn write_failed(error: io::Error) -> Error {
    Error::io("the upload's files", error)
}

impl Upload {
    pub fn new(spool: SpoolDirectory, staging: Option<Arc<Staging>>) -> Self {
        let state = State {
            spool,
            staging,
            is_staged: false,
            files: Vec::new(),
            output: None,
            failure: None,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Completes the current file and starts the next.
    ///
    /// # Errors
    /// An I/O or storage error.
    pub fn next_file(&self) -> Result<()> {
        self.state().next_file()
    }

    /// Appends to the current file.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` if the spool is full, or an I/O or storage error.
    pub fn append(&self, bytes: &[u8]) -> Result<()> {
        self.state().append(bytes)
    }

    /// Records the end of an Arrow message: the schema, and then each batch with its rows.
    pub fn end_message(&self, rows: usize) {
        let mut state = self.state();
        let Some(file) = state.files.last_mut() else {
            return;
        };
        let layout = file.layout.get_or_insert_default();
        let previous = layout
            .batches
            .last()
            .map(|(bytes, _)| bytes)
            .or_else(|| layout.schema.last());
        match previous.map(|bytes| bytes.end) {
            Some(start) => layout.batches.push((start..file.bytes, rows as u64)),
            None => layout.schema.push(0..file.bytes),
        }
    }

    /// The error of a failed [`Write`], if there was one.
    pub fn take_failure(&self) -> Option<Error> {
        self.state().failure.take()
    }

    /// Completes the last file, and returns all.
    ///
    /// # Errors
    /// An I/O or storage error.
    pub fn finish(&self) -> Result<Vec<SourceInput>> {
        let mut state = self.state();
        state.close()?;
        let input = |file: &UploadedFile| match (&file.location, &state.staging) {
            (Location::Spool(path), _) => Ok(SourceInput::Path(path.clone())),
            (Location::Lake(key), Some(staging)) => {
                let (source, key) = (STAGED_SOURCE.to_owned(), key.to_string());
                let version = ObjectVersion {
                    source,
                    key,
                    bytes: file.bytes,
                    etag: None,
                };
                staging
                    .files
                    .open(version, file.layout.clone(), state.spool.path())
                    .map(SourceInput::Object)
            }
            (Location::Lake(_), None) => Err(Error::internal("an upload has no staging")),
        };
        state.files.iter().map(input).collect()
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.state();
        state.append(bytes).map(|()| bytes.len()).map_err(|error| {
            let message = error.to_string();
            state.failure.get_or_insert(error);
            io::Error::other(message)
        })
    }

    /// [`Upload::finish`] flushes.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl State {
    fn next_file(&mut self) -> Result<()> {
        self.close()?;
        let (location, output) = match self.staging.as_ref().filter(|_| self.is_staged) {
            Some(staging) => {
                let writer = staging.create();
                (
                    Location::Lake(writer.path().clone()),
                    Output::Lake(Box::new(writer), Arc::clone(staging)),
                )
            }
            None => {
                let path = self.spool.path().join(self.files.len().to_string());
                let file = File::create(&path).map_err(|e| Error::io(path.display(), e))?;
                (
                    Location::Spool(path),
                    Output::Spool(BufWriter::with_capacity(BUFFER_BYTES, file)),
                )
            }
        };
        self.files.push(UploadedFile {
            location,
            bytes: 0,
            layout: None,
        });
        self.output = Some(output);
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> Result<()> {
        if !self.is_staged {
            let reserved = self.spool.reserve(bytes.len() as u64);
            match self.staging.is_some()
                && (reserved.is_err() || self.spool.bytes > SPOOLED_BYTES_MAX)
            {
                true => self.stage()?,
                false => reserved?,
            }
        }
        let (Some(file), Some(output)) = (self.files.last_mut(), &mut self.output) else {
            return Err(Error::internal("an upload has no open file"));
        };
        file.bytes += bytes.len() as u64;
        match output {
            Output::Spool(writer) => writer.write_all(bytes).map_err(write_failed),
            Output::Lake(writer, staging) => staging.runtime.block_on(writer.write(bytes)),
        }
    }

    /// A writer that fails is kept, so that closing it again fails too.
    fn close(&mut self) -> Result<()> {
        match &mut self.output {
            None => {}
            Some(Output::Spool(writer)) => writer.flush().map_err(write_failed)?,
            Some(Output::Lake(writer, staging)) => {
                staging.runtime.block_on(writer.finish())?;
            }
        }
        self.output = None;
        Ok(())
    }

    /// Moves all files to the lake. The last stays open.
    fn stage(&mut self) -> Result<()> {
        self.close()?;
        self.is_staged = true;
        let mut buffer = vec![0; BUFFER_BYTES];
        for spooled in std::mem::take(&mut self.files) {
            let Location::Spool(path) = spooled.location else {
                return Err(Error::internal("an upload was staged twice"));
            };
            let failed = |e| Error::io(path.display(), e);
            self.next_file()?;
            let mut file = File::open(&path).map_err(failed)?;
            while let count @ 1.. = file.read(&mut buffer).map_err(failed)? {
                self.append(&buffer[..count])?;
            }
            fs::remove_file(&path).map_err(failed)?;
            if let Some(staged) = self.files.last_mut() {
                staged.layout = spooled.layout;
            }
        }
        self.spool.release();
        Ok(())
    }
}

impl Drop for State {
    fn drop(&mut self) {
        let Some(staging) = self.staging.take().filter(|_| self.is_staged) else {
            return;
        };
        let keys = self.files.drain(..).filter_map(|file| match file.location {
            Location::Lake(key) => Some(key),
            Location::Spool(_) => None,
        });
        let (keys, output) = (keys.collect(), self.output.take());
        staging.runtime.clone().spawn(async move {
            if let Some(Output::Lake(mut writer, _)) = output
                && let Err(error) = writer.abort().await
            {
                tracing::warn!(%error, "failed to abort a staged upload");
            }
            if let Err(error) = staging.delete(keys).await {
                tracing::warn!(%error, "failed to delete a staged upload; the next start of the node will retry");
            }
        });
    }
}
