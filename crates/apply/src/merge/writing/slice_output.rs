//! What one slice of an attempt writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::{max, min};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, UInt32Type};
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::{Code, Counters, Error, Result};
use tidegate_delta::actions::{AddFile, CdcFile};
use tidegate_delta::{PartitionValues, cdc, names, path, split_by_partition};
use tidegate_index::{FileRef, IndexHash, IndexKeys, RunWriter};

use crate::merge::writing::open_files::OpenFiles;
use crate::read::constraints::is_not_null;
use crate::resources::allocated::allocated_bytes;
use crate::resources::spill::kept_batches::KeptBatches;
use crate::table::TableView;
use crate::table::digests::with_digests;
use crate::table::progress::StateFile;
use crate::table::state_files::{arrivals, recorded_span, write_file};

/// The new state of a key, as a worker sends it before key ranges are active.
#[derive(Clone, Debug)]
pub(crate) enum Placed {
    /// A row at a position of a data file.
    Row(Arc<str>, u32),
    /// A tombstone at a position of a state file.
    Tombstone(Arc<str>, u32),
    /// Nothing.
    Gone,
}

/// Keys whose rows follow each other in a file.
#[derive(Clone, Debug)]
pub(crate) struct PlacedRows {
    /// The file.
    pub path: Arc<str>,
    /// The position of the first row.
    pub first: u32,
    pub keys: IndexKeys,
}

/// What one slice wrote, and what it found that others write.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// New data files.
    pub adds: Vec<AddFile>,
    /// New state files.
    pub states: Vec<StateFile>,
    /// Dead positions by data file.
    pub dead: BTreeMap<Arc<str>, Vec<u32>>,
    /// Floors that rose while their rows stay, by data file.
    pub raised: BTreeMap<Arc<str>, Vec<(u32, SequenceBytes)>>,
    /// New rows of keys.
    pub placed_rows: Vec<PlacedRows>,
    /// New tombstones of keys.
    pub placed_tombstones: Vec<PlacedRows>,
    /// Keys that have no state any more.
    pub gone: Vec<IndexKeys>,
    /// Change rows.
    pub feed: Vec<RecordBatch>,
    /// Change files that are written already.
    pub changes: Vec<CdcFile>,
    /// More change rows, which may be on disk.
    pub kept_feed: Option<KeptBatches>,
    /// Positions of the stored state of the slice's keys, by file, if the other keys will be swept.
    pub seen: BTreeMap<Arc<str>, Vec<u32>>,
    /// Counts.
    pub counters: Counters,
    /// Paths of all files written.
    pub written: Vec<String>,
    /// Paths of new data and state files, as the index names them.
    pub new_files: Vec<String>,
}

impl Output {
    /// Adds the new places of keys to the changes of the index.
    ///
    /// # Errors
    /// `INTERNAL` for a file with too many rows.
    pub(crate) fn index_into(&self, run: &mut RunWriter) -> Result<()> {
        for rows in &self.placed_rows {
            run.push_rows(
                &FileRef::data(Arc::clone(&rows.path)),
                rows.first,
                &rows.keys,
            )?;
        }
        for rows in &self.placed_tombstones {
            run.push_rows(
                &FileRef::state(Arc::clone(&rows.path)),
                rows.first,
                &rows.keys,
            )?;
        }
        for keys in &self.gone {
            run.push_gone(keys);
        }
        Ok(())
    }

    /// Writes batches of rows in file schema, with the hashes of the rows' keys, to one file of each partition.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn write_rows(
        &mut self,
        table: &TableView,
        files: &OpenFiles,
        batches: &[(&RecordBatch, Vec<IndexHash>)],
    ) -> Result<()> {
        let mut partitions = BTreeMap::<PartitionValues, (Vec<RecordBatch>, Vec<IndexKeys>)>::new();
        for (rows, hashes) in batches.iter().filter(|(rows, _)| rows.num_rows() > 0) {
            let rows = with_digests(table, &with_generated(table, rows)?)?;
            for (partition, part) in split_by_partition(&table.schema, &numbered(&rows)?)? {
                let (part, numbers) = without_numbers(&part)?;
                let hash = |row: &u32| hashes.get(*row as usize).copied().ok_or_else(no_hash);
                let part_hashes = numbers.values().iter().map(hash).collect::<Result<_>>()?;
                let (parts, keys) = partitions.entry(partition).or_default();
                keys.push(table.index_keys_of(&part, part_hashes)?);
                parts.push(part);
            }
        }
        let (rows, keys): (Vec<_>, Vec<_>) = partitions
            .into_iter()
            .map(|(partition, (rows, keys))| ((partition, rows), keys))
            .unzip();
        let written = Box::pin(files.write(table, rows)).await?;
        for ((path, first), parts) in written.places.into_iter().zip(keys) {
            let mut next = first as usize;
            for keys in parts {
                let first = u32::try_from(next).map_err(|_| too_many())?;
                next += keys.len();
                let path = Arc::clone(&path);
                self.placed_rows.push(PlacedRows { path, first, keys });
            }
        }
        self.take_files(written.ended)
    }

    /// Writes the change rows now if this slice alone makes the commit need change files (R-C8), so that they do not wait
    /// in a temporary file.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn write_certain_feed(&mut self, table: &TableView) -> Result<()> {
        if self.dead.is_empty() || self.placed_rows.is_empty() {
            return Ok(());
        }
        let rows = std::mem::take(&mut self.feed);
        self.write_changes(table, &rows).await
    }

    /// Writes change rows to one file for each partition.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn write_changes(
        &mut self,
        table: &TableView,
        rows: &[RecordBatch],
    ) -> Result<()> {
        let (root, schema, number) = (&table.root, &table.schema, || table.next_file());
        let rows = rows.iter().map(|rows| table.generated.fill(rows));
        let rows = rows.collect::<Result<Vec<_>>>()?;
        for file in cdc::write_changes(root, schema, table.attempt, number, &rows).await? {
            self.counters.files_written += 1;
            self.counters.bytes_written += u64::try_from(file.size).unwrap_or_default();
            self.written.push(path::decode(&file.path)?);
            self.changes.push(file);
        }
        Ok(())
    }

    /// Takes data files that took their last rows.
    ///
    /// # Errors
    /// `CORRUPT` for a path that cannot be decoded.
    pub(crate) fn take_files(&mut self, files: Vec<AddFile>) -> Result<()> {
        for add in files {
            self.counters.files_written += 1;
            self.counters.bytes_written += u64::try_from(add.size).unwrap_or_default();
            self.written.push(add.relative_path()?);
            self.new_files.push(add.path.clone());
            self.adds.push(add);
        }
        Ok(())
    }

    /// Writes tombstones; `hashes` are those of their keys.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn write_tombstones(
        &mut self,
        table: &TableView,
        tombstones: &RecordBatch,
        hashes: &[IndexHash],
    ) -> Result<()> {
        if tombstones.num_rows() == 0 {
            return Ok(());
        }
        let path = names::state_file(table.attempt, table.next_file());
        let bytes = write_file(&table.root, &path, tombstones).await?;
        self.take_tombstones(table, (path, bytes), tombstones, hashes)
    }

    /// Takes tombstones that were written to a file of so many bytes.
    ///
    /// # Errors
    /// `CORRUPT` when they do not say when they arrived.
    pub(crate) fn take_tombstones(
        &mut self,
        table: &TableView,
        (path, bytes): (String, u64),
        tombstones: &RecordBatch,
        hashes: &[IndexHash],
    ) -> Result<()> {
        let arrived = arrivals(tombstones)?;
        let arrived = arrived.as_primitive::<Int64Type>();
        self.counters.files_written += 1;
        self.counters.bytes_written += bytes;
        self.written.push(path.clone());
        self.new_files.push(path.clone());
        self.states.push(StateFile {
            path: path.clone(),
            rows: tombstones.num_rows() as u64,
            bytes,
            decoded_bytes: tombstones
                .column_by_name(tidegate_change::hidden::FLAGS)
                .map(|_| allocated_bytes(tombstones.columns()) as u64),
            arrived_min_ms: min(arrived).unwrap_or_default(),
            arrived_max_ms: max(arrived).unwrap_or_default(),
            keys: recorded_span(table, tombstones)?,
        });
        self.placed_tombstones.push(PlacedRows {
            path: path.into(),
            first: 0,
            keys: table.index_keys_of(tombstones, hashes.to_vec())?,
        });
        Ok(())
    }
}

/// The rows with the values of their generated columns, which must satisfy `NOT NULL`.
fn with_generated(table: &TableView, rows: &RecordBatch) -> Result<RecordBatch> {
    let spec = &table.resolved.spec;
    let rows = table.generated.fill(rows)?;
    let has_nulls = |name: &str| {
        rows.column_by_name(name)
            .is_some_and(|values| values.null_count() > 0)
    };
    if let Some(name) = table
        .generated
        .names()
        .find(|name| is_not_null(spec, name) && has_nulls(name))
    {
        let message = format!("the generated column {name} is NOT NULL, but its value is NULL");
        return Err(Error::new(Code::InvalidValue, message));
    }
    Ok(rows)
}

/// The rows with their numbers as a last column, so that they are known after a split.
fn numbered(rows: &RecordBatch) -> Result<RecordBatch> {
    let count = u32::try_from(rows.num_rows()).map_err(|_| too_many())?;
    let numbers: ArrayRef = Arc::new(UInt32Array::from_iter_values(0..count));
    let mut fields: Vec<Arc<Field>> = rows.schema_ref().fields().iter().cloned().collect();
    fields.push(Arc::new(Field::new(
        "__tidegate_row",
        DataType::UInt32,
        false,
    )));
    let columns = rows.columns().iter().cloned().chain([numbers]).collect();
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)
        .map_err(|e| Error::internal("rows cannot be numbered").with_source(e))
}

fn without_numbers(part: &RecordBatch) -> Result<(RecordBatch, UInt32Array)> {
    let last = part.num_columns().saturating_sub(1);
    let numbers = part
        .columns()
        .get(last)
        .and_then(|c| c.as_primitive_opt::<UInt32Type>())
        .cloned();
    let columns: Vec<usize> = (0..last).collect();
    let rows = part
        .project(&columns)
        .map_err(|e| Error::internal("rows cannot be projected").with_source(e))?;
    Ok((
        rows,
        numbers.ok_or_else(|| Error::internal("rows lost their numbers"))?,
    ))
}

fn no_hash() -> Error {
    Error::internal("a row to write has no key hash")
}

fn too_many() -> Error {
    Error::internal("a file has more than 2^32 rows")
}
