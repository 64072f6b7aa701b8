//! The hash that starts the id of a row without a key. It reveals no hidden value.

use tidegate_change::Result;
use tidegate_privacy::row_ids::{RowIdKey, RowIds};

use super::multiset;
use crate::Cell;

/// Hashes rows. It reads the secret with the first one.
#[derive(Debug, Default)]
pub(super) struct RowHasher {
    ids: RowIds,
    key: Option<RowIdKey>,
}

impl RowHasher {
    pub(super) fn new(ids: RowIds) -> Self {
        Self { ids, key: None }
    }

    pub(super) fn hash(&mut self, row: &[Cell<'_>]) -> Result<u128> {
        if let (Some(place), None) = (self.ids.secret(), &self.key) {
            self.key = Some(RowIdKey::new(&place.read()?));
        }
        let hash = multiset::hash(row, self.ids.omitted());
        Ok(self.key.as_ref().map_or(hash, |key| key.sign(hash)))
    }
}
