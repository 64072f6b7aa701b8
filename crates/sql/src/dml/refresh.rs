//! Replaces the rows of a table by edits that leave equal rows in place.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use datafusion::execution::memory_pool::MemoryConsumer;
use futures::{StreamExt, TryStreamExt};
use tidegate_apply::edit::{RowEdit, RowEdits, TargetRows};
use tidegate_change::{Digest, Result, json};

use super::modify;
use super::target::Target;
use crate::error::{from_arrow, from_datafusion};
use crate::plan::Planner;
use crate::syntax::statement::Action;

/// The memory of one distinct row in [`Unmatched`], with the spare capacity of its map.
const ENTRY_BYTES: usize = 96;

/// How many stored rows with each digest no new row has matched.
#[derive(Default)]
struct Unmatched(HashMap<Digest, u64>);

impl Unmatched {
    /// Which rows have a count left. Each uses up one.
    fn take(&mut self, digests: Vec<Digest>) -> Vec<bool> {
        let take = |digest| {
            let count = self.0.get_mut(&digest).filter(|count| **count > 0);
            count.map(|count| *count -= 1).is_some()
        };
        digests.into_iter().map(take).collect()
    }

    /// Keeps the inserts that match no stored row, and then the deletes of the stored rows that nothing matched.
    fn reduce(&mut self, edit: RowEdit, width: usize) -> Result<RowEdit> {
        let select = |rows: &RecordBatch, mask: BooleanArray| {
            filter_record_batch(rows, &mask).map_err(from_arrow)
        };
        Ok(match edit {
            RowEdit::Insert(rows) => {
                let is_stored = self.take(digests(&rows, width)?);
                RowEdit::Insert(select(
                    &rows,
                    is_stored.iter().map(|own| Some(!own)).collect(),
                )?)
            }
            RowEdit::Delete(old) => {
                let is_gone = self.take(digests(&old.rows, width)?);
                let addresses = old.addresses.into_iter().zip(&is_gone);
                RowEdit::Delete(TargetRows {
                    addresses: addresses.filter(|own| *own.1).map(|own| own.0).collect(),
                    rows: select(&old.rows, is_gone.into())?,
                    omits_values: old.omits_values,
                })
            }
            update @ RowEdit::Update(..) => update,
        })
    }
}

/// A digest of the first columns of each row.
fn digests(rows: &RecordBatch, width: usize) -> Result<Vec<Digest>> {
    let (visible, mut lines) = ((0..width).collect::<Vec<_>>(), Vec::new());
    json::write_rows(&rows.project(&visible).map_err(from_arrow)?, &mut lines)?;
    Ok(lines
        .split_inclusive(|byte| *byte == b'\n')
        .map(Digest::of)
        .collect())
}

/// Reduces `overwrite`, whose inserts precede the deletes of all stored rows, to the rows that differ.
pub(super) async fn differences(
    planner: &mut Planner<'_>,
    target: &Arc<Target>,
    overwrite: RowEdits,
) -> Result<RowEdits> {
    let memory = MemoryConsumer::new("the stored rows of a streaming table")
        .register(&planner.state.runtime_env().memory_pool);
    let (width, mut unmatched) = (target.visible.fields().len(), Unmatched::default());
    let mut stored = modify(planner, target, &Action::Delete, None).await?;
    while let Some(RowEdit::Delete(old)) = stored.try_next().await? {
        for digest in digests(&old.rows, width)? {
            *unmatched.0.entry(digest).or_default() += 1;
        }
        memory
            .try_resize(unmatched.0.len() * ENTRY_BYTES)
            .map_err(from_datafusion)?;
    }
    let edits = overwrite.map(move |edit| {
        let _held_until_the_end = &memory;
        unmatched.reduce(edit?, width)
    });
    let has_rows = |edit: &RowEdit| match edit {
        RowEdit::Insert(rows) => rows.num_rows() > 0,
        RowEdit::Update(old, _) | RowEdit::Delete(old) => !old.addresses.is_empty(),
    };
    Ok(edits
        .try_filter(move |edit| std::future::ready(has_rows(edit)))
        .boxed())
}
