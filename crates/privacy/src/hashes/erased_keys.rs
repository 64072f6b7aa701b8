//! The keyed hash by which a table remembers an erased key.

use std::fmt;

use arrow::array::{Array, ArrayRef, BooleanArray};
use arrow::compute::filter;
use serde::{Deserialize, Serialize};
use tidegate_change::{CanonicalKeys, Error, Result};

/// 128 bits of BLAKE3 over a key's canonical bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ErasedHash(pub u128);

impl fmt::Display for ErasedHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl From<ErasedHash> for String {
    fn from(hash: ErasedHash) -> Self {
        hash.to_string()
    }
}

impl TryFrom<String> for ErasedHash {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        u128::from_str_radix(&text, 16).map(Self)
    }
}

impl ErasedHash {
    /// None unless there are 16 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(u128::from_be_bytes(bytes.try_into().ok()?)))
    }

    /// The stored form of the hash.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }
}

/// Hashes the keys of one table. Its secret derives from the table's random id, so it survives `table adopt`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KeyHasher([u8; 32]);

impl KeyHasher {
    /// The hasher for a table id.
    #[must_use]
    pub fn new(table_id: &str) -> Self {
        Self(blake3::derive_key(
            "tidegate erased keys",
            table_id.as_bytes(),
        ))
    }

    /// A hasher whose hashes are unrelated to those of keys.
    pub(crate) fn derived(&self, purpose: &str) -> Self {
        let material = [&self.0[..], purpose.as_bytes()].concat();
        Self(blake3::derive_key("tidegate erased aliases", &material))
    }

    /// The alias of a quarantined record.
    pub fn of_record(&self, record: &str) -> Option<ErasedHash> {
        let hash = blake3::keyed_hash(&self.derived("record").0, record.as_bytes());
        ErasedHash::from_bytes(&hash.as_bytes()[..16])
    }

    /// The hash of each row of some key columns; None where one of them is NULL.
    ///
    /// # Errors
    /// `UNSUPPORTED` for a type that cannot be a key.
    pub fn hashes(&self, keys: &[ArrayRef]) -> Result<Vec<Option<ErasedHash>>> {
        let hash =
            |key: &[u8]| ErasedHash::from_bytes(&blake3::keyed_hash(&self.0, key).as_bytes()[..16]);
        if keys.iter().all(|column| column.null_count() == 0) {
            return Ok(CanonicalKeys::encode(keys)?.iter().map(hash).collect());
        }
        let is_valid = |row| keys.iter().all(|column| column.is_valid(row));
        let valid = BooleanArray::from(Vec::from_iter((0..keys[0].len()).map(is_valid)));
        let columns: Result<Vec<_>, _> = keys.iter().map(|column| filter(column, &valid)).collect();
        let columns =
            columns.map_err(|e| Error::internal("failed to filter keys").with_source(e))?;
        let mut hashes = self.hashes(&columns)?.into_iter();
        Ok(valid
            .values()
            .iter()
            .map(|is_valid| if is_valid { hashes.next()? } else { None })
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{Int32Array, Int64Array};

    use super::*;
    use crate::test_tables::text_column;

    #[test]
    fn a_hash_is_the_keyed_blake3_of_the_canonical_key() {
        let secret = blake3::derive_key("tidegate erased keys", b"table");
        let hex =
            |bytes: &[u8]| blake3::keyed_hash(&secret, bytes).to_hex().as_str()[..32].to_owned();
        let seven = hex(&7_i64.to_le_bytes());
        let cases: [(ArrayRef, _); 4] = [
            (Arc::new(Int32Array::from(vec![7])), Some(seven.clone())),
            (Arc::new(Int64Array::from(vec![7])), Some(seven)),
            (text_column(Some("ann")), Some(hex(b"\x03\0\0\0ann"))),
            (text_column(None), None),
        ];
        for (key, expected) in cases {
            let hashes = KeyHasher::new("table").hashes(&[key]).unwrap();
            assert_eq!(hashes[0].map(String::from), expected);
        }
    }
}
