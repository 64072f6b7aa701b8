//! Groups, finds and resolves the events of a slice, in a table without history.

use std::ops::Range;

use tidegate_change::Result;
use tidegate_change::spec::TableMode;
use tidegate_merge::{Grouped, Stored, group_by_arrival, resolve};

use super::constraints::{check_key, check_omitted_columns};
use super::{
    MergedSlice, SliceMeans, SliceOutput, Sliced, accepted_max, rejects_of, tie_example,
    write_together,
};
use crate::events::event_part::Places;
use crate::events::partition::Slice;
use crate::merge::lookup::need::Need;
use crate::merge::lookup::stored_rows::ReadRoom;
use crate::merge::lookup::{self, Found};
use crate::read::constraints::enforces_key;

/// How far stored rows may exceed their limit before a slice is cut, so that ordinary errors of the estimate cost nothing.
const ROOM_FACTOR: usize = 3;
const ROOM_BYTES_MIN: usize = 48 << 20;
/// The number of slices that then replace it.
const CUT_PARTS: usize = 4;

/// Merges one slice whatever stored rows it needs.
///
/// # Errors
/// Storage failures.
pub(crate) async fn merge_whole(means: &SliceMeans, mut slice: Slice) -> Result<SliceOutput> {
    let SliceMeans { table, rules, .. } = means;
    let grouped = group_by_arrival(rules, slice.take_events()?, &|event| {
        slice.places.arrival(event)
    })?;
    // A resync reads all rows, so that its counters show how far the table had drifted.
    let need = match means.snapshot.is_some() && table.resolved.spec.mode == TableMode::Cdc {
        true => Need::All,
        false => need_of(means, &grouped),
    };
    let found = lookup::find(table, grouped.key_columns(), need).await?;
    let resolved = merge(means, (&grouped, &slice.places), found)?;
    write_together(means, vec![resolved]).await
}

/// Merges one slice without writing it, or cuts it if its stored rows exceed so many bytes.
///
/// # Errors
/// Storage failures.
pub(crate) async fn merge_slice(
    means: &SliceMeans,
    mut slice: Slice,
    stored_bytes_max: usize,
) -> Result<Sliced<MergedSlice>> {
    let SliceMeans { table, rules, .. } = means;
    let grouped = group_by_arrival(rules, slice.take_events()?, &|event| {
        slice.places.arrival(event)
    })?;
    let need = need_of(means, &grouped);
    let sought = lookup::seek(table, grouped.key_columns(), need).await?;
    if let Some(ranges) = sought.ranges(table, stored_bytes_max)? {
        return cut(&grouped, &slice.places, &ranges).map(Sliced::Cut);
    }

    // The estimate misses rows that compress far better than usual, so such a slice is cut when they are read.
    let keys = grouped
        .key_columns()
        .first()
        .map_or(0, |column| column.len());
    let room = match keys {
        0 | 1 => ReadRoom::default(),
        _ => ReadRoom::new(
            stored_bytes_max
                .saturating_mul(ROOM_FACTOR)
                .max(ROOM_BYTES_MIN),
        ),
    };
    let found = match sought.read(table, &room).await {
        Err(_) if keys > 1 && room.is_exceeded() => {
            let step = keys.div_ceil(CUT_PARTS);
            let ranges = (0..keys)
                .step_by(step)
                .map(|first| first..keys.min(first + step));
            return cut(&grouped, &slice.places, &Vec::from_iter(ranges)).map(Sliced::Cut);
        }
        found => found?,
    };
    let resolved = merge(means, (&grouped, &slice.places), found)?;
    Ok(Sliced::Merged(Box::new(resolved)))
}

/// An enforced primary key compares each event with the stored row, although the merge keeps that row anyway.
fn need_of<'a>(means: &'a SliceMeans, grouped: &'a Grouped) -> Need<'a> {
    if enforces_key(&means.table.resolved.spec) {
        Need::All
    } else {
        Need::Merge(&means.rules, grouped)
    }
}

/// The events of ranges of groups as slices, so that what they write follows each other as the groups do.
fn cut(grouped: &Grouped, places: &Places, ranges: &[Range<usize>]) -> Result<Vec<Slice>> {
    let part = |range: &Range<usize>| -> Result<Slice> {
        let groups = range.clone();
        let mut events: Vec<u32> = groups.flat_map(|own| grouped.event_rows(own)).collect();
        // Events of a slice are in order of arrival.
        events.sort_unstable();
        Ok(Slice {
            events: Some(grouped.events().take(&events)?),
            places: places.take(&events)?,
        })
    };
    ranges.iter().map(part).collect()
}

fn merge(
    means: &SliceMeans,
    (grouped, places): (&Grouped, &Places),
    found: Found,
) -> Result<MergedSlice> {
    let SliceMeans { table, rules, .. } = means;
    let stored = Stored {
        refs: &found.refs,
        rows: &found.rows,
        tombstones: &found.tombstones,
    };
    check_key(table, rules, (grouped, Some(places)), &stored)?;
    let mut merged = resolve(rules, grouped, &stored)?;
    check_omitted_columns(table, (grouped, Some(places)), &stored, &merged)?;
    merged.counters.late += found.late;
    means.number_rows(&mut merged, grouped, &|event| places.arrival(event))?;
    Ok(MergedSlice {
        rejects: rejects_of(table, places, grouped, &merged.rejects)?,
        max_sequence: accepted_max(table, rules, grouped, &merged.rejects)?,
        tie_example: tie_example(table, places, grouped, merged.tie_example),
        found,
        merged,
    })
}
