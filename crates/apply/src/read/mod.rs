//! From source files to classified events: one round of reading some sources of a batch.
//!
//! Files are read in chunks and decoded in parallel, in order; `classify` evaluates the spec's conditions,
//! the `backlog` holds the events. What the spec does not know (new columns, wider types, the position's
//! type) is found on the way and told in the summaries; the batch is then read again with the evolved spec,
//! so that all its events are read by one schema (R-E1). A round that turns out to be such a first look
//! keeps no events.

pub(crate) mod chunks;
pub(crate) mod classify;
pub(crate) mod deliveries;
pub(crate) mod expectations;
mod former_keys;
pub(crate) mod known_rows;
mod mismatch;
pub(crate) mod order;
pub(crate) mod scope;
pub(crate) mod settle;
pub(crate) mod snapshot;
pub(crate) mod spec;
pub(crate) mod summary;
mod text_sequence;

use std::sync::Arc;

use arrow::array::RecordBatch;
use rayon::iter::{IntoParallelIterator, ParallelIterator};
use tidegate_change::{AttemptId, Result, Warning};
use tidegate_decode::{DecodePlan, Findings, evolve};

use crate::events::backlog::{Backlog, Cursor};
use crate::events::bucket_set::BucketSet;
use crate::read::chunks::{Classifying, Decoded, SourceChunk};
use crate::read::spec::ReadSpec;
use crate::read::summary::ReadSummary;
use crate::resources::observer::Progressing;
use crate::resources::spill::SpillDirectory;
use crate::resources::spill::kept_batches::KeptBatches;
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
    let (plan, classifying) = chunks::prepare(spec, sources, &directory)?;
    let kept = classifying.as_ref().map(|classifying| Kept {
        classifying,
        backlog: Backlog::new(&classifying.layout, &means.limits, &directory),
    });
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
pub(crate) fn source_bytes(sources: &[NumberedSource<'_>]) -> Option<u64> {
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
    /// Takes the summaries, with a sample of the keys from which the batch is divided among several owners.
    ///
    /// # Errors
    /// `INTERNAL` for keys without an order.
    pub fn take_sampled_summaries(&mut self) -> Result<Vec<ReadSummary>> {
        if let Some((summary, backlog)) = self.summaries.first_mut().zip(self.backlog.as_ref()) {
            summary.keys = backlog.sample()?;
        }
        Ok(std::mem::take(&mut self.summaries))
    }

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
    classifying: &'a Classifying,
    backlog: Backlog,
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
                    let message = "files were skipped because their directory is not source.table's; if they belong \
                        to it, as the partitions of a parallel load do, set source.table to schema.table and apply \
                        a directory above the table's";
                    let warning = Warning::new("FILES_SKIPPED", message);
                    summary.warnings.push(warning.at(&own.source.name));
                }
                continue;
            }
            own.source.require_unchanged()?;
            let explained = |error| {
                mismatch::explained(error, || mismatch::format_hint(spec, own.source, scratch))
            };
            let chunks = chunks::of_source(self.plan, own.source, self.directory, limits);
            let mut chunks = chunks.map_err(explained)?;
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

    fn decode(&mut self, chunks: Vec<SourceChunk>) -> Result<()> {
        let classifying = self.kept.as_ref().map(|kept| kept.classifying);
        let plan = self.plan;
        let one = |chunk: SourceChunk| chunks::decode(plan, &chunk, classifying, self.spec);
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
