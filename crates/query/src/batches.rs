//! The results of the batches that a table's log remembers.

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tidegate_change::{BatchResult, Error, Result, TableVersion};
use tidegate_delta::DeltaLog;
use tidegate_delta::log::HistoryEntry;

/// The first and the largest number of commits that are read together. Each page lists the log.
const PAGE_COMMITS: (usize, usize) = (16, 1024);

/// A batch whose commit is in the log.
#[derive(Clone, Debug)]
pub struct LoggedBatch {
    /// Its result.
    pub result: BatchResult,
    /// The time of its commit, ms since the epoch.
    pub timestamp_ms: i64,
}

/// The batches below a version, or all, latest first. Commits are read only as far as the stream is.
///
/// The stream fails with `CORRUPT` if a stored result is invalid, or with a storage error.
pub fn batches(
    log: DeltaLog,
    below: Option<TableVersion>,
) -> BoxStream<'static, Result<LoggedBatch>> {
    let pages = stream::try_unfold(Some((log, below, PAGE_COMMITS.0)), |next| async move {
        let Some((log, below, commits)) = next else {
            return Ok::<_, Error>(None);
        };
        let entries = log.history_below(below, Some(commits)).await?;
        let last = entries.last().filter(|_| entries.len() == commits);
        let next = last.map(|last| (log, Some(last.version), (2 * commits).min(PAGE_COMMITS.1)));
        let page: Vec<_> = entries.iter().filter_map(logged).collect();
        Ok(Some((stream::iter(page), next)))
    });
    pages.try_flatten().boxed()
}

fn logged(entry: &HistoryEntry) -> Option<Result<LoggedBatch>> {
    let version = entry.version;
    let result = entry.info.batch_result();
    let result = result.map_err(|e| e.context(format!("version {version}")));
    Some(result.transpose()?.map(|result| LoggedBatch {
        // A commit can be published at a later version than its attempt expected.
        result: BatchResult { version, ..result },
        timestamp_ms: entry.timestamp_ms,
    }))
}
