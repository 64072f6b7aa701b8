//! Finds the deletes that arrive after a newer upsert of their key.
//!
//! Such a delete only becomes a floor, and removes no tied upsert (R-T8). If the newer upsert came in an earlier batch,
//! it may have replaced the values that tell a delete from an update's old image. The same must therefore hold within
//! a batch, or else the rows would depend on where a batch ends.

use crate::group::instants::is_upsert;
use crate::sequences::{NONE, Pool, position};
use crate::{ArrivalOf, EventArrival, Events, MergeRules};

use super::order::Order;

/// By event: the newer upsert that arrived before it, or [`NONE`]. Empty if no delete is late.
#[derive(Debug, Default)]
pub(crate) struct LateDeletes(Vec<u32>);

impl LateDeletes {
    pub(super) fn find(
        rules: &MergeRules,
        events: &Events,
        pool: &Pool,
        order: &Order,
        arrival: ArrivalOf<'_>,
    ) -> Self {
        let mut found = Self::default();
        if !rules.ties.is_ordered() || order.starts.len() > order.rows.len() {
            return found;
        }
        let is_upsert = |event: &&u32| is_upsert(rules, events, **event);
        for bounds in order.starts.windows(2) {
            let rows = &order.rows[position(bounds[0])..position(bounds[1])];
            let Some(first_delete) = rows.iter().position(|event| !is_upsert(&event)) else {
                continue;
            };
            // The first upsert to arrive among those of the higher instants.
            let mut earliest: Option<(EventArrival, u32)> = None;
            let instants = rows[first_delete..].chunk_by(|a, b| pool.is_equal(*a, *b));
            for instant in instants.rev() {
                for delete in instant.iter().filter(|event| !is_upsert(event)) {
                    if let Some((_, upsert)) = earliest.filter(|own| own.0 < arrival(*delete)) {
                        found.0.resize(events.len(), NONE);
                        found.0[position(*delete)] = upsert;
                    }
                }
                let upserts = instant.iter().filter(is_upsert);
                earliest = upserts
                    .map(|own| (arrival(*own), *own))
                    .chain(earliest)
                    .min();
            }
        }
        found
    }

    /// The newer upsert that arrived before a delete, or [`NONE`].
    pub(crate) fn newer_upsert(&self, delete: u32) -> u32 {
        self.0.get(position(delete)).copied().unwrap_or(NONE)
    }
}
