//! Splits a partitioned table without a key between the mirror's two publications.
//!
//! A new partition inherits a primary key, but no other replica identity. If the publication of all changes had the root
//! of such a table, PostgreSQL would reject the application's updates of every new partition. The root is therefore in
//! the publication of inserts, and each partition with `REPLICA IDENTITY FULL` is in the other one. The server sends
//! all their changes under the root's name.
//!
//! For example, the application creates `outbox_2`, updates a row in it, and sets its identity a day later. The log has
//! the inserts from the start, and comparisons find the update. The mirror then publishes `outbox_2`, and compares the
//! table once more.
//!
//! Invariant: the publication of all changes has a partition only while that has an identity of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;

use super::script_text::printable_names;
use super::{Description, Identity, Shape, Table};
use crate::Slot;

/// The application's writes wait behind a request for a lock, so the mirror gives up soon and retries later.
const SHORT_LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = '100ms';";

/// By OID of each partition that was not published together with its root: the OID of its entry in the publication of
/// all changes, if it has one.
pub(crate) type LatePartitions = Arc<BTreeMap<u32, Option<u32>>>;

/// A partition that holds rows.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct LeafPartition {
    oid: u32,
    /// Its name is quoted for SQL.
    name: String,
    has_full_identity: bool,
    is_owned: bool,
    /// The OID of its entry in the publication of all changes.
    entry: Option<u32>,
    /// Whether one transaction published both it and its root.
    was_published_with_root: bool,
    /// The updates and deletes that the server's statistics have counted.
    modifications: u64,
}

impl LeafPartition {
    fn is_streamed(&self) -> bool {
        self.has_full_identity && self.entry.is_some()
    }

    fn is_publishable(&self) -> bool {
        self.has_full_identity && self.is_owned && self.entry.is_none()
    }
}

/// The partitions that a split table's shape records.
pub(super) fn late_partitions(leaves: &[LeafPartition]) -> LatePartitions {
    let late = leaves
        .iter()
        .filter(|leaf| !(leaf.is_streamed() && leaf.was_published_with_root));
    let entries = late.map(|leaf| (leaf.oid, leaf.entry.filter(|_| leaf.is_streamed())));
    Arc::new(entries.collect())
}

impl Description {
    /// Returns the partitions, if the table is to be split.
    ///
    /// A table that is streamed already keeps its identity when it gains a partition without one, because another
    /// identity would need a new copy.
    pub(super) fn split(&mut self, slot: &Slot) -> Option<Vec<LeafPartition>> {
        let leaves = self.leaves.take()?;
        let is_root_streamed = self.memberships.iter().any(|entry| entry.name == slot.name);
        let mut identified = leaves.iter().filter(|leaf| leaf.has_full_identity);
        let may_move = self.access.is_owner && identified.clone().all(|leaf| leaf.is_owned);
        if slot.shared_publication().is_some() || (is_root_streamed && !may_move) {
            return None;
        }

        if identified.any(|leaf| is_root_streamed || leaf.is_streamed()) {
            "f".clone_into(&mut self.leaf_identities);
        }
        (self.identity() != Identity::None).then_some(leaves)
    }
}

impl Shape {
    /// Whether its root is in the publication of inserts, and its partitions are published one by one.
    #[must_use]
    pub fn is_split(&self) -> bool {
        self.late_partitions.is_some()
    }

    /// Whether it is an earlier shape after the transaction that split it, which left out no change.
    pub(super) fn was_split_from(&self, earlier: &Self) -> bool {
        self.is_split() && !earlier.is_split() && self.membership.is_some()
    }
}

impl Table {
    /// The partitions whose updates and deletes are not in the log.
    fn unstreamed_partitions(&self) -> impl Iterator<Item = &LeafPartition> {
        let leaves = self.leaves.iter().flatten();
        leaves.filter(|leaf| self.shape.is_split() && !leaf.is_streamed())
    }

    /// The counted updates and deletes of the partitions whose changes are not all in the log, if there are any.
    pub(crate) fn unstreamed_modifications(&self) -> Option<u64> {
        let counts = self.unstreamed_partitions().map(|leaf| leaf.modifications);
        counts.reduce(u64::saturating_add)
    }

    /// The statements that give an identity to the partitions of a split table that lack one.
    #[must_use]
    pub fn partition_identity_statements(&self) -> Option<String> {
        let lacking = self
            .unstreamed_partitions()
            .filter(|leaf| !leaf.has_full_identity);
        lacking
            .map(|leaf| {
                format!(
                    "ALTER TABLE {} REPLICA IDENTITY FULL;",
                    printable_names(&leaf.name)
                )
            })
            .reduce(|script, statement| format!("{script}\n{statement}"))
    }

    /// The OIDs of the relations that may stay in the mirror's publications.
    pub(crate) fn published_relations(&self) -> impl Iterator<Item = u32> {
        let leaves = self.leaves.iter().flatten();
        let identified = leaves.filter(|leaf| leaf.has_full_identity);
        identified.map(|leaf| leaf.oid).chain([self.shape.oid])
    }

    /// The names of the partitions that belong in the publication of all changes, and are not in it yet.
    pub(crate) fn publishable_partitions(&self) -> impl Iterator<Item = &str> {
        let leaves = self.leaves.iter().flatten();
        leaves
            .filter(|leaf| leaf.is_publishable())
            .map(|leaf| leaf.name.as_str())
    }
}

impl Slot {
    /// The transactions that split a published table, or publish its new partitions. Each may fail and be retried.
    #[must_use]
    pub fn partition_transactions(&self, table: &Table) -> Vec<String> {
        if table.leaves.is_none() || !table.is_published() {
            return Vec::new();
        }
        if !table.shape.is_split() {
            return vec![format!("{SHORT_LOCK_TIMEOUT} {}", self.publishing(table))];
        }
        // The lock waits for running writers, whose earlier updates would be neither logged nor visible to a comparison.
        let publish = |name| {
            format!(
                "{SHORT_LOCK_TIMEOUT} LOCK TABLE ONLY {name} IN SHARE MODE; ALTER PUBLICATION {} ADD TABLE ONLY {name}",
                self.name
            )
        };
        table.publishable_partitions().map(publish).collect()
    }
}
