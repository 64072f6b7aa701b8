//! Writes the rows and tombstones of merged slices.

use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_arrays};
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::source::OldImages;
use tidegate_change::{Error, Result};
use tidegate_delta::names;
use tidegate_index::IndexHash;
use tidegate_merge::Merged;
use tokio::task::JoinSet;

use super::{MergedSlice, SliceMeans, SliceOutput};
use crate::merge::lookup::Found;
use crate::merge::writing::open_files::OpenFiles;
use crate::merge::writing::slice_output::Output;
use crate::resources::threads::{died, start};
use crate::table::TableView;
use crate::table::state_files::write_file;

/// Writes what slices came to that were merged beside each other, in the order of their buckets: their rows go to the
/// files of one slice.
///
/// # Errors
/// Failures of storage.
pub(crate) async fn write_together(
    SliceMeans { table, files, .. }: &SliceMeans,
    slices: Vec<MergedSlice>,
) -> Result<SliceOutput> {
    let parts = slices.iter().map(|own| (&own.found, &own.merged));
    let output = write_all((table, files), &parts.collect::<Vec<_>>()).await?;
    let mut all = SliceOutput {
        output,
        rejects: Vec::new(),
        max_sequence: None,
        tie_example: None,
        old_images: OldImages::default(),
    };
    for own in slices {
        all.rejects.extend(own.rejects);
        all.max_sequence = all.max_sequence.max(own.max_sequence);
        all.tie_example = all.tie_example.or(own.tie_example);
        all.old_images.add(own.merged.old_images);
    }
    Ok(all)
}

/// Writes what a merge gave; `found` are the keys that its groups stand for.
///
/// # Errors
/// Failures of storage.
pub(crate) async fn write(
    means: (&TableView, &OpenFiles),
    found: &Found,
    merged: &Merged,
) -> Result<Output> {
    write_all(means, &[(found, merged)]).await
}

async fn write_all(
    (table, files): (&TableView, &OpenFiles),
    parts: &[(&Found, &Merged)],
) -> Result<Output> {
    let mut output = Output::default();
    let rows = parts.iter().map(|(found, merged)| {
        let hashes = hashes_of(found, &merged.row_groups)?;
        Ok((&merged.rows, hashes))
    });
    let rows = rows.collect::<Result<Vec<_>>>()?;
    let (tombstones, hashes) = all_tombstones(parts)?;
    let mut writing = JoinSet::new();
    if tombstones.num_rows() > 0 {
        let (root, own) = (table.root.clone(), tombstones.clone());
        let path = names::state_file(table.attempt, table.next_file());
        // It is synced while the rows are encoded.
        start(&mut writing, async move {
            let bytes = write_file(&root, &path, &own).await?;
            Ok::<_, Error>((path, bytes))
        });
    }
    let placed = output.write_rows(table, files, &rows).await;
    // No task of a failed attempt may keep running.
    let state = writing.join_next().await;
    placed?;
    if let Some(state) = state {
        output.take_tombstones(table, state.map_err(died)??, &tombstones, &hashes)?;
    }
    for (found, merged) in parts {
        output.counters.add(&merged.counters);
        note_places(&mut output, table, found, merged)?;
        output.feed.extend(merged.feed.clone());
    }
    Ok(output)
}

/// Tombstones of all parts, and the hashes of their keys. They hold keys and sequences, no payload.
fn all_tombstones(parts: &[(&Found, &Merged)]) -> Result<(RecordBatch, Vec<IndexHash>)> {
    let Some((_, first)) = parts.first() else {
        return Err(Error::internal("nothing to write"));
    };
    let schema = first.tombstones.schema_ref();
    let own = parts.iter().map(|(_, merged)| &merged.tombstones);
    let tombstones = concat_batches(schema, own)
        .map_err(|e| Error::internal("tombstones of slices cannot be joined").with_source(e))?;
    let mut hashes = Vec::with_capacity(tombstones.num_rows());
    for (found, merged) in parts {
        hashes.extend(hashes_of(found, &merged.tombstone_groups)?);
    }
    Ok((tombstones, hashes))
}

fn hashes_of(found: &Found, groups: &[u32]) -> Result<Vec<IndexHash>> {
    let hash = |key: &u32| found.hashes.get(*key as usize).copied();
    groups
        .iter()
        .map(|key| hash(key).ok_or_else(|| Error::internal("a group has no key")))
        .collect()
}

/// Notes the stored rows that die or get higher floors, and the keys that are gone.
fn note_places(
    output: &mut Output,
    table: &TableView,
    found: &Found,
    merged: &Merged,
) -> Result<()> {
    let mut dead = vec![Vec::new(); found.located.files.len()];
    for key in merged
        .replaced
        .iter()
        .filter(|_| !is_on(Mutant::DeadRowsStay))
    {
        let place = found.live_row(*key as usize);
        let place = place.and_then(|(file, row)| Some((dead.get_mut(file as usize)?, row)));
        let (rows, row) = place.ok_or_else(|| Error::internal("a replaced row has no place"))?;
        rows.push(row);
    }
    for (file, rows) in found.located.files.iter().zip(dead) {
        if !rows.is_empty() {
            let own = output.dead.entry(Arc::clone(&file.path)).or_default();
            own.extend(rows);
        }
    }
    let floors = table.encoder.encode(&merged.floors)?;
    for (key, floor) in merged.raised.iter().zip(&floors) {
        let (path, row) = found
            .row_of(*key as usize)
            .ok_or_else(|| Error::internal("a row with a higher floor has no place"))?;
        let raised = output.raised.entry(Arc::clone(path)).or_default();
        raised.push((row, SequenceBytes::from_row(floor)));
    }
    // A key that lost its state and got no new one is gone.
    let mut is_kept = vec![false; found.hashes.len()];
    for key in merged.row_groups.iter().chain(&merged.tombstone_groups) {
        if let Some(own) = is_kept.get_mut(*key as usize) {
            *own = true;
        }
    }
    let lost = merged.replaced.iter().chain(&merged.superseded_tombstones);
    let gone: Vec<u32> = lost
        .filter(|key| !is_kept.get(**key as usize).copied().unwrap_or_default())
        .copied()
        .collect();
    if !gone.is_empty() {
        let hashes = hashes_of(found, &gone)?;
        let keys = take_arrays(&found.keys, &UInt32Array::from(gone), None)
            .map_err(|e| Error::internal("failed to select removed keys").with_source(e))?;
        output.gone.push(table.index_keys(&keys, hashes)?);
    }
    Ok(())
}
