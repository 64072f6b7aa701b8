//! Events that a read task has partitioned by key, and holds until merge tasks have fetched them.
//!
//! They never change, so a fetch can be repeated, and it returns its events in the same order every time.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::RecordBatch;
use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_change::spec::TableLayout;

use super::backlog::{Backlog, EventReader};
use super::event_part::EventPart;
use super::partition::{Picked, Regrouped};
use super::ranges::key::{Key, KeyRange};
use super::ranges::piece::Piece;
use super::ranges::sample::KeySample;
use super::ranges::splitters::Sampler;

/// The events of one read task.
#[derive(Debug)]
pub(crate) struct HeldEvents {
    /// The pieces of a block follow each other.
    pieces: Vec<Piece>,
    reader: Arc<EventReader>,
    layout: TableLayout,
    deletes: u64,
}

/// How many events a read task holds, and how their keys are distributed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct HeldOutline {
    /// Their size in memory.
    pub bytes: u64,
    /// The deletes among them.
    pub deletes: u64,
    /// Their keys.
    pub keys: KeySample,
}

impl HeldEvents {
    /// Partitions a backlog. Its last run stays in memory if `keeps` accepts its size.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn new(backlog: Backlog, keeps: impl FnOnce(usize) -> bool) -> Result<Self> {
        let (reader, layout) = (backlog.reader(), backlog.layout().clone());
        let deletes = backlog.deletes();
        let mut pieces = backlog.into_pieces(keeps)?;
        pieces.sort_by_key(|piece| piece.arrival);
        Ok(Self {
            pieces,
            reader,
            layout,
            deletes,
        })
    }

    /// Their size, and a sample of at most so many keys.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn outline(&self, count: usize) -> Result<HeldOutline> {
        let mut keys = Vec::with_capacity(self.pieces.len());
        if self.pieces.len() * 4 > count {
            let first = |piece: &Piece| (piece.first.clone(), piece.rows as u64);
            keys.extend(self.pieces.iter().map(first));
        } else {
            // So few pieces are small, and their first keys would be a poor sample.
            let rows: usize = self.pieces.iter().map(|piece| piece.rows).sum();
            let interval = rows.div_ceil(count.max(1)).max(1);
            let mut sampler = Sampler::new(interval);
            for piece in &self.pieces {
                sampler.add(&piece.load(&self.reader)?.keys)?;
            }
            keys.extend(
                sampler
                    .finish()
                    .into_iter()
                    .map(|key| (key, interval as u64)),
            );
        }
        Ok(HeldOutline {
            bytes: self.pieces.iter().map(|piece| piece.bytes as u64).sum(),
            deletes: self.deletes,
            keys: KeySample::of(keys, count),
        })
    }

    pub(crate) fn layout(&self) -> &TableLayout {
        &self.layout
    }

    /// The pieces that may have events of a range and, if given, of these keys. Neighbours inside the range are joined.
    pub(crate) fn pieces_of(&self, range: &KeyRange, keys: Option<&BTreeSet<Key>>) -> Vec<Piece> {
        let is_inside = |piece: &Piece| range.contains(&piece.first) && range.contains(&piece.last);
        let has_key = |piece: &Piece| {
            keys.is_none_or(|keys| {
                keys.range::<Key, _>(&piece.first..=&piece.last)
                    .next()
                    .is_some()
            })
        };
        let mut found: Vec<Piece> = Vec::new();
        for piece in &self.pieces {
            if !range.overlaps(&piece.first, &piece.last) || !has_key(piece) {
                continue;
            }
            let last = found
                .last_mut()
                .filter(|last| is_inside(last) && is_inside(piece));
            if !last.is_some_and(|last| last.absorb(piece)) {
                found.push(piece.clone());
            }
        }
        found
    }

    /// The events of a piece that are in a range.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn load(&self, piece: &Piece, range: &KeyRange) -> Result<EventPart> {
        let part = piece.load(&self.reader)?;
        match range.contains(&piece.first) && range.contains(&piece.last) {
            true => Ok(part),
            false => part.retain_keys(|key| range.contains(key)),
        }
    }

    /// Joins parts into one record batch.
    ///
    /// # Errors
    /// `INTERNAL` if they have another layout.
    pub(crate) fn encode(&self, parts: &[EventPart]) -> Result<RecordBatch> {
        let layout = &self.layout;
        match parts {
            [only] => self.reader.encode(only),
            parts => self
                .reader
                .encode(&Regrouped { parts, layout }.gather(&Picked::All)?),
        }
    }
}
