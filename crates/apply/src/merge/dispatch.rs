//! Passes a slice to the merge of its table's mode.

use tidegate_change::Result;

use crate::events::partition::Slice;
use crate::merge::slice::{SliceMeans, Sliced, merge_slice, write_together};
use crate::merge::{history, snapshot};

/// Merges one slice, or cuts it where its keys need more than so many bytes of stored rows.
///
/// Few bytes of events may ask for many of the table, and only the index knows for how many.
///
/// # Errors
/// Failures of storage; faults of the rules.
pub(crate) async fn run(
    means: &SliceMeans,
    slice: Slice,
    stored_bytes_max: usize,
) -> Result<Sliced> {
    if !means.writes_separately() {
        let output = match &means.snapshot {
            Some(sequence) => Box::pin(snapshot::merge(means, sequence, slice)).await?,
            None => history::merge_whole(means, slice).await?,
        };
        return Ok(Sliced::Merged(Box::new(output)));
    }
    Ok(match merge_slice(means, slice, stored_bytes_max).await? {
        Sliced::Merged(own) => {
            let output = write_together(means, vec![*own]).await?;
            Sliced::Merged(Box::new(output))
        }
        Sliced::Cut(parts) => Sliced::Cut(parts),
    })
}

#[cfg(test)]
#[path = "dispatch_tests.rs"]
mod tests;
