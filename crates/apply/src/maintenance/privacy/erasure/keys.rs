//! The erased keys of a table, for a comparison with a source that may still have them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, StringArray};
use tidegate_change::{Error, Result};
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_privacy::hashes::{ErasedHash, KeyHasher};

use crate::read::privacy::ledger::{Erasures, Ledger};

const TABLE_ID: &str = "table_id";
const HASH: &str = "hash";

/// The hashes of the keys that were erased and have not become new records.
#[derive(Debug, Default)]
pub struct ErasedKeys {
    /// By the id that keys them.
    hashes: BTreeMap<String, BTreeSet<ErasedHash>>,
}

impl ErasedKeys {
    /// Reads those of a version, as rows for [`Self::add`].
    ///
    /// # Errors
    /// Storage failures.
    pub async fn read(root: &TableRoot, snapshot: &TableSnapshot) -> Result<RecordBatch> {
        let ledger = Ledger::load_if_any(root, snapshot)
            .await?
            .unwrap_or_default();
        let absent = ledger.keys().filter(|(_, entry)| !entry.has_returned);
        let id = Erasures::of(snapshot)?.hash_id;
        let id = id.as_deref().unwrap_or(&snapshot.metadata.id);
        let (ids, hashes): (Vec<&str>, Vec<String>) = absent
            .map(|(hash, entry)| (entry.hash_id.as_deref().unwrap_or(id), hash.to_string()))
            .unzip();
        let columns: [(_, ArrayRef); 2] = [
            (TABLE_ID, Arc::new(StringArray::from(ids))),
            (HASH, Arc::new(StringArray::from(hashes))),
        ];
        RecordBatch::try_from_iter(columns)
            .map_err(|e| Error::internal("failed to encode the erased keys").with_source(e))
    }

    /// Adds rows that [`Self::read`] returned.
    ///
    /// # Errors
    /// `CORRUPT` for any other rows.
    pub fn add(&mut self, rows: &RecordBatch) -> Result<()> {
        let invalid = || Error::corrupt("expected the hashes of erased keys");
        let column = |name| rows.column_by_name(name)?.as_string_opt::<i32>();
        let ids = column(TABLE_ID).ok_or_else(invalid)?.iter().flatten();
        for (id, text) in ids.zip(column(HASH).ok_or_else(invalid)?.iter().flatten()) {
            let hash = ErasedHash::try_from(text.to_owned());
            self.hashes
                .entry(id.to_owned())
                .or_default()
                .insert(hash.map_err(|e| invalid().with_source(e))?);
        }
        Ok(())
    }

    /// The number of keys, at least. Those from several tables may be the same.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.hashes
            .values()
            .map(BTreeSet::len)
            .max()
            .unwrap_or_default() as u64
    }

    /// For each row of the key columns, whether its key is not erased.
    ///
    /// # Errors
    /// `UNSUPPORTED` for a type that cannot be a key.
    pub fn retained(&self, keys: &[ArrayRef]) -> Result<BooleanArray> {
        let mut retained = vec![true; keys.first().map_or(0, Array::len)];
        for (id, erased) in &self.hashes {
            for (is_retained, hash) in retained.iter_mut().zip(KeyHasher::new(id).hashes(keys)?) {
                *is_retained &= hash.is_none_or(|hash| !erased.contains(&hash));
            }
        }
        Ok(retained.into())
    }
}
