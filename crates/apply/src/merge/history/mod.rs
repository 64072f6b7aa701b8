//! Applies events to an SCD 2 table: reads the records that [`tidegate_merge::history`] needs and writes its output.
//!
//! An in-order event reads the head of its key and nothing else. A late one also reads the outlines back to its
//! sequence (`outlines`), then the few records it affects. Records are read and written in pages of bounded size.

mod fold;
mod outlines;
mod records;
pub(crate) mod truncation;

use std::collections::VecDeque;

use arrow::array::ArrayRef;
use tidegate_change::source::{InvalidEvent, OldImages};
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_merge::history::{Changes, HistoryRules, Reach};

use crate::events::event_part::Places;
use crate::events::partition::Slice;
use crate::merge::slice::{self, SliceMeans, SliceOutput};
use crate::merge::writing::slice_output::Output;
use crate::table::TableView;
use fold::{Fold, KeyPlan};
pub(crate) use records::{locate, read_places, visit_records};

/// Merges one slice whatever stored rows it needs, with history if the table keeps it.
///
/// # Errors
/// Storage failures; `CORRUPT` if the index and the files disagree.
pub(crate) async fn merge_whole(means: &SliceMeans, slice: Slice) -> Result<SliceOutput> {
    match &means.history {
        Some(rules) => Box::pin(merge(means, rules, slice)).await,
        None => slice::merge_whole(means, slice).await,
    }
}

async fn merge(means: &SliceMeans, rules: &HistoryRules, mut slice: Slice) -> Result<SliceOutput> {
    let changes = Changes::new(rules, slice.take_events()?, &|event| {
        slice.places.arrival(event)
    })?;
    let keys = changes.grouped().key_columns();
    let mut fold = fold_keys(means, rules, keys, Some(&changes)).await?;
    let mut result = empty_result();
    report(means, &mut fold, (&changes, &slice.places), &mut result).await?;
    result.output = fold.into_output();
    Ok(result)
}

/// Merges the events of one key, which come in pieces by ascending sequence.
///
/// # Errors
/// As [`merge_whole`].
pub(crate) async fn merge_hot_key(
    means: &SliceMeans,
    rules: &HistoryRules,
    mut pieces: impl Iterator<Item = Result<Slice>>,
) -> Result<SliceOutput> {
    let mut result = empty_result();
    let mut next = || -> Result<_> {
        let Some(mut slice) = pieces.next().transpose()? else {
            return Ok(None);
        };
        Ok(Some((
            Changes::new(rules, slice.take_events()?, &|event| {
                slice.places.arrival(event)
            })?,
            slice.places,
        )))
    };
    let Some(first) = next()? else {
        return Ok(result);
    };
    let keys = first.0.grouped().key_columns().to_vec();
    let mut fold = Fold::new(means, rules, &keys).await?;
    let mut plans = fold.plan(|_| first.0.reach(rules, 0).and_later()).await?;
    let mixed = || Error::internal("the events of a hot key have different keys");
    let mut plan = plans
        .pop_front()
        .filter(|_| plans.is_empty())
        .ok_or_else(mixed)?;
    let mut timeline = plan.timeline(rules, &keys);
    let mut piece = Some(first);
    while let Some((changes, places)) = piece {
        if changes.grouped().key_columns() != keys {
            return Err(mixed());
        }
        fold.push_events(&mut plan, &mut timeline, &changes).await?;
        report(means, &mut fold, (&changes, &places), &mut result).await?;
        piece = next()?;
    }
    fold.finish_key(plan, timeline).await?;
    fold.flush().await?;
    result.output = fold.into_output();
    Ok(result)
}

/// Applies their events, if any, and the batch's truncates to some keys.
async fn fold_keys<'a>(
    means: &'a SliceMeans,
    rules: &'a HistoryRules,
    keys: &'a [ArrayRef],
    changes: Option<&Changes>,
) -> Result<Fold<'a>> {
    let mut fold = Fold::new(means, rules, keys).await?;
    let reach =
        |key| changes.map_or_else(|| Reach::of_truncates(rules), |own| own.reach(rules, key));
    loop {
        let plans: VecDeque<KeyPlan> = fold.plan(reach).await?;
        if plans.is_empty() {
            return Ok(fold);
        }
        for mut plan in plans {
            let mut timeline = plan.timeline(rules, keys);
            if let Some(changes) = changes {
                fold.push_events(&mut plan, &mut timeline, changes).await?;
            }
            fold.finish_key(plan, timeline).await?;
        }
    }
}

/// Warnings for tracking lists that name a column which the source has not had, as far as columns are known.
pub(crate) fn unknown_tracked_columns(table: &TableView) -> Vec<Warning> {
    let (spec, source) = (&table.resolved.spec, &table.layout.source);
    let lists = [
        &spec.track_history_column_list,
        &spec.track_history_except_column_list,
    ];
    let names = lists.into_iter().flatten().flatten();
    let unknown = names
        .filter(|name| !source.is_empty() && source.iter().all(|own| own.column.name != **name));
    let message =
        "history tracking lists this column, but the source has not sent it; check its spelling";
    unknown
        .map(|name| Warning::new(WarningCode::UnknownTrackedColumn, message).in_column(name))
        .collect()
}

fn empty_result() -> SliceOutput {
    SliceOutput {
        output: Output::default(),
        rejects: Vec::new(),
        max_sequence: None,
        tie_example: None,
        old_images: OldImages::default(),
    }
}

/// Flushes, and adds the rejects, the watermark and the tie of some events to a result.
async fn report(
    means: &SliceMeans,
    fold: &mut Fold<'_>,
    (changes, places): (&Changes, &Places),
    result: &mut SliceOutput,
) -> Result<()> {
    fold.flush().await?;
    let (table, grouped) = (&means.table, changes.grouped());
    let rejected = fold
        .rejected
        .drain(..)
        .map(|event| (event, Code::LateBeyondRetention));
    let mut rejected: Vec<(u32, Code)> = rejected.collect();
    rejected.sort_unstable();
    let rejects: Vec<InvalidEvent> = slice::rejects_of(table, places, grouped, &rejected)?;
    result.rejects.extend(rejects);
    let greatest = slice::accepted_max(table, &means.rules, grouped, &rejected)?;
    result.max_sequence = result.max_sequence.take().max(greatest);
    let tie = slice::tie_example(table, places, grouped, fold.tie_example.take());
    result.tie_example = result.tie_example.take().or(tie);
    result.old_images.add(std::mem::take(&mut fold.old_images));
    Ok(())
}
