//! Events that a read task has partitioned by key, and holds until merge tasks have fetched them.
//!
//! They never change, so a fetch can be repeated, and it returns its events in the same order every time.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_change::spec::TableLayout;
use tidegate_merge::key_rows;

use super::backlog::{Backlog, EventReader};
use super::event_part::EventPart;
use super::partition::{Picked, Regrouped};
use super::partition_spans::PartitionSpans;
use super::ranges::block::SortedBlock;
use super::ranges::key::{Key, KeyRange};
use super::ranges::piece::Piece;
use super::ranges::sample::KeySample;
use super::ranges::splitters::{Sampler, successor};

/// Keys that are searched one by one in a block, for each of its events. With more, all its keys are compared.
const EVENTS_PER_SEARCHED_KEY: usize = 64;
/// Longer keys are not reported as a span, which keeps messages small.
const SPAN_BYTES_MAX: usize = 1024;

/// The events of one read task.
#[derive(Debug)]
pub(crate) struct HeldEvents {
    /// In files, in order of arrival.
    pieces: Vec<Piece>,
    /// In memory. They arrived last.
    blocks: Vec<Arc<SortedBlock>>,
    reader: Arc<EventReader>,
    layout: TableLayout,
    deletes: u64,
    partitions: PartitionSpans,
}

/// Some events of a read task.
#[derive(Debug)]
pub(crate) enum Portion {
    /// It may have keys outside the range that it was selected for.
    Spilled(Piece),
    /// Positions of a block.
    Sorted(Arc<SortedBlock>, Range<usize>),
}

impl Portion {
    /// The size of so many of its events, about.
    pub(crate) fn bytes_of(&self, events: usize) -> usize {
        let (bytes, all) = match self {
            Self::Spilled(piece) => (piece.bytes, piece.rows),
            Self::Sorted(block, _) => (block.bytes, block.len()),
        };
        bytes * events / all.max(1)
    }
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
    /// Their least and greatest key; None if that is unknown.
    #[serde(default)]
    pub span: Option<(Key, Key)>,
    /// The keys of some of their partitions. They only size tasks.
    #[serde(default, skip_serializing_if = "PartitionSpans::is_empty")]
    pub partitions: PartitionSpans,
}

impl HeldEvents {
    /// Partitions a backlog. Its last run stays in memory if `keeps` accepts its size.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn new(
        backlog: Backlog,
        is_snapshot: bool,
        keeps: impl FnOnce(usize) -> bool,
    ) -> Result<Self> {
        let (reader, layout) = (backlog.reader(), backlog.layout().clone());
        let deletes = backlog.deletes();
        let partitions = backlog.partitions().clone();
        let (mut pieces, parts) = backlog.into_runs(keeps)?;
        pieces.sort_by_key(|piece| piece.arrival);
        // Most rows of a snapshot are unchanged, and only their digests are fetched.
        let blocks = SortedBlock::of_parts(parts, &layout, !is_snapshot)?;
        Ok(Self {
            pieces,
            blocks: blocks.into_iter().map(Arc::new).collect(),
            reader,
            layout,
            deletes,
            partitions,
        })
    }

    /// Their size, and a sample of at most so many keys.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn outline(&self, count: usize) -> Result<HeldOutline> {
        let mut keys: Vec<_> = self
            .blocks
            .iter()
            .flat_map(|block| block.sample())
            .collect();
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
        let spilled = self.pieces.iter().map(|piece| piece.bytes);
        let bytes: usize = spilled
            .chain(self.blocks.iter().map(|block| block.bytes))
            .sum();
        Ok(HeldOutline {
            bytes: bytes as u64,
            deletes: self.deletes,
            keys: KeySample::of(keys, count),
            span: self.span()?,
            partitions: self.partitions.clone(),
        })
    }

    fn span(&self) -> Result<Option<(Key, Key)>> {
        let spilled = self
            .pieces
            .iter()
            .flat_map(|piece| [&piece.first, &piece.last]);
        let mut ends: Vec<Key> = spilled.cloned().collect();
        for block in self.blocks.iter().filter(|block| block.len() > 0) {
            for position in [0, block.len() - 1] {
                let event = block.load(position..position + 1)?;
                ends.push(key_rows(&event.keys)?.row(0).data().into());
            }
        }
        let span = ends.iter().min().cloned().zip(ends.iter().max().cloned());
        Ok(span.filter(|(first, last)| first.len() + last.len() <= SPAN_BYTES_MAX))
    }

    pub(crate) fn layout(&self) -> &TableLayout {
        &self.layout
    }

    /// The portions that may have events of a range and, if given, of these keys.
    ///
    /// # Errors
    /// `INTERNAL` for keys without an order.
    pub(crate) fn portions(
        &self,
        range: &KeyRange,
        keys: Option<&BTreeSet<Key>>,
    ) -> Result<Vec<Portion>> {
        let is_wanted = |piece: &&Piece| {
            let own = || &piece.first..=&piece.last;
            range.overlaps(&piece.first, &piece.last)
                && keys.is_none_or(|keys| keys.range::<Key, _>(own()).next().is_some())
        };
        let spilled = self.pieces.iter().filter(is_wanted).cloned();
        let mut found: Vec<Portion> = spilled.map(Portion::Spilled).collect();
        for block in &self.blocks {
            let ranges =
                match keys.filter(|keys| keys.len() * EVENTS_PER_SEARCHED_KEY < block.len()) {
                    Some(keys) => keys
                        .iter()
                        .filter(|key| range.contains(key))
                        .map(only)
                        .collect(),
                    None => vec![range.clone()],
                };
            for range in ranges {
                let positions = block.positions(&range)?;
                if !positions.is_empty() {
                    found.push(Portion::Sorted(Arc::clone(block), positions));
                }
            }
        }
        Ok(found)
    }

    /// The events of a portion that are in the range that it was selected for.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn load(&self, portion: &Portion, range: &KeyRange) -> Result<EventPart> {
        let piece = match portion {
            Portion::Sorted(block, positions) => return block.load(positions.clone()),
            Portion::Spilled(piece) => piece,
        };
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

/// The range of one key.
fn only(key: &Key) -> KeyRange {
    KeyRange {
        start: key.clone(),
        end: Some(successor(key)),
    }
}
