//! When the log is checkpointed: after enough commits or bytes of log, and less often the larger a checkpoint is.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use tidegate_change::spec::CheckpointSpec;
use tidegate_change::{Code, Result, TableVersion};
use tidegate_delta::log::LastCheckpoint;
use tidegate_delta::{DeltaLog, TableSnapshot};

/// Commits up to which a known size is brought up to date instead of measured anew.
const FOLLOWED_MAX: u64 = 16;
/// Checkpoint bytes for each of the spec's intervals: a checkpoint of twice this size waits for two of them.
const BYTES_PER_INTERVAL: u64 = 2 << 20;
/// The same for the spec's bytes of log, whose default this is: the log after a larger checkpoint grows to its size.
const BYTES_PER_LOG: u64 = 8 << 20;
/// With the default interval, a small checkpoint is replaced after one commit for each of this many bytes: a reader pays
/// far more for a commit than for that much checkpoint.
const BYTES_PER_EARLY_COMMIT: u64 = 4 << 10;
const EARLY_COMMITS_MIN: u64 = 10;
/// Tables whose size is known; others are measured anew.
const TABLES_MAX: usize = 10_000;
/// A brief outage hardly delays a checkpoint, and a lasting failure costs one try an hour.
const BACKOFF_NS_MIN: u64 = 1_000_000_000;
const BACKOFF_NS_MAX: u64 = 3_600 * BACKOFF_NS_MIN;

/// What lies behind the newest checkpoint of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Backlog {
    /// The checkpoint; version 0 counts for one.
    checkpoint: LastCheckpoint,
    /// The newest commit that is counted.
    until: TableVersion,
    /// Bytes of the commits between the two.
    bytes: u64,
}

impl Backlog {
    fn is_due(&self, spec: &CheckpointSpec) -> bool {
        let intervals = (self.checkpoint.bytes / BYTES_PER_INTERVAL).max(1);
        let logs = (self.checkpoint.bytes / BYTES_PER_LOG).max(1);
        let commits = self.until.0.saturating_sub(self.checkpoint.version.0);
        commits > 0
            && (commits / intervals >= self.interval(spec) || self.bytes / logs >= spec.log_bytes)
    }

    fn interval(&self, spec: &CheckpointSpec) -> u64 {
        if spec.commits != CheckpointSpec::default().commits {
            return spec.commits.max(1);
        }
        let early = (self.checkpoint.bytes / BYTES_PER_EARLY_COMMIT).max(EARLY_COMMITS_MIN);
        early.min(spec.commits)
    }
}

/// The backlogs of tables by id, so that a commit costs a look at itself and not at the whole log.
#[derive(Debug, Default)]
pub(super) struct Backlogs(Mutex<BTreeMap<String, Backlog>>);

impl Backlogs {
    /// Whether enough was committed up to the snapshot since the last checkpoint. `head` is a commit of known size.
    pub(super) async fn is_due(
        &self,
        log: &DeltaLog,
        snapshot: &TableSnapshot,
        spec: &CheckpointSpec,
        head: Option<(TableVersion, u64)>,
    ) -> Result<bool> {
        let known = self.get(&snapshot.metadata.id);
        let backlog = match measured(log, known, snapshot.version, head).await {
            // An erasure or another node's vacuum has deleted commits that were not counted yet.
            Err(error) if error.code() == Code::NotFound => {
                measured(log, None, snapshot.version, head).await?
            }
            backlog => backlog?,
        };
        self.set(snapshot, backlog);
        Ok(backlog.is_due(spec))
    }

    /// Counts from a checkpoint of the snapshot on, whose size the next call reads.
    pub(super) fn begin_again(&self, snapshot: &TableSnapshot) {
        self.lock().remove(&snapshot.metadata.id);
    }

    fn set(&self, snapshot: &TableSnapshot, backlog: Backlog) {
        let mut known = self.lock();
        if known.len() >= TABLES_MAX {
            known.pop_first();
        }
        known.insert(snapshot.metadata.id.clone(), backlog);
    }

    fn get(&self, id: &str) -> Option<Backlog> {
        self.lock().get(id).copied()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Backlog>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The pause after each table's failed checkpoint, by table id. Without it, every commit would start another try.
#[derive(Debug, Default)]
pub(super) struct CheckpointBackoff(Mutex<BTreeMap<String, Range<u64>>>);

impl CheckpointBackoff {
    pub(super) fn is_paused(&self, id: &str, now_ns: u64) -> bool {
        self.lock().get(id).is_some_and(|pause| now_ns < pause.end)
    }

    /// Pauses for as long as the try took, and at least twice as long as before.
    pub(super) fn record_failure(&self, id: &str, tried_ns: Range<u64>) {
        let mut pauses = self.lock();
        let previous_ns = pauses.remove(id).map_or(0, |pause| pause.end - pause.start);
        let wanted_ns = (2 * previous_ns).max(tried_ns.end.saturating_sub(tried_ns.start));
        let pause_ns = wanted_ns.clamp(BACKOFF_NS_MIN, BACKOFF_NS_MAX);
        if pauses.len() >= TABLES_MAX {
            pauses.pop_first();
        }
        pauses.insert(id.to_owned(), tried_ns.end..tried_ns.end + pause_ns);
    }

    pub(super) fn reset(&self, id: &str) {
        self.lock().remove(id);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Range<u64>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn measured(
    log: &DeltaLog,
    known: Option<Backlog>,
    version: TableVersion,
    head: Option<(TableVersion, u64)>,
) -> Result<Backlog> {
    let follows =
        |known: &Backlog| known.until <= version && version.0 - known.until.0 <= FOLLOWED_MAX;
    if let Some(mut backlog) = known.filter(follows) {
        while backlog.until < version {
            backlog.until = backlog.until.next();
            backlog.bytes += match head {
                Some((head, bytes)) if head == backlog.until => bytes,
                _ => log.commit_bytes(backlog.until).await?,
            };
        }
        return Ok(backlog);
    }
    let checkpoint = log.describe_last_checkpoint().await?;
    Ok(Backlog {
        checkpoint: checkpoint.unwrap_or_default(),
        until: version,
        bytes: log
            .bytes_behind(checkpoint.map(|last| last.version))
            .await?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_an_hour_until_a_checkpoint_succeeds() {
        const SECOND: u64 = 1_000_000_000;
        let backoff = CheckpointBackoff::default();
        for (took, pause) in [(0, 1), (0, 2), (1_000, 1_000), (0, 2_000), (0, 3_600)] {
            backoff.record_failure("a", 0..took * SECOND);
            let end = (took + pause) * SECOND;
            assert!(backoff.is_paused("a", end - 1));
            assert!(!backoff.is_paused("a", end));
        }
        assert!(!backoff.is_paused("b", 0));
        backoff.reset("a");
        assert!(!backoff.is_paused("a", 0));
    }

    #[test]
    fn small_checkpoints_come_sooner_unless_the_spec_has_an_interval() {
        let interval = |bytes, commits| {
            let mut backlog = Backlog::default();
            backlog.checkpoint.bytes = bytes;
            backlog.interval(&CheckpointSpec {
                commits,
                ..CheckpointSpec::default()
            })
        };
        assert_eq!(interval(0, 100), 10);
        assert_eq!(interval(200 << 10, 100), 50);
        assert_eq!(interval(1 << 20, 100), 100);
        assert_eq!(interval(0, 500), 500);
    }

    #[test]
    fn bytes_or_commits_bring_a_checkpoint() {
        let spec = CheckpointSpec {
            log_bytes: 100,
            commits: 10,
        };
        let due = |checkpoint, until, bytes| {
            let backlog = Backlog {
                checkpoint: LastCheckpoint {
                    version: TableVersion(5),
                    bytes: checkpoint,
                },
                until: TableVersion(until),
                bytes,
            };
            backlog.is_due(&spec)
        };
        assert!(!due(0, 5, 1_000));
        assert!(!due(0, 14, 99));
        assert!(due(0, 6, 100));
        assert!(due(BYTES_PER_INTERVAL, 15, 0));
        let large = 8 * BYTES_PER_INTERVAL;
        assert!(!due(large, 84, 199));
        assert!(due(large, 85, 0) && due(large, 6, 200));
    }
}
