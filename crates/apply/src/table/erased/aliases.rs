//! Recognizes the erased rows of a mirrored table without a key, whose row ids change with every copy. Pure.
//!
//! An alias is the hash of what stays the same: the part of the id that is derived from the row's values, or the values
//! by which a condition selected the row. The ledger treats it like a key.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, StringArray};
use tidegate_change::Result;
use tidegate_change::capture::row_id_key;
use tidegate_change::spec::{ResolvedSpec, SourceFormat, TableLayout};

use super::hash::{ErasedHash, KeyHasher};

/// The hex digits at the start of a row id that are derived from the row's values.
const CONTENT_DIGITS: usize = 32;

/// The position of a mirror's row id among the key columns.
pub(crate) fn row_id_position(resolved: &ResolvedSpec, layout: &TableLayout) -> Option<usize> {
    let name = row_id_key(&resolved.spec.keys)?;
    let position = layout.key_columns().position(|key| key.name == name);
    position.filter(|_| resolved.spec.source.format == SourceFormat::Postgres)
}

/// None for the id of a tenant's row that has a key.
fn content_of(row_id: &str) -> Option<&str> {
    let (content, _) = row_id.split_once('-')?;
    let is_hash =
        content.len() == CONTENT_DIGITS && content.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash.then_some(content)
}

/// The alias of each key, whose row id is at `position`.
pub(crate) fn of_row_ids(
    hasher: &KeyHasher,
    keys: &[ArrayRef],
    position: usize,
) -> Result<Vec<Option<ErasedHash>>> {
    let Some(ids) = keys[position].as_string_opt::<i32>() else {
        return Ok(vec![None; keys[position].len()]);
    };
    let mut columns = keys.to_vec();
    columns[position] = Arc::new(StringArray::from_iter(ids.iter().map(|id| content_of(id?))));
    hasher.hashes(&columns)
}

/// The alias of each row of some columns, given their names at the time of the erasure.
pub(crate) fn of_values(
    hasher: &KeyHasher,
    names: &[String],
    columns: &[ArrayRef],
) -> Result<Vec<Option<ErasedHash>>> {
    hasher
        .derived(&format!("columns\0{}", names.join("\0")))
        .hashes(columns)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_of_a_row_have_one_alias() {
        let id = |digit: &str, suffix: &str| format!("{}-{suffix}", digit.repeat(CONTENT_DIGITS));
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
