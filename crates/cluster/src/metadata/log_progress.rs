//! A table's progress as its Delta log records it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::limits::{BATCH_MARKS_MAX, OFFSETS_MAX};
use super::{BatchMark, Producers, Refusal, TableState, Watermark, producers};

/// Batch ids, producers, offsets and watermark of one version.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogProgress {
    /// Number of batches applied.
    pub batches_count: u64,
    /// The latest batches, oldest first.
    pub marks: Vec<BatchMark>,
    /// Sources with sequence numbers.
    pub producers: Producers,
    /// Next offset by `source/partition`.
    pub offsets: BTreeMap<String, i64>,
    /// Greatest sequence of any accepted event.
    pub watermark: Watermark,
}

impl LogProgress {
    /// The progress of a table without some of its sources.
    pub(crate) fn without_sources(table: &TableState, sources: &[String]) -> Self {
        let mut producers = table.producers.clone();
        for source in sources {
            producers.remove(source);
        }
        let mut marks = Vec::from(table.marks.clone());
        // A number that stayed in a mark would count against a later source of the same name.
        for mark in &mut marks {
            mark.sequence
                .take_if(|sequence| !producers.contains_key(&sequence.source));
        }
        Self {
            batches_count: table.batches_count,
            marks,
            producers,
            offsets: table.offsets.clone(),
            watermark: table.watermark.clone(),
        }
    }

    pub(super) fn check(&self, protocol: u32) -> Result<(), Refusal> {
        producers::require_room(self.producers.keys(), protocol)?;
        let fits = self.marks.len() <= BATCH_MARKS_MAX
            && self.offsets.len() <= OFFSETS_MAX
            && self.batches_count >= self.marks.len() as u64;
        fits.then_some(()).ok_or_else(|| Refusal::Limit {
            what: "batch ids or offsets in the Delta log".into(),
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
