//! Finds the tables that have become quiet. Compaction otherwise runs only after a batch, and leaves as many dead rows as
//! suits a stream.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use tidegate_change::TableVersion;
use tidegate_cluster::metadata::TableStatus;

use super::optimize::BackgroundUpkeep;
use crate::runtime::pause;

/// A table is quiet if two consecutive rounds find the same version.
const ROUND_PAUSE: Duration = Duration::from_secs(3_600);
/// The time between two tables, so that thousands are not loaded at once.
const TABLE_PAUSE: Duration = Duration::from_millis(50);

/// Each table's version in the last round, and whether that version has been compacted.
#[derive(Debug)]
struct Versions<Id>(BTreeMap<Id, (TableVersion, bool)>);

impl<Id: Ord + Clone> Versions<Id> {
    /// Records a round, and returns the quiet tables that have not been compacted.
    fn observe(&mut self, heads: Vec<(Id, TableVersion)>) -> Vec<(Id, TableVersion)> {
        let previous = std::mem::take(&mut self.0);
        let mut quiet = Vec::new();
        for (id, head) in heads {
            if previous.get(&id) == Some(&(head, false)) {
                quiet.push((id.clone(), head));
            }
            let is_compacted = previous.get(&id) == Some(&(head, true));
            self.0.insert(id, (head, is_compacted));
        }
        quiet
    }

    fn mark_compacted(&mut self, id: Id, version: TableVersion) {
        self.0.insert(id, (version, true));
    }
}

/// On the leader, compacts each table once after it has become quiet.
pub(super) async fn compact_quiet_tables(upkeep: Weak<BackgroundUpkeep>) {
    let heads = |upkeep: &BackgroundUpkeep| -> Vec<_> {
        let state = upkeep.embedded.member().state();
        let tables = state.tables.iter();
        tables
            .filter(|(_, table)| matches!(table.status, TableStatus::Active))
            .filter_map(|(id, table)| Some(((id.clone(), table.name.clone()), table.head?)))
            .collect()
    };
    let mut versions = Versions(BTreeMap::new());
    loop {
        // A strong reference keeps the data directory locked, so none is held during a pause.
        let Some(heads) = upkeep.upgrade().map(|upkeep| heads(&upkeep)) else {
            return;
        };
        for ((id, table), head) in versions.observe(heads) {
            pause(TABLE_PAUSE).await;
            let Some(upkeep) = upkeep.upgrade().filter(|upkeep| upkeep.is_leader()) else {
                break;
            };
            match Box::pin(upkeep.compact_while_quiet(&table, head)).await {
                Ok(version) => versions.mark_compacted((id, table), version),
                Err(error) => {
                    tracing::warn!(table, %error, "failed to compact a quiet table; retrying in an hour");
                }
            }
        }
        pause(ROUND_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unchanged_table_is_due_until_it_has_been_compacted() {
        let at = |version| vec![("orders", TableVersion(version))];
        let mut versions = Versions(BTreeMap::new());
        assert!(versions.observe(at(1)).is_empty());
        assert!(versions.observe(at(2)).is_empty());
        assert_eq!(versions.observe(at(2)), at(2));
        assert_eq!(versions.observe(at(2)), at(2), "a failure is retried");

        versions.mark_compacted("orders", TableVersion(3));
        assert!(versions.observe(at(3)).is_empty());
        assert!(versions.observe(at(3)).is_empty());
        assert!(versions.observe(at(4)).is_empty());
        assert_eq!(versions.observe(at(4)), at(4));

        versions.observe(Vec::new());
        assert!(versions.0.is_empty(), "a dropped table is forgotten");
    }
}
