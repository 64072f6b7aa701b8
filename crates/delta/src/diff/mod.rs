//! The rows that commits removed and added, for both views and the change feed.
//!
//! [`changed_rows`] finds them by comparing deletion vectors, and [`ChangeReader`] reads them. Both keep the order of
//! their input, and neither waits for one file before it requests the next.

mod reader;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use tidegate_change::{Code, Error, Result, TableVersion};

pub use reader::{ChangeColumns, ChangeReader};

use crate::actions::{Action, AddFile};
use crate::dv::{self, DeletionVector};
use crate::log::DeltaLog;
use crate::table::TableRoot;

/// Commits or footers that are requested at once without reserving memory. Each can take a few megabytes.
pub(crate) const CONCURRENT_METADATA_READS: usize = 16;

/// A data file's entries in two versions of a table.
#[derive(Clone, Debug, Default)]
pub struct FileChange {
    /// None if the file was added.
    pub before: Option<Arc<AddFile>>,
    /// None if the file was removed.
    pub after: Option<Arc<AddFile>>,
}

impl FileChange {
    /// A lower bound of the number of changed rows, from the log alone.
    #[must_use]
    pub fn rows_min(&self) -> u64 {
        match (&self.before, &self.after) {
            (Some(before), Some(after)) => before.deleted_count().abs_diff(after.deleted_count()),
            (Some(file), None) | (None, Some(file)) => live_rows(file),
            (None, None) => 0,
        }
    }
}

/// Pairs the `remove` and `add` actions of one commit by path.
#[must_use]
pub fn file_changes(actions: impl IntoIterator<Item = Action>) -> BTreeMap<String, FileChange> {
    let mut files = BTreeMap::<String, FileChange>::new();
    for action in actions {
        match action {
            Action::Remove(file) => {
                let change = files.entry(file.path.clone()).or_default();
                change.before = Some(Arc::new(file.to_add()));
            }
            Action::Add(file) => {
                let change = files.entry(file.path.clone()).or_default();
                change.after = Some(Arc::new(file));
            }
            _ => {}
        }
    }
    files
}

/// What happened to some rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowChange {
    /// They were added or restored.
    Insert,
    /// They were removed.
    Delete,
}

/// Rows of one file that were all added, or all removed.
#[derive(Clone, Debug)]
pub struct ChangedRows {
    pub(crate) file: Arc<AddFile>,
    pub(crate) kind: RowChange,
    /// None for all live rows.
    pub(crate) positions: Option<DeletionVector>,
}

impl ChangedRows {
    pub(crate) fn whole_file(file: Arc<AddFile>, kind: RowChange) -> Self {
        Self {
            file,
            kind,
            positions: None,
        }
    }

    /// The number of rows. A whole file without statistics counts as empty.
    #[must_use]
    pub fn count(&self) -> u64 {
        match &self.positions {
            Some(positions) => positions.len(),
            None => live_rows(&self.file),
        }
    }
}

fn live_rows(file: &AddFile) -> u64 {
    let rows = file.num_records().unwrap_or(0);
    rows.saturating_sub(file.deleted_count())
}

/// Reads commits concurrently, and yields them unparsed and in order. A missing one is `EXPIRED`.
pub fn commit_bytes(
    log: &DeltaLog,
    versions: RangeInclusive<u64>,
) -> BoxStream<'_, Result<(TableVersion, Bytes)>> {
    let read = move |version: TableVersion| async move {
        let bytes = log.read_slot(version).await?.ok_or_else(|| {
            let message = format!("version {version}: its commit is not in the log");
            Error::new(Code::Expired, message)
        })?;
        Ok::<_, Error>((version, bytes))
    };
    stream::iter(versions.map(TableVersion))
        .map(read)
        .buffered(CONCURRENT_METADATA_READS)
        .boxed()
}

/// The rows that each file lost and then those that it gained, in the order of the files.
///
/// # Errors
/// `NOT_FOUND` if a deletion vector is gone, and `CORRUPT` if one is damaged.
pub async fn changed_rows(root: &TableRoot, files: Vec<FileChange>) -> Result<Vec<ChangedRows>> {
    let mut compared = Vec::new();
    for file in &files {
        if let (Some(before), Some(after)) = (&file.before, &file.after) {
            compared.extend([Arc::clone(before), Arc::clone(after)]);
        }
    }
    let mut groups: VecDeque<_> = dv::groups(&compared).collect();
    let mut vectors = VecDeque::new();
    let mut changed = Vec::new();
    for file in files {
        match (file.before, file.after) {
            (None, None) => {}
            (None, Some(file)) => changed.push(ChangedRows::whole_file(file, RowChange::Insert)),
            (Some(file), None) => changed.push(ChangedRows::whole_file(file, RowChange::Delete)),
            // The later entry is read, because a `remove` may omit the size and the partition values.
            (Some(_), Some(file)) => {
                while vectors.len() < 2
                    && let Some(group) = groups.pop_front()
                {
                    vectors.extend(dv::of_files(root, group).await?);
                }
                let (before, after): (DeletionVector, DeletionVector) = vectors
                    .pop_front()
                    .zip(vectors.pop_front())
                    .ok_or_else(|| Error::internal("a deletion vector was not read"))?;
                for (kind, positions) in [
                    (RowChange::Delete, after.difference(&before)),
                    (RowChange::Insert, before.difference(&after)),
                ] {
                    if !positions.is_empty() {
                        changed.push(ChangedRows {
                            file: Arc::clone(&file),
                            kind,
                            positions: Some(positions),
                        });
                    }
                }
            }
        }
    }
    Ok(changed)
}
