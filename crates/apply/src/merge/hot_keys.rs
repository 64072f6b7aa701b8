//! The events of one key that do not fit into memory, taken in pieces of whole instants.
//!
//! Each piece is counted against the stored state and condensed to the events that can still matter; what
//! all pieces leave is merged as usual. Bounds: with soft deletes every delete of the key matters, as does every
//! tied delete of its last deleted instant. The events of one instant that do not fit are cut by arrival, without regard
//! to their contents, so that `duplicates` and `ties` of such an instant count by piece.

use std::sync::Arc;

use tidegate_change::sequence::SequenceBytes;
use tidegate_change::{Counters, Result};
use tidegate_merge::{
    EventArrival, Events, MergeRules, Stored, condense, group_by_arrival, resolve,
};

use crate::events::backlog::EventReader;
use crate::events::event_part::EventPart;
use crate::events::partition::{Slice, one_slice};
use crate::events::regrouping::Regrouping;
use crate::merge::lookup;
use crate::merge::lookup::need::Need;
use crate::merge::slice;
use crate::merge::slice::constraints::{check_key, check_omitted_columns};
use crate::merge::slice::{SliceMeans, SliceOutput};
use crate::merge::{history, snapshot};
use crate::resources::spill::{SpilledBatch, batched};
use crate::table::TableView;

/// Sequences that are looked at to cut the events into pieces.
const SAMPLES: usize = 1 << 12;
/// Pieces that events are cut into at a time.
const PIECES: usize = 32;

/// Merges the events of one key.
///
/// # Errors
/// Failures of storage; faults of the rules.
pub(crate) async fn run(
    means: &SliceMeans,
    reader: Arc<EventReader>,
    batches: Vec<SpilledBatch>,
    piece_bytes: usize,
) -> Result<SliceOutput> {
    let SliceMeans { table, rules, .. } = means;
    let mut pieces = Pieces {
        cutter: Cutter {
            table,
            reader: &reader,
            piece_bytes,
            orders_ties: rules.orders_ties(),
        },
        uncut: vec![batches],
        ready: Vec::new(),
    };
    let pieces = std::iter::from_fn(move || pieces.next_slice().transpose());
    if means.snapshot.is_some() {
        let first: Vec<Slice> = pieces.take(2).collect::<Result<_>>()?;
        let records = first
            .iter()
            .flat_map(|own| [0, 1].map(|event| own.places.get(event)));
        return Err(snapshot::duplicate_key(table, records.flatten()));
    }
    if let Some(rules) = &means.history {
        return Box::pin(history::merge_hot_key(means, rules, pieces)).await;
    }
    let mut found = Condensing::default();
    for piece in pieces {
        found.take(table, rules, piece?).await?;
    }
    found.finish(means).await
}

/// The events of a key in pieces that fit into memory, by ascending sequence.
struct Pieces<'a> {
    cutter: Cutter<'a>,
    /// Stacks: the next piece is the last.
    uncut: Vec<Vec<SpilledBatch>>,
    ready: Vec<Vec<SpilledBatch>>,
}

impl Pieces<'_> {
    fn next_slice(&mut self) -> Result<Option<Slice>> {
        let Cutter {
            table,
            reader,
            piece_bytes,
            ..
        } = self.cutter;
        while self.ready.is_empty()
            && let Some(piece) = self.uncut.pop()
        {
            let bytes: usize = piece.iter().map(|batch| batch.bytes).sum();
            let finer = match bytes > piece_bytes {
                true => self.cutter.cut(&piece)?,
                false => None,
            };
            match finer {
                Some(finer) => self.uncut.extend(finer.into_iter().rev()),
                None => {
                    let groups = batched(piece, |batch| batch.bytes, piece_bytes);
                    self.ready.extend(groups.into_iter().rev());
                }
            }
        }
        let Some(batches) = self.ready.pop() else {
            return Ok(None);
        };
        let parts = batches.iter().map(|batch| reader.load(batch));
        let parts: Vec<EventPart> = parts.collect::<Result<_>>()?;
        one_slice(&parts, &table.layout).map(Some)
    }
}

/// What the pieces so far came to.
#[derive(Default)]
struct Condensing {
    survivors: Vec<Events>,
    /// One for each survivor.
    arrivals: Vec<EventArrival>,
    counters: Counters,
    rejects: Vec<tidegate_change::source::InvalidEvent>,
    max_sequence: Option<SequenceBytes>,
    tie_example: Option<String>,
}

impl Condensing {
    async fn take(
        &mut self,
        table: &TableView,
        rules: &MergeRules,
        mut slice: Slice,
    ) -> Result<()> {
        let events = slice.take_events()?;
        let arrival = |event| slice.places.arrival(event);
        let grouped = group_by_arrival(rules, events, &arrival)?;
        let found = lookup::find(table, grouped.key_columns(), Need::All).await?;
        let stored = Stored {
            refs: &found.refs,
            rows: &found.rows,
            tombstones: &found.tombstones,
        };
        check_key(table, rules, (&grouped, Some(&slice.places)), &stored)?;
        let condensed = condense(rules, (&grouped, &arrival), &stored)?;
        self.counters.add(&condensed.counters);
        let rejects = slice::rejects_of(table, &slice.places, &grouped, &condensed.rejects)?;
        self.rejects.extend(rejects);
        let greatest = slice::accepted_max(table, rules, &grouped, &condensed.rejects)?;
        self.max_sequence = self.max_sequence.take().max(greatest);
        if self.tie_example.is_none() {
            self.tie_example =
                slice::tie_example(table, &slice.places, &grouped, condensed.tie_example);
        }
        let survivors = grouped.events().take(&condensed.survivors)?;
        self.survivors.push(survivors);
        self.arrivals
            .extend(condensed.survivors.into_iter().map(arrival));
        Ok(())
    }

    async fn finish(self, means: &SliceMeans) -> Result<SliceOutput> {
        let SliceMeans {
            table,
            rules,
            files,
            ..
        } = means;
        let events = Events::concat(&self.survivors)?;
        let grouped = group_by_arrival(rules, events, &|event| self.arrivals[event as usize])?;
        let found = lookup::find(table, grouped.key_columns(), Need::All).await?;
        let stored = Stored {
            refs: &found.refs,
            rows: &found.rows,
            tombstones: &found.tombstones,
        };
        check_key(table, rules, (&grouped, None), &stored)?;
        let mut merged = resolve(rules, &grouped, &stored)?;
        check_omitted_columns(table, (&grouped, None), &stored, &merged)?;
        means.number_rows(&mut merged, &grouped, &|event| {
            self.arrivals[event as usize]
        })?;
        merged.counters = Counters {
            late: self.counters.late,
            duplicates: self.counters.duplicates,
            ties: self.counters.ties,
            quarantined: self.counters.quarantined,
            ..merged.counters
        };
        Ok(SliceOutput {
            output: slice::write((table, files), &found, &merged).await?,
            rejects: self.rejects,
            max_sequence: self.max_sequence,
            tie_example: self.tie_example,
            old_images: merged.old_images,
        })
    }
}

/// Cuts events into pieces by ranges of their sequence, or of their arrival.
struct Cutter<'a> {
    table: &'a TableView,
    reader: &'a EventReader,
    piece_bytes: usize,
    orders_ties: bool,
}

impl Cutter<'_> {
    /// Pieces in the order in which their events apply. None if the events have no order among them.
    fn cut(&self, batches: &[SpilledBatch]) -> Result<Option<Vec<Vec<SpilledBatch>>>> {
        let by_sequence = self.cut_by(batches, |part| {
            let sequences = self.table.encoder.encode(&part.sequence)?;
            Ok(sequences.iter().map(SequenceBytes::from_row).collect())
        })?;
        if by_sequence.is_some() || !self.orders_ties {
            return Ok(by_sequence);
        }
        self.cut_by(batches, |part| {
            let events = (0..).take(part.len());
            Ok(events.map(|event| part.places.arrival(event)).collect())
        })
    }

    /// Pieces by ascending value, of which none shares a value with another; None where all events have one.
    fn cut_by<T: Ord + Clone>(
        &self,
        batches: &[SpilledBatch],
        values_of: impl Fn(&EventPart) -> Result<Vec<T>>,
    ) -> Result<Option<Vec<Vec<SpilledBatch>>>> {
        let bounds = self.bounds(batches, &values_of)?;
        if bounds.is_empty() {
            return Ok(None);
        }
        let mut regrouping = Regrouping::new(self.reader, bounds.len() + 1)?;
        for batch in batches {
            let part = self.reader.load(batch)?;
            let values = values_of(&part)?.into_iter();
            let pieces = values.map(|value| bounds.partition_point(|bound| *bound <= value));
            regrouping.put(&part, (0u32..).zip(pieces))?;
        }
        let mut pieces = regrouping.finish();
        pieces.retain(|piece| !piece.is_empty());
        // Values that were not sampled may still be told apart by another cut; one piece cannot.
        Ok((pieces.len() > 1).then_some(pieces))
    }

    /// Values at which pieces begin, ascending and distinct; none where all events have one.
    fn bounds<T: Ord + Clone>(
        &self,
        batches: &[SpilledBatch],
        values_of: impl Fn(&EventPart) -> Result<Vec<T>>,
    ) -> Result<Vec<T>> {
        let events: usize = batches.iter().map(|batch| batch.rows).sum();
        let bytes: usize = batches.iter().map(|batch| batch.bytes).sum();
        let step = (events / SAMPLES).max(1);
        let (mut seen, mut least, mut greatest) = (Vec::new(), None, None);
        for batch in batches {
            let values = values_of(&self.reader.load(batch)?)?;
            least = values.iter().chain(&least).min().cloned();
            greatest = values.iter().chain(&greatest).max().cloned();
            seen.extend(values.into_iter().step_by(step));
        }
        // The greatest is a bound, so that two values are always told apart.
        seen.extend(greatest);
        seen.sort();
        let pieces = (2 * bytes / self.piece_bytes.max(1) + 1).clamp(2, PIECES);
        let every = (seen.len() / pieces).max(1);
        let mut bounds: Vec<T> = seen.into_iter().rev().step_by(every).collect();
        bounds.reverse();
        bounds.dedup();
        bounds.retain(|bound| Some(bound) > least.as_ref());
        Ok(bounds)
    }
}
