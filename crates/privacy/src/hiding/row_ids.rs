//! Replaces the row ids that contain a digest of values which are now hidden.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray, RecordBatch, StringArray};
use tidegate_change::capture::{ROW_ID, row_id_key};
use tidegate_change::position::{content_digests, with_digest};
use tidegate_change::spec::{ColumnChange, ResolvedSpec, TableMode};
use tidegate_change::{Error, Result, hidden};
use xxhash_rust::xxh3::xxh3_64;

use crate::guard::StoredMasks;
use crate::hashes::NameKey;
use crate::row_ids::{has_row_ids, split_digest};

/// Most rows of an append table whose ids are recomputed. One task remembers a hash of each, to keep them distinct.
const RECOMPUTED_ROWS_MAX: u64 = 14_000_000;

/// What becomes of a table's row ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowIdRewrite {
    /// They depend on no hidden value.
    Kept,
    /// An append table's get the digest that a redelivered record will have. Holds the hashes of the new ids.
    Recomputed(HashSet<u64>),
    /// They get numbers that depend only on where the row is stored.
    Numbered,
}

impl RowIdRewrite {
    /// What must happen to them when a table hides columns.
    ///
    /// # Errors
    /// The error of `count_rows`.
    pub fn of(
        stored: &StoredMasks,
        before: &ResolvedSpec,
        after: &ResolvedSpec,
        count_rows: impl FnOnce() -> Result<u64>,
    ) -> Result<Self> {
        let is_append = after.spec.mode == TableMode::Append;
        // Earlier releases kept row ids with a longer name, and still recorded the table as clean.
        let may_have_been_kept = row_id_key(&after.spec.keys).is_some_and(|name| name != ROW_ID);
        // An upload from before a column was hidden may still have its plain name.
        let may_depend = after.spec.hides_columns()
            && (is_append
                || may_have_been_kept
                || before != after
                || stored.identity.is_none()
                || stored.may_hold_values);
        Ok(
            match (
                may_depend && (is_append || has_row_ids(&after.spec)),
                is_append,
            ) {
                (false, _) => Self::Kept,
                (true, true) if count_rows()? <= RECOMPUTED_ROWS_MAX => {
                    Self::Recomputed(HashSet::new())
                }
                (true, _) => Self::Numbered,
            },
        )
    }

    /// Replaces the ids of rows that are at these positions of a file.
    ///
    /// # Errors
    /// `INTERNAL` if the rows cannot be encoded.
    pub fn replace(
        &mut self,
        resolved: &ResolvedSpec,
        rows: RecordBatch,
        path: &str,
        positions: &[u32],
        name_key: Option<NameKey>,
    ) -> Result<RecordBatch> {
        if *self == Self::Kept {
            return Ok(rows);
        }
        let file = xxh3_64(path.as_bytes());
        let mut columns = rows.columns().to_vec();
        if let Ok(at) = rows.schema_ref().index_of(hidden::POSITION) {
            let digests = stored_digests(resolved, &rows)?;
            let ids = rows
                .column(at)
                .as_binary::<i32>()
                .iter()
                .zip(digests)
                .zip(positions);
            let replaced = ids.map(|((id, digest), position)| {
                let keyed = name_key.and_then(|key| key.key_position(id?));
                let id = keyed.as_deref().or(id)?;
                Some(self.record_id(id, digest, file.wrapping_add(u64::from(*position))))
            });
            columns[at] = Arc::new(replaced.collect::<BinaryArray>());
        } else if let Some(name) = row_id_key(&resolved.spec.keys)
            && let Ok(at) = rows.schema_ref().index_of(name)
            && let Some(ids) = rows.column(at).as_string_opt::<i32>()
        {
            let replaced = ids
                .iter()
                .zip(positions)
                .map(|(id, position)| Some(mirror_id(id?, file, *position)));
            columns[at] = Arc::new(replaced.collect::<StringArray>());
        }
        RecordBatch::try_new(rows.schema(), columns).map_err(|e| {
            Error::internal("failed to convert rows to the new columns").with_source(e)
        })
    }

    fn record_id(&mut self, id: &[u8], digest: u64, number: u64) -> Vec<u8> {
        if let Self::Recomputed(taken) = self
            && let Some(recomputed) = with_digest(id, digest)
            && taken.insert(xxh3_64(&recomputed))
        {
            return recomputed;
        }
        // The id of a row that no event wrote has no digest.
        with_digest(id, number).unwrap_or_else(|| id.to_vec())
    }
}

/// The digests of [`crate::row_ids::RecordIdentity::Stored`].
fn stored_digests(resolved: &ResolvedSpec, rows: &RecordBatch) -> Result<Vec<u64>> {
    let metadata = &resolved.spec.source.metadata_columns;
    let names = resolved.columns.iter().map(|known| &known.column.name);
    let columns: Vec<(&str, &ArrayRef)> = names
        .filter(|name| metadata.values().all(|column| column != *name))
        .filter_map(|name| {
            Some((
                ColumnChange::original_name(&resolved.column_changes, name),
                rows.column_by_name(name)?,
            ))
        })
        .collect();
    content_digests(&columns, rows.num_rows())
}

/// The new ids ascend, so a sorted file stays sorted. An id that holds a source's key stays as it is.
fn mirror_id(id: &str, file: u64, position: u32) -> String {
    match split_digest(id) {
        Some((_, rest)) => format!("{file:016x}{position:016x}-{rest}"),
        None => id.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use tidegate_change::spec::SourceFormat;

    use super::*;
    use crate::test_tables::{NULL_MASK, table};

    #[test]
    fn hiding_a_column_replaces_only_the_ids_of_rows_without_a_key() {
        let recomputed = RowIdRewrite::Recomputed(HashSet::new());
        for (mode, key, rows, expected) in [
            (TableMode::Cdc, "id", 1, RowIdRewrite::Kept),
            (TableMode::Cdc, "_row_id", 1, RowIdRewrite::Numbered),
            (TableMode::Cdc, "_row_id_", 1, RowIdRewrite::Numbered),
            (TableMode::Append, "id", RECOMPUTED_ROWS_MAX, recomputed),
            (TableMode::Append, "id", u64::MAX, RowIdRewrite::Numbered),
        ] {
            let mut after = table(NULL_MASK);
            after.spec.source.format = SourceFormat::Postgres;
            after.spec.mode = mode;
            after.spec.keys = vec![key.to_owned()];
            let found = RowIdRewrite::of(&StoredMasks::default(), &table(""), &after, || Ok(rows));
            assert_eq!(found.unwrap(), expected, "{mode:?} {key} {rows}");
        }
    }
}
