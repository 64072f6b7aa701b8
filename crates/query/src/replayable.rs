//! Which quarantined events `rejects replay` applies, and which it has applied already.
//!
//! A replay consumes the rejects like a topic whose offsets are table versions. The offset is committed
//! with the replayed events, so each is replayed once.

use arrow::array::{AsArray, BooleanArray, RecordBatch, StringArray};
use arrow::compute::filter_record_batch;
use serde::de::IgnoredAny;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableSnapshot;

/// Name of the offset. A colon cannot occur in the name of a Kafka topic.
pub const OFFSET: &str = "tidegate:rejects/0";

/// The first version whose rejects have not been replayed.
#[must_use]
pub fn next_version(snapshot: &TableSnapshot) -> i64 {
    let stored = snapshot
        .transactions
        .get(&format!("{}/{OFFSET}", snapshot.metadata.id));
    stored.map_or(0, |offset| offset.version)
}

/// Keeps the rejects that can be replayed or, if `replayable` is false, the others.
///
/// Events that were too late are stored as table rows, and malformed or badly encoded records inexactly.
/// Replaying those would apply something that the source never sent.
///
/// # Errors
/// `INTERNAL` unless the batch comes from [`crate::rejects`].
pub fn select(rejects: &RecordBatch, replayable: bool) -> Result<RecordBatch> {
    let is_exact = |event: &str| {
        event.trim_start().starts_with('{')
            && !event.contains(char::REPLACEMENT_CHARACTER)
            && serde_json::from_str::<IgnoredAny>(event).is_ok()
    };
    let pairs = text(rejects, "reason")?.iter().zip(text(rejects, "event")?);
    let keep: BooleanArray = pairs
        .map(|(reason, event)| {
            // A mirror sends only valid text, so a replacement character in a parked event is part of its value.
            let is_parked = reason == Some(Code::Parked.as_str());
            reason != Some(Code::LateBeyondRetention.as_str())
                && event
                    .is_some_and(|event| (is_parked && event.starts_with('{')) || is_exact(event))
        })
        .map(|found| Some(found == replayable))
        .collect();
    filter_record_batch(rejects, &keep)
        .map_err(|e| Error::internal("failed to filter rejects").with_source(e))
}

/// A text column of rejects.
///
/// # Errors
/// `INTERNAL` if there is no such column.
pub fn text<'a>(rejects: &'a RecordBatch, name: &str) -> Result<&'a StringArray> {
    let column = rejects
        .column_by_name(name)
        .and_then(|column| column.as_string_opt());
    column.ok_or_else(|| Error::internal(format!("rejects lack the column {name}")))
}
