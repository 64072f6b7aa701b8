//! Applies new truncates to the keys of an SCD 2 table that have no event in the batch (R-X6).

use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Int32Type;
use tidegate_change::{CanonicalKeys, Error, Result, hidden};
use tidegate_delta::actions::AddFile;
use tidegate_merge::history::HistoryRules;

use super::fold_keys;
use super::records::locate;
use crate::merge::slice::SliceMeans;
use crate::merge::slice::unseen::UnseenKeys;
use crate::merge::writing::attempt_output::AttemptOutput;
use crate::merge::writing::dead_rows::DeadRows;
use crate::table::state_files;

/// Visits each key whose head is in these data or state files, and was not `seen` by a merge.
///
/// # Errors
/// Storage failures.
pub(crate) async fn sweep(
    means: &SliceMeans,
    rules: &HistoryRules,
    files: Vec<Arc<AddFile>>,
    states: &[&str],
    seen: &DeadRows,
    output: &mut AttemptOutput,
) -> Result<()> {
    let table = &means.table;
    let mut unseen = UnseenKeys::new(means, files, Some(hidden::SLOT));
    while let Some(rows) = unseen.next(seen).await? {
        truncate(means, rules, &filtered(&rows, is_head(&rows)?)?, output).await?;
    }
    let schema = state_files::state_schema(&table.layout);
    for &path in states {
        let rows = state_files::read_state(&table.root, path, &schema, None).await?;
        let keys = table.keys_of(&rows)?;
        let hashes = CanonicalKeys::encode(&keys)?.index_hashes(table.index.seed());
        let seen = seen.of(path)?.positions;
        // Superseded records stay in state files, so only the index knows which ones are heads.
        let heads = (0u32..)
            .zip(locate(table, &hashes, &table.ranks(&keys)?).await?)
            .map(|(row, head)| {
                let is_head = head.is_some_and(|head| head.row == row && *head.path == *path);
                Some(is_head && !seen.contains(u64::from(row)))
            });
        let heads = filtered(&rows, heads.collect())?;
        truncate(means, rules, &heads, output).await?;
    }
    Ok(())
}

async fn truncate(
    means: &SliceMeans,
    rules: &HistoryRules,
    heads: &RecordBatch,
    output: &mut AttemptOutput,
) -> Result<()> {
    let keys = means.table.keys_of(heads)?;
    let reached = (0..heads.num_rows()).map(|row| Some(means.rules.is_newly_truncated(&keys, row)));
    let keys = means.table.keys_of(&filtered(heads, reached.collect())?)?;
    let mut fold = fold_keys(means, rules, &keys, None).await?;
    fold.flush().await?;
    let mut written = fold.into_output();
    written.counters.unchanged = 0;
    output.take(written).await
}

fn is_head(rows: &RecordBatch) -> Result<BooleanArray> {
    let slots = rows.column_by_name(hidden::SLOT);
    let slots = slots.ok_or_else(|| Error::internal("history rows were read without slots"))?;
    Ok(BooleanArray::from_unary(
        slots.as_primitive::<Int32Type>(),
        |slot| slot == 0,
    ))
}

fn filtered(rows: &RecordBatch, keep: BooleanArray) -> Result<RecordBatch> {
    filter_record_batch(rows, &keep)
        .map_err(|e| Error::internal("failed to filter rows").with_source(e))
}
