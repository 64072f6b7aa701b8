//! Events that were read and wait for the merge. They stay in memory as they arrived until they exceed their share of
//! it. Then they are partitioned by key range and written to temporary files, as one run.
//!
//! Events that arrive in key order need no partitioning, and may be taken out before the rest has arrived.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{Array, RecordBatch};
use tidegate_change::spec::TableLayout;
use tidegate_change::{Error, Result};
use tidegate_index::KeySpan;
use tidegate_merge::{EventKind, PayloadColumn};

use crate::events::event_part::{EventPart, EventSchema};
use crate::events::partition_spans::{self, PartitionSpans};
use crate::events::ranges::arrival::ArrivalOrder;
use crate::events::ranges::key::Key;
use crate::events::ranges::piece::{Piece, cut_run, cut_sorted_run, spill_run};
use crate::events::ranges::queue::SliceQueue;
use crate::events::ranges::splitters::{SAMPLES_PER_RANGE, Sampler, Splitters};
use crate::resources::limits::Limits;
use crate::resources::spill::{SpillDirectory, SpillFile, SpillFiles, SpilledBatch};
use crate::table::key_span;

/// Events from which a batch is partitioned by key range even if it fits in memory.
pub(crate) const RANGED_EVENTS_MIN: u64 = 100_000;
/// Bytes from which fewer events count as many: half of their memory, within these bounds.
const LARGE_BYTES_MIN: usize = 4 << 20;
const LARGE_BYTES_MAX: usize = 32 << 20;
/// The ranges of a full run. A range of all runs together fits in a slice until a batch is about 16 times its memory.
pub(crate) const RUN_RANGES: usize = 256;
/// The least size of a range in a run, which keeps the overhead of a piece small.
const RANGE_BYTES_MIN: usize = 32 << 10;
/// The least interval between sampled events, which keeps the bounds of pieces small even for very long keys.
const SAMPLE_INTERVAL_MIN: usize = 16;

/// Waiting events.
#[derive(Debug)]
pub(crate) struct Backlog {
    directory: Arc<SpillDirectory>,
    held_bytes_max: usize,
    layout: TableLayout,
    /// In memory, in order of arrival.
    parts: Vec<EventPart>,
    bytes: usize,
    /// In files, run by run.
    pieces: Vec<Piece>,
    files: SpillFiles,
    order: ArrivalOrder,
    splitters: Splitters,
    /// An upper bound of the arrival numbers of all runs so far.
    arrivals: usize,
    piece_bytes_max: usize,
    /// Set if other tasks fetch the events: the ranges of each run, however small it is.
    shuffle_ranges: Option<usize>,
    /// The table's partition columns, if the events are sampled by them.
    partition_by: Vec<String>,
    partitions: PartitionSpans,
    /// The size of all events that it has taken.
    total_bytes: u64,
    /// Which payload columns some part carries (R-N5).
    carried: Vec<bool>,
    events: u64,
    has_key_changes: bool,
    deletes: u64,
    has_incomplete: bool,
    has_undated: bool,
    /// Whether key changes that lack values were filled in elsewhere and those in files no longer count.
    are_lacking_void: bool,
    /// The same for undated deletes.
    are_undated_void: bool,
}

/// Events that are ready to be merged.
#[derive(Debug)]
pub(crate) enum Waiting {
    /// Few, and in memory.
    Held(Vec<EventPart>),
    /// Partitioned by key range.
    Ranges(SliceQueue),
}

/// What reading events from files needs to know.
#[derive(Debug)]
pub(crate) struct EventReader {
    schema: EventSchema,
    carried: Vec<bool>,
    are_lacking_void: bool,
    are_undated_void: bool,
    /// Where events go that are regrouped.
    pub directory: Arc<SpillDirectory>,
}

impl EventReader {
    /// The events of a batch in a file.
    ///
    /// # Errors
    /// What the disk says.
    pub(crate) fn load(&self, batch: &SpilledBatch) -> Result<EventPart> {
        let mut part = self.schema.to_part(&batch.load()?, &self.carried)?;
        if self.are_undated_void {
            part = select_undated(&part, false)?;
        }
        if self.are_lacking_void {
            without_lacking(part)
        } else {
            Ok(part)
        }
    }

    /// The events of a record batch that another task sent.
    ///
    /// # Errors
    /// `CORRUPT` if it has another schema.
    pub(crate) fn decode(&self, batch: &RecordBatch) -> Result<EventPart> {
        self.schema.to_part(batch, &self.carried)
    }

    /// The events as a record batch for another task.
    ///
    /// # Errors
    /// `INTERNAL` if they have another layout.
    pub(crate) fn encode(&self, part: &EventPart) -> Result<RecordBatch> {
        self.schema.to_batch(part)
    }

    /// Puts events into a file.
    ///
    /// # Errors
    /// `STORAGE_FULL`, or what else the disk says.
    pub(crate) fn write(&self, file: &Arc<SpillFile>, part: &EventPart) -> Result<SpilledBatch> {
        let mut batch = SpilledBatch::write(file, &self.schema.to_batch(part)?)?;
        batch.bytes += part.len() * EventPart::LIST_BYTES;
        Ok(batch)
    }
}

/// The undated deletes, or all other events.
fn select_undated(part: &EventPart, is_undated: bool) -> Result<EventPart> {
    let is_wanted = |event| part.places.is_undated(event) == is_undated;
    part.clone().retain(is_wanted)
}

/// The events that are no key changes with open columns.
fn without_lacking(part: EventPart) -> Result<EventPart> {
    let lacking = part.lacking_events();
    if lacking.is_empty() {
        return Ok(part);
    }
    let rest = (0u32..).zip(0..part.len()).map(|(event, _)| event);
    let rest: Vec<u32> = rest
        .filter(|event| lacking.binary_search(event).is_err())
        .collect();
    part.take(&rest)
}

impl Backlog {
    /// No events.
    pub(crate) fn new(
        layout: &TableLayout,
        limits: &Limits,
        directory: &Arc<SpillDirectory>,
    ) -> Self {
        Self {
            directory: Arc::clone(directory),
            held_bytes_max: limits.held_bytes(),
            layout: layout.clone(),
            parts: Vec::new(),
            bytes: 0,
            pieces: Vec::new(),
            files: SpillFiles::new(directory),
            order: ArrivalOrder::default(),
            splitters: Splitters::default(),
            arrivals: 0,
            piece_bytes_max: limits.slice_bytes(limits.at_once()) / 4,
            shuffle_ranges: None,
            partition_by: Vec::new(),
            partitions: PartitionSpans::default(),
            total_bytes: 0,
            carried: vec![false; layout.payload_columns().count()],
            events: 0,
            has_key_changes: false,
            deletes: 0,
            has_incomplete: false,
            has_undated: false,
            are_lacking_void: false,
            are_undated_void: false,
        }
    }

    /// The same backlog for a task that only reads. Its runs have about so many ranges, with the given bounds where
    /// those fit, and may take the memory that a merge would need.
    pub(crate) fn for_shuffle(self, ranges: usize, splitters: Splitters) -> Self {
        Self {
            held_bytes_max: self.held_bytes_max.saturating_mul(2),
            shuffle_ranges: Some(ranges.max(1)),
            splitters,
            ..self
        }
    }

    /// The same backlog for a table with these partition columns, if it has yet to be divided among tasks.
    pub(crate) fn sampling_partitions(self, partition_by: &[String]) -> Self {
        Self {
            partition_by: partition_by.to_vec(),
            ..self
        }
    }

    /// The keys of a sample of its partitions.
    pub(crate) fn partitions(&self) -> &PartitionSpans {
        &self.partitions
    }

    /// How many of so many threads should write files of their own.
    pub(crate) fn writers(&self, threads: usize) -> usize {
        let scattered = self.partitions.scattered();
        partition_spans::tasks_max(self.total_bytes, scattered, threads).min(threads)
    }

    /// Number of events.
    pub(crate) fn events(&self) -> u64 {
        self.events
    }

    /// Takes events.
    ///
    /// # Errors
    /// `STORAGE_FULL` or what else the disk says; `RESOURCE_EXHAUSTED` when memory is exceeded and the
    /// batch may not spill.
    pub(crate) fn take(&mut self, part: EventPart) -> Result<()> {
        self.hold(part)?;
        self.relieve()
    }

    /// As [`Self::take`], but what may be a load stays in memory until [`Self::relieve`], so that it can be moved out first.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub(crate) fn take_decoded(&mut self, part: EventPart) -> Result<()> {
        self.hold(part)?;
        if self.is_large() && self.has_only_sorted_upserts() && self.shuffle_ranges.is_none() {
            return Ok(());
        }
        self.relieve()
    }

    fn hold(&mut self, part: EventPart) -> Result<()> {
        if part.len() == 0 {
            return Ok(());
        }
        self.order.add(&part)?;
        self.events += part.len() as u64;
        let bytes = part.bytes();
        self.bytes = self.bytes.saturating_add(bytes);
        self.total_bytes += bytes as u64;
        self.partitions
            .add(&part, &self.layout, &self.partition_by)?;
        for (carried, column) in self.carried.iter_mut().zip(&part.payload) {
            *carried |= column.values.is_some();
        }
        let old_keys = part.old_keys.as_ref();
        self.has_key_changes |= old_keys.is_some_and(|old| old.null_count() < old.len());
        self.deletes += part
            .kinds
            .iter()
            .filter(|kind| **kind == EventKind::Delete)
            .count() as u64;
        self.has_incomplete = self.has_incomplete || part.has_incomplete();
        self.has_undated |= part.places.ranks.iter().any(|rank| rank.is_undated());
        self.parts.push(part);
        Ok(())
    }

    /// Spills the events in memory if they exceed their share.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub(crate) fn relieve(&mut self) -> Result<()> {
        if self.bytes > self.held_bytes_max {
            self.spill()?;
        }
        Ok(())
    }

    /// Whether it has enough events for a sorted file and an index shard of their own.
    pub(crate) fn is_large(&self) -> bool {
        self.events >= RANGED_EVENTS_MIN
            || self.bytes > (self.held_bytes_max / 2).clamp(LARGE_BYTES_MIN, LARGE_BYTES_MAX)
    }

    /// Whether all events are in memory and in key order, and are upserts that depend on no other key.
    pub(crate) fn has_only_sorted_upserts(&self) -> bool {
        self.order.is_sorted()
            && !self.has_spilled()
            && !self.has_key_changes
            && !self.has_incomplete
            && self.deletes == 0
    }

    /// The span of its keys; None without events.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn span(&self) -> Result<Option<KeySpan>> {
        let mut spans = Vec::new();
        let is_sorted = self.order.is_sorted() && !self.has_spilled();
        self.visit(|part| key_span::span(&part.keys, is_sorted).map(|span| spans.extend(span)))?;
        Ok(spans.into_iter().reduce(KeySpan::union))
    }

    /// Whether `later` is sorted, and starts at or above the last key in memory.
    ///
    /// # Errors
    /// `INTERNAL` for keys without an order.
    pub(crate) fn is_continued_by(&self, later: &[EventPart]) -> Result<bool> {
        let mut order = ArrivalOrder::default();
        for part in self.parts.last().into_iter().chain(later) {
            if part.len() > 0 {
                order.add(part)?;
            }
        }
        Ok(order.is_sorted())
    }

    /// Moves out the events of the keys that are complete if the order holds. Requires [`Self::has_only_sorted_upserts`].
    ///
    /// # Errors
    /// As [`Self::take`].
    pub(crate) fn move_complete_range(&mut self, limits: &Limits) -> Result<Self> {
        let count = self.order.release(&self.parts)?;
        let mut complete = Self::new(&self.layout, limits, &self.directory);
        complete.carried.clone_from(&self.carried);
        complete.parts = self.parts.drain(..count).collect();
        complete.bytes = complete.parts.iter().map(EventPart::bytes).sum();
        complete.events = complete.held_rows() as u64;
        if let Some(last) = complete.parts.last() {
            complete.order = ArrivalOrder::sorted_until(last)?;
        }
        self.bytes = self.bytes.saturating_sub(complete.bytes);
        self.events -= complete.events;
        Ok(complete)
    }

    /// Whether some event may concern a key that [`Self::move_complete_range`] moved.
    pub(crate) fn may_affect_moved_keys(&self) -> bool {
        self.order.has_merged_key() || self.has_key_changes
    }

    fn spill(&mut self) -> Result<()> {
        let (run, reader) = (self.cut_held()?, self.reader());
        let pieces = spill_run(
            run,
            &self.layout,
            &reader,
            &self.files,
            self.piece_bytes_max,
        )?;
        self.pieces.extend(pieces);
        Ok(())
    }

    /// Takes the parts in memory as pieces, by range.
    fn cut_held(&mut self) -> Result<Vec<Vec<Piece>>> {
        let is_sorted = self.order.is_sorted() && self.shuffle_ranges.is_none();
        if !is_sorted {
            self.refine_splitters()?;
        }
        let arrival = self.arrivals;
        self.arrivals += self.held_rows() + self.parts.len();
        let parts = std::mem::take(&mut self.parts);
        self.bytes = 0;
        if !is_sorted {
            return cut_run(parts, &self.layout, &self.splitters, arrival);
        }
        let ranges = cut_sorted_run(parts, self.piece_bytes_max.max(RANGE_BYTES_MIN), arrival)?;
        let starts = ranges.iter().filter_map(|range| range.first());
        self.splitters
            .add_bounds(starts.map(|piece| piece.first.clone()));
        Ok(ranges)
    }

    fn refine_splitters(&mut self) -> Result<()> {
        let range_bytes = match self.shuffle_ranges {
            Some(ranges) => self.bytes / ranges,
            None => self.held_bytes_max / RUN_RANGES,
        };
        let range_bytes = range_bytes.max(RANGE_BYTES_MIN);
        let row_bytes = (self.bytes / self.held_rows().max(1)).max(1);
        let interval = (range_bytes / row_bytes / SAMPLES_PER_RANGE).max(SAMPLE_INTERVAL_MIN);
        let sample = self.sample_held(interval)?;
        self.splitters.refine(&sample);
        Ok(())
    }

    fn held_rows(&self) -> usize {
        self.parts.iter().map(EventPart::len).sum()
    }

    fn sample_held(&self, interval: usize) -> Result<Vec<Key>> {
        let mut sampler = Sampler::new(interval);
        for part in &self.parts {
            sampler.add(&part.keys)?;
        }
        Ok(sampler.finish())
    }

    /// Calls with all events, part by part.
    ///
    /// # Errors
    /// What the disk or the callback says.
    pub(crate) fn visit(&self, mut visit: impl FnMut(&EventPart) -> Result<()>) -> Result<()> {
        (0..)
            .map_while(|number| self.part(number).transpose())
            .try_for_each(|part| visit(part?.as_ref()))
    }

    /// The part with this number; None after the last.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn part(&self, number: usize) -> Result<Option<Cow<'_, EventPart>>> {
        match self.pieces.get(number) {
            Some(piece) => Ok(Some(Cow::Owned(piece.load(&self.reader())?))),
            None => Ok(self
                .parts
                .get(number - self.pieces.len())
                .map(Cow::Borrowed)),
        }
    }

    /// Takes out the key changes that lack values; their filled copies come back by [`Self::take`].
    ///
    /// # Errors
    /// `INTERNAL` when events cannot be gathered.
    pub(crate) fn drop_lacking(&mut self) -> Result<()> {
        self.are_lacking_void = true;
        let parts = std::mem::take(&mut self.parts);
        self.parts = parts
            .into_iter()
            .map(without_lacking)
            .collect::<Result<_>>()?;
        Ok(())
    }

    /// Whether some delete has no sequence yet.
    pub(crate) fn has_undated(&self) -> bool {
        self.has_undated
    }

    /// Takes out those deletes; their dated copies come back by [`Self::take`].
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn take_undated(&mut self) -> Result<Vec<EventPart>> {
        let mut undated = Vec::new();
        self.visit(|part| select_undated(part, true).map(|own| undated.push(own)))?;
        undated.retain(|part| part.len() > 0);
        let count: u64 = undated.iter().map(|part| part.len() as u64).sum();
        (self.events, self.deletes) = (self.events - count, self.deletes - count);
        (self.has_undated, self.are_undated_void) = (false, true);
        for part in &mut self.parts {
            *part = select_undated(part, false)?;
        }
        self.parts.retain(|part| part.len() > 0);
        Ok(undated)
    }

    /// Says which payload columns some source of the batch carries, on whatever node (R-N5).
    ///
    /// # Errors
    /// `INTERNAL` when the events are of another layout.
    pub(crate) fn settle(&mut self, carried: &[bool]) -> Result<()> {
        if carried.len() != self.carried.len() {
            return Err(Error::internal("a plan of another layout than the events"));
        }
        self.carried = carried.to_vec();
        for part in &mut self.parts {
            for (column, carried) in part.payload.iter_mut().zip(carried) {
                if !carried {
                    *column = PayloadColumn::default();
                }
            }
        }
        Ok(())
    }

    /// Which payload columns some source carries (R-N5).
    pub(crate) fn carried(&self) -> &[bool] {
        &self.carried
    }

    /// Whether some event changes its key.
    pub(crate) fn has_key_changes(&self) -> bool {
        self.has_key_changes
    }

    /// The number of deletes among its events.
    pub(crate) fn deletes(&self) -> u64 {
        self.deletes
    }

    /// Whether some upsert has an unavailable value.
    pub(crate) fn has_incomplete(&self) -> bool {
        self.has_incomplete
    }

    /// Whether some events are in files.
    pub(crate) fn has_spilled(&self) -> bool {
        !self.pieces.is_empty()
    }

    /// How the events in files are read.
    pub(crate) fn reader(&self) -> Arc<EventReader> {
        Arc::new(EventReader {
            schema: EventSchema::new(&self.layout),
            carried: self.carried.clone(),
            are_lacking_void: self.are_lacking_void,
            are_undated_void: self.are_undated_void,
            directory: Arc::clone(&self.directory),
        })
    }

    /// The pieces in files, and the last run, which stays in memory if `keeps` accepts its size.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub(crate) fn into_runs(
        mut self,
        keeps: impl FnOnce(usize) -> bool,
    ) -> Result<(Vec<Piece>, Vec<EventPart>)> {
        if !self.parts.is_empty() && !keeps(self.bytes) {
            self.spill()?;
        }
        Ok((self.pieces, self.parts))
    }

    /// All events, which stay as they are if they fit in one slice of so many bytes.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub(crate) fn finish_within(self, slice_bytes: usize) -> Result<Waiting> {
        match !self.has_spilled() && self.bytes <= slice_bytes {
            true => Ok(Waiting::Held(self.parts)),
            false => self.into_queue(),
        }
    }

    pub(crate) fn layout(&self) -> &TableLayout {
        &self.layout
    }

    /// All events. The last run stays in memory.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub(crate) fn finish(self) -> Result<Waiting> {
        match !self.has_spilled() && self.events < RANGED_EVENTS_MIN {
            true => Ok(Waiting::Held(self.parts)),
            false => self.into_queue(),
        }
    }

    fn into_queue(mut self) -> Result<Waiting> {
        let (reader, last) = (self.reader(), self.cut_held()?);
        self.pieces.extend(last.into_iter().flatten());
        Ok(Waiting::Ranges(SliceQueue::new(
            self.pieces,
            reader,
            self.layout,
        )))
    }
}
