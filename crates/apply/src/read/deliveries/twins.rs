//! Finds records that an append table cannot tell apart: equal values at one log position (R-K7).

use std::collections::HashSet;

use arrow::array::AsArray;
use tidegate_change::position::FileKey;
use tidegate_change::{SourceBatch, Warning, WarningCode};

use crate::events::event_part::EventPart;

/// Warns of equal records within a run of one position. A connector that resends starts over at an earlier one.
pub(crate) fn warning(batch: &SourceBatch, part: &EventPart) -> Option<Warning> {
    batch.position.as_ref()?;
    let keys = part.keys.first()?.as_binary_opt::<i32>()?;
    let (mut run, mut digests) = (None, HashSet::new());
    let mut twins = keys.iter().zip(&part.places.rows).filter(|(key, _)| {
        let key = key.filter(|key| FileKey::parse(key).is_none());
        let Some((place, digest)) = key.and_then(<[u8]>::split_last_chunk::<8>) else {
            return false;
        };
        if run.replace(place) != Some(place) {
            digests.clear();
        }
        !digests.insert(digest)
    });
    let (_, record) = twins.next()?;
    let message = "identical rows share a log position, as after COPY, and only one was appended; unless the connector \
                   resent it, give the source table a unique column, or set provide.transaction.metadata=true";
    let at = format!("{} record {}", batch.origin.file, record + 1);
    Some(
        Warning::new(WarningCode::Ties, message)
            .at(at)
            .times(1 + twins.count() as u64),
    )
}
