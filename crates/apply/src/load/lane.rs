//! Reads a consecutive share of the chunks, and checks that they can be merged without seeing the others.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use arrow::array::RecordBatch;
use tidegate_change::Result;
use tidegate_decode::{Chunks, DecodePlan};

use super::Suited;
use super::survey::{self, Segment};
use crate::events::event_part::EventPart;
use crate::events::ordered::{Key, range_of};
use crate::limits::Limits;
use crate::merging::ordered::LOAD_SLICE_BYTES;
use crate::read::NumberedSource;
use crate::read::chunks::{self, Classifying, SourceChunk};
use crate::read::settle::{Settled, Settlement, settle};
use crate::read::spec::ReadSpec;
use crate::read::summary::ReadSummary;
use crate::spill::SpillDirectory;
use crate::work::SourceFile;

const OUT_OF_ORDER: &str = "the keys do not ascend";
const OTHER_RULES: &str = "a chunk changes the columns or the rules of the merge";

/// What the lanes share.
pub(super) struct Reading {
    spec: ReadSpec,
    plan: DecodePlan,
    classifying: Classifying,
    sources: Vec<(u32, SourceFile)>,
    directory: Arc<SpillDirectory>,
    limits: Limits,
    /// What the first chunk implies.
    expected: OnceLock<Settled>,
}

/// One share of the chunks.
pub(super) struct Lane(Box<State>);

struct State {
    reading: Arc<Reading>,
    number: usize,
    segments: VecDeque<Segment>,
    /// The source of the first segment, positioned at its next chunk.
    open: Option<Chunks>,
    /// Read and not taken yet.
    parts: VecDeque<EventPart>,
    unreported: Taken,
    /// The least and the greatest key so far.
    keys: Option<(Key, Key)>,
    /// One for each source.
    summaries: Vec<ReadSummary>,
}

/// The events of one slice, and what else was read since the last one.
#[derive(Default)]
pub(super) struct Taken {
    pub parts: Vec<EventPart>,
    pub rejects: Vec<RecordBatch>,
    pub events: u64,
    pub bytes: u64,
}

impl Reading {
    /// Divides the sources among at most `lanes` lanes and reads the first chunk; also returns what that implies.
    pub(super) fn start(
        spec: &ReadSpec,
        sources: &[NumberedSource<'_>],
        directory: &Arc<SpillDirectory>,
        limits: &Limits,
        lanes: usize,
    ) -> Suited<(Vec<Lane>, Settled)> {
        let (plan, classifying) = chunks::prepare(spec, sources, directory)?;
        let classifying = classifying.ok_or("the columns are not known yet")?;
        if classifying.layout.position.is_some() {
            return Err("an append table has no key to sort by".into());
        }
        let open = |source: &SourceFile| chunks::of_source(&plan, source, directory, limits);
        let counts = survey::count_chunks(&plan, sources, open)?;
        let sources = sources.iter().map(|own| (own.number, own.source.clone()));
        let reading = Arc::new(Self {
            spec: spec.clone(),
            plan,
            classifying,
            sources: sources.collect(),
            directory: Arc::clone(directory),
            limits: limits.clone(),
            expected: OnceLock::new(),
        });
        let lane = |(number, segments)| {
            Lane(Box::new(State {
                reading: Arc::clone(&reading),
                number,
                segments,
                open: None,
                parts: VecDeque::new(),
                unreported: Taken::default(),
                keys: None,
                summaries: Vec::new(),
            }))
        };
        let shares = survey::divide(&counts, lanes).into_iter();
        let mut lanes: Vec<_> = shares.enumerate().map(lane).collect();
        if let Some(Lane(first)) = lanes.first_mut() {
            first.read_chunk()?;
        }
        let expected = reading.expected.get().ok_or("the batch is empty")?;
        Ok((lanes, expected.clone()))
    }
}

impl Lane {
    /// The next slice; None after the last.
    pub(super) fn take(&mut self) -> Suited<Option<Taken>> {
        let state = &mut *self.0;
        let slice_bytes = state.reading.limits.slice_bytes(1).min(LOAD_SLICE_BYTES);
        if state.parts.is_empty() && state.segments.is_empty() && state.unreported.events == 0 {
            return Ok(None);
        }
        // Small row groups are joined, unless they have rejects, which must not pile up.
        while !state.segments.is_empty()
            && state.unreported.rejects.is_empty()
            && state.parts.iter().map(EventPart::bytes).sum::<usize>() < slice_bytes
        {
            state.read_chunk()?;
        }
        let (mut taken, mut bytes) = (std::mem::take(&mut state.unreported), 0);
        while let Some(part) = state
            .parts
            .pop_front_if(|part| bytes == 0 || bytes + part.bytes() <= slice_bytes)
        {
            bytes += part.bytes();
            taken.parts.push(part);
        }
        Ok(Some(taken))
    }
}

impl State {
    fn read_chunk(&mut self) -> Suited<()> {
        let chunk = self.next_chunk()?;
        let Reading {
            spec,
            plan,
            classifying,
            limits,
            expected,
            ..
        } = &*self.reading;
        let decoded = chunks::decode(plan, &chunk, Some(classifying), spec)?;
        if decoded.summary.valid == 0 {
            return Err("a chunk has no valid event".into());
        }
        let implied = settled(spec, vec![decoded.summary.clone()])?;
        if !merges_alike(expected.get_or_init(|| implied.clone()), &implied) {
            return Err(OTHER_RULES.into());
        }
        for part in decoded.parts {
            if part.old_keys.is_some() || part.bytes() > limits.slice_bytes(1) {
                return Err("a chunk changes keys or is too large to merge at once".into());
            }
            if let Some(range) = range_of(&part)? {
                extend(&mut self.keys, range)?;
                self.parts.push_back(part);
            }
        }
        self.unreported.events += decoded.summary.events;
        self.unreported.rejects.extend(decoded.rejects);
        Ok(add_summary(&mut self.summaries, decoded.summary)?)
    }

    fn next_chunk(&mut self) -> Suited<SourceChunk> {
        let changed = "a source has fewer chunks than before";
        let reading = &*self.reading;
        let segment = self.segments.front_mut().ok_or(changed)?;
        let (number, source) = reading.sources.get(segment.source).ok_or(changed)?;
        let open = match &mut self.open {
            Some(open) => open,
            closed => {
                let (plan, directory) = (&reading.plan, &reading.directory);
                let mut open = chunks::of_source(plan, source, directory, &reading.limits)?;
                for skipped in open.by_ref().take(segment.chunks.start) {
                    skipped?;
                }
                closed.insert(open)
            }
        };
        let before = open.bytes_taken();
        let chunk = open.next().ok_or(changed)??;
        self.unreported.bytes += open.bytes_taken() - before;
        segment.chunks.start += 1;
        if segment.chunks.is_empty() {
            self.segments.pop_front();
            self.open = None;
        }
        Ok(SourceChunk {
            source: *number,
            chunk,
        })
    }
}

/// Settles the whole batch, and checks that it was merged by the right rules and that no key is in two lanes.
pub(super) fn conclude(
    mut lanes: Vec<Lane>,
    spec: &ReadSpec,
    expected: &Settled,
) -> Suited<Settled> {
    lanes.sort_by_key(|Lane(state)| state.number);
    if let Some(Lane(state)) = lanes.first() {
        for (_, source) in &state.reading.sources {
            source.require_unchanged()?;
        }
    }
    let (mut keys, mut summaries) = (None, Vec::new());
    for Lane(state) in lanes {
        if let Some(range) = state.keys {
            extend(&mut keys, range)?;
        }
        for summary in state.summaries {
            add_summary(&mut summaries, summary)?;
        }
    }
    let all = settled(spec, summaries)?;
    match merges_alike(expected, &all) {
        true => Ok(all),
        false => Err(OTHER_RULES.into()),
    }
}

fn settled(spec: &ReadSpec, summaries: Vec<ReadSummary>) -> Suited<Settled> {
    match settle(spec, summaries)? {
        Settlement::Settled(settled) => Ok(*settled),
        Settlement::ReadAgain(_) => Err(OTHER_RULES.into()),
    }
}

/// Whether keys are merged alike by both, and independently of other keys.
fn merges_alike(expected: &Settled, found: &Settled) -> bool {
    // Exhaustive, so that a new field must be considered here.
    let Settled {
        resolved,
        snapshot,
        authors_future_columns,
        carries,
        truncates,
        snapshot_scope: _,
        evolved: _,
        domains: _,
        carried: _,
        counts: _,
        source: _,
    } = found;
    !carries
        && truncates.is_empty()
        && *resolved == expected.resolved
        && *snapshot == expected.snapshot
        && *authors_future_columns == expected.authors_future_columns
}

/// Extends a key range by one that must be entirely above it.
fn extend(keys: &mut Option<(Key, Key)>, (first, last): (Key, Key)) -> Suited<()> {
    match keys {
        None => *keys = Some((first, last)),
        Some((_, end)) if *end < first => *end = last,
        Some(_) => return Err(OUT_OF_ORDER.into()),
    }
    Ok(())
}

fn add_summary(summaries: &mut Vec<ReadSummary>, summary: ReadSummary) -> Result<()> {
    match summaries.last_mut() {
        Some(last) if last.source == summary.source => last.merge(summary),
        _ => {
            summaries.push(summary);
            Ok(())
        }
    }
}
