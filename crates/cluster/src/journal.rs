//! A JSON file that is followed by a line for each change, so that a small change to a large file is a small write.
//!
//! The file is replaced once its changes are as large as the rest. A small file is always replaced. Readers take no
//! lock, and ignore a last line that is incomplete.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tidegate_delta::store::{Step, StepHook, StepKind};

/// A file below this size is not worth appending to.
const APPENDED_BYTES_MIN: usize = 16 << 10;

/// What the writer knows about such a file. A new one knows nothing, and so has the file replaced.
#[derive(Debug, Default)]
pub struct Journal {
    /// The bytes that may still be appended.
    room: usize,
}

impl Journal {
    /// Notes that the file was replaced by so many bytes.
    pub fn note_replaced(&mut self, bytes: usize) {
        self.room = if bytes < APPENDED_BYTES_MIN { 0 } else { bytes };
    }

    /// Appends a change, and returns the file. None if the caller must replace the file instead.
    ///
    /// # Errors
    /// An I/O error, after which the file must be replaced too.
    pub fn append(&mut self, path: &Path, change: &impl Serialize) -> io::Result<Option<File>> {
        let room = std::mem::take(&mut self.room);
        if room == 0 {
            return Ok(None);
        }
        let line = line(change)?;
        let Some(room) = room.checked_sub(line.len()) else {
            return Ok(None);
        };
        let mut file = match OpenOptions::new().append(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        file.write_all(&line)?;
        self.room = room;
        Ok(Some(file))
    }
}

/// A change as it is appended.
///
/// # Errors
/// If it has no JSON form.
pub fn line(change: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    let mut line = vec![b'\n'];
    serde_json::to_writer(&mut line, change)?;
    line.push(b'\n');
    Ok(line)
}

/// The first value of a file, and its complete changes in order.
///
/// # Errors
/// If any of them is invalid.
pub fn parse<T: DeserializeOwned, C: DeserializeOwned>(
    bytes: &[u8],
) -> serde_json::Result<(T, Vec<C>)> {
    let mut values = serde_json::Deserializer::from_slice(bytes).into_iter();
    let first = values
        .next()
        .unwrap_or_else(|| serde_json::from_slice(bytes))?;
    let lines = bytes[values.byte_offset()..].split_inclusive(|byte| *byte == b'\n');
    let changes = lines.filter(|line| line.ends_with(b"\n") && !line.trim_ascii().is_empty());
    Ok((
        first,
        changes
            .map(serde_json::from_slice)
            .collect::<Result<_, _>>()?,
    ))
}

/// Runs a durable step between the two calls of the hook.
pub(crate) fn step(
    hook: Option<&Arc<dyn StepHook>>,
    kind: StepKind,
    path: &Path,
    bytes: u64,
    run: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let Some(hook) = hook else { return run() };
    let step = Step { kind, path, bytes };
    hook.before(&step)?;
    run()?;
    hook.after(&step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_cut_anywhere_has_only_whole_changes() {
        let directory = tempfile::tempdir().unwrap();
        let (path, first) = (
            directory.path().join("file"),
            "x".repeat(APPENDED_BYTES_MIN),
        );
        let text = serde_json::to_vec(&[&first]).unwrap();
        std::fs::write(&path, &text).unwrap();
        let mut journal = Journal::default();
        assert!(journal.append(&path, &[0]).unwrap().is_none());
        journal.note_replaced(text.len());
        for number in 1..=3 {
            assert!(journal.append(&path, &[number]).unwrap().is_some());
        }
        assert!(journal.append(&path, &first).unwrap().is_none());
        let bytes = std::fs::read(&path).unwrap();
        for length in text.len()..=bytes.len() {
            let ([found], changes): ([String; 1], Vec<[u8; 1]>) = parse(&bytes[..length]).unwrap();
            assert_eq!(found, first);
            assert_eq!(changes, [[1], [2], [3]][..(length - text.len()) / 5]);
        }
    }
}
