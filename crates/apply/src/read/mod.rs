//! From source files to classified events: one round of reading some sources of a batch.
//!
//! Files are read in chunks and decoded in parallel, in order; `classify` evaluates the spec's conditions,
//! the `backlog` holds the events. What the spec does not know (new columns, wider types, the position's
//! type) is found on the way and told in the summaries; the batch is then read again with the evolved spec,
//! so that all its events are read by one schema (R-E1). A round that turns out to be such a first look
//! keeps no events.

mod blank_snapshot;
pub(crate) mod chunks;
pub(crate) mod classify;
pub(crate) mod constraints;
pub(crate) mod deliveries;
pub(crate) mod empty_partitions;
pub(crate) mod expectations;
mod former_keys;
pub(crate) mod known_rows;
pub(crate) mod matches;
mod mismatch;
pub(crate) mod order;
pub(crate) mod privacy;
mod resyncs;
pub(crate) mod row_order;
pub(crate) mod scope;
mod seed;
pub(crate) mod settle;
pub(crate) mod snapshot;
mod source_changes;
pub(crate) mod spec;
pub(crate) mod summary;
mod text_sequence;
pub(crate) mod tie_plan;

use std::sync::Arc;

use rayon::iter::{IntoParallelIterator, ParallelIterator};
use serde::{Deserialize, Serialize};
use tidegate_change::{AttemptId, Error, Result, Warning, WarningCode};
use tidegate_decode::FilePart;
use tidegate_decode::{Chunks, DecodePlan, Findings, evolve};

use crate::events::backlog::Backlog;
use crate::events::ranges::splitters::Splitters;
use crate::read::chunks::{Classifying, Decoded, SourceChunk};
use crate::read::spec::ReadSpec;
use crate::read::summary::ReadSummary;
use crate::resources::observer::Progressing;
use crate::resources::spill::SpillDirectory;
use crate::resources::spill::kept_batches::KeptBatches;
use crate::work::{PhaseMeans, SourceFile};

/// A source with its number in the batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NumberedSource<'a> {
    /// Its number among all sources of the batch, from 0.
    pub number: u32,
    /// The source.
    pub source: &'a SourceFile,
    /// Set if only some of its records are read.
    pub part: Option<&'a FilePart>,
}

/// How a task partitions the events that it spills for other tasks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Partitioning {
    /// The number of key ranges.
    pub ranges: usize,
    /// The bounds that other tasks use; none until the first tasks have sampled the keys.
    pub splitters: Splitters,
}

/// What a round of reading gave. Memory holds what `Limits` allow; temporary files go with it.
#[derive(Debug)]
pub(crate) struct ReadPart {
    /// What the sources hold beside events, one for each, for the node that settles.
    pub summaries: Vec<ReadSummary>,
    /// None where the columns that events need were not known.
    pub(crate) backlog: Option<Backlog>,
    pub(crate) rejects: KeptBatches,
}

/// Bytes of all sources; None if one has no size.
fn source_bytes(sources: &[NumberedSource<'_>]) -> Option<u64> {
    let sizes = sources.iter().map(|own| match own.part {
        Some(part) => Some(part.bytes.end - part.bytes.start),
        None => own.source.input.bytes(),
    });
    sizes.sum()
}

/// What a round classifies and keeps.
struct Kept {
    classifying: Classifying,
    backlog: Backlog,
}

/// One reading of some sources, a few chunks at a time.
pub(crate) struct Round<'a> {
    spec: &'a ReadSpec,
    sources: &'a [NumberedSource<'a>],
    guard: Option<crate::Guard>,
    plan: DecodePlan,
    means: &'a PhaseMeans,
    directory: Arc<SpillDirectory>,
    progressing: Arc<Progressing>,
    /// The source that is being read.
    open: Option<(NumberedSource<'a>, Chunks)>,
    /// Of the sources before it.
    bytes_before: u64,
    is_finished: bool,
    /// Of all sources so far.
    findings: Findings,
    /// One for each source that was opened.
    summaries: Vec<ReadSummary>,
    rejects: KeptBatches,
    kept: Option<Kept>,
    events: u64,
}

impl<'a> Round<'a> {
    /// # Errors
    /// A spec that no source can be read by.
    pub(crate) fn new(
        attempt: AttemptId,
        spec: &'a ReadSpec,
        sources: &'a [NumberedSource<'a>],
        means: &'a PhaseMeans,
        partitioning: Option<&Partitioning>,
    ) -> Result<Self> {
        let directory = SpillDirectory::new(&means.limits, attempt);
        let (plan, classifying) = chunks::prepare(spec, sources, &directory)?;
        let kept = classifying.map(|classifying| {
            let backlog = Backlog::new(&classifying.layout, &means.limits, &directory)
                .sampling_partitions(&spec.resolved.spec.partition_by);
            Kept {
                classifying,
                backlog: match partitioning {
                    Some(own) => backlog.for_shuffle(own.ranges, own.splitters.clone()),
                    None => backlog,
                },
            }
        });
        let progressing = Progressing::new(means.observer.clone(), source_bytes(sources));
        progressing.begin_reading();
        sources.iter().for_each(|own| own.source.prefetch());
        Ok(Self {
            spec,
            sources,
            guard: crate::Guard::reading(&spec.resolved, spec.masks()?),
            plan,
            means,
            progressing,
            open: None,
            bytes_before: 0,
            is_finished: false,
            findings: Findings::default(),
            summaries: Vec::with_capacity(sources.len()),
            rejects: KeptBatches::new(&directory, means.limits.list_bytes()),
            directory,
            kept,
            events: 0,
        })
    }

    /// Reads the next chunks, and returns whether more may follow.
    ///
    /// # Errors
    /// `TRUNCATE_REFUSED`, files that cannot be read or contradict their format; `STORAGE_FULL` and
    /// `RESOURCE_EXHAUSTED` where the events exceed memory.
    pub(crate) fn advance(&mut self) -> Result<bool> {
        self.backlog().map_or(Ok(()), Backlog::relieve)?;
        if !self.is_finished {
            self.read_chunks().map_err(|error| {
                let spec = &self.spec.resolved.spec;
                mismatch::explain_missing_column(error, spec, self.sources, self.directory.path())
            })?;
        }
        Ok(!self.is_finished)
    }

    /// Reads the rest.
    ///
    /// # Errors
    /// As [`Self::advance`].
    pub(crate) fn finish(mut self) -> Result<ReadPart> {
        while self.advance()? {}
        self.backlog().map_or(Ok(()), Backlog::relieve)?;
        self.explain_invalid(self.sources);
        Ok(ReadPart {
            summaries: self.summaries,
            backlog: self.kept.map(|kept| kept.backlog),
            rejects: self.rejects,
        })
    }

    /// The events so far; None if the round keeps none.
    pub(crate) fn backlog(&mut self) -> Option<&mut Backlog> {
        self.kept.as_mut().map(|kept| &mut kept.backlog)
    }

    pub(crate) fn summaries(&self) -> &[ReadSummary] {
        &self.summaries
    }

    /// Whether the first chunk of the last source continues the key order of the events so far. It predicts that no
    /// changes follow a sorted export. A failure is reported when the round reaches that source.
    pub(crate) fn last_source_continues_order(&self) -> bool {
        let mut unread = self.sources.iter().skip(self.summaries.len());
        let last = unread.rfind(|own| !self.plan.skips_file(&own.source.name));
        last.is_none_or(|last| self.continues_order(last).unwrap_or(false))
    }

    fn continues_order(&self, source: &NumberedSource<'_>) -> Result<bool> {
        let mut chunks =
            chunks::of_source(&self.plan, source, &self.directory, &self.means.limits)?;
        let (Some(kept), Some(chunk)) = (&self.kept, chunks.next()) else {
            return Ok(true);
        };
        let chunk = SourceChunk {
            source: source.number,
            position: 0,
            admission: source.source.admission,
            chunk: chunk?,
        };
        let classifying = Some(&kept.classifying);
        let decoded = chunks::decode(
            &self.plan,
            &chunk,
            classifying,
            self.spec,
            self.guard.as_ref(),
        )?;
        kept.backlog.is_continued_by(&decoded.parts)
    }

    fn read_chunks(&mut self) -> Result<()> {
        let limits = &self.means.limits;
        let mut at_once = limits.chunks_at_once(limits.at_once());
        if self
            .kept
            .as_ref()
            .is_some_and(|kept| kept.backlog.has_only_sorted_upserts())
        {
            // A load reuses the memory of its chunks, so fewer of them touch fewer new pages.
            at_once = at_once.min(limits.at_once());
        }
        let mut pending = Vec::with_capacity(at_once);
        while pending.len() < at_once && !self.is_finished {
            let Some((source, mut chunks)) = self.open.take() else {
                self.open_next()?;
                continue;
            };
            let Some(chunk) = chunks.next() else {
                source.source.require_unchanged()?;
                self.bytes_before += chunks.bytes_taken();
                continue;
            };
            pending.push(SourceChunk {
                source: source.number,
                position: self.summaries.len() - 1,
                admission: source.source.admission,
                chunk: chunk.map_err(|error| self.explained(error, source.source))?,
            });
            self.open = Some((source, chunks));
        }
        self.decode(pending)?;
        let taken = self
            .open
            .as_ref()
            .map_or(0, |(_, chunks)| chunks.bytes_taken());
        self.progressing
            .read(self.events, self.bytes_before + taken);
        Ok(())
    }

    fn open_next(&mut self) -> Result<()> {
        let Some(&next) = self.sources.get(self.summaries.len()) else {
            self.is_finished = true;
            return Ok(());
        };
        let mut summary = ReadSummary::new(next.number);
        if self.plan.skips_file(&next.source.name) {
            summary.other.insert("other_table".to_owned(), 1);
            let message = "files were skipped because their directory is not source.table's; if they belong \
                to it, as the partitions of a parallel load do, set source.table to schema.table and apply \
                a directory above the table's";
            let warning = Warning::new(WarningCode::FilesSkipped, message);
            summary.warnings.push(warning.at(&next.source.name));
        } else {
            next.source.require_unchanged()?;
            let chunks = chunks::of_source(&self.plan, &next, &self.directory, &self.means.limits);
            let chunks = chunks.map_err(|error| self.explained(error, next.source))?;
            self.open = Some((next, chunks));
        }
        self.summaries.push(summary);
        Ok(())
    }

    fn explained(&self, error: Error, source: &SourceFile) -> Error {
        let spec = &self.spec.resolved.spec;
        mismatch::explained(error, || {
            mismatch::format_hint(spec, source, self.directory.path())
        })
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
                .push(Warning::new(WarningCode::WrongFormat, &hint).at(&own.source.name));
            summary.format_hint = Some(hint);
        }
    }

    fn decode(&mut self, chunks: Vec<SourceChunk>) -> Result<()> {
        let classifying = self.kept.as_ref().map(|kept| &kept.classifying);
        let plan = &self.plan;
        let one = |chunk: SourceChunk| {
            chunks::decode(plan, &chunk, classifying, self.spec, self.guard.as_ref())
        };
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
        if let Some(summary) = self.summaries.get_mut(decoded.position) {
            summary.merge(decoded.summary)?;
        }
        if let Some(first) = self.summaries.first_mut() {
            first.versions.merge(decoded.versions);
        }
        for rejects in decoded.rejects {
            self.rejects.push(rejects)?;
        }
        if let Some(kept) = &mut self.kept {
            for part in decoded.parts {
                kept.backlog.take_decoded(part)?;
            }
        }
        Ok(())
    }
}
