//! Sources that date a change when its statement starts: Canal, and Maxwell without binlog positions.
//!
//! A statement that waits for a row lock then arrives after a change with a later date, and loses to it.

use std::collections::{HashMap, HashSet};

use super::deliveries::Delivery;
use super::entry::LogEntry;
use super::position::{Member, PositionKind};

pub(super) const MISORDERED: &str = "a change arrived after a later-dated change of its key, and lost to it; if the \
    stream is in commit order, sequence it by _source_offset, or run Maxwell with output_binlog_position=true";

/// The changes of a chunk.
#[derive(Debug, Default)]
pub(super) struct Overtaking {
    latest: HashMap<u64, [i64; 2]>,
    seen: HashSet<(u64, u64)>,
}

impl Overtaking {
    /// Whether a change is dated before an earlier arrival of its key, and is not a repeat.
    pub(super) fn is_overtaken(&mut self, entry: &LogEntry<'_>, delivery: &Delivery) -> bool {
        use Member::{Null, Number};
        let date = match (entry.kind, entry.log) {
            (PositionKind::Maxwell, [Null, _, Number(ts), Number(xid), _]) => [ts, xid],
            (PositionKind::Maxwell, [Null, _, Number(time), ..])
            | (PositionKind::Canal, [Number(time), ..]) => [time, 0],
            _ => return false,
        };
        let key = delivery.digests.key;
        let latest = self.latest.entry(key).or_insert(date);
        *latest = date.max(*latest);
        self.seen.insert((key, delivery.position)) && date < *latest
    }
}
