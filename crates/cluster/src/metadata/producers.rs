//! The sources of a table's numbered batches. They never expire, because a number applies once however old it is.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use tidegate_change::SharedMap;

use super::limits::{BATCH_MARKS_MAX, LEGACY_SOURCES_MAX, SOURCE_NAMES_BYTES_MAX, SOURCES_MAX};
use super::{BatchMark, Refusal};
use crate::format::Feature;

/// The subject of the [`Refusal::Limit`] on sources.
pub(super) const LIMIT_SUBJECT: &str = "sources";

/// Sources by name. Copies share their entries, because every Raft entry copies the state of its table.
pub type Producers = SharedMap<String, ProducerMark>;

/// What a table keeps of a source, in addition to its latest batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProducerMark {
    /// Latest incarnation of the producer.
    pub producer_epoch: u64,
    /// Greatest number of a batch whose id was forgotten.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forgotten: Option<u64>,
    /// Commit time of the latest such batch, milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<i64>,
}

/// Adds a batch to the latest ones. Of the oldest, only its number and time are kept, with its source.
pub(crate) fn remember(
    marks: &mut VecDeque<BatchMark>,
    producers: &mut Producers,
    mark: BatchMark,
    protocol: u32,
) {
    if let Some(sequence) = &mark.sequence {
        let producer = producers.get_or_default(&sequence.source);
        producer.producer_epoch = producer.producer_epoch.max(sequence.producer_epoch);
    }
    marks.push_back(mark);
    if marks.len() > BATCH_MARKS_MAX
        && let Some(oldest) = marks.pop_front()
        && let Some(sequence) = oldest.sequence
        && let Some(producer) = producers.get_mut(&sequence.source)
    {
        producer.forgotten = producer.forgotten.max(Some(sequence.number));
        producer.time_ms = Feature::MANY_SOURCES
            .is_in(protocol)
            .then_some(oldest.time_ms);
    }
}

/// Rejects more sources than one table may have.
pub(super) fn require_room<'a>(
    names: impl Iterator<Item = &'a String> + Clone,
    protocol: u32,
) -> Result<(), Refusal> {
    let count_max = if Feature::MANY_SOURCES.is_in(protocol) {
        SOURCES_MAX
    } else {
        LEGACY_SOURCES_MAX
    };
    let bytes: usize = names.clone().map(|name| escaped_bytes(name)).sum();
    if names.count() <= count_max && bytes <= SOURCE_NAMES_BYTES_MAX {
        return Ok(());
    }
    Err(Refusal::Limit {
        what: LIMIT_SUBJECT.into(),
    })
}

/// The hint of the error that [`require_room`] causes.
pub(super) fn limit_hint(table: &str) -> String {
    format!(
        "list them with `tidegate table sources {table}`, and remove unused ones with \
         `tidegate table forget-sources {table} SOURCE...`; the limit is {SOURCES_MAX}"
    )
}

/// An upper bound of a name's length in JSON.
fn escaped_bytes(name: &str) -> usize {
    let width = |byte| match byte {
        ..b' ' => 6,
        b'"' | b'\\' => 2,
        _ => 1,
    };
    name.bytes().map(width).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_depends_on_the_protocol_and_the_stored_names() {
        let fits = |name: &str, count, protocol| {
            require_room(std::iter::repeat_n(&name.to_owned(), count), protocol).is_ok()
        };
        assert!(fits("a", 64, 8) && !fits("a", 65, 8));
        assert!(fits("a", 10_000, 9) && !fits("a", 10_001, 9));
        assert!(fits(&"a".repeat(256), 8_192, 9));
        assert!(!fits(&"\u{1}".repeat(256), 1_400, 9));
    }
}
