//! A task that reads data files and their deletion vectors, since a file of the right size can still be corrupt.

use std::ops::Range;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{ReadOptions, RowSelection, read_file};
use tidegate_delta::dv;
use tidegate_index::Checksum;

use super::{Findings, is_finding};
use crate::maintenance::index_rebuild::IndexTask;
use crate::resources::limits::Limits;
use crate::table::TableView;

/// Deletion vectors that are read at once.
const VECTORS_AT_ONCE: usize = 16;

/// How much of a file is checked. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Depth {
    Vectors,
    Rows,
    /// Sums up the positions of the keys, for the comparison with the index.
    Keys,
}

/// A data file, or consecutive rows of a large one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FilePiece {
    path: Arc<str>,
    /// None for all.
    rows: Option<Range<u32>>,
    /// Its share of the file's size.
    pub bytes: u64,
}

impl FilePiece {
    /// Divides a file that has at least twice the bytes of a task.
    pub(crate) fn divide(file: &AddFile, task_bytes: u64) -> Vec<Self> {
        let bytes = file.size.unsigned_abs();
        let rows = file
            .num_records()
            .ok()
            .and_then(|rows| u32::try_from(rows).ok());
        let rows = u64::from(rows.unwrap_or_default());
        let count = (bytes / task_bytes).min(rows).max(1);
        let start = |piece: u64| u32::try_from(rows * piece / count).unwrap_or(u32::MAX);
        let piece = |piece| Self {
            path: file.path.as_str().into(),
            rows: (count > 1).then(|| start(piece)..start(piece + 1)),
            bytes: bytes / count,
        };
        (0..count).map(piece).collect()
    }

    async fn read(&self, table: &TableView) -> Result<()> {
        let mut options = ReadOptions::live(Arc::clone(table.schema.arrow()));
        options.rows = self
            .rows
            .clone()
            .map_or(RowSelection::All, RowSelection::Range);
        let mut rows = read_file(
            &table.root,
            &table.schema,
            table.file(&self.path)?,
            &options,
        )
        .await?;
        while rows.next_batch().await?.is_some() {}
        Ok(())
    }
}

/// The data files of one task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FilesTask {
    pub(crate) pieces: Vec<FilePiece>,
    pub(crate) depth: Depth,
}

impl FilesTask {
    pub(super) async fn run(
        &self,
        table: &TableView,
        limits: &Limits,
        findings: &mut Findings,
    ) -> Result<()> {
        self.check_vectors(table, findings).await?;
        for piece in &self.pieces {
            if self.depth < Depth::Rows || findings.faults.contains_key(&piece.path) {
                continue;
            }
            match piece.read(table).await {
                Err(error) if error.code() == Code::Corrupt => {
                    findings
                        .faults
                        .insert(Arc::clone(&piece.path), error.to_string());
                }
                result => result?,
            }
        }
        if self.depth == Depth::Keys && findings.faults.is_empty() {
            let result = self.sum_keys(table, limits, &mut findings.stored).await;
            findings.note_interruption(result)?;
        }
        Ok(())
    }

    /// Reading a vector compares it with the log. The task with the first piece of a file does that.
    async fn check_vectors(&self, table: &TableView, findings: &mut Findings) -> Result<()> {
        let mut files = Vec::new();
        for piece in &self.pieces {
            let file = table.file(&piece.path)?;
            if file.deletion_vector.is_some()
                && piece.rows.as_ref().is_none_or(|rows| rows.start == 0)
            {
                files.push(Arc::clone(file));
            }
        }
        let mut vectors = stream::iter(files)
            .map(|file| {
                let root = table.root.clone();
                async move { (dv::of_file(&root, &file).await, file) }
            })
            .buffered(VECTORS_AT_ONCE);
        while let Some((vector, file)) = vectors.next().await {
            let path = file.path.as_str();
            let fault = match vector {
                Ok(vector) => {
                    findings.deleted_rows += vector.len();
                    if vector.count_between(file.num_records()?, u64::MAX) == 0 {
                        continue;
                    }
                    format!("file {path}: its deletion vector has a row beyond the end of the file")
                }
                Err(error) if is_finding(&error) => error.to_string(),
                Err(error) => return Err(error),
            };
            findings.faults.insert(path.into(), fault);
        }
        Ok(())
    }

    async fn sum_keys(&self, table: &TableView, limits: &Limits, sum: &mut Checksum) -> Result<()> {
        let file =
            |piece: &FilePiece| Ok((Arc::clone(table.file(&piece.path)?), piece.rows.clone()));
        let task = IndexTask {
            files: self.pieces.iter().map(file).collect::<Result<_>>()?,
            states: Vec::new(),
            shard: None,
            ranks: None,
        };
        let mut parts = task.keys(table, limits.at_once()).boxed();
        while let Some(part) = parts.try_next().await? {
            sum.add_rows(&part.file, part.hashes.into_iter().zip(part.rows));
        }
        Ok(())
    }
}
