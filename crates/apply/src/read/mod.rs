//! From source files to classified events: one round of reading some sources of a batch.
//!
//! Files are read in chunks and decoded in parallel, in order; `classify` evaluates the spec's conditions,
//! the `backlog` holds the events. What the spec does not know (new columns, wider types, the position's
//! type) is found on the way and told in the summaries; the batch is then read again with the evolved spec,
//! so that all its events are read by one schema (R-E1). A round that turns out to be such a first look
//! keeps no events.

mod mismatch;
pub(crate) mod order;
pub(crate) mod settle;
pub(crate) mod snapshot;
pub(crate) mod spec;
pub(crate) mod summary;

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use rayon::iter::{IntoParallelIterator, ParallelIterator};
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::source::InvalidEvent;
use tidegate_change::spec::TableLayout;
use tidegate_change::{AttemptId, Result, Warning};
use tidegate_decode::{Chunk, Chunks, DecodePlan, Findings, Input, evolve, open, open_path};

use crate::classify::Classifier;
use crate::events::backlog::{Backlog, Cursor};
use crate::events::bucket_set::BucketSet;
use crate::events::event_part::EventPart;
use crate::observer::Progressing;
use crate::read::settle::known_or_empty;
use crate::read::spec::ReadSpec;
use crate::read::summary::ReadSummary;
use crate::reject;
use crate::spill::SpillDirectory;
use crate::spill::kept_batches::KeptBatches;
use crate::work::{PhaseMeans, SourceFile, SourceInput};

/// A source with its number in the batch.
#[derive(Clone, Copy, Debug)]
pub struct NumberedSource<'a> {
    /// Its number among all sources of the batch, from 0.
    pub number: u32,
    /// The source.
    pub source: &'a SourceFile,
}

/// What a round of reading gave. Memory holds what `Limits` allow; temporary files go with it.
#[derive(Debug)]
pub struct ReadPart {
    /// What the sources hold beside events, one for each, for the node that settles.
    pub summaries: Vec<ReadSummary>,
    /// None where the columns that events need were not known.
    pub(crate) backlog: Option<Backlog>,
    pub(crate) rejects: KeptBatches,
}

/// Reads some sources of a batch once.
///
/// # Errors
/// `TRUNCATE_REFUSED`, files that cannot be read or contradict their format; `STORAGE_FULL` and
/// `RESOURCE_EXHAUSTED` where the events exceed memory.
pub fn read(
    attempt: AttemptId,
    spec: &ReadSpec,
    sources: &[NumberedSource<'_>],
    means: &PhaseMeans,
) -> Result<ReadPart> {
    let directory = SpillDirectory::new(&means.limits, attempt);
    let plan = snapshot::decode_plan(spec, sources.len(), |plan, at| {
        Round::open_source(plan, sources[at].source, &directory)
    })?;
    let plan = plan.with_order(spec.order.rules.clone());
    // The layout does not resolve while columns that it names are still to be inferred.
    let layout = spec.resolved.layout();
    let known = match spec.without_order {
        true => Some(known_or_empty(&spec.resolved, layout)?),
        false => layout.ok().filter(|own| own.sequence_type.is_some()),
    };
    // Whether conditions compile is told when the columns are settled.
    let classifier = known
        .as_ref()
        .and_then(|layout| Classifier::new(&spec.resolved.spec, layout).ok());
    let classifier = classifier.map(|own| own.for_batch(spec)).transpose()?;
    let classifier = classifier.map(|own| own.with_order(&spec.order.rules));
    let kept = match (&known, &classifier) {
        (Some(layout), Some(classifier)) => Some(Kept::new(layout, classifier, means, &directory)?),
        _ => None,
    };
    let progressing = Progressing::new(means.observer.clone(), source_bytes(sources));
    progressing.begin_reading();
    sources.iter().for_each(|own| own.source.prefetch());
    let mut round = Round {
        spec,
        plan: &plan,
        means,
        directory: &directory,
        progressing: &progressing,
        findings: Findings::default(),
        summaries: Vec::with_capacity(sources.len()),
        rejects: KeptBatches::new(&directory, means.limits.list_bytes()),
        kept,
        events: 0,
    };
    round.read(sources).map_err(|e| {
        mismatch::explain_missing_column(e, &spec.resolved.spec, sources, directory.path())
    })?;
    round.explain_invalid(sources);
    Ok(ReadPart {
        summaries: round.summaries,
        backlog: round.kept.map(|kept| kept.backlog),
        rejects: round.rejects,
    })
}

/// A place among the events of a [`ReadPart`].
#[derive(Clone, Copy, Debug, Default)]
pub struct EventCursor(Cursor);

/// Bytes of all sources; None where one does not tell.
fn source_bytes(sources: &[NumberedSource<'_>]) -> Option<u64> {
    let sizes = sources.iter().map(|own| match &own.source.input {
        SourceInput::Bytes(bytes) => Some(bytes.len() as u64),
        SourceInput::Object(object) => Some(object.version().bytes),
        SourceInput::Path(path) | SourceInput::Shared(path) => {
            let metadata = std::fs::metadata(path).ok()?;
            metadata.is_file().then_some(metadata.len())
        }
    });
    sizes.sum()
}

impl ReadPart {
    /// The next events of some buckets, as a record batch of bounded size; None behind the last.
    ///
    /// # Errors
    /// What the disk says.
    pub fn next_events(
        &self,
        at: &mut EventCursor,
        wanted: &BucketSet,
    ) -> Result<Option<RecordBatch>> {
        match &self.backlog {
            Some(backlog) => backlog.next_batch(&mut at.0, wanted),
            None => Ok(None),
        }
    }

    /// Events that are held.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.backlog.as_ref().map_or(0, Backlog::events)
    }

    /// Some of the quarantined events, as a record batch of bounded size; None behind the last.
    ///
    /// # Errors
    /// What the disk says.
    pub fn reject(&self, number: usize) -> Result<Option<RecordBatch>> {
        self.rejects.get(number)
    }

    /// Takes the quarantined events out, as record batches of bounded size.
    pub fn take_rejects(&mut self) -> impl Iterator<Item = Result<RecordBatch>> + use<> {
        self.rejects.take_each()
    }
}

/// What a round classifies and keeps.
struct Kept<'a> {
    classifier: &'a Classifier,
    encoder: SequenceEncoder,
    backlog: Backlog,
}

impl<'a> Kept<'a> {
    fn new(
        layout: &TableLayout,
        classifier: &'a Classifier,
        means: &PhaseMeans,
        directory: &Arc<SpillDirectory>,
    ) -> Result<Self> {
        let sequence = layout.sequence_type.clone().unwrap_or(DataType::Int64);
        Ok(Self {
            classifier,
            encoder: SequenceEncoder::new(&sequence)?,
            backlog: Backlog::new(layout, &means.limits, directory),
        })
    }
}

/// One reading of some sources.
struct Round<'a> {
    spec: &'a ReadSpec,
    plan: &'a DecodePlan,
    means: &'a PhaseMeans,
    directory: &'a Arc<SpillDirectory>,
    progressing: &'a Progressing,
    /// Of all sources so far.
    findings: Findings,
    summaries: Vec<ReadSummary>,
    rejects: KeptBatches,
    kept: Option<Kept<'a>>,
    events: u64,
}

/// A chunk of a source.
struct SourceChunk {
    source: u32,
    chunk: Chunk,
}

/// What one chunk gave, before it is put in order.
struct Decoded {
    summary: ReadSummary,
    parts: Vec<EventPart>,
    rejects: Vec<RecordBatch>,
}

impl<'a> Round<'a> {
    fn read(&mut self, sources: &[NumberedSource<'_>]) -> Result<()> {
        let limits = &self.means.limits;
        let at_once = limits.chunks_at_once(rayon::current_num_threads());
        let mut pending = Vec::with_capacity(at_once);
        let mut bytes_before = 0;
        let (spec, scratch) = (&self.spec.resolved.spec, self.directory.path());
        for own in sources {
            self.summaries.push(ReadSummary::new(own.number));
            if self.plan.skips_file(&own.source.name) {
                if let Some(summary) = self.summaries.last_mut() {
                    summary.other.insert("other_table".to_owned(), 1);
                }
                continue;
            }
            own.source.require_unchanged()?;
            let explained = |error| {
                mismatch::explained(error, || mismatch::format_hint(spec, own.source, scratch))
            };
            let mut chunks = self.chunks_of(own.source).map_err(explained)?;
            while let Some(chunk) = chunks.next() {
                pending.push(SourceChunk {
                    source: own.number,
                    chunk: chunk.map_err(explained)?,
                });
                if pending.len() >= at_once {
                    self.decode(std::mem::take(&mut pending))?;
                    self.tell(bytes_before + chunks.bytes_taken());
                }
            }
            own.source.require_unchanged()?;
            bytes_before += chunks.bytes_taken();
        }
        self.decode(pending)?;
        self.tell(bytes_before);
        Ok(())
    }

    /// Checks the format of the first source that has events, none of them valid.
    fn explain_invalid(&mut self, sources: &[NumberedSource<'_>]) {
        let resolved = &self.spec.resolved;
        // Unclassified events are read again, unless the columns that the spec names never appear.
        let lacks_columns = self.spec.round > 0 && resolved.layout().is_err();
        let is_invalid = |own: &ReadSummary| {
            own.events > 0 && own.valid == 0 && (own.unread == 0 || lacks_columns)
        };
        if let Some((summary, own)) = self
            .summaries
            .iter_mut()
            .zip(sources)
            .find(|(summary, _)| is_invalid(summary))
            && let Some(hint) =
                mismatch::format_hint(&resolved.spec, own.source, self.directory.path())
        {
            summary
                .warnings
                .push(Warning::new("WRONG_FORMAT", &hint).at(&own.source.name));
            summary.format_hint = Some(hint);
        }
    }

    fn tell(&self, bytes: u64) {
        self.progressing.read(self.events, bytes);
    }

    fn open_source(
        plan: &DecodePlan,
        source: &SourceFile,
        directory: &SpillDirectory,
    ) -> Result<Chunks> {
        let (format, name, scratch) = (source.format, &source.name, directory.path());
        match &source.input {
            SourceInput::Object(object) => open_path(plan, format, name, &object.fetch()?, scratch),
            SourceInput::Bytes(bytes) => {
                open(plan, format, name, Input::Bytes(bytes.clone()), scratch)
            }
            SourceInput::Path(path) | SourceInput::Shared(path) => {
                open_path(plan, format, name, path, scratch)
            }
        }
    }

    fn chunks_of(&self, source: &SourceFile) -> Result<Chunks> {
        let chunks = Self::open_source(self.plan, source, self.directory)?;
        let readers = rayon::current_num_threads();
        Ok(chunks.for_readers(readers, self.means.limits.chunk_bytes(readers)))
    }

    fn decode(&mut self, chunks: Vec<SourceChunk>) -> Result<()> {
        let kept = self.kept.as_ref();
        let plan = self.plan;
        let one = |chunk: SourceChunk| decode_chunk(plan, &chunk, kept, self.spec);
        let decoded: Vec<Decoded> = match chunks.len() {
            0 | 1 => chunks.into_iter().map(one).collect::<Result<_>>()?,
            _ => chunks.into_par_iter().map(one).collect::<Result<_>>()?,
        };
        for own in decoded {
            self.take(own)?;
        }
        // What is read for its columns alone is not kept: the batch is read again with them.
        let evolves = || evolve(&self.spec.resolved, &self.findings, self.spec.first);
        if self.kept.is_some() && self.spec.may_skip && matches!(evolves(), Ok(Some(_))) {
            self.kept = None;
            if let Some(summary) = self.summaries.last_mut() {
                summary.is_in_vain = true;
            }
        }
        Ok(())
    }

    fn take(&mut self, decoded: Decoded) -> Result<()> {
        self.events += decoded.summary.events;
        self.findings.merge(decoded.summary.findings.clone())?;
        let number = decoded.summary.source;
        let mut newest_first = self.summaries.iter_mut().rev();
        if let Some(summary) = newest_first.find(|own| own.source == number) {
            summary.merge(decoded.summary)?;
        }
        for rejects in decoded.rejects {
            self.rejects.push(rejects)?;
        }
        if let Some(kept) = &mut self.kept {
            for part in decoded.parts {
                kept.backlog.take(part)?;
            }
        }
        Ok(())
    }
}

fn decode_chunk(
    plan: &DecodePlan,
    chunk: &SourceChunk,
    kept: Option<&Kept<'_>>,
    spec: &ReadSpec,
) -> Result<Decoded> {
    let decoded = plan.decode(&chunk.chunk)?;
    // Positions of another type than the table's are not classified: settling upgrades the type, or rejects them.
    let is_derived =
        spec.resolved.spec.sequence_by.is_none() && spec.resolved.sequence_type.is_some();
    let found = decoded.findings.position.as_ref().filter(|_| is_derived);
    let kept = kept.filter(|kept| found.is_none_or(|found| found == kept.encoder.data_type()));
    let mut own = Decoded {
        summary: ReadSummary {
            findings: decoded.findings,
            ..ReadSummary::new(chunk.source)
        },
        parts: Vec::with_capacity(decoded.batches.len()),
        rejects: Vec::new(),
    };
    for batch in decoded.batches {
        own.summary.take_source(&batch);
        let on_invalid = spec.resolved.spec.on_invalid;
        let Some(kept) = kept else {
            own.summary.take_unread(&batch, on_invalid);
            own.rejects.extend(rejects_of(&batch.invalid)?);
            continue;
        };
        let mut classified = kept.classifier.classify(&batch)?;
        let ReadSummary {
            findings,
            warnings,
            fingerprint,
            ..
        } = &mut own.summary;
        kept.classifier
            .check_operation_columns(&batch, findings, spec.established, warnings)?;
        spec.deliveries
            .identify(chunk.source, &mut classified.keys, fingerprint);
        let part = EventPart::of(chunk.source, &mut classified)?;
        own.summary
            .take_classified(&classified, &part, &kept.encoder, on_invalid)?;
        own.rejects.extend(rejects_of(&classified.rejects)?);
        own.parts.push(spec.without_unchanged(part)?);
    }
    Ok(own)
}

fn rejects_of(events: &[InvalidEvent]) -> Result<Option<RecordBatch>> {
    match events {
        [] => Ok(None),
        events => reject::reject_rows(events).map(Some),
    }
}
