//! Removes erased keys from the index runs that have them, and redirects the entries of replaced files.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use serde::{Deserialize, Serialize};
use tidegate_change::{CanonicalKeys, Result, history};
use tidegate_delta::dv;
use tidegate_index::{FileCopy, FileKind, FileRef, IndexHash, Presence, RunDescriptor};

use super::files::File;
use super::rewrite::Replacement;
use crate::table::TableView;

/// The most index hashes, and the most deleted rows of replaced files, that a purge holds in memory.
const HASHES_MAX: usize = 1 << 20;
const DELETED_ROWS_MAX: u64 = 1 << 25;

/// The rewrite of some runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PurgeTask {
    pub runs: Vec<RunDescriptor>,
    /// The upper and lower halves of the keys' index hashes.
    keys: Arc<Vec<(u64, u64)>>,
    /// The highest slot that a history record of the keys can have.
    last_slot: i32,
    pub replacements: Arc<Vec<Replacement>>,
}

fn reference(file: &File) -> Option<FileRef> {
    match file {
        File::Data(add) => Some(FileRef::data(add.path.as_str())),
        File::State(path, _) => Some(FileRef::state(path.as_str())),
        File::Earlier(_) | File::Rejects(_) => None,
    }
}

impl PurgeTask {
    /// The task for all affected runs; None if so much is erased that the index is better rebuilt.
    pub(crate) async fn plan(
        table: &TableView,
        keys: &RecordBatch,
        replacements: Vec<Replacement>,
    ) -> Result<Option<Self>> {
        let mut records = 0;
        let mut deleted_rows = 0;
        for replacement in &replacements {
            if table.layout.history.is_some() {
                records += replacement.erased.len();
            }
            if let File::Data(add) = &replacement.original {
                deleted_rows += add.deleted_count();
            }
        }
        if keys.num_rows() * records > HASHES_MAX || deleted_rows > DELETED_ROWS_MAX {
            return Ok(None);
        }
        let hashes = CanonicalKeys::encode(keys.columns())?.index_hashes(table.index.seed());
        let mut task = Self {
            runs: Vec::new(),
            keys: Arc::new(
                hashes
                    .iter()
                    .map(|hash| ((hash.0 >> 64) as u64, hash.0 as u64))
                    .collect(),
            ),
            last_slot: records as i32,
            replacements: Arc::new(replacements),
        };
        let replaced = task.replaced();
        // The path of a file that has left the table may name an erased partition.
        let is_stale = |file: &FileRef| {
            let is_partitioned = file.kind == FileKind::Data && file.path.contains('=');
            replaced.contains(file) || (is_partitioned && table.presence(file) == Presence::Dropped)
        };
        let positions = table.index.runs_to_purge(&task.hashes(), &is_stale).await?;
        task.runs = positions
            .into_iter()
            .map(|at| table.index.manifest().runs[at].clone())
            .collect();
        Ok(Some(task))
    }

    fn hashes(&self) -> Vec<IndexHash> {
        let keys = self
            .keys
            .iter()
            .map(|(high, low)| IndexHash((u128::from(*high) << 64) | u128::from(*low)));
        keys.flat_map(|key| (0..=self.last_slot).map(move |slot| history::slot_hash(key, slot)))
            .collect()
    }

    fn replaced(&self) -> HashSet<FileRef> {
        self.replacements
            .iter()
            .filter_map(|replacement| reference(&replacement.original))
            .collect()
    }

    /// The new runs by the paths of those that they replace; None where no entry is left.
    pub(crate) async fn run(
        &self,
        table: &TableView,
    ) -> Result<BTreeMap<String, Option<RunDescriptor>>> {
        let mut copies = HashMap::new();
        for replacement in self.replacements.iter() {
            let (Some(original), Some(copy)) =
                (reference(&replacement.original), &replacement.copy)
            else {
                continue;
            };
            let mut omitted = replacement.erased.clone();
            if let File::Data(add) = &replacement.original {
                let dead = dv::of_file(&table.root, add).await?;
                omitted.extend(dead.iter().map(|row| row as u32));
                omitted.sort_unstable();
                omitted.dedup();
            }
            let file = FileRef {
                kind: original.kind,
                path: copy.path.as_str().into(),
            };
            copies.insert(
                original,
                FileCopy {
                    file,
                    omitted: omitted.into(),
                },
            );
        }
        let replaced = self.replaced();
        let presence = |file: &FileRef| {
            if replaced.contains(file) {
                Presence::Dropped
            } else {
                table.presence(file)
            }
        };
        let hashes = self.hashes();
        let mut names = table.run_names.clone();
        let mut purged = BTreeMap::new();
        for run in &self.runs {
            let copy = Box::pin(
                table
                    .index
                    .purge_run(run, &hashes, &copies, &mut names, &presence),
            )
            .await?;
            purged.insert(run.path.clone(), copy);
        }
        Ok(purged)
    }
}
