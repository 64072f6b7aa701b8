//! Finds the rows of a snapshot that differ from the table.

use std::sync::Arc;

use tidegate_change::sequence::SequenceBytes;
use tidegate_change::{CanonicalKeys, Result, hidden};
use tidegate_delta::data::{ReadOptions, read_file};
use tidegate_index::Location;
use tidegate_merge::Grouped;
use tidegate_merge::snapshot::{presence_column, present, unchanged};

use super::{Seen, check_unwritten, duplicate_key};
use crate::events::event_part::Places;
use crate::merge::lookup::stored_rows::check_count;
use crate::merge::slice::SliceMeans;
use crate::merge::slice::unseen::projection;

/// The events that are new or changed, ascending. Stored rows are streamed, not held.
pub(super) async fn changed(
    means: &SliceMeans,
    version: &SequenceBytes,
    grouped: &Grouped,
    places: &Places,
) -> Result<(Vec<u32>, Seen)> {
    let (table, events) = (&means.table, grouped.events());
    let hashes = CanonicalKeys::encode(grouped.key_columns())?.index_hashes(table.index.seed());
    let located = table.locate(grouped.key_columns(), &hashes).await?;
    let (mut changed, mut by_file) = (Vec::new(), vec![Vec::new(); located.files.len()]);
    for (key, location) in located.locations.iter().enumerate() {
        let own = grouped.event_rows(key);
        match *location {
            Location::Live { file, row } => {
                by_file[file as usize].extend(own.map(|event| (row, event)));
            }
            Location::Absent | Location::Tombstone { .. } => changed.extend(own),
        }
    }
    let payload = table.layout.payload_columns().zip(&events.payload);
    let carried = payload
        .filter(|(_, own)| own.values.is_some())
        .map(|(own, _)| own.name.as_str());
    let state = presence_column(&table.layout).into_iter();
    let columns = projection(table, carried.chain(state).chain([hidden::SEQUENCE]));
    let mut seen = Seen::new();
    for (file, mut matches) in located.files.iter().zip(by_file) {
        if matches.is_empty() {
            continue;
        }
        matches.sort();
        let (positions, matches): (Vec<u32>, Vec<u32>) = matches.into_iter().unzip();
        if let Some(repeated) = means.matches.find(&file.path, &positions) {
            return Err(duplicate_key(
                table,
                places.get(matches[repeated] as usize).into_iter(),
            ));
        }
        seen.entry(Arc::clone(&file.path))
            .or_default()
            .extend(&positions);
        let mut options = ReadOptions::at(Arc::clone(&columns), positions);
        options.batch_bytes = means.limits.stored_bytes(means.limits.at_once());
        let mut stored = read_file(
            &table.root,
            &table.schema,
            table.file(&file.path)?,
            &options,
        )
        .await?;
        let mut done = 0;
        while let Some(batch) = stored.next_batch().await? {
            let own = &matches[done..done + batch.positions.len()];
            let differs = !&unchanged(&means.rules, events, own, &batch.rows)?;
            let replaced = &differs & &present(&table.layout, &batch.rows)?;
            check_unwritten(means, version, &batch.rows, &replaced)?;
            changed.extend(differs.set_indices().map(|row| own[row]));
            done += own.len();
        }
        check_count(&file.path, done, matches.len())?;
    }
    changed.sort_unstable();
    Ok((changed, seen))
}
