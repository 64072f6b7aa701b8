//! Splits a file of mixed records by source table, in one pass and in bounded memory.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};

use tidegate_apply::{SourceFile, SourceInput};
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Error, Result};
use tidegate_decode::routing::{
    DumpedTombstones, Route, Router, altered_table, key_columns, routed_members,
};
use tidegate_decode::{FileFormat, Input, is_transaction_file, json_lines, transaction_records};
use tidegate_stream::staging::source_file;

/// Records of a table that are searched for its key columns.
const KEY_SAMPLES: u64 = 16;

/// The records of one source table in a file.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) file: SourceFile,
    pub(crate) keys: Vec<String>,
    pub(crate) records: Option<u64>,
}

#[derive(Default)]
struct Buffer {
    lines: Vec<u8>,
    spilled: Option<PathBuf>,
    keys: Option<Vec<String>>,
    records: u64,
}

impl Buffer {
    fn push(&mut self, format: SourceFormat, record: &[u8]) {
        if self.keys.is_none() && self.records < KEY_SAMPLES {
            self.keys = key_columns(format, record);
        }
        self.records += 1;
        self.lines.extend_from_slice(record);
        self.lines.push(b'\n');
    }

    fn spill(&mut self, directory: &Path) -> std::io::Result<()> {
        let path = match &mut self.spilled {
            Some(path) => path,
            none => none.insert(tempfile::NamedTempFile::new_in(directory)?.keep()?.1),
        };
        OpenOptions::new()
            .append(true)
            .open(path)?
            .write_all(&std::mem::take(&mut self.lines))
    }
}

/// The parts of a file by source table. The empty name holds invalid records, whose table is unknown.
///
/// At most `memory` bytes stay in memory; the rest is written to `scratch`.
pub(crate) fn split(
    file: &SourceFile,
    format: SourceFormat,
    memory: usize,
    scratch: &Path,
    tombstones: &mut DumpedTombstones,
) -> Result<BTreeMap<String, Part>> {
    let failed = |e| Error::io(&file.name, e);
    let input = match &file.input {
        SourceInput::Rows(rows) => Input::Bytes(rows.to_stream()?.into()),
        SourceInput::Bytes(bytes) => Input::Bytes(bytes.clone()),
        SourceInput::Path(path) | SourceInput::Shared(path) => {
            Input::File(File::open(path).map_err(failed)?)
        }
        SourceInput::Object(object) => Input::File(File::open(object.fetch()?).map_err(failed)?),
    };
    let mut buffers = BTreeMap::<String, Buffer>::new();
    let (mut held, mut has_spilled) = (0, false);
    let spill_all = |buffers: &mut BTreeMap<String, Buffer>| {
        buffers
            .values_mut()
            .try_for_each(|buffer| buffer.spill(scratch))
            .map_err(|e| Error::io(scratch.display(), e))
    };
    let kind = route_records(file, format, input, tombstones, |source, record| {
        let buffer = match buffers.get_mut(source) {
            Some(buffer) => buffer,
            None => buffers.entry(source.to_owned()).or_default(),
        };
        buffer.push(format, record);
        held += record.len();
        if held > memory {
            spill_all(&mut buffers)?;
            (held, has_spilled) = (0, true);
        }
        Ok(())
    })?;
    file.require_unchanged()?;
    // A file of one table is passed on whole, so that errors have its own line numbers.
    let is_whole = buffers.keys().filter(|source| !source.is_empty()).count() == 1
        && tombstones.waiting.is_empty()
        && buffers.keys().all(|source| altered_table(source).is_none());
    if is_whole {
        buffers.remove("");
    } else if has_spilled {
        spill_all(&mut buffers)?;
    }
    let part = |buffer: Buffer| {
        let input = buffer.spilled.map_or_else(
            || SourceInput::Bytes(buffer.lines.into()),
            SourceInput::Path,
        );
        let file = if is_whole {
            file.clone()
        } else {
            source_file(&file.name, input, Some(kind))
        };
        Part {
            file,
            keys: buffer.keys.unwrap_or_default(),
            records: Some(buffer.records),
        }
    };
    Ok(buffers
        .into_iter()
        .map(|(source, buffer)| (source, part(buffer)))
        .collect())
}

/// Passes each record to `take` with its source table. Returns the file format of the records.
fn route_records(
    file: &SourceFile,
    format: SourceFormat,
    input: Input,
    tombstones: &mut DumpedTombstones,
    mut take: impl FnMut(&str, &[u8]) -> Result<()>,
) -> Result<FileFormat> {
    if format == SourceFormat::Dms && is_transaction_file(&file.name) {
        return transaction_records(&file.name, input, take).map(|()| FileFormat::Csv);
    }
    let mut router = Router::new(format);
    for lines in json_lines(file.format, &file.name, input)? {
        let (lines, mut start, mut last) = (lines?, 0, &[][..]);
        for end in memchr::memchr_iter(b'\n', &lines).chain([lines.len()]) {
            let record = &lines[std::mem::replace(&mut start, end + 1)..end];
            let previous = std::mem::replace(&mut last, record);
            match router.route(record) {
                Route::Table => {
                    if format == SourceFormat::Debezium {
                        tombstones.add_change(record, router.table());
                    }
                    take(router.table(), record)?;
                }
                Route::Ddl => {
                    for source in router.altered() {
                        take(source, &routed(record, source))?;
                    }
                }
                Route::Null if format == SourceFormat::Debezium => {
                    for (table, line) in tombstones.route(record, previous) {
                        take(&table, &routed(&line, &table))?;
                    }
                }
                Route::Null | Route::Control => {}
                Route::Unknown => take("", record)?,
            }
        }
    }
    Ok(FileFormat::JsonLines)
}

/// A DDL record or a tombstone, marked with the source for which it is delivered.
fn routed(record: &[u8], source: &str) -> Vec<u8> {
    match record.trim_ascii_end().strip_suffix(b"}") {
        Some(members) => [members, b",", routed_members(source).as_bytes(), b"}"].concat(),
        None => record.to_vec(),
    }
}
