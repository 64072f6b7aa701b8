//! A table that is changed row by row with nothing but what that takes.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::File;
use std::hash::{BuildHasherDefault, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::Int64Type;
use parquet::arrow::ArrowWriter;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::WriterProperties;

/// The key of the table that `make-load` makes.
const KEY: &str = "order_id";
/// The column that orders changes.
const SEQUENCE: &str = "_seq";
/// The column that says what a change is.
const OPERATION: &str = "op";

/// Where the row of a key is.
#[derive(Debug)]
struct Place {
    sequence: i64,
    file: usize,
    row: u32,
}

/// A table of one integer key: Parquet files of rows, others that say which of them are dead, and all keys in memory.
#[derive(Debug)]
pub(crate) struct Table {
    directory: PathBuf,
    files: Vec<PathBuf>,
    places: HashMap<i64, Place, BuildHasherDefault<KeyHasher>>,
    batches: u32,
}

impl Table {
    /// The table that starts with the Parquet files of a directory.
    ///
    /// # Errors
    /// When a file cannot be read, or has no such columns.
    pub(crate) fn open(base: &Path, directory: &Path) -> Result<Self> {
        let files = std::fs::read_dir(base)?.map(|entry| Ok(entry?.path()));
        let files = files.collect::<Result<Vec<_>>>()?;
        let mut places = HashMap::default();
        for (file, path) in files.iter().enumerate() {
            let rows = read(path, Some(&[KEY, SEQUENCE]))?;
            let (keys, sequences) = (integers(&rows, KEY)?, integers(&rows, SEQUENCE)?);
            let rows = keys.values().iter().zip(sequences.values());
            places.extend(rows.zip(0..).map(|((key, sequence), row)| {
                let sequence = *sequence;
                let place = Place {
                    sequence,
                    file,
                    row,
                };
                (*key, place)
            }));
        }
        Ok(Self {
            directory: directory.to_owned(),
            files,
            places,
            batches: 0,
        })
    }

    /// Applies a file of changes; all is synced when this returns.
    ///
    /// # Errors
    /// When a file cannot be read or written.
    pub(crate) fn apply(&mut self, changes: &Path) -> Result<()> {
        let changes = read(changes, None)?;
        let operations = changes.column_by_name(OPERATION).context("no operations")?;
        let operations = operations.as_string::<i32>();
        let sequences = integers(&changes, SEQUENCE)?;
        let (mut dead, mut kept) = (Vec::new(), Vec::new());
        for (key, event) in newest(integers(&changes, KEY)?, sequences) {
            let sequence = sequences.value(event);
            // Nothing is remembered of deletes: what is older than any of them has no positive sequence.
            let known = self.places.get(&key);
            if sequence <= known.map_or(0, |place| place.sequence) {
                continue;
            }
            dead.extend(known.map(|place| (place.file, place.row)));
            if operations.value(event) == "D" {
                self.places.remove(&key);
                continue;
            }
            let place = Place {
                sequence,
                file: self.files.len(),
                row: u32::try_from(kept.len())?,
            };
            self.places.insert(key, place);
            kept.push(u32::try_from(event)?);
        }
        self.batches += 1;
        let stored = changes.schema_ref().index_of(OPERATION)?;
        let stored: Vec<usize> = (0..changes.num_columns())
            .filter(|c| *c != stored)
            .collect();
        let rows = take_record_batch(&changes.project(&stored)?, &UInt32Array::from(kept))?;
        let path = self.path("rows");
        write(&path, &rows)?;
        self.bury(dead)?;
        self.files.push(path);
        Ok(())
    }

    /// Writes the places of dead rows.
    fn bury(&self, mut dead: Vec<(usize, u32)>) -> Result<()> {
        dead.sort_unstable();
        let files = dead.iter().filter_map(|(file, _)| self.files.get(*file));
        let files = StringArray::from_iter_values(files.map(|path| path.to_string_lossy()));
        let rows = dead.iter().map(|(_, row)| i64::from(*row));
        let columns: [(&str, ArrayRef); 2] = [
            ("file", Arc::new(files)),
            ("row", Arc::new(Int64Array::from_iter_values(rows))),
        ];
        write(&self.path("dead"), &RecordBatch::try_from_iter(columns)?)
    }

    fn path(&self, kind: &str) -> PathBuf {
        self.directory
            .join(format!("{kind}-{}.parquet", self.batches))
    }
}

/// The newest event of each key, by key.
fn newest(keys: &Int64Array, sequences: &Int64Array) -> Vec<(i64, usize)> {
    let mut newest: HashMap<i64, usize, BuildHasherDefault<KeyHasher>> =
        HashMap::with_capacity_and_hasher(keys.len(), BuildHasherDefault::default());
    for (event, key) in keys.values().iter().enumerate() {
        match newest.entry(*key) {
            Entry::Vacant(slot) => {
                slot.insert(event);
            }
            Entry::Occupied(mut known) => {
                if sequences.value(*known.get()) < sequences.value(event) {
                    known.insert(event);
                }
            }
        }
    }
    let mut newest: Vec<_> = newest.into_iter().collect();
    newest.sort_unstable();
    newest
}

/// All rows of a Parquet file.
fn read(path: &Path, columns: Option<&[&str]>) -> Result<RecordBatch> {
    let mut reader = ParquetRecordBatchReaderBuilder::try_new(File::open(path)?)?;
    if let Some(columns) = columns {
        let mask = ProjectionMask::columns(reader.parquet_schema(), columns.iter().copied());
        reader = reader.with_projection(mask);
    }
    let rows = usize::try_from(reader.metadata().file_metadata().num_rows())?;
    let mut batches = reader.with_batch_size(rows.max(1)).build()?;
    Ok(batches.next().context("no rows")??)
}

fn integers<'a>(rows: &'a RecordBatch, name: &str) -> Result<&'a Int64Array> {
    let column = rows.column_by_name(name);
    let column = column.and_then(|column| column.as_primitive_opt::<Int64Type>());
    column.with_context(|| format!("{name}: no column of integers"))
}

/// Writes and syncs a Parquet file, compressed as Tidegate's are.
fn write(path: &Path, rows: &RecordBatch) -> Result<()> {
    let properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::try_new(1)?))
        .build();
    let mut writer = ArrowWriter::try_new(File::create(path)?, rows.schema(), Some(properties))?;
    writer.write(rows)?;
    Ok(writer.into_inner()?.sync_all()?)
}

/// Spreads integer keys, whose neighbours would meet.
#[derive(Debug, Default)]
struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_i64(&mut self, key: i64) {
        self.write_u64(key.cast_unsigned());
    }

    fn write_u64(&mut self, key: u64) {
        let spread = (self.0 ^ key).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = spread ^ (spread >> 32);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
