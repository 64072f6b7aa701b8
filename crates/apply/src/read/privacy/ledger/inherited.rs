//! The erased keys of a table, as another table takes them over.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use arrow::array::ArrayRef;
use serde::{Deserialize, Serialize};
use tidegate_change::{AttemptId, Result};
use tidegate_delta::actions::Action;
use tidegate_delta::{TableRoot, TableSnapshot, names};
use tidegate_privacy::hashes::{ErasedHash, KeyHasher};
use tidegate_privacy::ledger::Entry;

use super::{Erasures, HistoryStart, Ledger};

/// A ledger outside of its table. It has only hashes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InheritedKeys {
    hash_id: String,
    alias_columns: BTreeSet<Vec<String>>,
    entries: BTreeMap<ErasedHash, Entry>,
}

impl InheritedKeys {
    /// Those of a version, if it has any.
    ///
    /// # Errors
    /// Storage failures.
    pub async fn read(root: &TableRoot, snapshot: &TableSnapshot) -> Result<Option<Self>> {
        let mut ledger = Box::pin(Ledger::load(root, snapshot)).await?;
        for entry in ledger.entries.values_mut() {
            entry.is_pending = false;
        }
        let hash_id = Erasures::of(snapshot)?.hash_id;
        Ok((!ledger.entries.is_empty()).then(|| Self {
            hash_id: hash_id.unwrap_or_else(|| snapshot.metadata.id.clone()),
            alias_columns: ledger.alias_columns,
            entries: ledger.entries,
        }))
    }

    /// Forgets the sequences of a mirror, whose epochs are versions of the former table. The new table needs none: its copy
    /// starts after the erasures, and so does its stream.
    pub fn forget_sequences(&mut self) {
        for entry in self.entries.values_mut() {
            entry.floor = serde_json::Value::Null;
            entry.has_erased_floor = false;
            entry.log_end = None;
        }
    }

    /// The times of the erasures that drop a pipeline's earlier input.
    #[must_use]
    pub fn erasure_times(&self) -> BTreeSet<i64> {
        self.entries
            .values()
            .filter_map(|entry| entry.erased_ms)
            .collect()
    }

    /// Recognizes all of these keys.
    #[must_use]
    pub fn lookup(&self) -> KeyLookup {
        self.lookup_of(|_| true)
    }

    /// Recognizes the keys that have not become new records.
    #[must_use]
    pub fn lookup_without_returned(&self) -> KeyLookup {
        self.lookup_of(|entry| !entry.has_returned)
    }

    fn lookup_of(&self, is_included: fn(&Entry) -> bool) -> KeyLookup {
        let mut ids = BTreeSet::new();
        let mut hashes = HashSet::new();
        for (hash, entry) in self.entries.iter().filter(|(_, entry)| is_included(entry)) {
            ids.insert(entry.hash_id.as_deref().unwrap_or(&self.hash_id));
            hashes.insert(*hash);
        }
        KeyLookup {
            hashers: ids.into_iter().map(KeyHasher::new).collect(),
            hashes,
        }
    }

    /// Whether another ledger has every one of these keys.
    #[must_use]
    pub fn is_subset(&self, other: &Self) -> bool {
        self.entries.iter().all(|(hash, entry)| {
            other.entries.get(hash).is_some_and(|known| {
                (known.is_blocked || !entry.is_blocked)
                    && (entry.has_returned || !known.has_returned)
            })
        })
    }

    /// Whether a table has taken these over.
    #[must_use]
    pub fn are_in(&self, erasures: &Erasures) -> bool {
        erasures.hash_id.as_ref() == Some(&self.hash_id)
            || erasures.other_hash_ids.contains(&self.hash_id)
    }

    /// Adds them to the ledger of a table without rows, or of a new one. Returns the actions that name it.
    ///
    /// # Errors
    /// Storage failures.
    pub async fn write(
        &self,
        root: &TableRoot,
        snapshot: Option<&TableSnapshot>,
        attempt: AttemptId,
    ) -> Result<Vec<Action>> {
        let mut ledger = Ledger::default();
        let mut erasures = Erasures {
            attempt: attempt.to_string(),
            start: Some(HistoryStart::COMPLETE),
            hash_id: Some(self.hash_id.clone()),
            ..Erasures::default()
        };
        let snapshot = snapshot.filter(|snapshot| snapshot.domains.contains_key(super::DOMAIN));
        if let Some(snapshot) = snapshot {
            ledger = Box::pin(Ledger::load(root, snapshot)).await?;
            erasures = Erasures::of(snapshot)?;
            erasures
                .hash_id
                .get_or_insert_with(|| snapshot.metadata.id.clone());
        }
        for (hash, entry) in &self.entries {
            if ledger
                .entries
                .get(hash)
                .is_none_or(|known| known.has_returned)
            {
                let id = entry.hash_id.as_ref().unwrap_or(&self.hash_id);
                let hash_id = (erasures.hash_id.as_ref() != Some(id)).then(|| id.clone());
                erasures.other_hash_ids.extend(hash_id.clone());
                ledger.entries.insert(
                    *hash,
                    Entry {
                        hash_id,
                        ..entry.clone()
                    },
                );
            } else if entry.is_blocked {
                ledger.change(*hash, |known| known.is_blocked = true);
            }
        }
        let path = names::state_file(attempt, 0);
        let changes = Box::pin(ledger.write(root, &path)).await?;
        erasures.file = Some(path);
        erasures
            .alias_columns
            .extend(self.alias_columns.iter().cloned());
        let mut actions = vec![erasures.action()?];
        actions.extend(snapshot.map(|_| Action::Domain(changes)));
        Ok(actions)
    }
}

/// Recognizes erased keys in rows outside of their table.
#[derive(Debug)]
pub struct KeyLookup {
    hashers: Vec<KeyHasher>,
    hashes: HashSet<ErasedHash>,
}

impl KeyLookup {
    /// Whether a row of some key columns has one of the keys.
    ///
    /// # Errors
    /// `UNSUPPORTED` for a type that cannot be a key.
    pub fn contains_any(&self, keys: &[ArrayRef]) -> Result<bool> {
        for hasher in &self.hashers {
            let mut row_hashes = hasher.hashes(keys)?.into_iter().flatten();
            if row_hashes.any(|hash| self.hashes.contains(&hash)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
