//! What a merged slice reports apart from its rows.

use tidegate_change::sequence::SequenceBytes;
use tidegate_change::source::{InvalidEvent, Place};
use tidegate_change::{Code, Error, Result, json};
use tidegate_merge::{Grouped, MergeRules};

use crate::events::event_part::Places;
use crate::events::reject::rule_reject;
use crate::table::TableView;

/// Events that the merge did not take, as rejects.
///
/// # Errors
/// `INTERNAL` for an event that is not there.
pub(crate) fn rejects_of(
    table: &TableView,
    places: &Places,
    grouped: &Grouped,
    rejects: &[(u32, Code)],
) -> Result<Vec<InvalidEvent>> {
    let nowhere = || Error::internal("a reject has no place");
    rejects
        .iter()
        .map(|(event, code)| {
            let event = *event as usize;
            let (source, row) = places.get(event).ok_or_else(nowhere)?;
            let file = table.sources.get(source as usize).ok_or_else(nowhere)?;
            let raw = event_json(table, grouped, event)?;
            let place = Place {
                row,
                ..Place::default()
            };
            Ok(rule_reject(*code, file, place, raw))
        })
        .collect()
}

/// An event as JSON of the columns that the table stores.
fn event_json(table: &TableView, grouped: &Grouped, event: usize) -> Result<String> {
    let events = grouped.events();
    let mut object = serde_json::Map::new();
    for (column, values) in table.layout.key_columns().zip(&events.keys) {
        object.insert(column.name.clone(), json::value_at(values, event)?);
    }
    let payload_row = events.payload_row(u32::try_from(event).unwrap_or(u32::MAX)) as usize;
    for (column, payload) in table.layout.payload_columns().zip(&events.payload) {
        let value = match &payload.values {
            Some(values) => json::value_at(values, payload_row)?,
            None => serde_json::Value::Null,
        };
        object.insert(column.name.clone(), value);
    }
    object.insert("_sequence".into(), json::value_at(&events.sequence, event)?);
    Ok(serde_json::Value::Object(object).to_string())
}

/// The greatest sequence of the events that were taken (R-W1); `rejects` are ascending.
///
/// # Errors
/// `INTERNAL` when a sequence cannot be encoded.
pub(crate) fn accepted_max(
    table: &TableView,
    rules: &MergeRules,
    grouped: &Grouped,
    rejects: &[(u32, Code)],
) -> Result<Option<SequenceBytes>> {
    if rejects.is_empty() {
        return grouped.max_sequence(rules);
    }
    let rows = table.encoder.encode(&grouped.events().sequence)?;
    let rejected = |event: usize| {
        u32::try_from(event)
            .is_ok_and(|e| rejects.binary_search_by_key(&e, |(own, _)| *own).is_ok())
    };
    let taken = rows
        .iter()
        .enumerate()
        .filter(|(event, _)| !rejected(*event));
    Ok(taken.map(|(_, row)| row).max().map(SequenceBytes::from_row))
}

/// The position of the last event of a key with a tie (R-T5). Warnings never show the key itself.
pub(crate) fn tie_example(
    table: &TableView,
    places: &Places,
    grouped: &Grouped,
    key: Option<u32>,
) -> Option<String> {
    let events = grouped.event_rows(key? as usize);
    let (source, row) = events
        .filter_map(|event| places.get(event as usize))
        .max()?;
    let file = table.sources.get(source as usize)?;
    Some(format!("{file} record {}", row + 1))
}
