//! Gives each delete without a sequence, such as a Kafka tombstone, the latest sequence of its key (R-T10).
//!
//! That is the greatest among the stored state and the events that arrived before the delete. It then ties with the
//! latest upsert, and removes it because it follows it:
//!
//! ```text
//! stored row at 7; offset 40: upsert at 9; offset 41: tombstone; offset 42: upsert at 12
//! the tombstone becomes a delete at 9, as it would in a batch of its own
//! ```

use std::collections::HashMap;

use tidegate_change::sequence::SequenceBytes;
use tidegate_change::{CanonicalKeys, Result};
use tidegate_merge::EventArrival;

use super::key_changes::latest_sequences;
use crate::events::backlog::Backlog;
use crate::events::event_part::EventPart;
use crate::table::TableView;

/// The undated deletes of each key by arrival, each with the latest sequence that is known to precede it.
type DeletesByKey = HashMap<Box<[u8]>, Vec<(EventArrival, Option<SequenceBytes>)>>;

/// Replaces the undated deletes of a backlog. One whose key has no earlier event has nothing to delete, and is dropped.
///
/// # Errors
/// Storage failures.
pub(super) async fn date_deletes(table: &TableView, backlog: &mut Backlog) -> Result<()> {
    if !backlog.has_undated() {
        return Ok(());
    }
    let parts = backlog.take_undated()?;
    let mut deletes = DeletesByKey::new();
    for part in &parts {
        let keys = CanonicalKeys::encode(&part.keys)?;
        for (event, stored) in (0u32..).zip(latest_sequences(table, &part.keys).await?) {
            let own = deletes.entry(keys.get(event as usize).into()).or_default();
            own.push((part.places.arrival(event), stored));
        }
    }
    deletes.values_mut().for_each(|own| own.sort_unstable());
    backlog.visit(|part| note_events(table, part, &mut deletes))?;
    for own in deletes.values_mut() {
        let mut latest = None;
        for (_, sequence) in own {
            latest = latest.max(sequence.take());
            sequence.clone_from(&latest);
        }
    }
    for part in parts {
        backlog.take(dated(table, part, &deletes)?)?;
    }
    Ok(())
}

/// Offers the sequence of each event to the next undated delete of its key.
fn note_events(table: &TableView, part: &EventPart, deletes: &mut DeletesByKey) -> Result<()> {
    let keys = CanonicalKeys::encode(&part.keys)?;
    for (event, sequence) in (0u32..).zip(&table.encoder.encode(&part.sequence)?) {
        let Some(own) = deletes.get_mut(keys.get(event as usize)) else {
            continue;
        };
        let arrival = part.places.arrival(event);
        let next = own.partition_point(|(delete, _)| *delete < arrival);
        if let Some((_, latest)) = own.get_mut(next) {
            *latest = latest.take().max(Some(SequenceBytes::from_row(sequence)));
        }
    }
    Ok(())
}

fn dated(table: &TableView, part: EventPart, deletes: &DeletesByKey) -> Result<EventPart> {
    let keys = CanonicalKeys::encode(&part.keys)?;
    let sequence_of = |event: u32| {
        let (own, arrival) = (
            deletes.get(keys.get(event as usize))?,
            part.places.arrival(event),
        );
        let at = own.partition_point(|(delete, _)| *delete < arrival);
        own.get(at)?.1.as_ref()
    };
    let sequences: Vec<_> = (0..).take(part.len()).map(sequence_of).collect();
    let mut dated = part.retain(|event| sequences[event].is_some())?;
    dated.sequence = table
        .encoder
        .decode_bytes(sequences.into_iter().filter(Option::is_some))?;
    dated
        .places
        .ranks
        .iter_mut()
        .for_each(|rank| rank.set_undated(false));
    Ok(dated)
}
