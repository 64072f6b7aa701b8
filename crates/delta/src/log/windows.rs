//! Reads many commits within a fixed amount of memory.
//!
//! The commits of one window are downloaded concurrently, and parsed one at a time. No request stays open while the
//! caller works, so a slow caller causes no timeout.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::{join_all, ready};
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use tidegate_change::{Code, Result, TableVersion};

use super::segment::{self, Segment};
use super::{DeltaLog, TableCommit};

/// Twice the log that causes a checkpoint by default.
const WINDOW_BYTES: u64 = 16 << 20;
/// The least that a commit counts for, so that a window has at most the 100 commits of a default checkpoint interval.
const COMMIT_BYTES_MIN: u64 = WINDOW_BYTES / 100;

/// Upper bounds for the sizes of commits. Only large commits take memory.
#[derive(Debug, Default)]
pub(super) struct CommitSizes(BTreeMap<TableVersion, u64>);

impl CommitSizes {
    pub(super) fn insert(&mut self, version: TableVersion, bytes: u64) {
        if bytes > COMMIT_BYTES_MIN {
            self.0.insert(version, bytes);
        }
    }

    pub(super) fn get(&self, version: TableVersion) -> u64 {
        self.0.get(&version).copied().unwrap_or(COMMIT_BYTES_MIN)
    }

    fn windows(&self, versions: &[TableVersion]) -> Vec<Vec<TableVersion>> {
        let mut windows: Vec<Vec<TableVersion>> = Vec::new();
        let mut bytes = 0;
        for &version in versions {
            bytes += self.get(version);
            match windows.last_mut() {
                Some(window) if bytes <= WINDOW_BYTES => window.push(version),
                _ => {
                    windows.push(vec![version]);
                    bytes = self.get(version);
                }
            }
        }
        windows
    }
}

impl DeltaLog {
    /// Whether a version has more commits after its checkpoint than one round of requests reads.
    ///
    /// # Errors
    /// As [`Self::snapshot`].
    pub async fn has_long_tail(&self, version: TableVersion) -> Result<bool> {
        let segment = Segment::find(&self.root, Some(version)).await?;
        Ok(segment.tail_bytes() > WINDOW_BYTES)
    }

    /// Reads the commits that still exist, oldest first, up to `last`. The stream continues after an error.
    ///
    /// # Errors
    /// A storage error.
    pub async fn existing_commits(
        &self,
        last: Option<TableVersion>,
    ) -> Result<BoxStream<'_, Result<TableCommit>>> {
        let mut listing = segment::list(&self.root, None).await?;
        if let Some(last) = last {
            listing.commits.retain(|version| *version <= last);
        }
        let commits = self.read_commits(&listing.commits, &listing.sizes);
        Ok(commits
            .filter(|read| ready(!matches!(read, Err(error) if error.code() == Code::Expired)))
            .boxed())
    }

    /// Yields commits in the given order, and `EXPIRED` for a missing one.
    pub(super) fn read_commits(
        &self,
        versions: &[TableVersion],
        sizes: &CommitSizes,
    ) -> BoxStream<'_, Result<TableCommit>> {
        stream::iter(sizes.windows(versions).into_iter().enumerate())
            .then(move |(number, window)| self.download(number, window))
            .flat_map(stream::iter)
            .map(|(version, slot)| {
                TableCommit::parse(
                    version,
                    slot?.ok_or_else(|| super::missing_commit(version))?,
                )
            })
            .boxed()
    }

    async fn download(
        &self,
        number: usize,
        window: Vec<TableVersion>,
    ) -> Vec<(TableVersion, Result<Option<Bytes>>)> {
        // A local store never suspends, and a long tail takes seconds.
        if number > 0 {
            tokio::task::yield_now().await;
        }
        let mut reads = Vec::new();
        for version in window {
            reads.push(async move { (version, self.read_slot(version).await) });
        }
        join_all(reads).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_are_limited_by_count_and_by_bytes() {
        let versions: Vec<_> = (0..150).map(TableVersion).collect();
        let mut sizes = CommitSizes::default();
        sizes.insert(TableVersion(120), 2 * WINDOW_BYTES);
        let windows = sizes.windows(&versions);
        let lengths: Vec<_> = windows.iter().map(Vec::len).collect();
        assert_eq!(lengths, [100, 20, 1, 29]);
        assert_eq!(windows.concat(), versions);
    }
}
