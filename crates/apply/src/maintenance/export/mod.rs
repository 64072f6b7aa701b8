//! One task of an export: the live rows of a key range, in order, as plain Parquet files.

mod sink;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::datatypes::SchemaRef;
use futures::{TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result, row_sizes};
use tidegate_query::output::plain_parquet;
use tidegate_query::{ReadOptions, Rows, ScanUnit, Share, read_share};

pub(crate) use self::sink::ExportSink;
pub use self::sink::{EXPORT_MARKER, ExportStaging, StagedFile, export_file_name, export_schema};
use super::key_map::sort_keys;
use crate::events::ranges::key::KeyRange;
use crate::resources::limits::Limits;
use crate::resources::threads::died;
use crate::table::context::JobTable;

/// Bytes that the rows of one file take in memory, at least and at most.
const FILE_BYTES: (u64, u64) = (1 << 20, 512 << 20);
const CONCURRENT_FILES_MAX: usize = 4;

/// What one task exports.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExportTask {
    /// None for the whole table.
    pub share: Option<ExportShare>,
    /// The memory of the caller, which holds a file at a time.
    pub caller_bytes: u64,
    /// Whether it writes a file even without rows, so that readers find the columns.
    pub needs_file: bool,
    /// Set if a worker may write the files itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staging: Option<ExportStaging>,
}

/// A key range, and the positions of data files that may have its rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExportShare {
    pub keys: KeyRange,
    pub files: Vec<(Arc<str>, Range<u32>)>,
}

impl ExportTask {
    /// Passes the files to `sink`, and returns the number of their rows.
    ///
    /// # Errors
    /// `EXPIRED` if vacuum has deleted the version's files; failures of storage.
    pub(crate) async fn run(
        &self,
        (table, writer): (&JobTable, u32),
        limits: &Limits,
        sink: &mut ExportSink<'_>,
    ) -> Result<u64> {
        let options = ReadOptions {
            order_by: Some(table.resolved.spec.order_columns()),
            memory: (limits.memory_bytes / 2).into(),
            ..ReadOptions::default()
        };
        let share = self.share.as_ref().map(|own| own.open(table, writer));
        let rows = read_share(&table.root, &table.snapshot, &options, share.transpose()?)?;
        let (schema, at_once) = (
            Arc::clone(rows.schema()),
            limits.at_once().min(CONCURRENT_FILES_MAX),
        );
        // A file's rows are freed as it is encoded, and one more file is being collected.
        let file_bytes = (limits.memory_bytes / 2).min(self.caller_bytes) / (at_once as u64 + 1);
        let file_bytes = file_bytes.clamp(FILE_BYTES.0, FILE_BYTES.1);
        let files = stream::try_unfold(
            (rows, self.needs_file),
            move |(mut rows, is_needed)| async move {
                let batches = next_file(&mut rows, file_bytes).await?;
                Ok::<_, Error>(
                    (is_needed || !batches.is_empty()).then_some((batches, (rows, false))),
                )
            },
        );
        let files = files.map_ok(move |batches| encode(Arc::clone(&schema), batches));
        let (mut files, mut total) = (Box::pin(files.try_buffered(at_once)), 0);
        while let Some((bytes, rows)) = files.try_next().await? {
            sink.push(bytes.into(), rows).await?;
            total += rows;
        }
        Ok(total)
    }
}

impl ExportShare {
    fn open(&self, table: &JobTable, writer: u32) -> Result<Share> {
        let (view, range) = (table.view(writer)?, self.keys.clone());
        let unit = |(path, rows): &(Arc<str>, Range<u32>)| {
            Ok(ScanUnit::range(Arc::clone(view.file(path)?), rows.clone()))
        };
        Ok(Share {
            units: self.files.iter().map(unit).collect::<Result<_>>()?,
            keeps: Arc::new(move |rows| {
                let keys = sort_keys(&view, rows, view.keys_of(rows)?)?;
                let kept = keys.iter().map(|key| range.contains(key.data()));
                Ok(BooleanArray::new(kept.collect(), None))
            }),
        })
    }
}

async fn next_file(rows: &mut Rows, bytes_max: u64) -> Result<Vec<RecordBatch>> {
    let (mut batches, mut bytes) = (Vec::new(), 0);
    while bytes < bytes_max
        && let Some(batch) = rows.next_batch().await?
    {
        bytes += row_sizes::of_batch(&batch) as u64;
        batches.push(batch);
    }
    Ok(batches)
}

/// A file, and the number of its rows.
async fn encode(schema: SchemaRef, batches: Vec<RecordBatch>) -> Result<(Vec<u8>, u64)> {
    let rows: usize = batches.iter().map(RecordBatch::num_rows).sum();
    let bytes = tokio::task::spawn_blocking(move || plain_parquet(schema, batches));
    Ok((bytes.await.map_err(died)??, rows as u64))
}
