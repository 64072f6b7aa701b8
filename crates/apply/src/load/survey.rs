//! Decides from the footers whether the sources look sorted, and divides their chunks among lanes.

use std::collections::VecDeque;
use std::ops::Range;

use tidegate_change::Result;
use tidegate_decode::{Chunks, DecodePlan};

use super::Suited;
use crate::events::backlog::ORDERED_EVENTS_MIN;
use crate::read::{NumberedSource, source_bytes};
use crate::work::SourceFile;

/// Consecutive chunks of one source.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Segment {
    /// The position of the source among those surveyed.
    pub source: usize,
    pub chunks: Range<usize>,
}

/// The number of chunks of each source, provided that all are Parquet files that ascend by key.
pub(super) fn count_chunks(
    plan: &DecodePlan,
    sources: &[NumberedSource<'_>],
    open: impl Fn(&SourceFile) -> Result<Chunks>,
) -> Suited<Vec<usize>> {
    source_bytes(sources).ok_or("a source is not a regular file")?;
    sources.iter().for_each(|own| own.source.prefetch());
    let (mut counts, mut rows, mut last) = (Vec::new(), 0u64, None);
    for NumberedSource { source, .. } in sources {
        if plan.skips_file(&source.name) {
            return Err("a source belongs to another table".into());
        }
        let chunks = open(source)?;
        let file = chunks.ascending_file(plan);
        let file = file.ok_or("a source is not a Parquet file with ascending key statistics")?;
        if let Some((least, greatest)) = file.bounds
            && last.replace(greatest).is_some_and(|before| before > least)
        {
            return Err("the key ranges of the sources do not ascend".into());
        }
        rows = rows.saturating_add(file.rows);
        counts.push(chunks.count());
    }
    match rows >= ORDERED_EVENTS_MIN {
        true => Ok(counts),
        false => Err("the batch is small".into()),
    }
}

/// Divides the chunks into at most `lanes` consecutive, non-empty shares of about equal length.
pub(super) fn divide(counts: &[usize], lanes: usize) -> Vec<VecDeque<Segment>> {
    let share = counts.iter().sum::<usize>().div_ceil(lanes);
    let (mut shares, mut room) = (Vec::<VecDeque<_>>::new(), 0);
    for (source, count) in counts.iter().copied().enumerate() {
        let mut start = 0;
        while start < count {
            if room == 0 {
                shares.push(VecDeque::new());
                room = share;
            }
            let chunks = start..count.min(start + room);
            (start, room) = (chunks.end, room - chunks.len());
            if let Some(segments) = shares.last_mut() {
                segments.push_back(Segment { source, chunks });
            }
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_cover_every_chunk_once_and_in_order() {
        for counts in [&[][..], &[0], &[1], &[7], &[3, 0, 1, 9], &[1; 10]] {
            let chunks_of = |(source, count)| (0..count).map(move |chunk| (source, chunk));
            let expected = counts.iter().copied().enumerate().flat_map(chunks_of);
            for lanes in 1..=5 {
                let shares = divide(counts, lanes);
                assert!(shares.len() <= lanes && shares.iter().all(|own| !own.is_empty()));
                let segments = shares.into_iter().flatten();
                let found = segments.flat_map(|own| own.chunks.map(move |at| (own.source, at)));
                assert!(found.eq(expected.clone()), "{counts:?} in {lanes} lanes");
            }
        }
    }
}
