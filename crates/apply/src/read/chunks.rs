//! Cuts sources into chunks, and turns a chunk into classified events. Chunks are independent of each other.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::DataType;
use tidegate_change::Result;
use tidegate_change::SourceBatch;
use tidegate_change::key::CanonicalKeys;
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::source::InvalidEvent;
use tidegate_change::spec::TableLayout;
use tidegate_decode::{Chunk, Chunks, DecodePlan, Findings};
use tidegate_decode::{NamedInput, open_part, open_rows};
use tidegate_merge::EventKind;
use tidegate_privacy::guard::{Guard, ValidChanges, VersionSample, VersionSampler};

use super::former_keys::FormerPlan;
use super::privacy::erased::{ErasedKeys, EventSource};
use super::row_order::RankSpan;
use super::settle::known_or_empty;
use super::spec::ReadSpec;
use super::summary::ReadSummary;
use super::{NumberedSource, snapshot};
use crate::events::event_part::EventPart;
use crate::events::event_part::{Places, Sources};
use crate::events::reject;
use crate::read::classify::Classified;
use crate::read::classify::Classifier;
use crate::read::deliveries::twins;
use crate::read::privacy::masks::load_masks;
use crate::resources::limits::Limits;
use crate::resources::spill::SpillDirectory;
use crate::work::{FileAdmission, SourceInput};

/// What classifying events needs.
pub(crate) struct Classifying {
    pub layout: TableLayout,
    classifier: Classifier,
    encoder: SequenceEncoder,
    former: Option<FormerPlan>,
    erased: Option<ErasedKeys>,
    sampler: Option<VersionSampler>,
}

/// A chunk of a source.
pub(crate) struct SourceChunk {
    pub source: u32,
    /// The position of its source, or of its part of one, among those of the task.
    pub position: usize,
    pub admission: FileAdmission,
    pub chunk: Chunk,
}

/// What one chunk gave, before it is put in order.
pub(crate) struct Decoded {
    /// As in [`SourceChunk`].
    pub position: usize,
    pub summary: ReadSummary,
    pub parts: Vec<EventPart>,
    pub rejects: Vec<RecordBatch>,
    pub versions: VersionSample,
}

/// How a round decodes its sources, and how it classifies their events once the columns are known.
///
/// # Errors
/// A spec that no source can be read by.
pub(crate) fn prepare(
    spec: &ReadSpec,
    sources: &[NumberedSource<'_>],
    directory: &SpillDirectory,
) -> Result<(DecodePlan, Option<Classifying>)> {
    let plan = decode_plan(spec, sources, directory)?
        .with_order(spec.order.rules.clone())
        .listing_all_fields(spec.evolved)
        .with_digest_key(spec.masks()?.and_then(|masks| masks.digest_key()));
    // The layout does not resolve while columns that it names are still to be inferred.
    let layout = spec.resolved.layout();
    let known = match spec.without_order {
        true => Some(known_or_empty(&spec.resolved, layout)?),
        false => layout.ok().filter(|own| own.sequence_type.is_some()),
    };
    // Conditions that do not compile are reported when the columns are settled.
    let classifier = if spec.is_seed {
        let seed = super::seed::reading_spec(&spec.resolved)?;
        Some(Classifier::new(&seed.spec, &seed.layout()?)?)
    } else {
        let compile = |layout| Classifier::new(&spec.resolved.spec, layout).ok();
        known.as_ref().and_then(compile)
    };
    let Some((layout, classifier)) = known.zip(classifier) else {
        return Ok((plan, None));
    };
    let sequence = layout.sequence_type.clone().unwrap_or(DataType::Int64);
    let sampler = spec.index_seed.map(|seed| {
        VersionSampler::new(&spec.resolved, &layout, load_masks(&spec.resolved)?, seed)
    });
    let classifying = Classifying {
        classifier: classifier.for_batch(spec)?.with_order(&spec.order.rules),
        encoder: SequenceEncoder::new(&sequence)?,
        former: FormerPlan::new(spec)?,
        erased: ErasedKeys::of(spec, &layout)?,
        sampler: sampler.transpose()?,
        layout,
    };
    Ok((plan, Some(classifying)))
}

/// How a round decodes these sources.
///
/// # Errors
/// A spec that no source can be read by.
pub(crate) fn decode_plan(
    spec: &ReadSpec,
    sources: &[NumberedSource<'_>],
    directory: &SpillDirectory,
) -> Result<DecodePlan> {
    snapshot::decode_plan(spec, sources.len(), |plan, at| {
        open_source(plan, &sources[at], directory)
    })
}

/// The chunks of a source, sized for the memory of one thread.
///
/// # Errors
/// A file that cannot be read or contradicts its format.
pub(crate) fn of_source(
    plan: &DecodePlan,
    source: &NumberedSource<'_>,
    directory: &SpillDirectory,
    limits: &Limits,
) -> Result<Chunks> {
    let readers = limits.at_once();
    Ok(open_source(plan, source, directory)?.for_readers(readers, limits.chunk_bytes(readers)))
}

fn open_source(
    plan: &DecodePlan,
    source: &NumberedSource<'_>,
    directory: &SpillDirectory,
) -> Result<Chunks> {
    if let SourceInput::Rows(rows) = &source.source.input {
        return open_rows(plan, &source.source.name, rows);
    }
    let start = |bytes| {
        let mut named = named_input(source)?;
        if bytes > 0 {
            named.input = named.input.start(bytes)?;
        }
        open_part(plan, named, source.part, directory.path())
    };
    let admission = source.source.admission;
    match admission.applied_bytes {
        0 => start(admission.bytes_max),
        applied => start(admission.bytes_max)?.after(start(applied)?),
    }
}

/// Opens a source, which downloads it if it is an object.
///
/// # Errors
/// Failures of the disk or the store.
pub(crate) fn named_input<'a>(own: &NumberedSource<'a>) -> Result<NamedInput<'a>> {
    let source = own.source;
    Ok(NamedInput {
        name: &source.name,
        format: source.format,
        path: source.partition_path(),
        bytes: source.input.bytes().unwrap_or_default(),
        input: source.open()?,
    })
}

/// Decodes a chunk. Without `classifying` its events are only counted.
///
/// # Errors
/// `TRUNCATE_REFUSED`; a file that contradicts its format.
pub(crate) fn decode(
    plan: &DecodePlan,
    chunk: &SourceChunk,
    classifying: Option<&Classifying>,
    spec: &ReadSpec,
    guard: Option<&Guard>,
) -> Result<Decoded> {
    let mut decoded = plan.decode(&chunk.chunk)?;
    if spec.is_seed {
        // The table already has a seed's columns, and learns nothing about its source from them.
        decoded.findings = Findings::default();
    }
    // Positions of another type than the table's are not classified: settling upgrades the type, or rejects them.
    let is_derived =
        spec.resolved.spec.sequence_by.is_none() && spec.resolved.sequence_type.is_some();
    let found = decoded.findings.position.as_ref().filter(|_| is_derived);
    let classifying =
        classifying.filter(|own| found.is_none_or(|found| found == own.encoder.data_type()));
    let mut own = Decoded {
        position: chunk.position,
        summary: ReadSummary {
            findings: decoded.findings,
            ..ReadSummary::new(chunk.source)
        },
        parts: Vec::with_capacity(decoded.batches.len()),
        rejects: Vec::new(),
        versions: VersionSample::default(),
    };
    let former = classifying.and_then(|own| {
        Some(
            own.former
                .as_ref()?
                .keys(&chunk.chunk, &own.classifier, guard),
        )
    });
    let mut former = former.transpose()?;
    for batch in decoded.batches {
        if let Some(guard) = guard {
            guard.check_events(&batch)?;
        }
        let unmasked = guard.map(|_| batch.columns.clone());
        let batch = Guard::events(guard, batch)?;
        own.summary.take_source(&batch);
        let on_invalid = spec.resolved.spec.on_invalid;
        let Some(known @ Classifying { classifier, .. }) = classifying else {
            own.summary.take_unread(&batch, on_invalid);
            own.rejects.extend(rejects_of(&batch.invalid)?);
            continue;
        };
        let mut classified = classifier.classify(&batch)?;
        let ReadSummary {
            findings,
            warnings,
            fingerprint,
            edges,
            ..
        } = &mut own.summary;
        classifier.check_operation_columns(&batch, findings, spec.established, warnings)?;
        if let Some((former, keys)) = former.as_mut().zip(classified.keys.first_mut()) {
            former.replace(keys, &classified.rows);
        }
        spec.repeats.identify(&batch, &mut classified, edges);
        let untagged = spec
            .deliveries
            .identify(chunk.source, &mut classified.keys, fingerprint);
        if let Some((sampler, unmasked)) = known.sampler.as_ref().zip(unmasked.as_ref()) {
            let changes = valid_changes(chunk.source, &batch, unmasked, &classified);
            own.versions.merge(sampler.sample(&changes)?);
        }
        let part = known.events(
            (chunk, untagged),
            (&batch, &mut classified),
            &mut own.summary,
        )?;
        let part = spec.as_snapshot_rows(part)?;
        let sources = spec
            .resyncs_by_source(&known.layout)
            .and_then(|key| part.keys.get(key)?.as_string_opt::<i32>());
        let sources = BTreeSet::from_iter(sources.into_iter().flatten().flatten());
        own.summary
            .dumped_sources
            .extend(sources.into_iter().map(str::to_owned));
        if known.layout.position.is_some() {
            let ranks = part.places.ranks.iter().map(|rank| rank.order());
            own.summary.ranks = ranks.fold(own.summary.ranks, RankSpan::with);
        }
        own.summary
            .take_classified(&classified, &part, &known.encoder, on_invalid)?;
        own.rejects.extend(rejects_of(&classified.rejects)?);
        own.parts.push(spec.without_unchanged(part)?);
    }
    Ok(own)
}

impl Classifying {
    /// The classified events, without those of erased keys. `untagged` are their keys before they got a file's tag.
    fn events(
        &self,
        (chunk, untagged): (&SourceChunk, Option<ArrayRef>),
        (batch, classified): (&SourceBatch, &mut Classified),
        summary: &mut ReadSummary,
    ) -> Result<EventPart> {
        let part = events_of(chunk.source, classified)?.with_clues(batch, &self.layout)?;
        let twins = self
            .layout
            .position
            .as_ref()
            .and_then(|_| twins::warning(batch, &part));
        classified.warnings.extend(twins);
        match &self.erased {
            Some(erased) => erased.filter(
                &EventSource {
                    number: chunk.source,
                    untagged,
                    admission: chunk.admission,
                },
                part,
                (batch, classified),
                &self.encoder,
                &mut summary.erased,
            ),
            None => Ok(part),
        }
    }
}

fn valid_changes<'a>(
    source: u32,
    batch: &'a SourceBatch,
    unmasked: &'a RecordBatch,
    classified: &'a Classified,
) -> ValidChanges<'a> {
    let kinds = classified.kinds.iter();
    ValidChanges {
        source,
        batch,
        unmasked,
        positions: classified.events_in_batch.values(),
        records: &classified.rows,
        is_upsert: kinds.map(|kind| *kind == EventKind::Upsert).collect(),
        keys: &classified.keys,
        sequence: &classified.sequence,
    }
}

fn rejects_of(events: &[InvalidEvent]) -> Result<Option<RecordBatch>> {
    match events {
        [] => Ok(None),
        events => reject::reject_rows(events).map(Some),
    }
}

/// Takes the events out of a classified part of a source.
///
/// # Errors
/// `UNSUPPORTED` for keys that cannot be hashed.
fn events_of(source: u32, classified: &mut Classified) -> Result<EventPart> {
    let hashes = match classified.kinds.is_empty() {
        true => Vec::new(),
        false => CanonicalKeys::encode(&classified.keys)?.key_hashes(),
    };
    Ok(EventPart {
        keys: std::mem::take(&mut classified.keys),
        hashes,
        sequence: Arc::clone(&classified.sequence),
        kinds: std::mem::take(&mut classified.kinds),
        payload: std::mem::take(&mut classified.payload),
        old_keys: classified.old_keys.take(),
        clues: None,
        places: Places {
            sources: Sources::One(source),
            rows: std::mem::take(&mut classified.rows),
            ranks: std::mem::take(&mut classified.ranks),
        },
    })
}
