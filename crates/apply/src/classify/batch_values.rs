//! Values that come with the batch instead of its events.

use arrow::array::ArrayRef;
use tidegate_change::Result;

use super::Classifier;
use crate::read::spec::ReadSpec;

/// Empty for an ordinary batch.
#[derive(Debug, Default)]
pub(super) struct BatchValues {
    /// The sequence of all rows of a snapshot, as an array of one element.
    pub(super) sequence: Option<ArrayRef>,
}

impl Classifier {
    /// The classifier for one batch.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a snapshot's version or position has the wrong type.
    pub(crate) fn for_batch(mut self, read: &ReadSpec) -> Result<Self> {
        if let Some(snapshot) = &read.snapshot {
            self.batch.sequence = Some(snapshot.given.sequence(&self.spec, &self.sequence_type)?);
        }
        Ok(self)
    }
}
