//! The rows that a table lost and gained since a version, from the files and deletion vectors in its log.
//!
//! Unlike the change feed, this needs no table setting, and reads only the columns that a view uses.

use std::collections::BTreeMap;

use arrow::datatypes::Schema;
use futures::TryStreamExt;
use serde_json::Value;
use tidegate_apply::erasure::Erasures;
use tidegate_change::TableVersion;
use tidegate_delta::actions::{Action, parse_commit};
use tidegate_delta::diff::{self, ChangedRows, FileChange};
use tidegate_delta::{DeltaLog, TableSnapshot, names};
use tidegate_engine::lineage::changes_rows;
use tidegate_query::Scan;

use super::{Attempt, Stop};
use crate::dml::live_rows;
use crate::sources::TableRows;

/// Fewer changed rows than this are never a reason to recompute.
const SMALL_CHANGE_ROWS: u64 = 20_000;

/// The changes of files over several commits. Consecutive changes of a file are joined, so that it is read once.
#[derive(Default)]
struct NetChanges {
    files: Vec<FileChange>,
    /// The index of each path's latest change.
    latest: BTreeMap<String, usize>,
}

impl NetChanges {
    fn push(&mut self, path: String, change: FileChange) {
        // The vectors differ if a commit in between only moved rows. Those rows must not count as removed.
        if let Some(last) = self.latest.get(&path).map(|index| &mut self.files[*index])
            && let (Some(end), Some(start)) = (&last.after, &change.before)
            && end.deletion_vector == start.deletion_vector
        {
            last.after = change.after;
        } else {
            self.latest.insert(path, self.files.len());
            self.files.push(change);
        }
    }
}

/// The most removed and added rows for which a refresh is cheaper than recomputing. An update counts twice.
pub(super) fn economical_rows(table: &Scan) -> u64 {
    SMALL_CHANGE_ROWS.max(live_rows(table) / 4)
}

/// What changed after version `since`. A row that was added and removed again may be listed as both.
pub(super) async fn changed_rows(
    table: &TableRows,
    columns: &Schema,
    since: u64,
    rows_max: u64,
) -> Attempt<Vec<ChangedRows>> {
    let Scan { root, snapshot, .. } = &table.scan;
    let log = DeltaLog::new(root.clone());
    let too_many_rows = || {
        Stop::Recompute(format!(
            "so much of {} changed that recomputing is cheaper",
            table.name
        ))
    };
    let mut changes = NetChanges::default();
    let mut count = 0;
    let first = Erasures::of(snapshot)?.resume_at(since + 1);
    let mut commits = diff::commit_bytes(&log, first..=snapshot.version.0);
    while let Some((version, bytes)) = commits.try_next().await? {
        let actions = parse_commit(&names::commit(version), &bytes)?;
        if actions
            .iter()
            .any(|action| matches!(action, Action::Metadata(_)))
        {
            let earlier = log.snapshot(Some(TableVersion(version.0 - 1))).await?;
            if !has_same_columns(&earlier, snapshot, columns) {
                return Err(Stop::Recompute(format!(
                    "a column of {} changed",
                    table.name
                )));
            }
        }
        // A commit that changes rows may move others too. All its files count, so that the moves cancel.
        if !actions.iter().any(changes_rows) {
            continue;
        }
        let mut files = diff::file_changes(actions);
        // An `add` without a `remove` can also replace the entry of a file that stays, to change its tags.
        let may_replace = |FileChange { before, after }: &FileChange| {
            before.is_none() && after.as_ref().is_some_and(|file| !file.data_change)
        };
        if files.values().any(may_replace) {
            let earlier = log.snapshot(Some(TableVersion(version.0 - 1))).await?;
            for (path, change) in &mut files {
                change.before = earlier.files.get(path).cloned();
            }
        }
        for (path, change) in files {
            count += change.rows_min();
            changes.push(path, change);
        }
        if count > rows_max {
            return Err(too_many_rows());
        }
    }
    let changed = diff::changed_rows(root, changes.files).await?;
    if changed.iter().map(ChangedRows::count).sum::<u64>() > rows_max {
        return Err(too_many_rows());
    }
    Ok(changed)
}

/// Whether files of the earlier version give the same values for these columns when they are read with the current one.
fn has_same_columns(earlier: &TableSnapshot, current: &TableSnapshot, columns: &Schema) -> bool {
    // A column's entry in the Delta schema has its type, and the physical names of it and of its members.
    let entries = |snapshot: &TableSnapshot| {
        let schema: Value = serde_json::from_str(&snapshot.metadata.schema_string).ok()?;
        let fields = schema["fields"].as_array()?;
        let entry = |name: &str| fields.iter().find(|field| field["name"] == name).cloned();
        columns
            .fields()
            .iter()
            .map(|field| entry(field.name()))
            .collect::<Option<Vec<_>>>()
    };
    earlier.metadata.partition_columns == current.metadata.partition_columns
        && entries(earlier).is_some_and(|earlier| Some(earlier) == entries(current))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tidegate_delta::actions::{AddFile, DeletionVectorDescriptor};

    use super::*;

    fn file_with_deletes(cardinality: i64) -> Arc<AddFile> {
        Arc::new(AddFile {
            deletion_vector: Some(DeletionVectorDescriptor {
                storage_type: "u".into(),
                path_or_inline_dv: cardinality.to_string(),
                offset: None,
                size_in_bytes: 0,
                cardinality,
            }),
            ..AddFile::default()
        })
    }

    #[test]
    fn changes_of_a_file_are_joined_unless_rows_moved_in_between() {
        let mut changes = NetChanges::default();
        for (before, after) in [(1, 2), (2, 4), (10, 11), (11, 15)] {
            let change = FileChange {
                before: Some(file_with_deletes(before)),
                after: Some(file_with_deletes(after)),
            };
            changes.push("a".to_owned(), change);
        }
        let counts: Vec<u64> = changes.files.iter().map(FileChange::rows_min).collect();
        assert_eq!(counts, [3, 5]);
    }
}
