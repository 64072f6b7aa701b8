//! Change files for a commit that only swaps existing data files, such as a restore.

use std::collections::HashSet;

use bytes::Bytes;
use tidegate_change::{AttemptId, Code, Kind, Result};

use super::FeedReader;
use super::epoch::Epoch;
use super::rows::VersionChanges;
use crate::actions::{Action, CdcFile, CommitInfo};
use crate::cdc::write_changes;
use crate::error;
use crate::log::{DeltaLog, TableCommit, TableSnapshot};

/// Bytes of changed rows that are buffered before they are written.
const BUFFER_BYTES: usize = 32 << 20;

/// Adds change files to the actions that turn `before` into `after`, so that readers see updates, and nothing
/// of rows that only moved to another file (R-C8).
///
/// If the removed rows are unreadable or do not fit the schema of `after`, readers infer the changes instead.
///
/// # Errors
/// A storage error.
pub async fn record_changes(
    log: &DeltaLog,
    (before, after): (&TableSnapshot, &TableSnapshot),
    attempt: AttemptId,
    actions: &mut Vec<Action>,
) -> Result<()> {
    let (old, new) = (
        before.schema().arrow().fields(),
        after.schema().arrow().fields(),
    );
    let old: HashSet<_> = old.iter().collect();
    if new.is_empty() || !new.iter().all(|field| old.contains(field)) {
        return Ok(());
    }
    let written = write(log, after, attempt, actions, Epoch::paired(after)?).await;
    let Some(files) = unless_unreadable(written)? else {
        return Ok(());
    };
    for action in actions.iter_mut() {
        match action {
            Action::Add(add) => add.data_change = !files.is_empty(),
            Action::Remove(remove) => remove.data_change = !files.is_empty(),
            _ => {}
        }
    }
    actions.extend(files.into_iter().map(Action::Cdc));
    Ok(())
}

/// Writes the deletes and inserts that readers would infer from these actions. None if the rows are unreadable.
///
/// # Errors
/// A storage error.
pub async fn write_inferred_changes(
    log: &DeltaLog,
    after: &TableSnapshot,
    attempt: AttemptId,
    actions: &[Action],
) -> Result<Option<Vec<CdcFile>>> {
    unless_unreadable(Box::pin(write(log, after, attempt, actions, Epoch::default())).await)
}

/// A commit that removes damaged or missing files repairs the table, so it must not fail because of them.
fn unless_unreadable(written: Result<Vec<CdcFile>>) -> Result<Option<Vec<CdcFile>>> {
    match written {
        Err(error) if error.code() == Code::Expired || error.kind() == Kind::Corrupt => Ok(None),
        written => written.map(Some),
    }
}

async fn write(
    log: &DeltaLog,
    after: &TableSnapshot,
    attempt: AttemptId,
    actions: &[Action],
    epoch: Epoch,
) -> Result<Vec<CdcFile>> {
    // Change files hold neither version nor timestamp, so any will do.
    let info = Action::CommitInfo(CommitInfo {
        timestamp: Some(0),
        ..CommitInfo::default()
    });
    let commit = TableCommit {
        version: after.version,
        bytes: Bytes::new(),
        actions: [&[info], actions].concat(),
    };
    let reader = FeedReader::new(log, after);
    let mut changes = VersionChanges::of_commit(&reader, &commit, epoch).await?;
    let columns: Vec<_> = (0..=after.schema().arrow().fields().len()).collect();
    let (mut files, mut written) = (Vec::new(), 0);
    loop {
        let (mut buffer, mut bytes) = (Vec::new(), 0);
        while bytes < BUFFER_BYTES
            && let Some(rows) = changes.next_batch(&reader).await?
        {
            bytes += rows.get_array_memory_size();
            buffer.push(
                rows.project(&columns)
                    .map_err(|e| error::arrow_internal("failed to select change columns", e))?,
            );
        }
        let number = || {
            written += 1;
            written - 1
        };
        files.extend(write_changes(log.root(), after.schema(), attempt, number, &buffer).await?);
        if bytes < BUFFER_BYTES {
            return Ok(files);
        }
    }
}
