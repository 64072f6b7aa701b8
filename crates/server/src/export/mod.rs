//! Writes rows as a directory of plain Parquet files, for programs that read neither Delta nor Iceberg.
//!
//! Files are staged where readers do not look, and `target` replaces the previous export with them.

mod target;

use std::sync::Arc;

use arrow::array::{Array, RecordBatch};
use arrow::datatypes::SchemaRef;
use futures::{StreamExt, TryStreamExt, stream};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use serde::Serialize;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_delta::TableRoot;
use tidegate_delta::data::ROW_GROUP_ROWS;
use tidegate_query::Rows;
use tidegate_query::output::parquet_properties;

use self::target::Target;
use crate::embedded::OpenOptions;
use crate::threads::WorkThreads;

/// Bytes that the rows of one file take in memory, at least and at most.
const FILE_BYTES: (u64, u64) = (1 << 20, 512 << 20);
const CONCURRENT_FILES_MAX: usize = 4;

/// An export. Its file `_SUCCESS` holds this as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Exported {
    /// The table.
    pub table: String,
    /// The version whose rows were written.
    pub version: TableVersion,
    /// Rows of all files.
    pub rows: u64,
    /// Their size.
    pub bytes: u64,
    /// The names of the files, in the order of their rows.
    pub files: Vec<String>,
}

/// Writes the rows of a table's version to a directory or URL, in place of the previous export.
///
/// # Errors
/// `INVALID_LOCATION` if the location holds anything but an export; a failure to read or write, after which the
/// previous export remains.
pub async fn export(
    (table, version): (&str, TableVersion),
    rows: Rows,
    location: &str,
    options: &OpenOptions,
) -> Result<Exported> {
    if rows.schema().fields().is_empty() {
        let message = format!("table {table}: version {version} has no columns yet");
        return Err(Error::new(Code::InvalidArgument, message));
    }
    let target = Target::open(location, &options.stores).await?;
    let mut exported = Exported {
        table: table.to_owned(),
        version,
        rows: 0,
        bytes: 0,
        files: Vec::new(),
    };
    let written = async {
        write_files(rows, target.staging(), options, &mut exported).await?;
        target.replace(&exported).await
    };
    let written = written.await;
    if let Err(error) = target.clear_staging().await {
        tracing::warn!(%error, "failed to delete staged files; the next export deletes them");
    }
    written.map(|()| exported)
}

async fn write_files(
    rows: Rows,
    staging: &TableRoot,
    options: &OpenOptions,
    exported: &mut Exported,
) -> Result<()> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let at_once = cores.min(CONCURRENT_FILES_MAX);
    // A file's rows are freed as it is encoded, and one more file is being collected.
    let file_bytes =
        (options.memory_bytes / (at_once as u64 + 1)).clamp(FILE_BYTES.0, FILE_BYTES.1);
    let (schema, token) = (Arc::clone(rows.schema()), options.random.next_u64());
    let threads = WorkThreads::start()?;
    let parts = stream::try_unfold((rows, 0), async |(mut rows, number)| {
        let batches = next_part(&mut rows, file_bytes).await?;
        // A table without rows gets one file, so that readers find its columns.
        let has_file = number == 0 || !batches.is_empty();
        Ok::<_, Error>(has_file.then(|| ((number, batches), (rows, number + 1))))
    });
    let files = parts.map_ok(async |(number, batches): (u32, Vec<RecordBatch>)| {
        let rows: usize = batches.iter().map(RecordBatch::num_rows).sum();
        let (name, schema) = (target::file_name(token, number), Arc::clone(&schema));
        let bytes = threads.run(async move { encode(schema, batches) }).await?;
        let size = bytes.len();
        staging.write(&name, bytes).await?;
        Ok((name, rows, size))
    });
    let mut files = std::pin::pin!(files.try_buffered(at_once));
    while let Some(file) = files.next().await {
        let (name, rows, bytes) = file?;
        exported.files.push(name);
        exported.rows += rows as u64;
        exported.bytes += bytes as u64;
    }
    Ok(())
}

async fn next_part(rows: &mut Rows, bytes_max: u64) -> Result<Vec<RecordBatch>> {
    let (mut batches, mut bytes) = (Vec::new(), 0);
    while bytes < bytes_max
        && let Some(batch) = rows.next_batch().await?
    {
        // Sorted batches can be slices of one large batch.
        for column in batch.columns() {
            let own = column.to_data().get_slice_memory_size();
            bytes += own.unwrap_or_else(|_| column.get_array_memory_size()) as u64;
        }
        batches.push(batch);
    }
    Ok(batches)
}

fn encode(schema: SchemaRef, batches: Vec<RecordBatch>) -> Result<Vec<u8>> {
    let failed =
        |e| Error::new(Code::Unsupported, "failed to encode rows as Parquet").with_source(e);
    let properties = parquet_properties(&schema)?
        .set_compression(Compression::SNAPPY)
        .set_max_row_group_row_count(Some(ROW_GROUP_ROWS))
        .build();
    let mut writer = ArrowWriter::try_new(Vec::new(), schema, Some(properties)).map_err(failed)?;
    for batch in batches {
        writer.write(&batch).map_err(failed)?;
    }
    writer.into_inner().map_err(failed)
}
