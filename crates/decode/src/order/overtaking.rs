//! Sources that date a change when its statement starts: Canal, and Maxwell without binlog positions.
//!
//! A statement that waits for a row lock then arrives after a change with a later date, and loses to it. So does a change
//! from Debezium's MongoDB connector after its clock was set back.

use std::collections::{HashMap, HashSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::deliveries::Delivery;
use super::entry::LogEntry;
use super::position::{Member, PositionKind};
use crate::findings::FoundAt;

pub(super) const MISORDERED: &str = "a change arrived after a later-dated change of its key, and lost to it; if the \
    stream is in commit order, sequence it by _source_offset, or, for Maxwell, set output_binlog_position=true";

/// Changes at each end of a chunk that are compared with its neighbours. A waiting statement commits soon after the one
/// that held the lock.
const EDGE: usize = 1024;
/// Changes that a table remembers.
const REMEMBERED: usize = 32;

/// A change with its date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DatedChange {
    key: u64,
    position: u64,
    date: [i64; 2],
    /// Only for MongoDB, whose ids `1` and `1.0` are one key that can be in two partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    partition: Option<i64>,
}

impl DatedChange {
    /// None for a source that orders its changes by commit.
    pub(super) fn of(entry: &LogEntry<'_>, delivery: &Delivery) -> Option<Self> {
        use Member::{Null, Number};
        let date = match (entry.kind, entry.log) {
            (PositionKind::Maxwell, [Null, _, Number(ts), Number(xid), _]) => [ts, xid],
            (PositionKind::Maxwell, [Null, _, Number(time), ..])
            | (PositionKind::Canal, [Number(time), ..]) => [time, 0],
            (_, [Number(time), ..]) if entry.is_clock => [time, 0],
            _ => return None,
        };
        Some(Self {
            key: delivery.digests.key,
            position: delivery.position,
            date,
            partition: delivery.partition.filter(|_| entry.is_clock),
        })
    }
}

/// The changes so far.
#[derive(Debug, Default)]
pub(super) struct Overtaking {
    latest: HashMap<u64, ([i64; 2], Option<i64>)>,
    seen: HashSet<(u64, u64, Option<i64>)>,
}

impl Overtaking {
    fn after(changes: &VecDeque<DatedChange>) -> Self {
        let mut known = Self::default();
        for change in changes {
            known.is_overtaken(change);
        }
        known
    }

    /// Whether a change is dated before an earlier arrival of its key, and is not a repeat.
    ///
    /// Partitions are read in any order, so between two of them only an equal date is a problem: nothing orders it.
    pub(super) fn is_overtaken(&mut self, change: &DatedChange) -> bool {
        let own = (change.date, change.partition);
        let latest = self.latest.entry(change.key).or_insert(own);
        let (date, partition) = *latest;
        if change.date > date {
            *latest = own;
        }
        let may_lose = match change.partition == partition {
            true => change.date < date,
            false => change.date == date,
        };
        self.seen
            .insert((change.key, change.position, change.partition))
            && may_lose
    }
}

/// The first and the last of consecutive changes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Dated {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    first: Vec<(DatedChange, FoundAt)>,
    last: VecDeque<DatedChange>,
}

impl Dated {
    pub(super) fn push(&mut self, change: DatedChange, at: impl FnOnce() -> FoundAt) {
        if self.first.len() < EDGE {
            self.first.push((change, at()));
        }
        self.keep_last([change], EDGE);
    }

    /// Appends the changes that follow. Returns the first of them that one of these has overtaken.
    pub(super) fn extend(&mut self, next: Self) -> Option<FoundAt> {
        let overtaken = self.first_overtaken(&next).cloned();
        let room = EDGE.saturating_sub(self.first.len());
        self.first.extend(next.first.into_iter().take(room));
        self.keep_last(next.last, EDGE);
        overtaken
    }

    /// As [`Self::extend`], for the few changes that a table remembers between batches.
    pub(super) fn advance<'a>(&mut self, batch: &'a Self) -> Option<&'a FoundAt> {
        let overtaken = self.first_overtaken(batch);
        self.keep_last(batch.last.iter().copied(), REMEMBERED);
        overtaken
    }

    fn first_overtaken<'a>(&self, next: &'a Self) -> Option<&'a FoundAt> {
        let mut known = Overtaking::after(&self.last);
        // A producer that restarts resends changes from before the known ones, and then the known ones too.
        let newest = self.last.back()?;
        let mut changes = next
            .first
            .iter()
            .map(|(change, _)| change)
            .chain(&next.last);
        if changes.any(|change| change == newest) {
            return None;
        }
        let mut first = next.first.iter();
        first
            .find(|(change, _)| known.is_overtaken(change))
            .map(|(_, at)| at)
    }

    fn keep_last(&mut self, changes: impl IntoIterator<Item = DatedChange>, count: usize) {
        self.last.extend(changes);
        self.last.drain(..self.last.len().saturating_sub(count));
    }
}
