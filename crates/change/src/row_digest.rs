//! Seeded 64-bit digests of rows, by which a snapshot recognizes unchanged rows without reading them.
//!
//! Equal digests mean equal rows. Different digests mean nothing: such rows are compared by value. So a widened type or
//! another spelling of NaN costs time but never changes a result.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::row::{RowConverter, SortField};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{Error, Result, types};

/// The digest of each row of some named columns. NULLs are skipped, so an added column changes no digest.
///
/// # Errors
/// `UNSUPPORTED` for a type that tables do not have.
pub fn row_digests<'a>(
    columns: impl IntoIterator<Item = (&'a str, &'a ArrayRef)>,
    rows: usize,
    seed: u64,
) -> Result<Vec<u64>> {
    let mut digests = vec![seed; rows];
    for (name, column) in columns {
        let identity = format!("{name}\0{}", types::type_name(column.data_type())?);
        let salt = xxh3_64_with_seed(identity.as_bytes(), seed);
        if let Some(width) = column.data_type().primitive_width() {
            let data = column.to_data();
            let bytes = &data.buffers()[0].as_slice()[data.offset() * width..];
            mix(&mut digests, column, salt, |row| {
                &bytes[row * width..][..width]
            });
        } else if let Some(texts) = column.as_string_opt::<i32>() {
            mix(&mut digests, column, salt, |row| {
                texts.value(row).as_bytes()
            });
        } else {
            let encoded = RowConverter::new(vec![SortField::new(column.data_type().clone())])
                .and_then(|converter| converter.convert_columns(std::slice::from_ref(column)))
                .map_err(|e| Error::internal("failed to encode values").with_source(e))?;
            mix(&mut digests, column, salt, |row| encoded.row(row).data());
        }
    }
    Ok(digests)
}

fn mix<'a>(digests: &mut [u64], column: &ArrayRef, salt: u64, value: impl Fn(usize) -> &'a [u8]) {
    let nulls = column.nulls();
    for (row, digest) in digests.iter_mut().enumerate() {
        if nulls.is_none_or(|nulls| nulls.is_valid(row)) {
            *digest = xxh3_64_with_seed(value(row), *digest ^ salt);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use arrow::array::{Int64Array, StringArray};

    use super::*;

    #[test]
    fn nulls_empty_values_and_moved_values_are_distinct() {
        let a: ArrayRef = Arc::new(StringArray::from(vec![
            None,
            Some(""),
            None,
            Some("xy"),
            Some("x"),
        ]));
        let b: ArrayRef = Arc::new(StringArray::from(vec![
            None,
            None,
            Some(""),
            Some(""),
            Some("y"),
        ]));
        let digests = row_digests([("a", &a), ("b", &b)], 5, 7).unwrap();
        assert_eq!(BTreeSet::from_iter(digests).len(), 5);
    }

    #[test]
    fn slicing_and_an_added_column_change_no_digest() {
        let a: ArrayRef = Arc::new(Int64Array::from(vec![1, 2, 3]));
        let added: ArrayRef = Arc::new(Int64Array::new_null(2));
        let sliced = row_digests([("a", &a.slice(1, 2)), ("added", &added)], 2, 7).unwrap();
        assert_eq!(sliced, row_digests([("a", &a)], 3, 7).unwrap()[1..]);
    }
}
