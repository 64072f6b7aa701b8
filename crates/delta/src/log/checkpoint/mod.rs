//! Checkpoints of version 1: the state of the log at a version as one Parquet file.
//!
//! Written by our own writer, compressed, since delta_kernel's are not and start an engine; read part by
//! part. Rows are encoded from the actions' serde form; files, of which there are many, are decoded by
//! column, everything else by its serde form again.
//! Source: Delta protocol, "Checkpoints".

mod read;
mod reconcile;
mod removes;
mod schema;
mod spool;
mod staged;

use std::path::PathBuf;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::json::ReaderBuilder;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::WriterProperties;
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result, TableVersion};

pub(in crate::log) use read::read_state;
use reconcile::Reconciler;
pub(in crate::log) use removes::RemoveRows;
use schema::checkpoint_schema;
pub use staged::StagedCheckpoint;

use super::segment::Segment;
use super::{DeltaLog, TableSnapshot};
use crate::actions::{Action, ActionLine, DomainMetadata, RemoveFile};
use crate::definition::properties;
use crate::error;
use crate::names;
use crate::stored::DomainName;
use crate::table::TableRoot;
use crate::upload::Upload;

/// Rows encoded at a time.
const BATCH_ROWS: usize = 4096;
/// Rows of a row group.
const ROW_GROUP_ROWS: usize = 65_536;
/// How long removed files stay where the table does not say.
const RETENTION_DEFAULT_MS: i64 = 7 * 86_400_000;

/// The resources for reconciling a checkpoint's `remove` actions, in addition to its fixed I/O buffers.
#[derive(Clone, Debug)]
pub struct CheckpointBudget {
    /// The approximate memory limit.
    pub memory_bytes: usize,
    /// The directory for what exceeds the limit. Without one, that stays in memory.
    pub spill_directory: Option<PathBuf>,
}

impl Default for CheckpointBudget {
    /// Enough to reconcile the actions on 130,000 objects in one round.
    fn default() -> Self {
        Self {
            memory_bytes: 16 << 20,
            spill_directory: None,
        }
    }
}

/// The content of `_last_checkpoint`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::log) struct Hint {
    pub(in crate::log) version: u64,
    size: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::log) size_in_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    num_of_add_files: Option<u64>,
}

/// What `_last_checkpoint` says; None when it is absent or damaged, as it is only a hint.
pub(in crate::log) async fn read_hint(root: &TableRoot) -> Result<Option<Hint>> {
    let bytes = root.read_if_there(names::LAST_CHECKPOINT).await?;
    Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

/// Paths of a version's checkpoint and of the hint.
pub(in crate::log) fn published_paths(version: TableVersion) -> [String; 2] {
    [
        names::checkpoint(version),
        names::LAST_CHECKPOINT.to_owned(),
    ]
}

/// Writes the checkpoint of a snapshot and the hint that points to it. Returns the checkpoint's size.
pub(in crate::log) async fn write(
    log: &DeltaLog,
    snapshot: &TableSnapshot,
    (now_ms, forgotten_ms): (i64, Option<i64>),
    [path, hint_path]: [String; 2],
    budget: &CheckpointBudget,
) -> Result<u64> {
    let root = log.root();
    let keep_after_ms = now_ms
        .saturating_sub(retention_ms(snapshot))
        .max(forgotten_ms.map_or(i64::MIN, |ms| ms + 1));
    let segment = Segment::find(root, Some(snapshot.version)).await?;
    let hint = match Box::pin(write_rows(
        log,
        &path,
        snapshot,
        &segment,
        keep_after_ms,
        budget,
    ))
    .await
    {
        // The new checkpoint replaces a damaged one, if the log before that is still there.
        Err(error) if error.code() == Code::Corrupt => {
            let earlier = segment.without_checkpoint(root).await?.ok_or(error)?;
            Box::pin(write_rows(
                log,
                &path,
                snapshot,
                &earlier,
                keep_after_ms,
                budget,
            ))
            .await?
        }
        written => written?,
    };
    let json = serde_json::to_vec(&hint)
        .map_err(|e| Error::internal("_last_checkpoint has no JSON form").with_source(e))?;
    root.write(&hint_path, json).await?;
    Ok(hint.size_in_bytes.unwrap_or_default())
}

/// Writes the removed files last, so that their row groups can be skipped.
async fn write_rows(
    log: &DeltaLog,
    path: &str,
    snapshot: &TableSnapshot,
    segment: &Segment,
    keep_after_ms: i64,
    budget: &CheckpointBudget,
) -> Result<Hint> {
    let mut reconciler = Reconciler::new(snapshot, keep_after_ms, budget);
    let mut writer = Writer::new(log.root(), path)?;
    writer.write_lines(state_rows(snapshot)).await?;
    let mut chunks = committed_removes(log, segment);
    while let Some(lines) = chunks.try_next().await? {
        let batch = encode(path, &writer.schema, &lines)?;
        reconciler.add(&RemoveRows(Arc::clone(&batch["remove"])))?;
    }
    for part in segment.parts() {
        let mut batches = RemoveRows::read(log.root(), part).await?;
        while let Some(rows) = batches.try_next().await? {
            reconciler.add(&rows)?;
        }
    }
    reconciler.finish(&mut writer).await?;
    Ok(Hint {
        version: snapshot.version.0,
        size: writer.rows,
        size_in_bytes: Some(writer.finish().await?),
        num_of_add_files: u64::try_from(snapshot.files.len()).ok(),
    })
}

/// The `remove` actions of a segment's commits in batches, latest commit first.
fn committed_removes<'a>(
    log: &'a DeltaLog,
    segment: &Segment,
) -> BoxStream<'a, Result<Vec<ActionLine>>> {
    let versions: Vec<_> = segment.commits.iter().rev().copied().collect();
    log.read_commits(&versions, &segment.sizes)
        .map_ok(|commit| {
            let lines = commit.actions.into_iter().filter_map(remove_line);
            stream::iter(lines.map(Ok::<_, Error>))
        })
        .try_flatten()
        .try_chunks(BATCH_ROWS)
        .map_err(|failure| failure.1)
        .boxed()
}

fn remove_line(action: Action) -> Option<ActionLine> {
    let Action::Remove(remove) = action else {
        return None;
    };
    Some(ActionLine {
        remove: Some(RemoveFile {
            data_change: false,
            stats: None,
            tags: None,
            ..remove
        }),
        ..ActionLine::default()
    })
}

/// A checkpoint file. Memory holds one row group and one part of the upload.
struct Writer<'a> {
    path: &'a str,
    schema: SchemaRef,
    parquet: ArrowWriter<Vec<u8>>,
    upload: Upload,
    rows: u64,
}

impl<'a> Writer<'a> {
    fn new(root: &TableRoot, path: &'a str) -> Result<Self> {
        let failed = |e| error::parquet(path, e);
        let schema = checkpoint_schema();
        let properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::try_new(3).map_err(failed)?))
            .set_max_row_group_row_count(Some(ROW_GROUP_ROWS))
            .build();
        let options = ArrowWriterOptions::new()
            .with_properties(properties)
            .with_skip_arrow_metadata(true);
        Ok(Self {
            path,
            parquet: ArrowWriter::try_new_with_options(Vec::new(), Arc::clone(&schema), options)
                .map_err(failed)?,
            schema,
            upload: Upload::in_table(root, path)?,
            rows: 0,
        })
    }

    async fn write_lines(&mut self, mut lines: impl Iterator<Item = ActionLine>) -> Result<()> {
        loop {
            let chunk: Vec<ActionLine> = lines.by_ref().take(BATCH_ROWS).collect();
            if chunk.is_empty() {
                return Ok(());
            }
            let batch = encode(self.path, &self.schema, &chunk)?;
            self.write(&batch).await?;
        }
    }

    async fn write_removes(&mut self, rows: &RemoveRows) -> Result<()> {
        let batch = rows.to_batch(&self.schema)?;
        self.write(&batch).await
    }

    async fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.rows += u64::try_from(batch.num_rows()).unwrap_or_default();
        self.parquet
            .write(batch)
            .map_err(|e| error::parquet(self.path, e))?;
        self.upload.take(self.parquet.inner_mut()).await
    }

    /// Returns the size of the file.
    async fn finish(mut self) -> Result<u64> {
        self.parquet
            .finish()
            .map_err(|e| error::parquet(self.path, e))?;
        self.upload.take(self.parquet.inner_mut()).await?;
        self.upload.finish().await
    }
}

fn encode(path: &str, schema: &SchemaRef, rows: &[ActionLine]) -> Result<RecordBatch> {
    let failed = |e| error::arrow_internal(format!("{path}: actions do not fit their schema"), e);
    let mut decoder = ReaderBuilder::new(Arc::clone(schema))
        .with_batch_size(BATCH_ROWS)
        .build_decoder()
        .map_err(failed)?;
    decoder.serialize(rows).map_err(failed)?;
    let batch = decoder.flush().map_err(failed)?;
    batch.ok_or_else(|| Error::internal(format!("{path}: no rows were encoded")))
}

/// The rows of a checkpoint except `remove`: everything in them is state, so nothing changes data.
fn state_rows(snapshot: &TableSnapshot) -> impl Iterator<Item = ActionLine> {
    let line = ActionLine::default;
    let head = [
        ActionLine {
            protocol: Some(snapshot.protocol.clone()),
            ..line()
        },
        ActionLine {
            meta_data: Some(snapshot.metadata.as_ref().clone()),
            ..line()
        },
    ];
    let transactions = snapshot.transactions.values().map(move |txn| ActionLine {
        txn: Some(txn.clone()),
        ..line()
    });
    let domains = snapshot
        .domains
        .iter()
        .map(move |(name, configuration)| ActionLine {
            domain_metadata: Some(DomainMetadata::set(
                DomainName(name.clone()),
                configuration.clone(),
            )),
            ..line()
        });
    let adds = snapshot.files.iter().map(move |add| {
        let mut add = add.as_ref().clone();
        add.data_change = false;
        ActionLine {
            add: Some(add),
            ..line()
        }
    });
    head.into_iter()
        .chain(transactions)
        .chain(domains)
        .chain(adds)
}

/// How long removed files stay, from the table's property.
fn retention_ms(snapshot: &TableSnapshot) -> i64 {
    snapshot
        .interval_ms(properties::DELETED_FILE_RETENTION)
        .unwrap_or(RETENTION_DEFAULT_MS)
}
