//! Cuts events into pieces by key range, and moves pieces between memory and temporary files.

use std::ops::Range;
use std::sync::Arc;

use rayon::iter::{IntoParallelIterator, ParallelIterator};
use tidegate_change::Result;
use tidegate_change::spec::TableLayout;
use tidegate_merge::key_rows;

use super::arrival::{first_key, last_key};
use super::key::Key;
use super::splitters::Splitters;
use crate::events::backlog::EventReader;
use crate::events::event_part::EventPart;
use crate::events::partition::{Picked, Regrouped};
use crate::resources::spill::{SpillFile, SpillFiles, SpilledBatch, batched};

/// Bytes of events that are reordered together: few enough that each column stays in the CPU's cache.
const BLOCK_BYTES: usize = 4 << 20;

/// The least and the greatest key.
type Bounds<'a> = (&'a [u8], &'a [u8]);

/// Events of one key range, in order of arrival.
#[derive(Clone, Debug)]
pub(crate) struct Piece {
    /// The least key.
    pub first: Key,
    /// The greatest key.
    pub last: Key,
    /// Orders the pieces that share a key by arrival.
    pub arrival: usize,
    /// The size in memory. It is an estimate while the events share a block with others.
    pub bytes: usize,
    pub rows: usize,
    events: PieceEvents,
}

#[derive(Clone, Debug)]
enum PieceEvents {
    Held(Arc<EventPart>, Range<usize>),
    Spilled(SpilledBatch),
}

impl Piece {
    /// The events.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn load(&self, reader: &EventReader) -> Result<EventPart> {
        match &self.events {
            PieceEvents::Held(block, rows) => Ok(block.slice(rows.clone())),
            PieceEvents::Spilled(batch) => reader.load(batch),
        }
    }

    /// Where the events are, unless they are in memory.
    pub(crate) fn spilled(&self) -> Option<&SpilledBatch> {
        match &self.events {
            PieceEvents::Held(..) => None,
            PieceEvents::Spilled(batch) => Some(batch),
        }
    }
}

/// Cuts parts into pieces in memory, which are returned by range and then by arrival. Arrivals count from `arrival`.
///
/// # Errors
/// `INTERNAL` if the parts disagree on types.
pub(crate) fn cut_run(
    parts: Vec<EventPart>,
    layout: &TableLayout,
    splitters: &Splitters,
    arrival: usize,
) -> Result<Vec<Vec<Piece>>> {
    let blocks: Vec<_> = (arrival..).zip(into_blocks(parts)).collect();
    // Each block is freed as soon as it is reordered.
    let cut = |(arrival, (parts, bytes)): (usize, (Vec<EventPart>, usize))| {
        cut((&parts, bytes), layout, splitters, arrival)
    };
    let blocks: Vec<_> = blocks.into_par_iter().map(cut).collect::<Result<_>>()?;
    let mut ranges: Vec<Vec<Piece>> = (0..splitters.ranges()).map(|_| Vec::new()).collect();
    for (range, piece) in blocks.into_iter().flatten() {
        ranges[range].push(piece);
    }
    Ok(ranges)
}

/// As [`cut_run`] for parts in key order, whose values stay where they are. A range has at most about `bytes_max`.
///
/// # Errors
/// `INTERNAL` for keys without an order.
pub(crate) fn cut_sorted_run(
    parts: Vec<EventPart>,
    bytes_max: usize,
    arrival: usize,
) -> Result<Vec<Vec<Piece>>> {
    let bytes_max = bytes_max.min(BLOCK_BYTES);
    let filled = parts.into_iter().filter(|part| part.len() > 0);
    let mut pieces = Vec::new();
    for (part, bytes) in filled.flat_map(|part| sliced(part, bytes_max)) {
        let rows = part.len();
        pieces.push(Piece {
            first: first_key(&part)?,
            last: last_key(&part)?,
            arrival: arrival + pieces.len(),
            bytes,
            rows,
            events: PieceEvents::Held(Arc::new(part), 0..rows),
        });
    }
    Ok(batched(pieces, |piece| piece.bytes, bytes_max))
}

/// Groups parts into blocks, each with its size.
pub(super) fn into_blocks(parts: Vec<EventPart>) -> Vec<(Vec<EventPart>, usize)> {
    let parts = parts
        .into_iter()
        .flat_map(|part| sliced(part, BLOCK_BYTES))
        .collect();
    let sized = |block: Vec<(EventPart, usize)>| {
        let bytes = block.iter().map(|(_, bytes)| bytes).sum();
        (block.into_iter().map(|(part, _)| part).collect(), bytes)
    };
    batched(parts, |(_, bytes)| *bytes, BLOCK_BYTES)
        .into_iter()
        .map(sized)
        .collect()
}

/// Slices a part so that each slice has at most about so many bytes, and estimates their sizes.
fn sliced(part: EventPart, bytes_max: usize) -> Vec<(EventPart, usize)> {
    let (bytes, len) = (part.bytes(), part.len());
    if bytes <= bytes_max {
        return vec![(part, bytes)];
    }
    let step = len.div_ceil(bytes.div_ceil(bytes_max)).max(1);
    let slice = |start: usize| {
        let rows = start..len.min(start + step);
        (part.slice(rows.clone()), bytes * rows.len() / len)
    };
    (0..len).step_by(step).map(slice).collect()
}

/// Reorders parts of so many bytes into one block, and returns a piece for each range that has events.
///
/// # Errors
/// `INTERNAL` if the parts disagree on types.
pub(super) fn cut(
    (parts, bytes): (&[EventPart], usize),
    layout: &TableLayout,
    splitters: &Splitters,
    arrival: usize,
) -> Result<Vec<(usize, Piece)>> {
    let keys = parts.iter().map(|part| key_rows(&part.keys));
    let keys: Vec<_> = keys.collect::<Result<_>>()?;
    let ranges: Vec<_> = keys.iter().map(|own| splitters.ranges_of(own)).collect();
    let mut found: Vec<Option<Bounds<'_>>> = vec![None; splitters.ranges()];
    let mut counts = vec![0; splitters.ranges()];
    for (key, range) in keys.iter().flatten().zip(ranges.iter().flatten()) {
        let key = key.data();
        let (first, last) = found[*range].get_or_insert((key, key));
        if key > *last {
            *last = key;
        } else if key < *first {
            *first = key;
        }
        counts[*range] += 1;
    }
    let starts = counts.iter().scan(0, |next, count| {
        *next += count;
        Some(*next - count)
    });
    let starts: Vec<usize> = starts.collect();
    let source = Regrouped { parts, layout };
    let block = Arc::new(match (ranges.iter().flatten().is_sorted(), parts) {
        (true, [only]) => only.clone(),
        (true, _) => source.gather(&Picked::All)?,
        (false, [only]) => {
            let places = by_range(&ranges, starts.clone());
            let events: Vec<u32> = places.iter().map(|(_, event)| *event as u32).collect();
            only.take(&events)?
        }
        (false, _) => source.gather(&Picked::Places(by_range(&ranges, starts.clone())))?,
    });
    let piece = |(range, bounds): (usize, Option<Bounds<'_>>)| {
        let (first, last) = bounds?;
        let (start, rows) = (starts[range], counts[range]);
        let piece = Piece {
            first: first.into(),
            last: last.into(),
            arrival,
            bytes: (bytes * rows).div_ceil(block.len()),
            rows,
            events: PieceEvents::Held(Arc::clone(&block), start..start + rows),
        };
        Some((range, piece))
    };
    Ok(found.into_iter().enumerate().filter_map(piece).collect())
}

/// A counting sort: `(part, event)` by range, given the range of each event and the position at which each range starts.
fn by_range(ranges: &[Vec<usize>], mut next: Vec<usize>) -> Vec<(usize, usize)> {
    let mut places = vec![(0, 0); ranges.iter().map(Vec::len).sum()];
    for (part, own) in ranges.iter().enumerate() {
        for (event, range) in own.iter().enumerate() {
            places[next[*range]] = (part, event);
            next[*range] += 1;
        }
    }
    places
}

/// Writes the ranges of a run to temporary files, joining small pieces of a range up to `bytes_max`.
///
/// # Errors
/// `STORAGE_FULL` and other disk failures; `RESOURCE_EXHAUSTED` if the batch may not spill.
pub(crate) fn spill_run(
    ranges: Vec<Vec<Piece>>,
    layout: &TableLayout,
    reader: &EventReader,
    files: &SpillFiles,
    bytes_max: usize,
) -> Result<Vec<Piece>> {
    let joined = |range| {
        batched(
            range,
            |piece: &Piece| piece.bytes,
            bytes_max.min(BLOCK_BYTES),
        )
    };
    let groups: Vec<Vec<Piece>> = ranges.into_iter().flat_map(joined).collect();
    let write = |pieces: Vec<Piece>| {
        files
            .with_idle(|file| spill(&pieces, layout, reader, file))
            .transpose()
    };
    groups.into_par_iter().filter_map(write).collect()
}

/// Writes consecutive pieces of one range as one; None without pieces.
///
/// # Errors
/// `STORAGE_FULL` and other disk failures.
pub(super) fn spill(
    pieces: &[Piece],
    layout: &TableLayout,
    reader: &EventReader,
    file: &Arc<SpillFile>,
) -> Result<Option<Piece>> {
    let first = pieces.iter().map(|piece| &piece.first).min();
    let last = pieces.iter().map(|piece| &piece.last).max();
    let (Some(first), Some(last), Some(earliest)) = (first, last, pieces.first()) else {
        return Ok(None);
    };
    let parts = pieces.iter().map(|piece| piece.load(reader));
    let parts: Vec<EventPart> = parts.collect::<Result<_>>()?;
    let batch = match parts.as_slice() {
        [only] => reader.write(file, only)?,
        parts => reader.write(file, &Regrouped { parts, layout }.gather(&Picked::All)?)?,
    };
    Ok(Some(Piece {
        first: first.clone(),
        last: last.clone(),
        arrival: earliest.arrival,
        bytes: batch.bytes,
        rows: batch.rows,
        events: PieceEvents::Spilled(batch),
    }))
}
