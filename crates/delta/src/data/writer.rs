//! Rows of a table to a data file.

use std::collections::BTreeMap;

use arrow::array::{Array, RecordBatch};
use arrow::datatypes::{DataType, Field, FieldRef, SchemaRef};
use bytes::Bytes;
use parquet::arrow::ArrowSchemaConverter;
use parquet::basic::{Compression, Encoding};
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::schema::types::ColumnPath;
use tidegate_change::{Error, Result, hidden};

use super::chunks::{FileWriter, Layout, is_stored_as_integer};
use super::compression::{ZSTD_LEVEL, compression};
use super::key_range::KeyRange;
use super::stats::{SequenceBounds, StatsCollector};
use crate::actions::{AddFile, tags};
use crate::definition::has_bounds;
use crate::error;
use crate::path;
use crate::schema::{PartitionValues, TableSchema};
use crate::table::TableRoot;
use crate::upload::Upload;

/// Columns that most rows leave NULL, so that files without any such row leave them out.
pub const SPARSE_COLUMNS: [&str; 3] = [hidden::FLOOR, hidden::LEAVES, hidden::DELETES];

/// Most rows of a row group, the unit that readers skip by its statistics.
pub const ROW_GROUP_ROWS: usize = 128 << 10;

/// Bytes of a dictionary at most: who reads a single row decodes it too.
pub(super) const DICTIONARY_BYTES_MAX: usize = 128 << 10;
/// Most delta-encoded struct members of a file: the `parquet` crate allocates 1 MiB for each, even for one row.
const PACKED_COLUMNS_MAX: usize = 48;
/// Uncompressed bytes of a page of strings. Smaller pages make point reads cheaper, and writes and scans more expensive.
const PAGE_BYTES: usize = 32 << 10;
const SINGLE_ROW_PAGE_BYTES: usize = 8 << 10;

/// How a data file is written.
#[derive(Clone, Debug)]
pub struct WriterOptions {
    /// Key columns by the user's names. They have statistics in the log.
    pub keys: Vec<String>,
    /// Other columns with statistics in the log. Row groups have them for all flat, visible columns.
    pub bounded: Vec<String>,
    /// Whether columns of type `timestamp_ntz` may have statistics in the log.
    pub has_ntz_bounds: bool,
    /// Whether the table is clustered.
    pub is_clustered: bool,
    /// The physical name of the column of which the file holds one interval.
    pub clustered_by: Option<String>,
    /// Whether rows are written in key order. The file then records its key range.
    pub is_sorted: bool,
    /// Whether rows change with the file; false for compaction.
    pub data_change: bool,
    /// The file's time, ms since the epoch.
    pub modified_ms: i64,
    /// Whether some row may have a floor, leaf sequences or deletes; if not, those columns are left out.
    pub is_sparse: bool,
    /// Level of zstd for all columns but integers and what is stored as such, which are packed by their differences: that
    /// is as small and cheaper to write, and single rows are read without unpacking a page. None where rows are so few
    /// that each column's compressor would cost more than it saves.
    pub zstd_level: Option<i32>,
    /// Whether columns of few values get dictionaries: they cost time in small files, save space, and spare whoever reads
    /// single rows the unpacking of pages.
    pub has_dictionaries: bool,
    /// Whether visible columns get large pages, and dictionaries for integers too.
    pub is_for_scans: bool,
    /// Whether the columns of a large batch are encoded in parallel, for a job that writes one file at a time.
    pub is_parallel: bool,
    /// Rows of a small page at most, in columns other than flat integers, strings and binaries.
    pub page_rows_max: usize,
    /// Uncompressed bytes of the strings that are decompressed to read one of them, approximately.
    pub page_bytes: usize,
    /// Rows of a row group at most.
    pub row_group_rows_max: usize,
    /// Encoded bytes of a row group at most: what the writer holds.
    pub row_group_bytes_max: usize,
}

impl WriterOptions {
    /// The options of the write path.
    #[must_use]
    pub fn new(keys: Vec<String>, modified_ms: i64) -> Self {
        Self {
            keys,
            bounded: Vec::new(),
            has_ntz_bounds: true,
            is_clustered: false,
            clustered_by: None,
            is_sorted: false,
            data_change: true,
            modified_ms,
            is_sparse: true,
            zstd_level: Some(ZSTD_LEVEL),
            has_dictionaries: false,
            is_for_scans: true,
            is_parallel: false,
            page_rows_max: 1024,
            page_bytes: PAGE_BYTES,
            row_group_rows_max: ROW_GROUP_ROWS,
            row_group_bytes_max: 64 << 20,
        }
    }

    /// The same with smaller pages, for tables whose changes read whole rows: less is decoded for each.
    #[must_use]
    pub fn for_single_rows(self) -> Self {
        Self {
            is_for_scans: false,
            page_rows_max: 512,
            page_bytes: SINGLE_ROW_PAGE_BYTES,
            ..self
        }
    }
}

/// A data file in memory, ready to be put where its action says.
#[derive(Clone, Debug)]
pub struct EncodedFile {
    /// The bytes.
    pub bytes: Bytes,
    /// The action.
    pub add: AddFile,
    /// The path on storage, relative to the table's root.
    pub relative_path: String,
}

impl EncodedFile {
    /// Writes the file.
    ///
    /// # Errors
    /// What the store says.
    pub async fn put(&self, root: &TableRoot) -> Result<()> {
        root.write(&self.relative_path, self.bytes.clone()).await
    }
}

/// Encodes a small data file in memory, without I/O, its columns side by side; None without rows. It has one row group,
/// whatever the options say.
///
/// Batches have the columns of the table's file schema; partition columns are left out unless the table has field ids.
/// Sparse hidden columns are kept only where a row needs them.
///
/// # Errors
/// `INTERNAL` when the batches do not fit the schema.
pub fn encode_file(
    schema: &TableSchema,
    partition: &PartitionValues,
    name: &str,
    options: &WriterOptions,
    batches: &[RecordBatch],
) -> Result<Option<EncodedFile>> {
    let is_sparse = batches.iter().any(has_sparse_rows);
    let options = WriterOptions {
        is_sparse,
        ..options.clone()
    };
    let mut encoder = Encoder::new(schema, partition, name, options);
    let batches = batches.iter().filter(|batch| batch.num_rows() > 0);
    let batches = batches.map(|batch| encoder.stored(batch));
    let batches = batches.collect::<Result<Vec<_>>>()?;
    let Some(first) = batches.first() else {
        return Ok(None);
    };
    let relative_path = encoder.relative_path.clone();
    let failed = |e| error::parquet(&relative_path, e);
    let mut writer = encoder
        .options
        .writer(schema, first.schema())
        .map_err(failed)?;
    writer.write_row_group(&batches).map_err(failed)?;
    let (mut add, notes) = encoder.describe()?;
    let bytes = writer.finish(notes).map_err(failed)?;
    add.size = i64::try_from(bytes.len()).unwrap_or(i64::MAX);
    Ok(Some(EncodedFile {
        bytes: bytes.into(),
        add,
        relative_path,
    }))
}

/// Whether some row has a value in one of [`SPARSE_COLUMNS`].
#[must_use]
pub fn has_sparse_rows(batch: &RecordBatch) -> bool {
    let columns = SPARSE_COLUMNS
        .iter()
        .filter_map(|name| batch.column_by_name(name));
    columns
        .into_iter()
        .any(|column| column.null_count() < column.len())
}

/// Writes one data file, whose rows come sorted, with memory for one row group.
#[derive(Debug)]
pub struct DataFileWriter {
    encoder: Encoder,
    upload: Upload,
}

impl DataFileWriter {
    /// A writer of a file in a partition. Nothing is on storage before bytes fill a part.
    ///
    /// # Errors
    /// `CORRUPT` for a name that is no path.
    pub fn new(
        root: &TableRoot,
        schema: &TableSchema,
        partition: &PartitionValues,
        name: &str,
        options: WriterOptions,
    ) -> Result<Self> {
        let encoder = Encoder::new(schema, partition, name, options);
        let upload = Upload::in_table(root, &encoder.relative_path)?;
        Ok(Self { encoder, upload })
    }

    /// The file's path, as its action will name it.
    #[must_use]
    pub fn path(&self) -> String {
        path::encode(&self.encoder.relative_path)
    }

    /// Bytes in memory that are not sent yet.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        let writer = self.encoder.writer.as_ref();
        self.upload.held_bytes() + writer.map_or(0, FileWriter::memory_bytes)
    }

    /// Rows so far: the position of the next row.
    #[must_use]
    pub fn rows(&self) -> u64 {
        self.encoder.stats.rows()
    }

    /// Bytes so far, what is still in memory included.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let writer = self.encoder.writer.as_ref();
        writer.map_or(0, FileWriter::bytes)
    }

    /// Appends rows with the columns of the table's file schema.
    ///
    /// # Errors
    /// `INTERNAL` when the batch does not fit the schema, else what the store says.
    pub async fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.encoder.write(batch)?;
        self.send().await
    }

    /// Ends the row group, so that the next row begins another.
    ///
    /// # Errors
    /// What the store says.
    pub async fn end_row_group(&mut self) -> Result<()> {
        if let Some(writer) = &mut self.encoder.writer {
            writer
                .end_row_group()
                .map_err(|e| error::parquet(&self.encoder.relative_path, e))?;
        }
        self.send().await
    }

    /// Ends the file; None, and no file, without rows. The file is durable when this returns.
    ///
    /// # Errors
    /// What the store says.
    pub async fn finish(self) -> Result<Option<AddFile>> {
        let Self {
            encoder,
            mut upload,
        } = self;
        let Some((mut bytes, mut add)) = encoder.finish()? else {
            return Ok(None);
        };
        upload.take(&mut bytes).await?;
        add.size = i64::try_from(upload.finish().await?).unwrap_or(i64::MAX);
        Ok(Some(add))
    }

    async fn send(&mut self) -> Result<()> {
        match self.encoder.writer.as_mut().map(FileWriter::output) {
            Some(bytes) if !bytes.is_empty() => self.upload.take(bytes).await,
            _ => Ok(()),
        }
    }
}

/// Rows to the bytes of a file and its action, without I/O.
#[derive(Debug)]
struct Encoder {
    schema: TableSchema,
    partition: PartitionValues,
    relative_path: String,
    options: WriterOptions,
    writer: Option<FileWriter>,
    stats: StatsCollector,
    sequence: SequenceBounds,
    key_range: KeyRange,
    has_sparse_rows: bool,
}

impl Encoder {
    fn new(
        schema: &TableSchema,
        partition: &PartitionValues,
        name: &str,
        options: WriterOptions,
    ) -> Self {
        let keys = options
            .keys
            .iter()
            .chain(&options.bounded)
            .filter(|key| !schema.is_partition_column(key));
        let keys = keys
            .filter_map(|key| schema.field(key))
            .map(|(physical, _)| physical);
        let keys = keys.filter(|field| match field.data_type() {
            DataType::Timestamp(_, None) => options.has_ntz_bounds,
            other => has_bounds(other),
        });
        Self {
            stats: StatsCollector::new(keys.map(|field| field.name().clone())),
            schema: schema.clone(),
            partition: partition.clone(),
            relative_path: format!("{}{name}", partition.directory()),
            options,
            writer: None,
            sequence: SequenceBounds::default(),
            key_range: KeyRange::default(),
            has_sparse_rows: false,
        }
    }

    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let stored = self.stored(batch)?;
        let failed = |e| error::parquet(&self.relative_path, e);
        let writer = match &mut self.writer {
            Some(writer) => writer,
            slot => slot.insert(
                self.options
                    .writer(&self.schema, stored.schema())
                    .map_err(failed)?,
            ),
        };
        writer.write(&stored).map_err(failed)
    }

    /// Rows as the file stores them, once they are counted.
    fn stored(&mut self, batch: &RecordBatch) -> Result<RecordBatch> {
        let has_sparse_rows = has_sparse_rows(batch);
        if has_sparse_rows && !self.options.is_sparse {
            let message = format!(
                "file {}: a sparse row in a file without",
                self.relative_path
            );
            return Err(Error::internal(message));
        }
        self.has_sparse_rows |= has_sparse_rows;
        if self.options.is_sorted && !self.options.keys.is_empty() {
            self.key_range.add(&self.options.keys, batch)?;
        }
        let mut physical = self.schema.to_physical(batch)?;
        if !self.options.is_sparse {
            physical = without_sparse_columns(&physical)?;
        }
        if self.schema.has_field_ids() {
            physical = self
                .schema
                .with_partition_columns(&physical, &self.partition)?;
        }
        self.stats.add(&physical);
        if let Some(sequences) = physical.column_by_name(hidden::SEQUENCE) {
            self.sequence.add(sequences)?;
        }
        Ok(physical)
    }

    fn finish(mut self) -> Result<Option<(Vec<u8>, AddFile)>> {
        let Some(writer) = self.writer.take() else {
            return Ok(None);
        };
        let relative_path = self.relative_path.clone();
        let (add, notes) = self.describe()?;
        let bytes = writer.finish(notes);
        Ok(Some((
            bytes.map_err(|e| error::parquet(&relative_path, e))?,
            add,
        )))
    }

    /// The action of the file, without its size, and what the file says of its rows itself.
    fn describe(self) -> Result<(AddFile, Vec<KeyValue>)> {
        let mut tags = BTreeMap::new();
        tags.insert(
            tags::SPARSE.to_owned(),
            Some(self.has_sparse_rows.to_string()),
        );
        let (least, greatest) = self.sequence.finish()?;
        for (name, bound) in [
            (tags::MIN_SEQUENCE, least),
            (tags::MAX_SEQUENCE, greatest),
            (tags::KEY_RANGE, self.key_range.finish()),
        ] {
            if bound.is_some() {
                tags.insert(name.to_owned(), bound);
            }
        }
        let notes = tags.iter();
        let notes = notes.map(|(name, value)| KeyValue::new(name.clone(), value.clone()));
        let notes = notes.collect();
        tags.insert(tags::COLUMN_INDEX.to_owned(), Some(false.to_string()));
        tags.insert(tags::ORDINARY.to_owned(), Some(true.to_string()));
        if let Some(digest) = self.schema.refinements() {
            tags.insert(tags::REFINEMENTS.to_owned(), Some(digest));
        }
        if let Some(column) = self.options.clustered_by {
            tags.insert(tags::CLUSTERED_BY.to_owned(), Some(column));
        }
        if self.schema.has_field_ids() {
            tags.insert(tags::FIELD_IDS.to_owned(), Some(true.to_string()));
            if let Some(bounds) = self.stats.exact_timestamps()? {
                tags.insert(tags::TIMESTAMP_BOUNDS.to_owned(), Some(bounds));
            }
        }
        let add = AddFile {
            path: path::encode(&self.relative_path),
            partition_values: self.partition.values().clone(),
            modification_time: self.options.modified_ms,
            data_change: self.options.data_change,
            stats: Some(self.stats.finish()?),
            tags: Some(tags),
            clustering_provider: self.options.is_clustered.then(|| "tidegate".to_owned()),
            ..AddFile::default()
        };
        Ok((add, notes))
    }
}

impl WriterOptions {
    fn writer(
        &self,
        schema: &TableSchema,
        file_schema: SchemaRef,
    ) -> parquet::errors::Result<FileWriter> {
        let mut properties = WriterProperties::builder()
            .set_compression(compression(self.zstd_level)?)
            .set_dictionary_enabled(self.has_dictionaries)
            .set_dictionary_page_size_limit(DICTIONARY_BYTES_MAX)
            .set_statistics_enabled(EnabledStatistics::None)
            .set_data_page_row_count_limit(self.page_rows_max)
            .set_write_batch_size(self.page_rows_max.min(1024))
            .set_created_by(format!(
                "{} version {}",
                crate::actions::ENGINE,
                env!("CARGO_PKG_VERSION")
            ));
        // Lookups read the hidden and key columns, so those are packed first.
        let mut fields: Vec<_> = file_schema.fields().iter().collect();
        fields.sort_by_key(|field| {
            let is_key = self
                .keys
                .iter()
                .any(|key| schema.physical_name(key) == field.name());
            !is_key && !field.name().starts_with(tidegate_change::HIDDEN_PREFIX)
        });
        fields.retain(|field| {
            !schema.has_field_ids() || field.name().starts_with(tidegate_change::HIDDEN_PREFIX)
        });
        let integers = fields.into_iter().flat_map(|field| integer_members(field));
        for column in integers.take(PACKED_COLUMNS_MAX) {
            properties = properties
                .set_column_encoding(column.clone(), Encoding::DELTA_BINARY_PACKED)
                .set_column_dictionary_enabled(column.clone(), false)
                .set_column_compression(column, Compression::UNCOMPRESSED);
        }
        // Page statistics would add a column index, with which Trino skips pages and then applies deletion vectors
        // to the wrong rows. The offset index, which point reads use, is written regardless.
        let visible = file_schema
            .fields()
            .iter()
            .filter(|field| !field.name().starts_with(tidegate_change::HIDDEN_PREFIX));
        for field in visible.filter(|field| !field.data_type().is_nested()) {
            let column = ColumnPath::new(vec![field.name().clone()]);
            properties = properties.set_column_statistics_enabled(column, EnabledStatistics::Chunk);
        }
        let identified = schema.identify(&file_schema);
        let stored =
            ArrowSchemaConverter::new().convert(identified.as_ref().unwrap_or(&file_schema))?;
        let layout = Layout {
            zstd_level: self.zstd_level,
            is_for_scans: self.is_for_scans,
            is_parallel: self.is_parallel,
            keys: self
                .keys
                .iter()
                .map(|key| schema.physical_name(key).to_owned())
                .collect(),
            has_plain_integers: schema.has_field_ids(),
            page_bytes: self.page_bytes,
            // A lookup knows the keys of its rows.
            key_page_bytes: PAGE_BYTES,
            row_group_rows_max: self.row_group_rows_max,
            row_group_bytes_max: self.row_group_bytes_max,
        };
        FileWriter::new(file_schema, &stored, properties.build(), layout)
    }
}

/// The members of a struct that are stored as integers.
fn integer_members(field: &Field) -> Vec<ColumnPath> {
    let DataType::Struct(members) = field.data_type() else {
        return Vec::new();
    };
    let integers = members
        .iter()
        .filter(|member| is_stored_as_integer(member.data_type()));
    let path = |member: &FieldRef| vec![field.name().clone(), member.name().clone()].into();
    integers.map(path).collect()
}

fn without_sparse_columns(batch: &RecordBatch) -> Result<RecordBatch> {
    let schema = batch.schema();
    let keep: Vec<usize> = schema
        .fields()
        .iter()
        .enumerate()
        .filter(|(_, field)| !SPARSE_COLUMNS.contains(&field.name().as_str()))
        .map(|(position, _)| position)
        .collect();
    batch
        .project(&keep)
        .map_err(|e| error::arrow_internal("hidden columns cannot be left out", e))
}
