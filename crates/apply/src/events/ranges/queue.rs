//! The pieces of a batch as slices that fit in memory, in key order.
//!
//! Pieces whose key ranges overlap form a group. Small groups are merged together. A group that is too large is split by
//! a sample of its own keys, which rewrites only the pieces that cross a new bound. What cannot be split is one key, whose
//! events `hot_keys` takes a few at a time.

use std::collections::VecDeque;
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_change::spec::TableLayout;

use super::piece::{self, Piece};
use super::splitters::{SAMPLES_PER_RANGE, Sampler, Splitters};
use crate::events::backlog::EventReader;
use crate::events::event_part::EventPart;
use crate::resources::spill::{SpillFile, SpilledBatch};

/// The most ranges that one split makes.
const SPLIT_MAX: usize = 64;
/// The most pieces that are read to sample a group.
const SAMPLED_PIECES_MAX: usize = 16;

/// All events of a key range, in order of arrival.
#[derive(Debug)]
struct Group {
    pieces: Vec<Piece>,
    bytes: usize,
    is_one_key: bool,
}

/// Events to merge next.
#[derive(Debug)]
pub(crate) enum Next {
    /// They fit in memory.
    Slice(Vec<EventPart>),
    /// They do not, and have one key.
    HotKey(Vec<SpilledBatch>),
}

/// The events of a key range that are not merged yet.
#[derive(Debug)]
pub(crate) struct SliceQueue {
    pub reader: Arc<EventReader>,
    layout: Arc<TableLayout>,
    groups: VecDeque<Group>,
    /// Events that are not taken yet.
    pub rows: usize,
}

/// Groups the pieces that overlap, in key order.
fn overlapping(mut pieces: Vec<Piece>) -> Vec<Group> {
    pieces.sort_by(|a, b| a.first.cmp(&b.first));
    // Each group, with the position of its piece that reaches furthest.
    let mut groups: Vec<(Vec<Piece>, usize)> = Vec::new();
    for piece in pieces {
        match groups.last_mut() {
            Some((own, furthest)) if piece.first <= own[*furthest].last => {
                if piece.last > own[*furthest].last {
                    *furthest = own.len();
                }
                own.push(piece);
            }
            Some(_) | None => groups.push((vec![piece], 0)),
        }
    }
    let group = |(mut pieces, furthest): (Vec<Piece>, usize)| {
        let is_one_key = pieces[0].first == pieces[furthest].last;
        pieces.sort_by_key(|piece| piece.arrival);
        Group {
            bytes: pieces.iter().map(|piece| piece.bytes).sum(),
            pieces,
            is_one_key,
        }
    };
    groups.into_iter().map(group).collect()
}

fn rows_of<'a>(groups: impl IntoIterator<Item = &'a Group>) -> usize {
    let pieces = groups.into_iter().flat_map(|group| &group.pieces);
    pieces.map(|piece| piece.rows).sum()
}

impl SliceQueue {
    pub(crate) fn new(pieces: Vec<Piece>, reader: Arc<EventReader>, layout: TableLayout) -> Self {
        let groups = overlapping(pieces);
        Self {
            reader,
            layout: Arc::new(layout),
            rows: rows_of(&groups),
            groups: groups.into(),
        }
    }

    /// Divides the events into at most `count` consecutive key ranges of about equal size.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn into_lanes(mut self, count: usize, slice_bytes: usize) -> Result<Vec<Self>> {
        let total: usize = self.groups.iter().map(|group| group.bytes).sum();
        let share = total.div_ceil(count).max(1);
        let (mut lanes, mut before) = (Vec::<(usize, VecDeque<Group>)>::new(), 0);
        while let Some(group) = self.pop(slice_bytes.max(share / 2))? {
            let number = ((before + group.bytes / 2) / share).min(count - 1);
            before += group.bytes;
            match lanes.last_mut() {
                Some((last, groups)) if *last == number => groups.push_back(group),
                Some(_) | None => lanes.push((number, [group].into())),
            }
        }
        let lane = |(_, groups)| Self {
            reader: Arc::clone(&self.reader),
            layout: Arc::clone(&self.layout),
            rows: rows_of(&groups),
            groups,
        };
        Ok(lanes.into_iter().map(lane).collect())
    }

    /// Takes the next events: up to `joined_bytes` of small groups, or one group of up to `slice_bytes`.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn next(&mut self, joined_bytes: usize, slice_bytes: usize) -> Result<Option<Next>> {
        let Some(Group {
            mut pieces,
            mut bytes,
            ..
        }) = self.pop(slice_bytes)?
        else {
            return Ok(None);
        };
        // Joining copies the events, which a large piece of sorted input is not worth.
        let stays_alone = pieces.len() == 1 && bytes > joined_bytes / 3;
        while let Some(next) = self
            .groups
            .pop_front_if(|next| !stays_alone && bytes + next.bytes <= joined_bytes)
        {
            bytes += next.bytes;
            pieces.extend(next.pieces);
        }
        let rows: usize = pieces.iter().map(|piece| piece.rows).sum();
        self.rows = self.rows.saturating_sub(rows);
        if bytes > slice_bytes && rows > 1 && pieces.iter().any(|own| own.spilled().is_some()) {
            let (mut file, mut batches) = (None, Vec::new());
            for piece in pieces {
                batches.extend(self.on_disk(piece, &mut file)?.spilled().cloned());
            }
            return Ok(Some(Next::HotKey(batches)));
        }
        let parts = pieces.iter().map(|piece| piece.load(&self.reader));
        Ok(Some(Next::Slice(parts.collect::<Result<_>>()?)))
    }

    /// The next group, split until it has at most so many bytes or one key.
    fn pop(&mut self, bytes_max: usize) -> Result<Option<Group>> {
        while let Some(group) = self.groups.pop_front() {
            if group.bytes <= bytes_max || group.is_one_key {
                return Ok(Some(group));
            }
            for part in self.split(group, bytes_max)?.into_iter().rev() {
                self.groups.push_front(part);
            }
        }
        Ok(None)
    }

    fn split(&self, group: Group, bytes_max: usize) -> Result<Vec<Group>> {
        let count = (2 * group.bytes / bytes_max.max(1)).clamp(2, SPLIT_MAX);
        let splitters = self.splitters(&group, count)?;
        let (mut file, mut pieces) = (None, Vec::new());
        for piece in group.pieces {
            if splitters.range_of(&piece.first) == splitters.range_of(&piece.last) {
                pieces.push(piece);
                continue;
            }
            let parts = [piece.load(&self.reader)?];
            for (_, own) in piece::cut(
                (&parts, piece.bytes),
                &self.layout,
                &splitters,
                piece.arrival,
            )? {
                pieces.push(match piece.spilled() {
                    Some(_) => self.on_disk(own, &mut file)?,
                    None => own,
                });
            }
        }
        Ok(overlapping(pieces))
    }

    /// Bounds for about `count` ranges, from pieces that are picked at equal intervals of rows.
    fn splitters(&self, group: &Group, count: usize) -> Result<Splitters> {
        let picks = SAMPLED_PIECES_MAX.max(count);
        let interval = rows_of([group]).div_ceil(picks).max(1);
        let (mut sample, mut before) = (Vec::new(), 0usize);
        for piece in &group.pieces {
            let hits = (before + piece.rows).div_ceil(interval) - before.div_ceil(interval);
            before += piece.rows;
            if hits > 0 {
                let mut sampler = Sampler::new(piece.rows / (hits * SAMPLES_PER_RANGE));
                sampler.add(&piece.load(&self.reader)?.keys)?;
                sample.append(&mut sampler.finish());
            }
        }
        sample.sort_unstable();
        let first = group.pieces.iter().map(|piece| &*piece.first).min();
        Ok(Splitters::dividing(
            &sample,
            count,
            first.unwrap_or_default(),
        ))
    }

    /// Moves a piece to a file, which is created on first use.
    fn on_disk(&self, piece: Piece, file: &mut Option<Arc<SpillFile>>) -> Result<Piece> {
        if piece.spilled().is_some() {
            return Ok(piece);
        }
        let file = match file {
            Some(file) => file,
            None => file.insert(Arc::new(self.reader.directory.file()?)),
        };
        let written = piece::spill(
            std::slice::from_ref(&piece),
            &self.layout,
            &self.reader,
            file,
        )?;
        Ok(written.unwrap_or(piece))
    }
}
