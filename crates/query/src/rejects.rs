//! Quarantined events, with reason and place.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, Int64Array, RecordBatch, StringArray, UInt64Array, new_null_array,
};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use serde::Deserialize;
use tidegate_change::{Error, Result, TableVersion};
use tidegate_delta::data::{RowSelection, read_rows};
use tidegate_delta::{DeltaLog, Domain, TableSnapshot};

use crate::{Rows, replayable};

/// Begins the names of the domains that name the files of rejects.
const PREFIX: &str = Domain::Rejects.name();

/// Files of rejects of some versions.
#[derive(Debug, Default, Deserialize)]
struct Manifest {
    files: Vec<File>,
}

/// One file of rejects.
#[derive(Clone, Debug, Deserialize)]
struct File {
    /// Path below the table's root.
    path: String,
    /// The version whose batch brought them; the last one, if the file merges several.
    version: TableVersion,
    /// That batch; older files lack it.
    batch: Option<String>,
    /// Its rejects, including those that a replay has applied.
    rows: u64,
    /// Above zero if it merges several batches.
    #[serde(default)]
    level: u8,
}

/// Counts the rejects of one table. It reads a file only if a replay may have applied some of its rows, and only once for each replay.
#[derive(Clone, Debug, Default)]
pub struct RejectCounter(BTreeMap<(String, i64), u64>);

impl RejectCounter {
    /// The number of rows of [`rejects_at`].
    ///
    /// # Errors
    /// As [`rejects`].
    pub async fn count(&mut self, log: &DeltaLog, snapshot: &TableSnapshot) -> Result<u64> {
        let replayed_below = replayable::next_version(snapshot);
        let known = std::mem::take(&mut self.0);
        let mut total = 0;
        for file in files(snapshot)? {
            let is_later = file.level == 0 && file.version.0.cast_signed() >= replayed_below;
            if replayed_below == 0 || is_later {
                total += file.rows;
                continue;
            }
            let key = (file.path.clone(), replayed_below);
            let count = match known.get(&key) {
                Some(count) => *count,
                None => {
                    let batches = unreplayed_rows(log, &file, replayed_below).await?;
                    batches.iter().map(|batch| batch.num_rows() as u64).sum()
                }
            };
            self.0.insert(key, count);
            total += count;
        }
        Ok(total)
    }
}

/// The quarantined events of a table, the oldest batch first.
///
/// # Errors
/// `CORRUPT` when the table's own state cannot be read, else what reading says.
pub async fn rejects(log: &DeltaLog) -> Result<Rows> {
    rejects_at(log, &log.snapshot(None).await?)
}

/// The events that are in quarantine at a version.
///
/// # Errors
/// As [`rejects`].
pub fn rejects_at(log: &DeltaLog, snapshot: &TableSnapshot) -> Result<Rows> {
    let batches = read_files(log, snapshot, files(snapshot)?);
    let batches = batches.map_ok(|batches| futures::stream::iter(batches.into_iter().map(Ok)));
    Ok(Rows::new(schema(), batches.try_flatten()))
}

/// The rows of [`rejects_at`] in the opposite order.
///
/// # Errors
/// As [`rejects`].
pub fn latest_rejects(log: &DeltaLog, snapshot: &TableSnapshot) -> Result<Rows> {
    let reversed = |batch: RecordBatch| {
        let positions = UInt64Array::from_iter_values((0..batch.num_rows() as u64).rev());
        take_record_batch(&batch, &positions)
            .map_err(|e| Error::internal("failed to reverse rejects").with_source(e))
    };
    let batches = read_files(log, snapshot, files(snapshot)?.into_iter().rev().collect());
    let batches = batches
        .map_ok(move |batches| futures::stream::iter(batches.into_iter().rev().map(reversed)));
    Ok(Rows::new(schema(), batches.try_flatten()))
}

fn read_files(
    log: &DeltaLog,
    snapshot: &TableSnapshot,
    files: Vec<File>,
) -> BoxStream<'static, Result<Vec<RecordBatch>>> {
    let (log, replayed_below) = (log.clone(), replayable::next_version(snapshot));
    let read = move |file| {
        let log = log.clone();
        async move { unreplayed_rows(&log, &file, replayed_below).await }
    };
    futures::stream::iter(files).then(read).boxed()
}

async fn unreplayed_rows(
    log: &DeltaLog,
    file: &File,
    replayed_below: i64,
) -> Result<Vec<RecordBatch>> {
    let batches = rows_of(log, file).await?;
    batches
        .iter()
        .map(|batch| unreplayed(batch, replayed_below))
        .collect()
}

/// The rejects that no replay has applied. Their versions are ascending.
fn unreplayed(rejects: &RecordBatch, replayed_below: i64) -> Result<RecordBatch> {
    let versions = rejects.column(1).as_primitive::<Int64Type>().values();
    let count = versions.partition_point(|version| *version < replayed_below);
    if count == 0 {
        return Ok(rejects.clone());
    }
    let earlier = replayable::select(&rejects.slice(0, count), false)?;
    let later = rejects.slice(count, rejects.num_rows() - count);
    concat_batches(rejects.schema_ref(), [&earlier, &later])
        .map_err(|e| Error::internal("failed to concatenate rejects").with_source(e))
}

/// The files of rejects of a table, oldest first.
fn files(snapshot: &TableSnapshot) -> Result<Vec<File>> {
    let mut files = Vec::new();
    for (domain, text) in snapshot.domains.iter() {
        if !domain.starts_with(PREFIX) {
            continue;
        }
        let manifest: Manifest = serde_json::from_str(text).map_err(|e| {
            let message = format!("domain {domain} of version {}", snapshot.version);
            Error::corrupt(message).with_source(e)
        })?;
        files.extend(manifest.files);
    }
    files.sort_by_key(|file| file.version);
    Ok(files)
}

/// The rejects of one batch; a batch that is refused for its size holds few of them, a file is read whole.
async fn rows_of(log: &DeltaLog, file: &File) -> Result<Vec<RecordBatch>> {
    let batch_id = match &file.batch {
        Some(batch) => Some(batch.clone()),
        None => batch_of(log, file.version).await?,
    };
    let mut stored = read_rows(log.root(), &file.path, None, RowSelection::All).await?;
    let mut batches = Vec::new();
    while let Some((batch, _)) = stored.next_batch().await? {
        batches.push(shown(&batch, file.version, batch_id.as_deref())?);
    }
    Ok(batches)
}

/// The batch of a version, as long as its commit is there.
async fn batch_of(log: &DeltaLog, version: TableVersion) -> Result<Option<String>> {
    let Some(commit) = log.read_commit_if_there(version).await? else {
        return Ok(None);
    };
    let result = commit.info().map(|info| info.batch_result()).transpose()?;
    Ok(result.flatten().map(|result| result.batch_id.0))
}

fn schema() -> SchemaRef {
    let field = |name: &str, data_type: DataType| Field::new(name, data_type, true);
    Arc::new(Schema::new(vec![
        field("batch_id", DataType::Utf8),
        field("version", DataType::Int64),
        field("reason", DataType::Utf8),
        field("source_file", DataType::Utf8),
        field("source_row", DataType::Int64),
        field("source_partition", DataType::Int64),
        field("source_offset", DataType::Int64),
        field("event", DataType::Utf8),
        field("field", DataType::Utf8),
        field("detail", DataType::Utf8),
    ]))
}

/// The columns as they are printed; `_source_row` counts from 1. A merged file has each row's batch and version.
fn shown(
    stored: &RecordBatch,
    version: TableVersion,
    batch_id: Option<&str>,
) -> Result<RecordBatch> {
    let count = stored.num_rows();
    let column = |name: &str, data_type: DataType| -> ArrayRef {
        match stored.column_by_name(name) {
            Some(column) if *column.data_type() == data_type => Arc::clone(column),
            _ => new_null_array(&data_type, count),
        }
    };
    let rows = column("row", DataType::Int64);
    let rows: Int64Array = rows
        .as_primitive::<Int64Type>()
        .iter()
        .map(|row| row.map(|row| row + 1))
        .collect();
    let version = i64::try_from(version.0).unwrap_or(i64::MAX);
    let (batch_ids, versions): (ArrayRef, ArrayRef) = match stored.column_by_name("version") {
        Some(_) => (
            column("batch", DataType::Utf8),
            column("version", DataType::Int64),
        ),
        None => (
            Arc::new(StringArray::from(vec![batch_id; count])),
            Arc::new(Int64Array::from_value(version, count)),
        ),
    };
    let columns = vec![
        batch_ids,
        versions,
        column("reason", DataType::Utf8),
        column("file", DataType::Utf8),
        Arc::new(rows),
        column("partition", DataType::Int64),
        column("offset", DataType::Int64),
        column("event", DataType::Utf8),
        column("field", DataType::Utf8),
        column("detail", DataType::Utf8),
    ];
    RecordBatch::try_new(schema(), columns)
        .map_err(|e| Error::corrupt("a file of rejects has other columns").with_source(e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_are_shown_with_the_batch_that_brought_them() {
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("reason", Arc::new(StringArray::from(vec!["NULL_KEY"]))),
            ("file", Arc::new(StringArray::from(vec!["a.jsonl"]))),
            ("row", Arc::new(Int64Array::from(vec![0]))),
            (
                "detail",
                Arc::new(StringArray::from(vec!["a key column is NULL"])),
            ),
            ("event", Arc::new(StringArray::from(vec!["{}"]))),
        ];
        let stored = RecordBatch::try_from_iter(columns).unwrap();
        let batch = shown(&stored, TableVersion(4), Some("b7")).unwrap();
        assert_eq!(batch.column(0).as_string::<i32>().value(0), "b7");
        assert_eq!(batch.column(1).as_primitive::<Int64Type>().value(0), 4);
        assert_eq!(batch.column(4).as_primitive::<Int64Type>().value(0), 1);
        assert!(batch.column(5).is_null(0));
        assert!(batch.column(8).is_null(0));
    }
}
