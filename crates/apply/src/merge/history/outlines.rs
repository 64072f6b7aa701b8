//! Finds the stored records around late events, searching backwards from the highest slot.

use tidegate_change::history::slot_hash;
use tidegate_change::{Error, Result};
use tidegate_index::{IndexHash, KeyRank};
use tidegate_merge::history::{HistoryRules, Outline, Reach, RecordPlace};

use super::records::{locate, read_places};
use crate::table::TableView;

/// Slots per key in the first round; most late events are only slightly late.
const FIRST_WINDOW: i32 = 4;
const WINDOW_GROWTH: i32 = 8;
const WINDOW_MAX: i32 = 16 << 10;

/// The search for one key.
pub(super) struct Search {
    pub(super) hash: IndexHash,
    /// Set if the index has shards.
    pub(super) rank: Option<KeyRank>,
    pub(super) reach: Reach,
    /// The slots from 1 to this one may still be needed.
    pub(super) unread: i32,
    pub(super) outlines: Vec<Outline>,
}

/// Reads outlines until each key has all records from the last one before its reach on.
pub(super) async fn complete(
    table: &TableView,
    rules: &HistoryRules,
    searches: &mut [Search],
) -> Result<()> {
    let columns = Outline::projection(rules);
    let mut window = FIRST_WINDOW;
    loop {
        let (mut hashes, mut owners) = (Vec::new(), Vec::<usize>::new());
        for (at, search) in searches.iter_mut().enumerate() {
            let rest = (search.unread - window).max(0);
            hashes.extend((rest + 1..=search.unread).map(|slot| slot_hash(search.hash, slot)));
            owners.resize(hashes.len(), at);
            search.unread = rest;
        }
        if hashes.is_empty() {
            return Ok(());
        }
        let ranks: Vec<_> = owners.iter().filter_map(|at| searches[*at].rank).collect();
        let places = locate(table, &hashes, &ranks).await?;
        let places: Option<Vec<RecordPlace>> = places.into_iter().collect();
        let places = places.ok_or_else(|| {
            Error::corrupt(format!(
                "table {}: a history record is missing",
                table.resolved.spec.name
            ))
        })?;
        for (rows, indices) in read_places(table, &places, (&columns, &columns)).await? {
            let outlines =
                Outline::decode(rules, &rows, indices.iter().map(|at| places[*at].clone()))?;
            for (at, outline) in indices.into_iter().zip(outlines) {
                let search = &mut searches[owners[at]];
                if search
                    .reach
                    .first()
                    .is_some_and(|first| outline.ends_search_for(first))
                {
                    search.unread = 0;
                }
                search.outlines.push(outline);
            }
        }
        window = (window * WINDOW_GROWTH).min(WINDOW_MAX);
    }
}
