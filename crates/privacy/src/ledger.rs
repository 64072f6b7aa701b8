//! What a table remembers about an erased key, and what happens to the key's later events.
//!
//! Only an upsert that is newer than a finished erasure makes the key a new record. A replay or a copy never does.

use arrow::array::{Array, AsArray};
use arrow::datatypes::{Int64Type, TimestampMicrosecondType};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::SourceBatch;

/// The end of a database's log at an erasure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    /// The latest epoch that a copy had then. A later copy may read another server, whose positions are unrelated.
    pub epoch: i64,
    pub position: i64,
}

/// One erased key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    /// Events up to this sequence are older than the erasure.
    pub floor: Value,
    /// So are the changes that a mirror's database committed up to this time, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_time: Option<i64>,
    /// And so are those before this position, whatever the database's clock was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_end: Option<LogEnd>,
    /// And so are the files and records that a pipeline's source had at this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub erased_ms: Option<i64>,
    /// The id that keys its hash, if that is one of the ledger's `other_hash_ids`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash_id: Option<String>,
    /// Whether the floor has a personal value of an erased row.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_erased_floor: bool,
    /// Whether it stands for a reject or a row without a key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_alias: bool,
    /// Whether no erasure has found it in a file.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unmatched: bool,
    /// Whether its erasure has yet to finish. Until then it gets no events.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_pending: bool,
    /// Whether newer events are dropped too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_blocked: bool,
    /// Whether a newer event has made it a new record.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_returned: bool,
}

/// An event of an erased key.
#[derive(Clone, Copy, Debug)]
pub struct ErasedEvent {
    /// Whether the event writes a row.
    pub is_upsert: bool,
    /// Whether the event belongs to a snapshot or a copy.
    pub is_snapshot: bool,
    /// Whether the event's sequence or position is newer than the erasure.
    pub is_newer: bool,
    /// Whether it was already in the pipeline's source at the erasure, whatever its sequence.
    pub was_waiting: bool,
}

/// What happens to an event of an erased key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventAction {
    Apply,
    /// It is applied, and the key is a new record.
    Return,
    Drop,
    /// It is dropped, and so are all events up to it. A tombstone would store the key.
    RaiseFloor,
    /// It is dropped, and shows that the source still has the row.
    InSource,
}

/// Decides what happens to an event of an erased key.
#[must_use]
pub fn judge(entry: &Entry, event: ErasedEvent) -> EventAction {
    match (event.is_upsert, event.is_newer) {
        (true, _) if entry.has_returned && event.was_waiting => EventAction::Drop,
        (_, true) if entry.has_returned => EventAction::Apply,
        _ if entry.has_returned => EventAction::Drop,
        (true, _) if event.is_snapshot => EventAction::InSource,
        (true, true) if entry.is_blocked => EventAction::InSource,
        (true, true) if !entry.is_pending && !event.was_waiting => EventAction::Return,
        (_, true) if !entry.is_blocked => EventAction::RaiseFloor,
        _ => EventAction::Drop,
    }
}

/// Whether a mirror's database committed a change before the erasure, which the mirror had not read by then.
pub fn was_committed_before(entry: &Entry, batch: &SourceBatch, row: usize) -> bool {
    let member = |name: &str| {
        let values = batch
            .position
            .as_ref()?
            .as_struct_opt()?
            .column_by_name(name)?;
        Some(values.as_primitive_opt::<Int64Type>()?.value(row))
    };
    if let Some(end) = entry.log_end
        && let Some((epoch, position)) = member("epoch").zip(member("lsn"))
        && epoch <= end.epoch
        && position < end.position
    {
        return true;
    }
    // A standby may not have received the change by then.
    let committed = commit_micros(batch, row);
    committed.is_some() && committed <= entry.source_time
}

/// When the source committed an event, if its format tells that.
#[must_use]
pub fn commit_micros(batch: &SourceBatch, row: usize) -> Option<i64> {
    let times = batch.commit_times.as_ref()?;
    let times = times.as_primitive_opt::<TimestampMicrosecondType>()?;
    times.is_valid(row).then(|| times.value(row))
}

#[cfg(test)]
mod tests {
    use super::EventAction::{Apply, Drop, InSource, RaiseFloor, Return};
    use super::*;

    #[test]
    fn only_a_later_upsert_makes_an_erased_key_a_new_record() {
        let upsert = ErasedEvent {
            is_upsert: true,
            is_snapshot: false,
            is_newer: true,
            was_waiting: false,
        };
        let waiting = ErasedEvent {
            was_waiting: true,
            ..upsert
        };
        let replay = ErasedEvent {
            is_newer: false,
            ..upsert
        };
        let copy = ErasedEvent {
            is_snapshot: true,
            ..upsert
        };
        let delete = ErasedEvent {
            is_upsert: false,
            ..upsert
        };
        for (stored, expected) in [
            ("{}", [Return, Drop, InSource, RaiseFloor, RaiseFloor]),
            (
                r#"{"is_blocked":true}"#,
                [InSource, Drop, InSource, Drop, InSource],
            ),
            (
                r#"{"is_pending":true}"#,
                [RaiseFloor, Drop, InSource, RaiseFloor, RaiseFloor],
            ),
            (
                r#"{"has_returned":true}"#,
                [Apply, Drop, Apply, Apply, Drop],
            ),
        ] {
            let entry: Entry = serde_json::from_str(stored).unwrap();
            let found = [upsert, replay, copy, delete, waiting].map(|event| judge(&entry, event));
            assert_eq!(found, expected, "{stored}");
        }
    }
}
