//! Keeps the records of a paced batch on disk once they exceed the read buffer.
//!
//! Each source table of a partition has one file, and no memory is kept per record.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use tempfile::TempDir;
use tidegate_apply::SourceInput;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Error, Result};
use tidegate_stream::host::{Host, blocking};

use super::records::{PartitionBuffer, Records, offset_of};
use crate::log::{Events, SelectedLines, are_null};

/// The spooled records of one partition, by source table.
pub(super) type PartitionSpool = BTreeMap<String, SpooledRecords>;

pub(super) struct SpooledRecords {
    directory: TempDir,
    first_offset: Option<i64>,
    last_offset: Option<i64>,
    /// The last record that has a value.
    last_value_offset: Option<i64>,
    first_ms: Option<i64>,
    count: usize,
    keys: Vec<String>,
}

fn failed(error: io::Error) -> Error {
    Error::io("the spool of Kafka records", error)
}

/// Moves a buffer's changes to disk.
pub(super) fn spill(
    buffer: &mut PartitionBuffer,
    spool: &mut PartitionSpool,
    host: &Host,
    format: SourceFormat,
) -> Result<()> {
    for (source, records) in buffer.take_changes() {
        let mut spooled = match spool.remove(&source) {
            Some(spooled) => spooled,
            None => SpooledRecords {
                directory: host.scratch()?,
                first_offset: records.first_offset(),
                last_offset: None,
                last_value_offset: None,
                first_ms: None,
                count: 0,
                keys: Vec::new(),
            },
        };
        spooled.append(&records, format).map_err(failed)?;
        spool.insert(source, spooled);
    }
    Ok(())
}

impl SpooledRecords {
    fn path(&self) -> PathBuf {
        self.directory.path().join("records")
    }

    fn append(&mut self, records: &Records, format: SourceFormat) -> io::Result<()> {
        // A pipeline can have more partitions than the process may have open files.
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(self.path())?;
        file.write_all(&records.lines)?;
        let last_value = records.backwards().find(|(_, line)| !are_null(line));
        self.last_value_offset = last_value
            .map(|(offset, _)| offset)
            .or(self.last_value_offset);
        self.last_offset = records.backwards().next().map(|(offset, _)| offset);
        self.first_ms = self.first_ms.or_else(|| records.first_ms());
        self.count += records.count();
        if self.keys.is_empty() {
            self.keys = records.keys(format);
        }
        Ok(())
    }
}

/// Copies the lines at or after an offset, and returns the offset of the first.
fn copy_from(offset: i64, source: &Path, target: &Path) -> io::Result<i64> {
    let mut lines = BufReader::new(File::open(source)?);
    let mut line = Vec::new();
    loop {
        line.clear();
        lines.read_until(b'\n', &mut line)?;
        let found =
            offset_of(&line).ok_or_else(|| io::Error::other("expected a record with an offset"))?;
        if found >= offset {
            let mut copy = File::create(target)?;
            copy.write_all(&line)?;
            io::copy(&mut lines, &mut copy)?;
            return Ok(found);
        }
    }
}

impl Events for SpooledRecords {
    fn first_offset(&self) -> Option<i64> {
        self.first_offset
    }

    fn starting_at(&self, offset: i64) -> BoxFuture<'_, Result<Option<SelectedLines>>> {
        Box::pin(async move {
            if self.last_offset < Some(offset) {
                return Ok(None);
            }
            let mut path = self.path();
            let first_offset = match self.first_offset {
                Some(first) if first >= offset => first,
                // The table is ahead of the reader, as after a crash between a commit and its checkpoint.
                _ => {
                    let target = path.with_file_name(format!("records-from-{offset}"));
                    let source = std::mem::replace(&mut path, target.clone());
                    blocking(move || copy_from(offset, &source, &target).map_err(failed)).await?
                }
            };
            Ok(Some(SelectedLines {
                first_offset,
                input: SourceInput::Path(path),
                are_null: self.last_value_offset < Some(offset),
            }))
        })
    }

    fn count(&self) -> usize {
        self.count
    }

    fn first_ms(&self) -> Option<i64> {
        self.first_ms
    }

    fn keys(&self, _: SourceFormat) -> Vec<String> {
        self.keys.clone()
    }

    /// Records that name no table are never spooled.
    fn problem(&self) -> Option<String> {
        None
    }
}
