//! Initial snapshots, and the PostgreSQL transactions that were open during them.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::entry::Offset;
use super::epochs::{Boundary, Point};
use crate::findings::FoundAt;

/// Most snapshots remembered for a table.
pub(super) const SNAPSHOTS_MAX: usize = 32;
/// How long before the snapshot's timestamp a transaction that it lacks may have committed.
const STARTUP_MS: i64 = 2_000;

/// An initial snapshot. All its rows have one position.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Snapshot {
    pub(super) epoch: u32,
    pub(super) offset: Offset,
    pub(super) point: Option<Point>,
    /// The sequence of its rows.
    pub(super) sequence: Value,
    /// PostgreSQL: the LSN that its rows are ordered at. Below their own if an open transaction arrived first.
    pub(super) lsn: i64,
    /// Whether the table had older events when the snapshot arrived.
    pub(super) is_repeat: bool,
}

/// The rows of one snapshot in a batch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotRows {
    pub(super) snapshot: Snapshot,
    /// False if the connector marks blocking snapshots in the same way.
    pub(super) is_certain: bool,
    pub(super) has_last: bool,
    pub(super) at: FoundAt,
}

/// A streamed change that may have a lower position than a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) offset: Offset,
    pub(super) processed_ms: Option<i64>,
    /// Whether it has PostgreSQL's `source.sequence`.
    pub(super) has_sequence: bool,
    /// Whether it is in the first transaction that a connector streamed.
    pub(super) is_first: bool,
}

impl Snapshot {
    /// Whether a change was written before the snapshot but committed after it.
    ///
    /// A connector's first transaction has no previous commit to show this. The connector's clock does: it dates the
    /// snapshot and, in the envelope, each change. The same holds for all changes that lack `source.sequence`.
    pub(super) fn lacks(&self, change: &Change) -> bool {
        if self.sequence.get("lsn").is_none() || change.offset >= self.offset {
            return false;
        }
        let times = change.processed_ms.zip(self.point);
        let delay_ms = times.map(|(processed, point)| processed.saturating_sub(point.time_ms));
        if !change.has_sequence {
            return delay_ms.map_or(!self.is_repeat, |delay| delay > 0);
        }
        match (self.is_repeat, change.is_first) {
            (false, true) => delay_ms.is_none_or(|delay| delay > -STARTUP_MS),
            (false, false) => delay_ms.is_some_and(|delay| delay >= 0),
            (true, true) => delay_ms.is_some_and(|delay| delay > 0),
            (true, false) => false,
        }
    }

    /// Whether a change that arrived in an earlier batch is in the snapshot, although no time shows that.
    pub(super) fn follows_undated(&self, change: &Change) -> bool {
        let has_times = change.processed_ms.is_some() && self.point.is_some();
        !change.has_sequence && !has_times && change.offset < self.offset
    }

    /// Orders the rows below a stored change that the snapshot lacks.
    pub(super) fn yield_to(&mut self, change: &Change) {
        if self.lacks(change)
            && let Some(lsn) = self.sequence.get_mut("lsn")
        {
            self.lsn = self.lsn.min(change.offset[0]);
            *lsn = self.lsn.into();
        }
    }

    /// The restart that this snapshot shows if it was taken after `old` was processed.
    pub(super) fn restart_after(&self, old: &Point, is_second: bool) -> Option<Boundary> {
        let new = self.point?;
        let restarts = match is_second {
            true => new.offset < old.offset && new.time_ms > old.time_ms,
            false => new.restarts(old),
        };
        let is_later = new
            .processed_ms
            .zip(old.processed_ms)
            .is_none_or(|(new, old)| new >= old);
        (restarts && is_later).then_some(Boundary {
            old: *old,
            from_ms: new.time_ms,
        })
    }
}

/// The streamed changes that decide where a snapshot ranks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EarlyChanges {
    lowest: Option<Change>,
    /// The start of the latest connector's first transaction, with its commit time.
    first: Option<(Option<i64>, Change)>,
}

impl EarlyChanges {
    pub(super) fn of(change: Change, commit_micros: Option<i64>) -> Self {
        Self {
            lowest: Some(change),
            first: change.is_first.then_some((commit_micros, change)),
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        if other.lowest.is_some() && (self.lowest.is_none() || other.lowest < self.lowest) {
            self.lowest = other.lowest;
        }
        if let Some((time, change)) = other.first
            && self
                .first
                .is_none_or(|known| time > known.0 || (time == known.0 && change < known.1))
        {
            self.first = other.first;
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Change> {
        self.lowest
            .into_iter()
            .chain(self.first.map(|(_, change)| change))
    }
}
