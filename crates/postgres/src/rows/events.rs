//! Writes the events of one table to an Arrow file, in source format `postgres`.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::ipc::writer::StreamWriter;
use tempfile::TempPath;
use tidegate_change::source::SourceOperation;
use tidegate_change::text::Failure;
use tidegate_change::{Code, Error, Result, capture, types};

use super::values::Values;
use crate::replication::pgoutput::Cell;
use crate::wire::malformed;
use crate::{Lsn, Shape};

/// A record batch ends at about this size. Each table of a spool holds one in memory.
const BATCH_BYTES: usize = 1 << 20;
/// The size of an event's control columns.
const CONTROL_BYTES: usize = 56;

/// Where an event is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) lsn: Lsn,
    pub(crate) ordinal: i64,
    pub(crate) time_micros: i64,
    pub(crate) xid: Option<u32>,
}

/// A finished file of events, which is deleted when this is dropped.
#[derive(Debug)]
pub struct Staged {
    /// An Arrow IPC stream.
    pub path: TempPath,
    /// The positions of the columns with a value that Delta cannot represent.
    pub unrepresentable: BTreeSet<usize>,
}

struct Controls {
    operation: SourceOperation,
    stamp: Stamp,
    unchanged: Option<String>,
    unrepresentable: Option<String>,
}

pub(crate) struct EventFile {
    directory: PathBuf,
    schema: SchemaRef,
    epoch: i64,
    columns: Vec<Values>,
    /// The position of each key column, and its previous values.
    old_keys: Vec<(usize, Values)>,
    controls: Vec<Controls>,
    unrepresentable: BTreeSet<usize>,
    bytes: usize,
    output: Option<(StreamWriter<BufWriter<File>>, TempPath)>,
}

impl fmt::Debug for EventFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventFile").finish_non_exhaustive()
    }
}

fn failed(error: ArrowError) -> Error {
    Error::new(Code::Io, "failed to stage events in a temporary file").with_source(error)
}

fn names(names: &[&str]) -> Option<String> {
    (!names.is_empty()).then(|| serde_json::json!(names).to_string())
}

impl EventFile {
    pub(crate) fn new(shape: &Shape, epoch: i64, directory: &Path) -> Self {
        let mut fields = shape.fields();
        let columns = fields.iter().map(|own| Values::new(own.data_type()));
        let columns = columns.collect();
        let mut old_keys = Vec::new();
        for (number, position) in shape.key_positions().into_iter().enumerate() {
            if let Some(key) = fields.get(position).cloned() {
                old_keys.push((position, Values::new(key.data_type())));
                fields.push(key.with_name(capture::old_key(number)));
            }
        }
        fields.extend(capture::controls().map(|(name, own)| Field::new(name, own, true)));
        Self {
            directory: directory.to_owned(),
            schema: Arc::new(Schema::new(fields)),
            epoch,
            columns,
            old_keys,
            controls: Vec::new(),
            unrepresentable: BTreeSet::new(),
            bytes: 0,
            output: None,
        }
    }

    /// Adds an event. Columns beyond `row` are NULL. With an `old` row, it inherits unchanged values from that key.
    pub(crate) fn push(
        &mut self,
        operation: SourceOperation,
        stamp: Stamp,
        row: &[Cell<'_>],
        old: Option<&[Cell<'_>]>,
    ) -> Result<()> {
        let (mut unchanged, mut unrepresentable) = (Vec::new(), Vec::new());
        let columns = self.columns.iter_mut().zip(self.schema.fields());
        for (position, (values, field)) in columns.enumerate() {
            let (cell, name) = (row.get(position).copied(), field.name().as_str());
            let text = cell.and_then(Cell::text);
            self.bytes += text.map_or(0, str::len) + 8;
            unchanged.extend((cell == Some(Cell::Unchanged)).then_some(name));
            match values.push(text) {
                Ok(()) => {}
                Err(Failure::Unrepresentable) => {
                    unrepresentable.push(name);
                    self.unrepresentable.insert(position);
                }
                Err(_) => return Err(malformed(&format!("value in column {name}"))),
            }
        }
        for (position, values) in &mut self.old_keys {
            let text = old.and_then(|old| old.get(*position)?.text());
            // The delete of the old key reports a value that does not fit.
            let _ = values.push(text);
        }
        self.controls.push(Controls {
            operation,
            stamp,
            unchanged: names(&unchanged),
            unrepresentable: names(&unrepresentable),
        });
        self.bytes += CONTROL_BYTES;
        match self.bytes >= BATCH_BYTES {
            true => self.flush(),
            false => Ok(()),
        }
    }

    /// Adds the delete of a row's key.
    pub(crate) fn delete(&mut self, stamp: Stamp, row: &[Cell<'_>]) -> Result<()> {
        let mut key = vec![Cell::Null; row.len()];
        for (position, _) in &self.old_keys {
            if let Some((own, cell)) = key.get_mut(*position).zip(row.get(*position)) {
                *own = *cell;
            }
        }
        self.push(SourceOperation::Delete, stamp, &key, None)
    }

    /// The control columns, in the order of [`capture::controls`].
    fn control_columns(&self) -> [ArrayRef; 8] {
        let events = || self.controls.iter();
        let letters = events().map(|own| capture::letter(own.operation));
        let stamps = || events().map(|own| own.stamp);
        let times = TimestampMicrosecondArray::from_iter_values(stamps().map(|s| s.time_micros));
        [
            Arc::new(StringArray::from_iter_values(letters)),
            Arc::new(Int64Array::from_value(self.epoch, self.controls.len())),
            Arc::new(Int64Array::from_iter_values(stamps().map(|s| s.lsn.0))),
            Arc::new(Int64Array::from_iter_values(stamps().map(|s| s.ordinal))),
            Arc::new(times.with_data_type(types::timestamp_utc())),
            Arc::new(Int64Array::from_iter(
                stamps().map(|s| s.xid.map(i64::from)),
            )),
            Arc::new(StringArray::from_iter(
                events().map(|e| e.unchanged.as_ref()),
            )),
            Arc::new(StringArray::from_iter(
                events().map(|e| e.unrepresentable.as_ref()),
            )),
        ]
    }

    fn flush(&mut self) -> Result<()> {
        if self.controls.is_empty() {
            return Ok(());
        }
        let old_keys = self.old_keys.iter_mut().map(|(_, values)| values);
        let columns = self.columns.iter_mut().chain(old_keys);
        let mut arrays: Vec<_> = columns.map(Values::finish).collect();
        arrays.extend(self.control_columns());
        self.controls.clear();
        self.bytes = 0;
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), arrays).map_err(failed)?;
        let (writer, _) = match &mut self.output {
            Some(output) => output,
            None => {
                let file = tempfile::NamedTempFile::new_in(&self.directory);
                let file = file.map_err(|e| Error::io(self.directory.display(), e))?;
                let (file, path) = file.into_parts();
                let writer = StreamWriter::try_new_buffered(file, &self.schema).map_err(failed)?;
                self.output.insert((writer, path))
            }
        };
        writer.write(&batch).map_err(failed)
    }

    /// The file; none if it has no events.
    pub(crate) fn finish(mut self) -> Result<Option<Staged>> {
        self.flush()?;
        let Some((mut writer, path)) = self.output else {
            return Ok(None);
        };
        writer
            .finish()
            .and_then(|()| writer.flush())
            .map_err(failed)?;
        Ok(Some(Staged {
            path,
            unrepresentable: self.unrepresentable,
        }))
    }
}
