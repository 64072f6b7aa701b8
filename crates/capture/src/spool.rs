//! Keeps messages of a log on disk, so that a transaction may exceed memory.

use std::fs::File;
use std::io::{BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::Path;

use tidegate_change::{Error, Result};

const BUFFER_BYTES: usize = 256 << 10;
const BYTES_MAX: u64 = 256 << 20;
/// The spool of a paced mirror is this many times as large.
pub(crate) const PACED_FACTOR: u64 = 4;
/// Unlike its changes, each transaction takes memory, so pacing does not lift this limit.
const PACED_TRANSACTIONS_MAX: u64 = 1_000_000;

/// The size at which a spool is full.
#[derive(Clone, Copy, Debug)]
pub struct SpoolLimits {
    events: usize,
    bytes: u64,
    transactions: u64,
}

impl SpoolLimits {
    /// A number of events, or 256 MiB.
    #[must_use]
    pub fn new(events: usize) -> Self {
        Self {
            events,
            bytes: BYTES_MAX,
            transactions: u64::MAX,
        }
    }

    /// The limits of a mirror whose commits are paced.
    #[must_use]
    pub fn paced(events: usize) -> Self {
        Self {
            events,
            bytes: PACED_FACTOR * BYTES_MAX,
            transactions: PACED_TRANSACTIONS_MAX,
        }
    }

    /// Whether a file with so many events and transactions has enough for one batch.
    #[must_use]
    pub fn are_reached(&self, file: &SpoolFile, events: usize, transactions: u64) -> bool {
        events >= self.events || file.bytes >= self.bytes || transactions >= self.transactions
    }
}

/// Messages in a temporary file, which is created for the first one.
#[derive(Debug, Default)]
pub struct SpoolFile {
    file: Option<BufWriter<File>>,
    bytes: u64,
    messages: u64,
}

/// A boundary between the messages of a [`SpoolFile`].
#[derive(Clone, Copy, Debug)]
pub struct SpoolMark {
    bytes: u64,
    messages: u64,
}

fn failed(error: std::io::Error) -> Error {
    Error::io("the spool of the replication stream", error)
}

impl SpoolFile {
    /// Appends a message.
    ///
    /// # Errors
    /// `IO`.
    pub fn push(&mut self, message: &[u8], directory: &Path) -> Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let file = tempfile::tempfile_in(directory).map_err(failed)?;
                self.file
                    .insert(BufWriter::with_capacity(BUFFER_BYTES, file))
            }
        };
        self.bytes += message.len() as u64;
        self.messages += 1;
        file.write_all(&(message.len() as u32).to_be_bytes())
            .and_then(|()| file.write_all(message))
            .map_err(failed)
    }

    /// Its current end.
    #[must_use]
    pub fn mark(&self) -> SpoolMark {
        SpoolMark {
            bytes: self.bytes,
            messages: self.messages,
        }
    }

    /// Discards the messages after a mark.
    ///
    /// # Errors
    /// `IO`.
    pub fn discard_after(&mut self, mark: SpoolMark) -> Result<()> {
        if let Some(file) = &mut self.file {
            let offset = mark.bytes + mark.messages * size_of::<u32>() as u64;
            file.seek(SeekFrom::Start(offset)).map_err(failed)?;
        }
        self.bytes = mark.bytes;
        self.messages = mark.messages;
        Ok(())
    }

    /// Reads the messages back.
    ///
    /// # Errors
    /// `IO`, or the error of `visit`.
    pub fn replay(self, mut visit: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let Some(file) = self.file else {
            return Ok(());
        };
        let mut file = file.into_inner().map_err(|e| failed(e.into_error()))?;
        file.rewind().map_err(failed)?;
        let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
        let (mut length, mut message) = ([0; 4], Vec::new());
        for _ in 0..self.messages {
            file.read_exact(&mut length).map_err(failed)?;
            message.resize(u32::from_be_bytes(length) as usize, 0);
            file.read_exact(&mut message).map_err(failed)?;
            visit(&message)?;
        }
        Ok(())
    }
}
