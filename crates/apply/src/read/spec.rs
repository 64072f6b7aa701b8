//! The input and the counters of the read phase.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use serde::{Deserialize, Serialize};
use tidegate_change::source::{InputOrder, TieChecks};
use tidegate_change::spec::{ResolvedSpec, SourceFormat, TableLayout};
use tidegate_change::{AcceptedCauses, ExpectationReport, Warning, Warnings};
use tidegate_change::{capture, types};
use tidegate_decode::DdlMemory;
use tidegate_delta::{Domain, TableSnapshot, properties};
use tidegate_privacy::guard::{StoredMasks, compares_versions};
use tidegate_privacy::masks::Masks;
use tidegate_privacy::row_ids::RecordIdentity;

use super::order::ReadOrder;
use super::privacy;
use super::row_order::RowNumbering;
use super::text_sequence::{self, StoredSequences};
use crate::read::deliveries::Deliveries;
use crate::read::deliveries::repeats::RepeatedRecords;
use crate::read::privacy::ledger::Ledger;
use crate::read::privacy::masks::{MASK_DOMAIN, load_masks};
use crate::table::progress;
use crate::work::{BatchRole, Work};

/// Up to this size, a batch may have no events, and reading it twice costs little.
const SMALL_BATCH_BYTES: u64 = 1 << 20;

/// The domain that holds a table's [`DdlMemory`].
pub(super) const DDL_DOMAIN: Domain = Domain::SourceDdl;

/// How the sources of a batch are read; the same for all of them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReadSpec {
    /// The spec that they are read by.
    pub resolved: ResolvedSpec,
    /// Whether no batch has fixed the table's columns yet.
    pub first: bool,
    /// Whether the table stores no sequence yet, not even for rows of other writers.
    #[serde(default)]
    pub(crate) is_unwritten: bool,
    /// Set if the sources are a complete snapshot.
    pub snapshot: Option<super::snapshot::SnapshotRead>,
    /// Whether the sources are a [seed](InputOrder::Seed).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_seed: bool,
    /// The number of source columns before this batch; None in the first batch.
    #[serde(default)]
    pub(crate) established: Option<usize>,
    /// The spec before this batch; None in the first batch.
    #[serde(default)]
    pub(crate) stored: Option<Box<ResolvedSpec>>,
    #[serde(default)]
    pub(crate) deliveries: Deliveries,
    #[serde(default)]
    pub(crate) repeats: RepeatedRecords,
    /// Whether the events have numbers that the table uses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reads_numbers: bool,
    /// Only the node that settles needs it.
    #[serde(skip)]
    pub(crate) numbering: Option<RowNumbering>,
    /// None before protocol 13. Only the node that settles needs them.
    #[serde(skip)]
    pub(crate) tie_checks: Option<TieChecks>,
    /// Only the node that settles needs it.
    #[serde(skip)]
    pub(crate) ddl: DdlMemory,
    /// This is always true. A worker of release 0.8.0 reads a missing field as false and silently uses older defaults,
    /// so the field is sent while protocol 12 can be active.
    #[serde(default)]
    pub(crate) has_safe_defaults: bool,
    /// Set if the source's order breaks ties.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) input_order: Option<InputOrder>,
    /// None if no warning stops the batch. Only the node that settles needs it.
    #[serde(skip)]
    pub(crate) accepted: Option<AcceptedCauses>,
    /// The erased keys, if the table has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) erased: Option<Arc<Ledger>>,
    /// By source: [`SourceFile::written_ms`](crate::SourceFile::written_ms). Empty unless the table has erased keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) written_ms: Vec<Option<i64>>,
    /// The fingerprint of the secret that every reader must have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mask_secret: Option<String>,
    /// Only the node that settles needs it.
    #[serde(skip)]
    pub(crate) stored_masks: StoredMasks,
    #[serde(default)]
    pub(crate) identity: RecordIdentity,
    /// Whether unguarded batches may have stored hidden values. Only the node that settles needs it.
    #[serde(skip)]
    pub(crate) may_hold_hidden: bool,
    /// Whether the table can be rewritten with doubles for longs. Only the node that settles needs it.
    #[serde(skip)]
    pub(crate) can_convert_to_doubles: bool,
    /// Whether the table can be rewritten with other types for inferred strings. Only the node that settles needs it.
    #[serde(skip)]
    pub(crate) can_convert_text: bool,
    /// Only the node that settles needs them.
    #[serde(skip)]
    pub(crate) sequences: StoredSequences,
    /// The warnings of such conversions in earlier rounds. Only the node that settles needs them.
    #[serde(skip)]
    pub(crate) conversion_warnings: Vec<Warning>,
    /// The seed of the key index, if the guard compares events with earlier versions of their rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) index_seed: Option<u64>,
    /// How often they were read before.
    pub round: u32,
    /// The table's latest event time before the batch, in microseconds.
    pub latest_time: Option<i64>,
    /// Whether earlier rounds changed the spec.
    pub evolved: bool,
    /// Whether a reader may leave events out that will be read again.
    pub may_skip: bool,
    /// Whether events are read although none of them tells what orders them: each is then told as invalid.
    pub without_order: bool,
    /// How source positions become sequences.
    #[serde(default)]
    pub order: ReadOrder,
}

impl ReadSpec {
    /// The table's masks. Fails if this node has another secret than the coordinator.
    pub(crate) fn masks(&self) -> tidegate_change::Result<Option<Masks>> {
        let masks = load_masks(&self.resolved)?;
        if let Some((masks, expected)) = masks.as_ref().zip(self.mask_secret.as_ref()) {
            masks.fingerprint(&self.resolved.spec.name, Some(expected))?;
        }
        Ok(masks)
    }

    /// The first round of a batch.
    ///
    /// # Errors
    /// Storage failures, or `CORRUPT`, while loading an append table's file history.
    pub async fn of(work: &Work) -> tidegate_change::Result<Self> {
        let stored: StoredMasks = work.snapshot.domain(MASK_DOMAIN)?;
        let masks = load_masks(&work.resolved)?;
        let fingerprint = masks
            .map(|own| own.fingerprint(&work.resolved.spec.name, stored.fingerprint.as_ref()))
            .transpose()?;
        let erased = Ledger::load_if_any(&work.root, &work.snapshot).await?;
        let dated = work.sources.iter().filter(|_| erased.is_some());
        let written_ms = dated.map(|source| source.written_ms).collect();
        let mut spec = Self {
            erased: erased.map(Arc::new),
            written_ms,
            mask_secret: fingerprint.flatten(),
            identity: stored
                .identity
                .unwrap_or_else(|| privacy::unguarded_table(work).identity()),
            may_hold_hidden: stored.identity.is_none() && privacy::may_hold_hidden(work)?,
            can_convert_to_doubles: can_convert_to_doubles(work),
            can_convert_text: can_convert_text(work),
            sequences: StoredSequences::load(work).await?,
            index_seed: compares_versions(&work.resolved.spec)
                .then(|| progress::index_of(&work.snapshot).seed()),
            stored_masks: stored,
            deliveries: Deliveries::load(work).await?,
            repeats: RepeatedRecords::load(work)?,
            reads_numbers: work.keeps_order && work.input_order == InputOrder::Numbered,
            numbering: RowNumbering::of(work)?,
            tie_checks: super::tie_plan::checks(work, can_stop(work)),
            ddl: work.snapshot.domain(DDL_DOMAIN)?,
            input_order: super::tie_plan::input_order(work),
            accepted: can_stop(work).then(|| work.accepted.clone()),
            ..Self::new(work.resolved.clone(), &work.snapshot).for_batch(work)?
        };
        if work.keeps_order {
            spec.order.upgrade(&work.resolved.spec, &spec.ddl);
        }
        super::blank_snapshot::require_content(work).await?;
        spec.with_captured_sequence(work)
    }

    /// Captured events always have the same type of sequence. Finding it would read the first chunk of a copy twice.
    fn with_captured_sequence(mut self, work: &Work) -> tidegate_change::Result<Self> {
        let spec = &self.resolved.spec;
        if spec.source.format == SourceFormat::Postgres
            && spec.sequence_by.is_none()
            && spec.has_derived_sequence()
            && self.resolved.sequence_type.is_none()
            && work.source_bytes() > SMALL_BATCH_BYTES
        {
            let members = capture::SEQUENCE
                .iter()
                .map(|(name, _)| Field::new(*name, DataType::Int64, true));
            self.resolved.sequence_type =
                Some(types::type_name(&DataType::Struct(members.collect()))?);
            self.evolved = true;
        }
        Ok(self)
    }

    /// The first round on a version of a table.
    #[must_use]
    pub fn new(resolved: ResolvedSpec, snapshot: &TableSnapshot) -> Self {
        // A declared sequence has its type from the start; only an inferred one is stored by itself.
        let known = |layout: TableLayout| layout.sequence_type.is_some();
        let first = !resolved.layout().is_ok_and(known)
            || !snapshot.domains.contains_key(progress::PROGRESS);
        Self {
            order: ReadOrder::new(&resolved.spec, snapshot),
            is_unwritten: snapshot.files.is_empty()
                && !snapshot.domains.contains_key(progress::PROGRESS)
                && !snapshot.domains.contains_key(progress::STATE),
            established: (!first).then_some(resolved.columns.len()),
            stored: (!first).then(|| Box::new(resolved.clone())),
            deliveries: Deliveries::default(),
            repeats: RepeatedRecords::default(),
            reads_numbers: false,
            numbering: None,
            tie_checks: None,
            ddl: DdlMemory::default(),
            has_safe_defaults: true,
            input_order: None,
            accepted: None,
            erased: None,
            written_ms: Vec::new(),
            mask_secret: None,
            stored_masks: StoredMasks::default(),
            identity: RecordIdentity::All,
            may_hold_hidden: false,
            can_convert_to_doubles: false,
            can_convert_text: false,
            sequences: StoredSequences::default(),
            conversion_warnings: Vec::new(),
            index_seed: None,
            resolved,
            first,
            snapshot: None,
            is_seed: false,
            round: 0,
            latest_time: None,
            evolved: false,
            may_skip: true,
            without_order: false,
        }
    }
}

/// A mirror repairs its tables itself, and a replay repeats batches that are already committed.
fn can_stop(work: &Work) -> bool {
    work.resolved.spec.source.format != SourceFormat::Postgres
        && !matches!(work.role, BatchRole::Replay { .. })
}

/// Iceberg needs a new field id for the new type. Under column mapping, Delta readers would take that for a dropped column.
fn can_convert_to_doubles(work: &Work) -> bool {
    let is_mapped = work.snapshot.property(properties::MAPPING_MODE) == Some("name");
    !(is_mapped && work.resolved.spec.iceberg)
}

/// Most tables have no such string, so their files are not searched for those of other engines, which prevent a rewrite.
fn can_convert_text(work: &Work) -> bool {
    (!work.resolved.empty_fields.is_empty() || text_sequence::has_text(&work.resolved))
        && can_convert_to_doubles(work)
        && work.snapshot.files.iter().all(|file| file.is_own())
}

/// Counts of reading a batch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ReadCounts {
    /// Events read, quarantined ones included.
    pub events: u64,
    /// Truncates that the policy ignores (R-X6).
    pub ignored: u64,
    /// Event times or commit times, if the table keeps them.
    #[serde(default)]
    pub timing: crate::table::timing::Timing,
    /// Fields that JSON events lacked (R-N5).
    pub absent: u64,
    /// Values that Delta cannot hold (R-K9).
    pub unrepresentable: u64,
    /// Records that are no row events, by class.
    pub other: BTreeMap<String, u64>,
    /// What the table's expectations found.
    #[serde(default)]
    pub expectations: ExpectationReport,
    /// Warnings from decoding and classifying.
    #[serde(default)]
    pub warnings: Warnings,
    /// Greatest offset + 1 found in records, by `topic/partition`.
    pub offsets: BTreeMap<String, i64>,
}
