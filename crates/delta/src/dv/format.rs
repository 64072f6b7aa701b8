//! The bytes of one vector: magic, then the portable form of 64-bit Roaring bitmaps.

use roaring::RoaringTreemap;
use tidegate_change::{Error, Result};

use super::DeletionVector;

/// Begins the portable form, little-endian.
const MAGIC: u32 = 1_681_511_377;

pub(super) fn encoded_bytes(vector: &DeletionVector) -> usize {
    vector.0.serialized_size() + size_of::<u32>()
}

/// Appends the [`encoded_bytes`] of a vector.
pub(super) fn encode(vector: &DeletionVector, bytes: &mut Vec<u8>) -> Result<()> {
    bytes.extend_from_slice(&MAGIC.to_le_bytes());
    vector
        .0
        .serialize_into(bytes)
        .map_err(|e| Error::internal("failed to serialize a deletion vector").with_source(e))
}

pub(super) fn decode(name: &str, bytes: &[u8]) -> Result<DeletionVector> {
    let damaged = |what: &str| Error::corrupt(format!("deletion vector {name}: {what}"));
    let (magic, rest) = bytes
        .split_first_chunk::<4>()
        .ok_or_else(|| damaged("missing magic number"))?;
    if u32::from_le_bytes(*magic) != MAGIC {
        return Err(damaged("invalid magic number"));
    }
    // The checked form: bytes of a foreign writer must not build an inconsistent bitmap.
    let mut rest = rest;
    let bitmap = RoaringTreemap::deserialize_from(&mut rest)
        .map_err(|e| damaged("invalid Roaring bitmap").with_source(e))?;
    if rest.is_empty() {
        Ok(DeletionVector(bitmap))
    } else {
        Err(damaged("bytes after the bitmap"))
    }
}
