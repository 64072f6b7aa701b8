//! Sources that date a change when its statement starts: Canal, and Maxwell without binlog positions.
//!
//! A statement that waits for a row lock then arrives after a change with a later date, and would lose to it. So would a
//! change from Debezium's MongoDB connector after its clock was set back.
//!
//! A Kafka partition has the true order. From such a change on, no change of the partition is therefore dated below the
//! one that overtook it, and offsets order those that are raised:
//!
//! ```text
//! offset     7    8    9    10
//! date       51   50   49   52
//! ordered    51   51   51   52
//! ```
//!
//! The floor holds for all keys and never ends, because a producer that resends old changes may be mistaken for this
//! case. All that it resends is then applied again in order, which ends with the same rows. Within one second, the lines of a
//! Maxwell file count as offsets, because `xid` is all that contradicts them. Otherwise, files have no order to rely on, so
//! they get a warning.

use std::collections::{HashMap, HashSet, VecDeque};

use serde::{Deserialize, Serialize};
use tidegate_change::source::Place;

use super::deliveries::{Delivery, Digests};
use super::entry::LogEntry;
use super::position::{Member, Position, PositionKind};
use crate::findings::FoundAt;

pub(super) const MISORDERED: &str = "a change arrived after a later-dated change of its key, in a file or in another \
    partition, and lost to it; if the stream is in commit order, read it from Kafka with each key in one partition, or, \
    for Maxwell, set output_binlog_position=true";

/// Changes at each end of a chunk that are compared with its neighbours. A waiting statement commits soon after the one
/// that held the lock.
const EDGE: usize = 1024;
/// Changes that a table remembers, and the least share of each partition.
const REMEMBERED: usize = 128;
const REMEMBERED_OF_PARTITION_MIN: usize = 8;

type StatementDate = [i64; 2];

/// A change with its date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DatedChange {
    key: u64,
    position: u64,
    date: StatementDate,
    /// Only for MongoDB, whose ids `1` and `1.0` are one key that can be in two partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    partition: Option<i64>,
    /// A digest of its topic and partition, and its offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    record: Option<(u64, i64)>,
    /// Whether `record` is a digest of its file's name, and its number there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_in_file: bool,
}

impl DatedChange {
    /// None for a source that orders its changes by commit.
    pub(super) fn of(
        entry: &LogEntry<'_>,
        delivery: &Delivery,
        (place, topic): (&Place, Option<&str>),
        file: &str,
    ) -> Option<Self> {
        use Member::{Null, Number};
        let date = match (entry.kind, entry.log) {
            (PositionKind::Maxwell, [Null, _, Number(ts), Number(xid), _]) => [ts, xid],
            (PositionKind::Maxwell, [Null, _, Number(time), ..])
            | (PositionKind::Canal, [Number(time), ..]) => [time, 0],
            (_, [Number(time), ..]) if entry.is_clock => [time, 0],
            _ => return None,
        };
        let partition = place.partition.unwrap_or(0).cast_unsigned();
        let stream = topic.map(|topic| Digests::chain(partition, topic.as_bytes()));
        let is_in_file = entry.kind == PositionKind::Maxwell && place.offset.is_none();
        let line = || (Digests::chain(0, file.as_bytes()), place.row.cast_signed());
        Some(Self {
            is_in_file,
            key: delivery.digests.key,
            position: delivery.position,
            date,
            partition: delivery.partition.filter(|_| entry.is_clock),
            record: stream.zip(place.offset).or_else(|| is_in_file.then(line)),
        })
    }

    fn stream(&self) -> Option<u64> {
        self.record
            .filter(|_| !self.is_in_file)
            .map(|(stream, _)| stream)
    }

    /// Whether its place decides against a change with this later date.
    fn follows_place(&self, date: StatementDate) -> bool {
        !self.is_in_file || self.date.first() == date.first()
    }

    /// What a resent change has in common with its original.
    fn identity(&self) -> (u64, u64, Option<i64>) {
        (self.key, self.position, self.partition)
    }
}

/// The least date of the changes of a partition, from an offset on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct DateFloor {
    stream: u64,
    offset: i64,
    date: StatementDate,
    /// A floor of a file ends with its batch.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_in_file: bool,
}

/// The floors by partition and offset. Within a partition, their dates ascend.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DateFloors(Vec<DateFloor>);

impl DateFloors {
    /// Adds the floors of a batch, and returns all that the batch needs. Only the last of each partition is kept.
    pub(super) fn advance(&mut self, mut floors: Vec<DateFloor>) -> Self {
        floors.append(&mut self.0);
        floors.sort_unstable();
        floors.dedup_by(|next, kept| next.stream == kept.stream && next.date <= kept.date);
        let partitions = floors.chunk_by(|a, b| a.stream == b.stream);
        let last = partitions.filter_map(<[DateFloor]>::last);
        self.0.extend(last.filter(|floor| !floor.is_in_file));
        Self(floors)
    }

    /// Orders a change at the floor of its partition, unless its date is above that.
    pub(super) fn raise(&self, change: &DatedChange, position: &mut Position<'_>) {
        let Some((stream, offset)) = change.record else {
            return;
        };
        let before = self
            .0
            .partition_point(|own| (own.stream, own.offset) <= (stream, offset));
        let floor = before.checked_sub(1).and_then(|at| self.0.get(at));
        let floor = floor.filter(|floor| change.follows_place(floor.date));
        let Some(floor) = floor.filter(|own| own.stream == stream && own.date >= change.date)
        else {
            return;
        };
        let [time, transaction] = floor.date.map(Member::Number);
        match position.kind {
            PositionKind::Maxwell => {
                // It follows every row of that transaction.
                position.log[2..].copy_from_slice(&[time, transaction, Member::Number(i64::MAX)]);
                position.stream.get_or_insert((None, offset));
            }
            _ => position.log[0] = time,
        }
    }
}

/// What follows from the changes that were overtaken.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct MisorderedChanges {
    pub(super) floors: Vec<DateFloor>,
    /// The first change that no floor can save.
    pub(super) first_lost: Option<FoundAt>,
}

impl MisorderedChanges {
    pub(super) fn extend(&mut self, next: Self) {
        self.floors.extend(next.floors);
        self.first_lost = self.first_lost.take().or(next.first_lost);
    }

    fn add(&mut self, change: &DatedChange, overtaker: &DatedChange, at: impl FnOnce() -> FoundAt) {
        let record = change
            .record
            .filter(|_| change.follows_place(overtaker.date));
        // A later file may have the name of an earlier one.
        let earlier = overtaker
            .record
            .filter(|earlier| !change.is_in_file || Some(*earlier) < record);
        let records = record.zip(earlier);
        let Some(((stream, offset), (_, earlier))) = records.filter(|(a, b)| a.0 == b.0) else {
            self.first_lost.get_or_insert_with(at);
            return;
        };
        let date = overtaker.date;
        let covers =
            |last: &DateFloor| last.stream == stream && last.offset <= offset && last.date >= date;
        if earlier < offset && !self.floors.last().is_some_and(covers) {
            self.floors.push(DateFloor {
                stream,
                offset,
                date,
                is_in_file: change.is_in_file,
            });
        }
    }
}

/// The changes so far.
#[derive(Debug, Default)]
pub(super) struct Overtaking {
    /// The first change with the latest date, by key.
    latest: HashMap<u64, DatedChange>,
    /// The same by partition, for a source that dates a change when it sends it.
    clocks: HashMap<u64, DatedChange>,
    seen: HashSet<(u64, u64, Option<i64>)>,
}

impl Overtaking {
    /// Adds a change, and reports it if it is dated before an earlier arrival of its key, and is not a repeat.
    ///
    /// Partitions are read in any order, so between two of them only an equal date is a problem: nothing orders it.
    pub(super) fn add(
        &mut self,
        change: &DatedChange,
        at: impl Fn() -> FoundAt,
        found: &mut MisorderedChanges,
    ) {
        let advance = |known: &mut HashMap<u64, DatedChange>, key| {
            let latest = known.entry(key).or_insert(*change);
            let before = *latest;
            if change.date > before.date {
                *latest = *change;
            }
            before
        };
        let latest = advance(&mut self.latest, change.key);
        let may_lose = match change.partition == latest.partition {
            true => change.date < latest.date,
            false => change.date == latest.date,
        };
        if self.seen.insert(change.identity()) && may_lose {
            found.add(change, &latest, &at);
        }
        // Such a source resends a change with a later date, so a date that falls shows a clock that went back.
        if let Some(stream) = change.stream().filter(|_| change.partition.is_some()) {
            let latest = advance(&mut self.clocks, stream);
            if change.date < latest.date {
                found.add(change, &latest, &at);
            }
        }
    }
}

/// The first and the last of consecutive changes, of each partition.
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
        if self.last.len() == EDGE {
            self.last.pop_front();
        }
        self.last.push_back(change);
    }

    /// Appends the changes that follow, and reports those of them that one of these has overtaken.
    pub(super) fn extend(&mut self, next: Self) -> MisorderedChanges {
        let found = self.misorders(&next);
        self.first.extend(next.first);
        let mut has_room = first_of_each_partition(EDGE);
        self.first.retain(|(change, _)| has_room(change));
        self.last.extend(next.last);
        self.keep_last(EDGE);
        found
    }

    /// As [`Self::extend`], for the few changes that a table remembers between batches.
    pub(super) fn advance(&mut self, batch: &Self) -> MisorderedChanges {
        let found = self.misorders(batch);
        self.last.extend(&batch.last);
        let partitions: HashSet<_> = self.last.iter().map(DatedChange::stream).collect();
        self.keep_last((REMEMBERED / partitions.len().max(1)).max(REMEMBERED_OF_PARTITION_MIN));
        found
    }

    fn misorders(&self, next: &Self) -> MisorderedChanges {
        let (mut known, mut found) = (Overtaking::default(), MisorderedChanges::default());
        let Some((_, start)) = next.first.first().filter(|_| !self.last.is_empty()) else {
            return found;
        };
        let mut newest = HashMap::new();
        for change in &self.last {
            known.add(change, || start.clone(), &mut MisorderedChanges::default());
            newest.insert(change.stream(), change.identity());
        }
        // A producer that restarts resends changes from before the known ones, and then the known ones too. Only what
        // follows the newest of those is examined.
        let is_newest = |own: &DatedChange| newest.get(&own.stream()) == Some(&own.identity());
        let changes = next.first.iter().map(|(change, _)| change);
        let repeats = changes.chain(&next.last).filter(|own| is_newest(own));
        let mut resending: HashSet<_> = repeats.map(DatedChange::stream).collect();
        for (change, at) in &next.first {
            if !resending.contains(&change.stream()) {
                known.add(change, || at.clone(), &mut found);
            } else if is_newest(change) {
                resending.remove(&change.stream());
            }
        }
        found
    }

    fn keep_last(&mut self, count: usize) {
        let kept = self
            .last
            .iter()
            .rev()
            .copied()
            .filter(first_of_each_partition(count));
        let mut kept: Vec<DatedChange> = kept.collect();
        kept.reverse();
        self.last = kept.into();
    }
}

/// A filter that accepts so many changes of each partition.
fn first_of_each_partition(count: usize) -> impl FnMut(&DatedChange) -> bool {
    let mut counts = HashMap::new();
    move |change| {
        let seen: &mut usize = counts.entry(change.stream()).or_default();
        *seen += 1;
        *seen <= count
    }
}
