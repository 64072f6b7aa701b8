//! What the checkpoint holds about PostgreSQL's log, and about each table that follows it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_capture::mirror::{self, Tracking};
use tidegate_capture::{Layout, Lsn};
use tidegate_postgres::{Anchor, Former, NewPartitions, Retention, Shape, Slot, Snapshot};

use super::RaisedWarnings;

pub(crate) type Capture = mirror::Capture<Log, Tracked>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Log {
    /// Stored before the slot is created, so that none is left behind.
    pub(crate) slot: Slot,
    /// Whether the mirror was dropped, and only its slot remains.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_dropped: bool,
    pub(crate) anchor: Anchor,
    pub(crate) retention: Option<Retention>,
    /// The source tables that were reported because they cannot be mirrored.
    pub(crate) skipped: BTreeSet<u32>,
    #[serde(flatten)]
    pub(crate) raised: RaisedWarnings,

    /// By topic: a hash of the last notice, so that it is given once.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) notices: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tracked {
    pub(crate) shape: Shape,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) former: Option<Former>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) new_partitions: Option<NewPartitions>,
    /// The snapshot of an exact copy, until the stream has passed the copy's end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) snapshot: Option<Snapshot>,
    /// The slot's position after the last `pg_upgrade` that the shape reflects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) upgraded: Option<Lsn>,
}

impl Tracking for Tracked {
    fn layout(&self) -> Layout {
        self.shape.layout()
    }

    fn unrepresentable_rows(&self, positions: &BTreeSet<usize>) -> Option<String> {
        self.shape.unrepresentable_rows(positions)
    }

    fn set_fill(&mut self, column: &str, text: Option<String>) {
        let found = self
            .shape
            .numbered_columns()
            .find(|(_, name)| *name == column);
        if let Some((former, (number, _))) = self.former.as_mut().zip(found) {
            former.fills.remove(&number);
            former.fills.extend(text.map(|text| (number, text)));
        }
    }

    fn trust_partitions(&mut self) {
        if let Some(partitions) = &mut self.new_partitions {
            partitions.trust();
        }
    }

    fn has_fills(&self) -> bool {
        self.former
            .as_ref()
            .is_some_and(|former| !former.fills.is_empty())
    }

    fn advance(&mut self, next: Lsn, is_settled: bool) {
        self.former.take_if(|former| former.until <= next);
        self.new_partitions.take_if(|new| new.until <= next);
        self.snapshot.take_if(|_| is_settled);
    }

    fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    fn rest(&mut self) -> bool {
        self.former.is_none() && self.new_partitions.is_none() && self.snapshot.is_none()
    }
}
