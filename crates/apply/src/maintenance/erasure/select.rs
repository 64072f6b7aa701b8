//! Turns keys and conditions into hashes.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::Schema;
use serde_json::Value;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::data::{ReadOptions, read_file};
use tidegate_delta::dv;
use tidegate_expression::Compiled;

use super::Selection;
use super::finder::Finder;
use crate::maintenance::key_state::key_columns;
use crate::maintenance::verify::{VerifyWork, view};
use crate::table::erased::hash::KeyHasher;
use crate::table::masks::{self, Masks, StoredMasks};
use crate::table::{TableView, progress};

/// A job's record must hold all hashes.
const KEYS_MAX: usize = 25_000;

/// Selects some keys, and those of the rows that match a condition.
///
/// # Errors
/// `INVALID_ARGUMENT` for an invalid key or too many, `INVALID_EXPRESSION`, or a storage failure.
pub async fn select(
    work: &VerifyWork,
    keys: &[Value],
    condition: Option<&str>,
) -> Result<Selection> {
    let (resolved, invalid) = (&work.resolved, |message| {
        Error::new(Code::InvalidArgument, message)
    });
    if keys.is_empty() && condition.is_none() {
        return Err(invalid("expected keys or a condition"));
    }
    if resolved.columns.is_empty()
        || resolved
            .spec
            .keys
            .iter()
            .any(|key| resolved.column(key).is_none())
    {
        return Err(invalid("its columns are unknown until the first batch")
            .with_hint("declare them in `schema`"));
    }
    let (table, mut selection) = (view(work)?, Selection::default());
    if table.layout.position.is_some() && !keys.is_empty() {
        return Err(invalid("an append table has no key").with_hint("select the rows with --where"));
    }
    let (hasher, masks) = (KeyHasher::new(&work.snapshot.metadata.id), key_masks(work)?);
    for (number, key) in (1..).zip(keys) {
        // The cause is left out, because it quotes the value.
        let columns = key_columns(&table.layout, key)
            .map_err(|e| Error::new(e.code(), format!("key {number}: {e}")))?;
        let masked = table
            .layout
            .key_columns()
            .zip(&columns)
            .map(|(key, values)| match &masks {
                Some(masks) => masks.column(&key.name, values),
                None => Ok(Arc::clone(values)),
            });
        selection.hashes.extend(
            hasher
                .hashes(&masked.collect::<Result<Vec<_>>>()?)?
                .into_iter()
                .flatten(),
        );
        if masks.is_some() && columns.iter().any(may_be_hash) {
            selection
                .hashes
                .extend(hasher.hashes(&columns)?.into_iter().flatten());
        }
    }
    if let Some(sql) = condition {
        Box::pin(add_matches(
            &table,
            &Compiled::condition(sql, table.schema.arrow())?,
            &mut selection,
        ))
        .await?;
        selection.has_condition = true;
        selection.may_miss_rejects = !progress::rejects_files(&work.snapshot)?.is_empty();
    }
    check_count(&selection)?;
    Ok(selection)
}

/// The masks, if they apply to a key column.
fn key_masks(work: &VerifyWork) -> Result<Option<Masks>> {
    let (spec, masked) = (&work.resolved.spec, work.resolved.masks());
    let is_needed = spec
        .keys
        .iter()
        .any(|key| masked.contains_key(&key.to_lowercase()));
    let masks = if is_needed {
        Masks::of(&work.resolved)?
    } else {
        None
    };
    if let Some(masks) = &masks {
        masks.fingerprint(
            &spec.name,
            work.snapshot
                .domain::<StoredMasks>(masks::DOMAIN)?
                .fingerprint
                .as_ref(),
        )?;
    }
    Ok(masks)
}

/// A masked key may also be given as the table shows it.
fn may_be_hash(column: &ArrayRef) -> bool {
    let text = column.as_string_opt::<i32>().map(|texts| texts.value(0));
    text.is_some_and(masks::is_hash)
}

fn check_count(selection: &Selection) -> Result<()> {
    if selection.hashes.len() <= KEYS_MAX {
        return Ok(());
    }
    let error = Error::new(
        Code::InvalidArgument,
        format!("expected at most {KEYS_MAX} keys in one erasure, found more"),
    );
    Err(error.with_hint("check the selection, and erase it in parts"))
}

/// A deleted row selects only its file, because its key may belong to somebody else by now.
async fn add_matches(
    table: &TableView,
    condition: &Compiled,
    selection: &mut Selection,
) -> Result<()> {
    let finder = Finder::new(table, std::iter::empty())?;
    let mut fields = finder.keys.fields().to_vec();
    let is_needed = |name: &str| {
        condition.columns().any(|own| own == name) && finder.keys.index_of(name).is_err()
    };
    fields.extend(
        table
            .schema
            .arrow()
            .fields()
            .iter()
            .filter(|field| is_needed(field.name()))
            .cloned(),
    );
    let options = ReadOptions {
        apply_deletion_vector: false,
        ..ReadOptions::live(Arc::new(Schema::new(fields)))
    };
    for file in table.snapshot.files.iter() {
        let dead = dv::of_file(&table.root, file).await?;
        let mut batches = read_file(&table.root, &table.schema, file, &options).await?;
        while let Some(batch) = batches.next_batch().await? {
            let matches = condition.predicate(&batch.rows)?;
            if matches.true_count() == 0 {
                continue;
            }
            let rows = batch
                .positions
                .iter()
                .zip(finder.hashes_of(&batch.rows)?)
                .zip(&matches);
            for ((position, hash), _) in rows.filter(|(_, matches)| *matches == Some(true)) {
                if dead.contains(u64::from(*position)) {
                    selection.files.insert(file.path.clone());
                    // The key of an appended row is its record's, so a replay must not bring it back.
                    selection
                        .hashes
                        .extend(hash.filter(|_| table.layout.position.is_some()));
                } else {
                    selection.hashes.insert(hash.ok_or_else(foreign_rows)?);
                }
            }
            check_count(selection)?;
        }
    }
    Ok(())
}

fn foreign_rows() -> Error {
    Error::new(
        Code::Unsupported,
        "the condition matches rows that another engine appended",
    )
    .with_hint("remove them with a DELETE statement, and then erase them")
}
