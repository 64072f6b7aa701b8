//! What the checkpoint holds about a PostgreSQL source. If it is lost, every table is copied again.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_postgres::{Anchor, Former, Lsn, NewPartitions, Retention, Shape, Slot, Snapshot};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Capture {
    /// Stored before the slot is created, so that none is left behind.
    pub(super) slot: Slot,
    /// How far the stream has been read; none until the slot exists.
    pub(super) position: Option<Lsn>,
    pub(super) anchor: Anchor,
    pub(crate) retention: Option<Retention>,
    /// By target table. One without an entry waits for its copy.
    pub(super) tables: BTreeMap<String, Mirror>,
    /// The source tables that were reported because they cannot be mirrored.
    pub(super) skipped: BTreeSet<u32>,
}

/// A target table that follows the stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Mirror {
    pub(super) shape: Shape,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) former: Option<Former>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) new_partitions: Option<NewPartitions>,
    /// The table's version when its latest copy began. Its events outrank those of earlier copies.
    pub(super) epoch: i64,
    /// The pipeline file's choice of columns at that time.
    #[serde(default)]
    pub(super) selection: u64,
    /// It has every transaction that committed before this.
    pub(super) next: Lsn,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) copy: Option<CopyProgress>,
    /// The snapshot of an exact copy, until the stream has passed `complete`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) snapshot: Option<Snapshot>,
    /// The end of the log when the database was last read for it. From here on, the table is consistent.
    pub(super) complete: Lsn,
    /// Without a replica identity: the count of updates and deletes, until more of them were reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) modifications: Option<u64>,
    /// The end of the log when its source table was found to be missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) gone: Option<Lsn>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct CopyProgress {
    pub(super) start: Lsn,
    pub(super) time_ms: i64,
    /// Whether the target may have older rows.
    pub(super) replaces: bool,
    pub(super) cursor: Option<Vec<String>>,
    pub(super) rows: u64,
}

impl Capture {
    pub(crate) fn is_unused(&self) -> bool {
        self.slot.name.is_empty()
    }

    /// The earliest position that any table still needs.
    pub(super) fn needed(&self) -> Lsn {
        let tables = self.tables.values().map(|mirror| mirror.next);
        tables.chain(self.position).min().unwrap_or_default()
    }
}

impl Mirror {
    /// The name of the table's stored position for `next`.
    pub(super) fn next_name(&self) -> String {
        format!("postgres/{}/next", self.epoch)
    }

    /// The name of the table's stored position for `complete`.
    pub(super) fn complete_name(&self) -> String {
        format!("postgres/{}/complete", self.epoch)
    }

    /// Whether it is being copied from one snapshot. Such a copy cannot be resumed.
    pub(super) fn is_copying_exactly(&self) -> bool {
        self.copy.is_some() && self.snapshot.is_some()
    }

    pub(super) fn advance(&mut self, to: Lsn) {
        self.next = self.next.max(to);
        let next = self.next;
        self.former.take_if(|former| former.until <= next);
        self.new_partitions.take_if(|new| new.until <= next);
        if self.copy.is_none() && self.complete <= next {
            self.snapshot = None;
        }
    }
}
