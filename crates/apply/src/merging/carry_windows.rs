//! Splits key changes into windows, so that the stored rows they carry values from fit in memory (R-K6).
//!
//! A change only depends on lower sequences, so windows follow sequence order. Filled changes that a later window
//! depends on are kept, on disk if they are large.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidegate_change::{Error, IndexHash, Result};
use tidegate_merge::MergeRules;

use super::carrying::{fill_group, hashes, old_hashes};
use crate::events::backlog::Backlog;
use crate::events::event_part::{EventPart, EventSchema};
use crate::spill::kept_batches::KeptBatches;
use crate::table::TableView;

/// Assumed bytes of a stored row until one has been read.
const FIRST_ROW_BYTES: usize = 256 << 10;
/// Limits the harm of a window whose rows are much larger than those before.
const WINDOW_GROWTH: usize = 4;

/// What the changes that leave a key need to know about it.
#[derive(Default)]
struct Origin {
    /// Changes from this key that are not filled yet.
    pending: usize,
    /// Its events that need no filling.
    complete: Vec<u32>,
    /// Its filled changes, as number of the kept batch and row.
    filled: Vec<(usize, u32)>,
}

struct Windows<'a> {
    events: &'a EventPart,
    origins: HashMap<IndexHash, Origin>,
    schema: EventSchema,
    kept: KeptBatches,
    kept_count: usize,
}

/// Fills the key changes among some whole chains and adds them to the backlog. Returns the unresolved values.
pub(super) async fn fill(
    table: &TableView,
    rules: &MergeRules,
    events: &EventPart,
    backlog: &mut Backlog,
    bytes_max: usize,
) -> Result<u64> {
    let (new, old) = (hashes(&events.keys)?, old_hashes(events)?);
    let sequences = table.encoder.encode(&events.sequence)?;
    let mut changes = events.lacking_events();
    changes.sort_by_key(|event| sequences.row(*event as usize));
    let mut windows = Windows {
        events,
        origins: HashMap::new(),
        schema: EventSchema::new(&table.layout),
        kept: KeptBatches::new(&backlog.reader().directory, bytes_max),
        kept_count: 0,
    };
    for key in changes.iter().filter_map(|event| old[*event as usize]) {
        windows.origins.entry(key).or_default().pending += 1;
    }
    for (event, key) in (0u32..).zip(&new) {
        if let Some(origin) = windows.origins.get_mut(key)
            && !events.lacks_values(event as usize)
        {
            origin.complete.push(event);
        }
    }
    let carried = backlog.carried().to_vec();
    let (mut rest, mut size, mut unresolved) = (changes.as_slice(), bytes_max / FIRST_ROW_BYTES, 0);
    while !rest.is_empty() {
        let window;
        (window, rest) = rest.split_at(size.clamp(1, rest.len()));
        let mut parts = windows.context(window.iter().filter_map(|event| old[*event as usize]))?;
        parts.push(events.take(window)?);
        let filled = fill_group(table, rules, &parts, &carried).await?;
        let row_bytes = filled.stored_bytes.max(filled.changes.bytes()) / window.len();
        size = (bytes_max / row_bytes.max(1)).min(window.len() * WINDOW_GROWTH);
        unresolved += filled.unresolved;
        windows.keep(
            &filled.changes,
            window.iter().map(|event| new[*event as usize]),
        )?;
        backlog.take(filled.changes)?;
    }
    Ok(unresolved)
}

impl Windows<'_> {
    /// The other events of the keys that a window's changes leave.
    fn context(&mut self, old_keys: impl Iterator<Item = IndexHash>) -> Result<Vec<EventPart>> {
        let (mut visited, mut complete) = (BTreeSet::new(), Vec::new());
        let mut filled: BTreeMap<usize, Vec<u32>> = BTreeMap::new();
        for key in old_keys {
            let origin = self.origins.entry(key).or_default();
            origin.pending -= 1;
            if visited.insert(key) {
                complete.extend(&origin.complete);
                for (batch, row) in &origin.filled {
                    filled.entry(*batch).or_default().push(*row);
                }
            }
        }
        let mut parts = vec![EventPart {
            old_keys: None,
            ..self.events.take(&complete)?
        }];
        let all_columns = vec![true; self.events.payload.len()];
        for (batch, rows) in filled {
            let batch = self.kept.get(batch)?;
            let batch = batch.ok_or_else(|| Error::internal("a filled key change is missing"))?;
            parts.push(self.schema.to_part(&batch, &all_columns)?.take(&rows)?);
        }
        Ok(parts)
    }

    /// Keeps the filled changes whose new key changes again.
    fn keep(
        &mut self,
        changes: &EventPart,
        new_keys: impl Iterator<Item = IndexHash>,
    ) -> Result<()> {
        let (mut needed, mut next) = (Vec::new(), 0);
        for (row, key) in (0u32..).zip(new_keys) {
            if let Some(origin) = self.origins.get_mut(&key).filter(|own| own.pending > 0) {
                origin.filled.push((self.kept_count, next));
                needed.push(row);
                next += 1;
            }
        }
        if !needed.is_empty() {
            self.kept
                .push(self.schema.to_batch(&changes.take(&needed)?)?)?;
            self.kept_count += 1;
        }
        Ok(())
    }
}
