//! Parquet files of any shape: hidden state, rejects and change files.

use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::datatypes::SchemaRef;
use parquet::arrow::{ArrowSchemaConverter, ArrowWriter};
use parquet::file::properties::{
    DEFAULT_MAX_ROW_GROUP_ROW_COUNT, EnabledStatistics, WriterProperties,
};
use tidegate_change::Result;
use tidegate_change::by_name::field_positions;

use super::chunks::{FileWriter, Layout};
use super::compression::{compression, zstd_level};
use super::metadata_cache::{has_room, is_asked_often};
use super::reader::{RowSelection, USUAL_BATCH};
use super::scan::{OpenFile, Scan};
use super::writer::DICTIONARY_BYTES_MAX;
use crate::error;
use crate::table::TableRoot;
use crate::upload::Upload;

/// Rows of a page at most: what reading one row decodes.
const PAGE_ROWS_MAX: usize = 1024;

/// Writes batches of one schema to a Parquet file; returns its bytes.
///
/// # Errors
/// What the store says; `INTERNAL` when the batches' schemas differ.
pub async fn write_rows(
    root: &TableRoot,
    relative: &str,
    schema: &SchemaRef,
    batches: &[RecordBatch],
) -> Result<u64> {
    let failed = |e| error::parquet(format!("file {relative}"), e);
    let rows: usize = batches.iter().map(RecordBatch::num_rows).sum();
    let properties = WriterProperties::builder()
        .set_compression(compression(zstd_level(rows)).map_err(failed)?)
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_data_page_row_count_limit(PAGE_ROWS_MAX)
        .set_write_batch_size(PAGE_ROWS_MAX)
        .set_max_row_group_bytes(Some(64 << 20))
        .build();
    let mut upload = Upload::in_table(root, relative)?;
    let mut writer =
        ArrowWriter::try_new(Vec::new(), Arc::clone(schema), Some(properties)).map_err(failed)?;
    for batch in batches {
        writer.write(batch).map_err(failed)?;
        upload.take(writer.inner_mut()).await?;
    }
    writer.finish().map_err(failed)?;
    super::declare_type_defined_orders(writer.inner_mut());
    upload.take(writer.inner_mut()).await?;
    upload.finish().await
}

/// Writes a file that is only read whole, so its pages are large. Returns its size.
pub(crate) async fn write_for_scans(
    root: &TableRoot,
    relative: &str,
    schema: SchemaRef,
    batches: &[RecordBatch],
) -> Result<u64> {
    let failed = |e| error::parquet(format!("file {relative}"), e);
    let layout = Layout {
        zstd_level: zstd_level(batches.iter().map(RecordBatch::num_rows).sum()),
        is_parallel: false,
        is_for_scans: true,
        keys: Vec::new(),
        page_bytes: usize::MAX,
        key_page_bytes: usize::MAX,
        has_plain_integers: false,
        row_group_rows_max: DEFAULT_MAX_ROW_GROUP_ROW_COUNT,
        row_group_bytes_max: 64 << 20,
    };
    let properties = WriterProperties::builder()
        .set_compression(compression(layout.zstd_level).map_err(failed)?)
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_dictionary_page_size_limit(DICTIONARY_BYTES_MAX)
        .build();
    let stored = ArrowSchemaConverter::new()
        .convert(&schema)
        .map_err(failed)?;
    let mut writer = FileWriter::new(schema, &stored, properties, layout).map_err(failed)?;
    let mut upload = Upload::in_table(root, relative)?;
    for batch in batches {
        writer.write(batch).map_err(failed)?;
        upload.take(writer.output()).await?;
    }
    upload
        .take(&mut writer.finish(Vec::new()).map_err(failed)?)
        .await?;
    upload.finish().await
}

/// The rows of a private file.
#[derive(Debug)]
pub struct RowsFile {
    scan: Scan,
}

/// Opens a private file: its columns of these names, in the file's order (all without names), and these rows.
///
/// # Errors
/// `NOT_FOUND` when the file is gone, `CORRUPT` when it is damaged.
pub async fn read_rows(
    root: &TableRoot,
    relative: &str,
    columns: Option<&[&str]>,
    rows: RowSelection,
) -> Result<RowsFile> {
    let file = OpenFile::open(root, relative, None, &rows).await?;
    let places = match columns {
        None => (0..file.schema().fields().len()).collect(),
        Some(names) => {
            let stored = field_positions(file.schema().fields());
            names
                .iter()
                .filter_map(|name| stored.get(*name).copied())
                .collect()
        }
    };
    Ok(RowsFile {
        scan: file.scan(places, rows, USUAL_BATCH)?,
    })
}

/// Rows of a private file of so many, at ascending positions.
///
/// Where a good part of its pages would be opened, these columns of it are read once and kept for the batches to come;
/// whoever asks for a file asks for the same columns each time.
///
/// # Errors
/// As [`read_rows`].
pub async fn look_up_rows(
    root: &TableRoot,
    relative: &str,
    columns: &[&str],
    (total, positions): (u64, Vec<u32>),
) -> Result<Vec<RecordBatch>> {
    let failed = |e| error::arrow_internal("failed to collect the rows of a file", e);
    let kept = &root.metadata().rows;
    let location = root.location(relative)?;
    let mut known = kept.get(&location);
    if known.is_none() && is_asked_often(positions.len(), total) {
        let all = read_rows(root, relative, Some(columns), RowSelection::All).await?;
        let all = all.collect().await?;
        let Some(first) = all.first() else {
            return Ok(all);
        };
        let all = concat_batches(first.schema_ref(), &all).map_err(failed)?;
        let bytes = all.get_array_memory_size();
        let held = has_room(bytes).then_some(all);
        kept.put(location, held.clone(), held.as_ref().map_or(0, |_| bytes));
        known = Some(held);
    }
    match known.flatten() {
        Some(all) => {
            let positions = UInt32Array::from(positions);
            Ok(vec![take_record_batch(&all, &positions).map_err(failed)?])
        }
        None => {
            let rows = RowSelection::Positions(positions);
            let file = read_rows(root, relative, Some(columns), rows).await?;
            file.collect().await
        }
    }
}

impl RowsFile {
    /// The next rows with their positions; None behind the last.
    ///
    /// # Errors
    /// `CORRUPT` when the file is damaged, else what the store says.
    pub async fn next_batch(&mut self) -> Result<Option<(RecordBatch, Vec<u32>)>> {
        self.scan.next().await
    }

    /// All batches.
    ///
    /// # Errors
    /// As [`Self::next_batch`].
    pub async fn collect(mut self) -> Result<Vec<RecordBatch>> {
        let mut batches = Vec::new();
        while let Some((batch, _)) = self.next_batch().await? {
            batches.push(batch);
        }
        Ok(batches)
    }
}
