//! The accumulated result of the slices that one task has merged.

use std::sync::Arc;

use tidegate_change::Result;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::source::OldImages;

use crate::events::reject;
use crate::merge::key_changes::KeyChanges;
use crate::merge::slice::SliceOutput;
use crate::merge::writing::attempt_output::AttemptOutput;
use crate::resources::limits::Limits;
use crate::resources::spill::SpillDirectory;
use crate::resources::spill::kept_batches::KeptBatches;

/// What all slices did together.
#[derive(Debug)]
pub(crate) struct Merged {
    /// What they wrote.
    pub output: AttemptOutput,
    /// Events that are set apart.
    pub rejects: KeptBatches,
    /// Greatest sequence of the events that were taken (R-W1).
    pub max_sequence: Option<SequenceBytes>,
    /// The position of an event whose key has a tie.
    pub tie_example: Option<String>,
    /// What the tied deletes have shown (R-T8).
    pub old_images: OldImages,
    /// Unavailable values that could not be carried (R-K6).
    pub unresolved: u64,
    /// What became of key changes.
    pub key_changes: KeyChanges,
    /// Rows for the journal.
    pub departures: KeptBatches,
}

impl Merged {
    /// Nothing yet.
    ///
    /// # Errors
    /// `INTERNAL` when the place for temporary files is none.
    pub(crate) fn new(limits: &Limits, directory: &Arc<SpillDirectory>) -> Result<Self> {
        Ok(Self {
            output: AttemptOutput::new(limits, directory)?,
            rejects: KeptBatches::new(directory, limits.list_bytes()),
            max_sequence: None,
            tie_example: None,
            old_images: OldImages::default(),
            unresolved: 0,
            key_changes: KeyChanges::default(),
            departures: KeptBatches::new(directory, limits.list_bytes()),
        })
    }

    pub(crate) async fn take(&mut self, part: SliceOutput) -> Result<()> {
        self.output.take(part.output).await?;
        if !part.rejects.is_empty() {
            self.rejects.push(reject::reject_rows(&part.rejects)?)?;
        }
        self.max_sequence = self.max_sequence.take().max(part.max_sequence);
        self.tie_example = self.tie_example.take().or(part.tie_example);
        self.old_images.add(part.old_images);
        Ok(())
    }
}
