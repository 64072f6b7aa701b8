//! Merges small reject files, so that their list does not grow with the number of batches.
//!
//! Files are merged in levels. A merged file stores the version and batch of each row, and expires with its latest row.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, new_null_array};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::{Code, Counters, Error, Result};
use tidegate_delta::data::{RowSelection, read_rows};
use tidegate_delta::{TableRoot, names};

use crate::events::reject::reject_schema;
use crate::table::progress::{RejectsChange, RejectsFile, rejects_files, starts_rejects_domain};
use crate::table::{TableView, state_files};

/// The least and the most consecutive files of one level that a batch merges.
const RUN_FILES: (usize, usize) = (32, 128);
/// Files of this level are final: they hold millions of batches, or could not grow.
const LEVEL_MAX: u8 = 4;
/// The size in memory of a merged file.
const MERGED_BYTES_MAX: u64 = 4 << 20;
/// Assumed for the rows of a file that does not record its size.
const ROW_BYTES_ASSUMED: u64 = 4 << 10;
/// Merged rows are kept longer than their retention by at most this fraction of it.
const SPANS_PER_RETENTION: i64 = 30;
const CONCURRENT_READS: usize = 16;

/// Adds merges to a batch's own files, once for each domain of the list. Returns the paths that it wrote.
pub(crate) async fn merge(
    table: &TableView,
    change: &mut RejectsChange,
    counters: &mut Counters,
) -> Result<Vec<String>> {
    let mut written = Vec::new();
    if change.added.is_empty() || !starts_rejects_domain(&table.snapshot) {
        return Ok(written);
    }
    let mut files = rejects_files(&table.snapshot)?;
    files.retain(|file| !change.expires(file));
    let retention_ms = table.resolved.spec.rejects_retention.ms();
    let span_ms = retention_ms.map_or(i64::MAX, |ms| ms / SPANS_PER_RETENTION);
    for group in groups(&files, span_ms) {
        let mut results = group.to_vec();
        if let [_, .., last] = group
            && let Some(rows) = read_all(&table.root, group).await?
        {
            let path = names::rejects_file(table.attempt, table.next_file());
            counters.bytes_written += state_files::write_file(&table.root, &path, &rows).await?;
            counters.files_written += 1;
            written.push(path.clone());
            results = vec![RejectsFile {
                path,
                rows: rows.num_rows() as u64,
                decoded_bytes: Some(group.iter().map(bytes_of).sum()),
                batch: None,
                has_parked: group.iter().any(|file| file.has_parked),
                ..last.clone()
            }];
        }
        change
            .removed
            .extend(group.iter().map(|file| file.path.clone()));
        change
            .added
            .extend(results.into_iter().map(|file| RejectsFile {
                level: file.level + 1,
                ..file
            }));
    }
    Ok(written)
}

/// The files that rise by a level, in groups that each become one file.
fn groups(files: &[RejectsFile], span_ms: i64) -> Vec<&[RejectsFile]> {
    let mut groups = Vec::new();
    let runs = files.chunk_by(|a, b| a.level == b.level);
    for run in runs.filter(|run| run.len() >= RUN_FILES.0 && run[0].level < LEVEL_MAX) {
        let mut rest = &run[..run.len().min(RUN_FILES.1)];
        while let Some(first) = rest.first() {
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|file| {
                bytes += bytes_of(file);
                bytes <= MERGED_BYTES_MAX && file.arrived_ms - first.arrived_ms <= span_ms
            });
            let (group, later) = rest.split_at(fitting.count().max(1));
            groups.push(group);
            rest = later;
        }
    }
    groups
}

fn bytes_of(file: &RejectsFile) -> u64 {
    file.decoded_bytes.unwrap_or(file.rows * ROW_BYTES_ASSUMED)
}

/// The rows of a merged file. None if a file is missing or corrupt, which must not fail the batch.
async fn read_all(root: &TableRoot, files: &[RejectsFile]) -> Result<Option<RecordBatch>> {
    let reads: Vec<_> = files
        .iter()
        .map(|file| read(root.clone(), file.clone()))
        .collect();
    let parts: Result<Vec<_>> = stream::iter(reads)
        .buffered(CONCURRENT_READS)
        .try_concat()
        .await;
    match parts {
        Ok(parts) => concat_batches(&merged_schema(), &parts)
            .map(Some)
            .map_err(invalid),
        Err(error) if matches!(error.code(), Code::NotFound | Code::Corrupt) => {
            tracing::warn!(%error, "failed to read a reject file, so it is not merged");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

async fn read(root: TableRoot, file: RejectsFile) -> Result<Vec<RecordBatch>> {
    let stored = read_rows(&root, &file.path, None, RowSelection::All).await?;
    let batches = stored.collect().await?;
    batches.iter().map(|batch| labelled(batch, &file)).collect()
}

/// Rows with the columns of a merged file.
fn labelled(stored: &RecordBatch, file: &RejectsFile) -> Result<RecordBatch> {
    let (schema, rows) = (merged_schema(), stored.num_rows());
    let column = |field: &Arc<Field>| -> ArrayRef {
        match (stored.column_by_name(field.name()), field.name().as_str()) {
            (Some(column), _) => Arc::clone(column),
            (None, "version") => Arc::new(Int64Array::from_value(file.version.cast_signed(), rows)),
            (None, "batch") => Arc::new(StringArray::from(vec![file.batch.as_deref(); rows])),
            (None, _) => new_null_array(field.data_type(), rows),
        }
    };
    let columns = schema.fields().iter().map(column).collect();
    RecordBatch::try_new(schema, columns).map_err(invalid)
}

fn merged_schema() -> SchemaRef {
    let mut fields = reject_schema().fields().to_vec();
    fields.push(Arc::new(Field::new("version", DataType::Int64, false)));
    fields.push(Arc::new(Field::new("batch", DataType::Utf8, true)));
    Arc::new(Schema::new(fields))
}

fn invalid(error: arrow::error::ArrowError) -> Error {
    Error::corrupt("a reject file has unexpected columns").with_source(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(files: impl Iterator<Item = (u8, u64, i64)>) -> Vec<usize> {
        let file = |(level, bytes, arrived_ms)| RejectsFile {
            level,
            decoded_bytes: Some(bytes),
            arrived_ms,
            ..RejectsFile::default()
        };
        let files: Vec<_> = files.map(file).collect();
        groups(&files, 1000)
            .iter()
            .map(|group| group.len())
            .collect()
    }

    #[test]
    fn long_runs_of_one_level_are_merged_within_a_size_and_a_time_span() {
        assert_eq!(sizes((0..62).map(|n| (u8::from(n < 31), 10, 0))), [0; 0]);
        assert_eq!(
            sizes((0..600).map(|n| (u8::from(n < 40), 10, 0))),
            [40, 128]
        );
        assert_eq!(sizes((0..40).map(|_| (0, 256 << 10, 0))), [16, 16, 8]);
        assert_eq!(sizes((0..40).map(|n| (0, 10, n * 40))), [26, 14]);
        assert_eq!(sizes((0..32).map(|_| (0, 1 << 30, 0))), [1; 32]);
    }
}
