//! Recognizes the erased rows of a table without a key, whose row ids change with every copy or corrected file.
//!
//! An alias is the hash of what stays the same: the part of the id that is derived from the row's values, or the values
//! by which a condition selected the row. The ledger treats it like a key.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, StringArray};
use tidegate_change::Result;
use tidegate_change::capture::row_id_key;
use tidegate_change::position::FileKey;
use tidegate_change::spec::{ResolvedSpec, SourceFormat, TableLayout};

use super::{ErasedHash, KeyHasher};
use crate::row_ids::split_digest;

/// The position of a mirror's row id among the key columns.
pub fn row_id_position(resolved: &ResolvedSpec, layout: &TableLayout) -> Option<usize> {
    let name = row_id_key(&resolved.spec.keys)?;
    let position = layout.key_columns().position(|key| key.name == name);
    position.filter(|_| resolved.spec.source.format == SourceFormat::Postgres)
}

/// The alias of each key, whose row id is at `position`.
///
/// # Errors
/// `UNSUPPORTED` for a type that cannot be a key.
pub fn of_row_ids(
    hasher: &KeyHasher,
    keys: &[ArrayRef],
    position: usize,
) -> Result<Vec<Option<ErasedHash>>> {
    let Some(ids) = keys[position].as_string_opt::<i32>() else {
        return Ok(vec![None; keys[position].len()]);
    };
    let mut columns = keys.to_vec();
    let digests = ids
        .iter()
        .map(|id| split_digest(id?).map(|(digest, _)| digest));
    columns[position] = Arc::new(StringArray::from_iter(digests));
    hasher.hashes(&columns)
}

/// The alias of each row of some columns, given their names at the time of the erasure.
///
/// # Errors
/// `UNSUPPORTED` for a type that cannot be a key.
pub fn of_values(
    hasher: &KeyHasher,
    names: &[String],
    columns: &[ArrayRef],
) -> Result<Vec<Option<ErasedHash>>> {
    hasher
        .derived(&format!("columns\0{}", names.join("\0")))
        .hashes(columns)
}

/// The alias of each record of a file, given its key in an append table. It depends only on the record's values.
///
/// # Errors
/// `INTERNAL` if the hashes cannot be computed.
pub fn of_file_records(hasher: &KeyHasher, keys: &ArrayRef) -> Result<Vec<Option<ErasedHash>>> {
    let Some(keys) = keys.as_binary_opt::<i32>() else {
        return Ok(vec![None; keys.len()]);
    };
    let digest = |key: Option<&[u8]>| Some(FileKey::parse(key?)?.digest.cast_signed());
    let digests: Int64Array = keys.iter().map(digest).collect();
    hasher.derived("file record").hashes(&[Arc::new(digests)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row_ids::DIGEST_DIGITS;

    #[test]
    fn copies_of_a_row_have_one_alias() {
        let id = |digit: &str, suffix: &str| format!("{}-{suffix}", digit.repeat(DIGEST_DIGITS));
        let ids = vec![
            id("a", "10-1"),
            id("a", "2f-7"),
            id("b", "10-1"),
            r#"{"id":-1}"#.to_owned(),
        ];
        let keys: [ArrayRef; 1] = [Arc::new(StringArray::from(ids))];
        let aliases = of_row_ids(&KeyHasher::new("table"), &keys, 0).unwrap();
        assert!(aliases[0].is_some() && aliases[0] == aliases[1] && aliases[0] != aliases[2]);
        assert_eq!(aliases[3], None);
    }
}
