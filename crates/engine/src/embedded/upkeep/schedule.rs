//! When a table is vacuumed without being told to: seldom, and never more often than it changes.

use tidegate_change::TableVersion;
use tidegate_cluster::metadata::Vacuumed;

/// Versions that are worth the listing of a whole table.
const VERSIONS_MIN: u64 = 64;
/// Vacuums of a busy table in one retention period. Each lists the whole table, and expired files wait for the next.
const VACUUMS_PER_RETENTION: i64 = 28;
/// Least time between two vacuums of a busy table, unless the retention is shorter, milliseconds.
const BUSY_PAUSE_MS: i64 = 3_600_000;
/// Time after which few versions are worth it too, milliseconds.
const QUIET_PAUSE_MS: i64 = 24 * BUSY_PAUSE_MS;

/// Whether a table whose head is that version is to be vacuumed now.
pub(super) fn is_vacuum_due(
    last: Option<Vacuumed>,
    head: TableVersion,
    retention_ms: Option<i64>,
    now_ms: i64,
) -> bool {
    // Even without a retention, redundant checkpoints and the files of aborted attempts are deleted.
    let retention_ms = retention_ms.unwrap_or(i64::MAX);
    let Some(last) = last else {
        return head.0 >= VERSIONS_MIN;
    };
    let versions = head.0.saturating_sub(last.version.unwrap_or_default().0);
    let waited_ms = now_ms.saturating_sub(last.time_ms);
    // Where files stay for less than the pause, the table would hold more old files than it is asked to.
    let busy_pause_ms = (retention_ms / VACUUMS_PER_RETENTION)
        .clamp(BUSY_PAUSE_MS.min(retention_ms), QUIET_PAUSE_MS);
    (versions >= VERSIONS_MIN && waited_ms >= busy_pause_ms)
        || (versions > 0 && waited_ms >= QUIET_PAUSE_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK_MS: i64 = 7 * QUIET_PAUSE_MS;

    #[test]
    fn a_vacuum_is_worth_many_versions_or_a_day() {
        let due = |versions: u64, waited_ms: i64| {
            let last = Vacuumed {
                version: Some(TableVersion(100)),
                time_ms: 5,
            };
            let head = TableVersion(100 + versions);
            is_vacuum_due(Some(last), head, Some(WEEK_MS), 5 + waited_ms)
        };
        assert!(!due(63, 6 * BUSY_PAUSE_MS));
        assert!(!due(1_000, 6 * BUSY_PAUSE_MS - 1));
        assert!(due(64, 6 * BUSY_PAUSE_MS));
        assert!(due(1, QUIET_PAUSE_MS));
        assert!(!due(0, WEEK_MS));
        // A clock that was set back makes nothing due.
        assert!(!due(1_000, -WEEK_MS));
    }

    #[test]
    fn the_first_vacuum_waits_for_versions_and_short_retentions_shorten_the_pause() {
        let head = TableVersion(64);
        assert!(is_vacuum_due(None, head, Some(WEEK_MS), 0));
        assert!(!is_vacuum_due(None, TableVersion(63), Some(WEEK_MS), 0));
        let last = Vacuumed {
            version: Some(TableVersion(0)),
            time_ms: 0,
        };
        assert!(is_vacuum_due(Some(last), head, Some(1_000), 1_000));
        assert!(!is_vacuum_due(Some(last), head, None, QUIET_PAUSE_MS - 1));
        assert!(is_vacuum_due(Some(last), head, None, QUIET_PAUSE_MS));
    }
}
