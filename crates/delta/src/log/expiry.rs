//! The old end of the log, and the files that the log no longer needs.
//!
//! Source: Delta protocol, "Metadata Cleanup". Readers may assume only that the oldest retained version has a
//! checkpoint, so later checkpoints can be deleted while their commits remain.

use std::collections::BTreeSet;

use tidegate_change::{Result, TableVersion};

use super::segment::{Checkpoint, Listing};
use super::{DeltaLog, segment};
use crate::names;

/// From this version on, searching for the oldest commit takes fewer requests than listing the log.
const LONG_LOG_VERSIONS: u64 = 16_000;
/// Smaller checkpoints are kept as long as their commits.
const THINNED_BYTES_MIN: u64 = 256 << 10;
/// Bytes of retained checkpoints for each commit, at most about.
const BYTES_PER_COMMIT: u64 = 6 << 10;
/// How long a checkpoint stays after its successor, for readers that have already chosen it.
const GRACE_MS: i64 = 3_600_000;

/// The commits and checkpoints that together hold every action in a log, oldest first.
#[derive(Debug)]
pub struct LogContents {
    /// The first checkpoint after each run of deleted commits.
    pub checkpoints_after_gaps: Vec<TableVersion>,
    /// The remaining commits.
    pub commits: Vec<TableVersion>,
}

/// Files of the log that no retained version needs.
#[derive(Debug, Default)]
pub struct LogCleanup {
    /// The checkpoint that becomes the oldest version, if anything before it is deleted.
    pub covered_by: Option<TableVersion>,
    commits: Vec<TableVersion>,
    others: Vec<(TableVersion, String)>,
}

impl LogCleanup {
    /// The number of files.
    #[must_use]
    pub fn len(&self) -> usize {
        self.commits.len() + self.others.len()
    }

    /// Whether there is nothing to delete.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The paths below the table's root, oldest first, so that an interrupted deletion leaves gaps only at the old end.
    pub fn into_paths(self) -> impl Iterator<Item = String> + Send {
        let mut commits = self.commits.into_iter().peekable();
        let mut others = self.others.into_iter().peekable();
        std::iter::from_fn(move || {
            let commit = commits.peek().copied();
            match others.next_if(|(version, _)| commit.is_none_or(|commit| *version <= commit)) {
                Some((_, path)) => Some(path),
                None => commits.next().map(names::commit),
            }
        })
    }
}

impl DeltaLog {
    /// The oldest version whose commit is there, and the newest; None when there is no commit.
    ///
    /// # Errors
    /// A storage error.
    pub async fn commit_range(&self) -> Result<Option<(TableVersion, TableVersion)>> {
        let ends = |listing: Listing| {
            listing
                .commits
                .first()
                .copied()
                .zip(listing.commits.last().copied())
        };
        let hint = self.last_checkpoint().await?;
        if hint.is_some_and(|hint| hint.0 >= LONG_LOG_VERSIONS)
            && let Some((known, newest)) = ends(segment::list(&self.root, hint).await?)
        {
            return Ok(Some((self.oldest_commit(known).await?, newest)));
        }
        Ok(ends(segment::list(&self.root, None).await?))
    }

    /// Bisects the versions up to one that exists: a log is deleted from its old end.
    async fn oldest_commit(&self, known: TableVersion) -> Result<TableVersion> {
        let (mut low, mut high) = (0, known.0);
        while low < high {
            let middle = low.midpoint(high);
            match self
                .root
                .exists(&names::commit(TableVersion(middle)))
                .await?
            {
                true => high = middle,
                false => low = middle + 1,
            }
        }
        Ok(TableVersion(low))
    }

    /// The oldest version that the log still makes up; None without a log.
    ///
    /// # Errors
    /// A storage error.
    pub async fn oldest_version(&self) -> Result<Option<TableVersion>> {
        if let Some((first, _)) = self.commit_range().await?
            && (first.0 == 0 || self.root.exists(&names::checkpoint(first)).await?)
        {
            return Ok(Some(first));
        }
        let listing = segment::list(&self.root, None).await?;
        Ok(listing.checkpoints.first().map(|first| first.version))
    }

    /// Lists the whole log, so it also finds what an interrupted cleanup has left.
    ///
    /// # Errors
    /// A storage error.
    pub async fn contents(&self) -> Result<LogContents> {
        let listing = segment::list(&self.root, None).await?;
        Ok(LogContents {
            checkpoints_after_gaps: after_gaps(&listing),
            commits: listing.commits,
        })
    }

    /// The files that no version from `kept` on needs: everything before a checkpoint at or below it, and large
    /// checkpoints that closely follow another.
    ///
    /// The caller must read [`LogCleanup::covered_by`] before deleting: a damaged checkpoint covers nothing.
    ///
    /// # Errors
    /// A storage error.
    pub async fn plan_cleanup(&self, kept: TableVersion, now_ms: i64) -> Result<LogCleanup> {
        // Readers that begin with the hint must find its checkpoint.
        let hint = self
            .last_checkpoint()
            .await?
            .unwrap_or(TableVersion(u64::MAX));
        let listing = segment::list(&self.root, None).await?;
        let settled = match listing
            .checkpoints
            .iter()
            .any(|own| own.bytes >= THINNED_BYTES_MIN)
        {
            true => {
                self.last_version_until_if_known(now_ms.saturating_sub(GRACE_MS))
                    .await?
            }
            false => None,
        };
        Ok(plan(
            listing,
            kept.min(hint),
            settled.unwrap_or_default().min(hint),
        ))
    }

    /// Everything in the log before a version, whose checkpoint the caller has written.
    ///
    /// # Errors
    /// Those of the store.
    pub async fn plan_cut(&self, first: TableVersion) -> Result<LogCleanup> {
        let Listing {
            mut commits,
            mut others,
            ..
        } = segment::list(&self.root, None).await?;
        commits.retain(|version| *version < first);
        others.retain(|(version, _)| *version < first);
        Ok(LogCleanup {
            covered_by: Some(first),
            commits,
            others,
        })
    }
}

fn after_gaps(listing: &Listing) -> Vec<TableVersion> {
    let is_missing = |version| {
        listing
            .commits
            .binary_search(&TableVersion(version))
            .is_err()
    };
    let mut found = Vec::new();
    let mut first_uncovered = 0;
    for checkpoint in &listing.checkpoints {
        if (first_uncovered..=checkpoint.version.0).any(is_missing) {
            found.push(checkpoint.version);
        }
        first_uncovered = checkpoint.version.0 + 1;
    }
    found
}

/// Whether a checkpoint is not the first in its span of versions, which is longer for a larger checkpoint.
///
/// Spans are aligned, so that concurrent vacuums agree on the checkpoints that stay.
fn is_redundant(previous: &Checkpoint, checkpoint: &Checkpoint) -> bool {
    let span = (checkpoint.bytes / BYTES_PER_COMMIT).next_power_of_two();
    checkpoint.bytes >= THINNED_BYTES_MIN
        && previous.version.0 / span == checkpoint.version.0 / span
}

/// A redundant checkpoint is deleted once its successor is at or below `settled`.
fn plan(listing: Listing, kept: TableVersion, settled: TableVersion) -> LogCleanup {
    let Listing {
        mut commits,
        checkpoints,
        mut others,
        ..
    } = listing;
    let below = |version: TableVersion| commits.partition_point(|commit| *commit <= version);
    let mut covered = checkpoints
        .first()
        .map(|first| first.version)
        .filter(|first| *first <= kept);
    let mut thinned = BTreeSet::new();
    for (position, (previous, own)) in checkpoints
        .iter()
        .zip(checkpoints.iter().skip(1))
        .enumerate()
    {
        let replayed = u64::try_from(below(own.version) - below(previous.version));
        let has_gap = replayed != Ok(own.version.0 - previous.version.0);
        if has_gap || !is_redundant(previous, own) {
            covered = Some(own.version).filter(|own| *own <= kept).or(covered);
        } else if checkpoints
            .get(position + 2)
            .is_some_and(|next| next.version <= settled)
        {
            thinned.extend(&own.parts);
        }
    }
    let is_expired = |version: TableVersion| Some(version) < covered;
    commits.retain(|version| is_expired(*version));
    others.retain(|(version, path)| is_expired(*version) || thinned.contains(path));
    let has_expired = !commits.is_empty() || others.iter().any(|(version, _)| is_expired(*version));
    LogCleanup {
        covered_by: covered.filter(|_| has_expired),
        commits,
        others,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(commits: impl Iterator<Item = u64>, checkpoints: &[u64], bytes: u64) -> Listing {
        let versions = checkpoints.iter().copied().map(TableVersion);
        let others: Vec<_> = versions
            .map(|version| (version, names::checkpoint(version)))
            .collect();
        let checkpoint = |(version, path): &(TableVersion, String)| Checkpoint {
            version: *version,
            parts: vec![path.clone()],
            bytes,
        };
        Listing {
            commits: commits.map(TableVersion).collect(),
            checkpoints: others.iter().map(checkpoint).collect(),
            others,
            ..Listing::default()
        }
    }

    fn deleted_checkpoints(cleanup: &LogCleanup) -> Vec<u64> {
        cleanup
            .others
            .iter()
            .map(|(version, _)| version.0)
            .collect()
    }

    #[test]
    fn everything_before_the_covering_checkpoint_goes_oldest_first() {
        let cleanup = plan(
            listing(0..9, &[1, 3, 6], 100),
            TableVersion(5),
            TableVersion(8),
        );
        assert_eq!(cleanup.covered_by, Some(TableVersion(3)));
        let commit = |version| names::commit(TableVersion(version));
        let expected = [
            commit(0),
            names::checkpoint(TableVersion(1)),
            commit(1),
            commit(2),
        ];
        assert_eq!(cleanup.into_paths().collect::<Vec<_>>(), expected);
        assert!(plan(listing(0..9, &[6], 100), TableVersion(5), TableVersion(8)).is_empty());
    }

    #[test]
    fn each_gap_has_one_checkpoint() {
        let found =
            |commits: &[u64]| after_gaps(&listing(commits.iter().copied(), &[2, 4, 5], 100));
        assert!(found(&[0, 1, 2, 3, 4, 5]).is_empty());
        assert_eq!(found(&[2, 3, 4, 5]), [TableVersion(2)]);
        assert_eq!(found(&[0, 2, 4, 5]), [TableVersion(2), TableVersion(4)]);
    }

    #[test]
    fn one_large_checkpoint_stays_in_each_span_and_after_each_gap() {
        let (all, bytes) = (
            [100, 200, 300, 400, 500, 600, 700, 800, 900],
            512 * BYTES_PER_COMMIT,
        );
        let cleanup = plan(
            listing(0..950, &all, bytes),
            TableVersion(0),
            TableVersion(850),
        );
        assert_eq!(deleted_checkpoints(&cleanup), [200, 300, 400, 500, 700]);
        assert_eq!((cleanup.commits.len(), cleanup.covered_by), (0, None));
        let with_gap = (0..950).filter(|version| *version != 250);
        let cleanup = plan(
            listing(with_gap, &all, bytes),
            TableVersion(0),
            TableVersion(850),
        );
        assert_eq!(deleted_checkpoints(&cleanup), [200, 400, 500, 700]);
        // A checkpoint that another vacuum may delete never becomes the oldest version.
        let cleanup = plan(
            listing(0..950, &all, bytes),
            TableVersion(820),
            TableVersion(0),
        );
        assert_eq!(cleanup.covered_by, Some(TableVersion(600)));
    }
}
