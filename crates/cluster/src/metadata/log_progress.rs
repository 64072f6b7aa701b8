//! A table's progress as its Delta log records it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::limits::{BATCH_MARKS_MAX, OFFSETS_MAX, SOURCES_MAX};
use super::{BatchMark, ProducerMark, Refusal, TableState, Watermark};

/// Batch ids, producers, offsets and watermark of one version.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogProgress {
    /// Number of batches applied.
    pub batches_count: u64,
    /// The latest batches, oldest first.
    pub marks: Vec<BatchMark>,
    /// Sources with sequence numbers.
    pub producers: BTreeMap<String, ProducerMark>,
    /// Next offset by `source/partition`.
    pub offsets: BTreeMap<String, i64>,
    /// Greatest sequence of any accepted event.
    pub watermark: Watermark,
}

impl LogProgress {
    pub(super) fn check(&self) -> Result<(), Refusal> {
        let fits = self.marks.len() <= BATCH_MARKS_MAX
            && self.producers.len() <= SOURCES_MAX
            && self.offsets.len() <= OFFSETS_MAX
            && self.batches_count >= self.marks.len() as u64;
        fits.then_some(()).ok_or_else(|| Refusal::Limit {
            what: "batch ids, sources or offsets in the Delta log".into(),
        })
    }

    pub(super) fn replace_in(&self, table: &mut TableState) {
        table.batches_count = self.batches_count;
        table.marks = self.marks.iter().cloned().collect();
        table.producers.clone_from(&self.producers);
        table.offsets.clone_from(&self.offsets);
        table.watermark.clone_from(&self.watermark);
    }
}
