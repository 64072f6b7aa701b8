//! What reading a source found beside its events, as data for the node that settles the batch.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{Array, ArrayRef, AsArray};
use serde::{Deserialize, Serialize};
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::source::InvalidEvent;
use tidegate_change::spec::OnInvalid;
use tidegate_change::{
    Code, ExpectationCounts, ExpectationReport, Result, SourceBatch, Warnings, json,
};
use tidegate_decode::Findings;
use tidegate_privacy::guard::VersionSample;

use crate::events::event_part::EventPart;
use crate::read::classify::Classified;
use crate::read::deliveries::Fingerprint;
use crate::read::deliveries::repeats::ChunkEdges;
use crate::read::row_order::RankSpan;
use crate::read::text_sequence::SequenceForms;

/// What a source holds, events apart.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReadSummary {
    /// Number of the source in the batch.
    pub source: u32,
    /// What the spec did not know.
    pub findings: Findings,
    /// Append tables only.
    #[serde(default)]
    pub(crate) fingerprint: Fingerprint,
    /// Append tables only.
    #[serde(default, skip_serializing_if = "ChunkEdges::is_empty")]
    pub(crate) edges: ChunkEdges,
    /// Append tables only: the ranks of numbered events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ranks: Option<RankSpan>,
    /// Whether events were left out, because the findings say that the source will be read again.
    pub is_in_vain: bool,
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
    /// Events read, quarantined ones included.
    pub events: u64,
    /// Events among them that were only looked at for their columns.
    pub unread: u64,
    /// Truncates that the policy ignores (R-X6).
    pub ignored: u64,
    /// Event times or commit times, if the table keeps them.
    #[serde(default)]
    pub timing: crate::table::timing::Timing,
    /// Fields that JSON events lacked (R-N5).
    pub absent: u64,
    /// Values that Delta cannot hold (R-K9).
    pub unrepresentable: u64,
    /// The forms of the inferred text in the sequences.
    #[serde(default)]
    pub forms: SequenceForms,
    /// Sequences of truncates, as JSON text.
    pub truncates: BTreeSet<String>,
    /// Those of single source tables, each after its table's name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub source_truncates: BTreeSet<(String, String)>,
    /// The source tables that have rows in the dump of a merged table.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub dumped_sources: BTreeSet<String>,
    #[serde(
        default,
        skip_serializing_if = "super::privacy::erased::LedgerChanges::is_empty"
    )]
    pub erased: super::privacy::erased::LedgerChanges,
    /// The first event that must not be set apart (R-S2).
    pub refused: Option<RefusedEvent>,
    /// Which payload columns the source carries, in table order (R-N5).
    pub carried: Vec<bool>,
    /// Whether a key change leaves a column open that its old key may fill (R-K6).
    pub has_open_changes: bool,
    /// Events that were accepted.
    #[serde(default)]
    pub valid: u64,
    /// The format that a source without valid events looks like.
    #[serde(default)]
    pub format_hint: Option<String>,
    /// In the first summary of a task: the sample of all its sources.
    #[serde(default, skip_serializing_if = "VersionSample::is_empty")]
    pub versions: VersionSample,
}

/// An event that refuses its batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RefusedEvent {
    /// Why, as a printed code.
    pub code: String,
    /// Name of its source.
    pub file: String,
    /// Number of its record, from 0.
    pub row: u64,
    /// A sentence with its place and without its values.
    pub detail: String,
}

impl RefusedEvent {
    fn of(event: &InvalidEvent) -> Self {
        Self {
            code: event.code.as_str().to_owned(),
            file: event.file.to_string(),
            row: event.place.row,
            detail: event.placed_detail(),
        }
    }

    /// Whether this one is told: the first by file and record.
    pub(crate) fn is_before(&self, other: &Self) -> bool {
        (&self.file, self.row) < (&other.file, other.row)
    }

    /// The code.
    pub(crate) fn code(&self) -> Code {
        Code::from_name(&self.code).unwrap_or(Code::Internal)
    }
}

impl ReadSummary {
    /// Adds truncates of the whole table, or of single source tables.
    pub(super) fn add_truncates(&mut self, truncates: Vec<(Option<String>, serde_json::Value)>) {
        for (source, sequence) in truncates {
            match source {
                Some(source) => self.source_truncates.insert((source, sequence.to_string())),
                None => self.truncates.insert(sequence.to_string()),
            };
        }
    }

    /// Nothing read yet.
    pub(crate) fn new(source: u32) -> Self {
        Self {
            source,
            ..Self::default()
        }
    }

    /// Takes what decoding says of a batch.
    pub(crate) fn take_source(&mut self, batch: &SourceBatch) {
        for (class, count) in &batch.other.0 {
            *self.other.entry((*class).to_owned()).or_default() += count;
        }
        self.absent += batch.absent;
        self.warnings.add(&batch.warnings);
        self.unrepresentable += batch.unrepresentable;
        for (partition, next) in &batch.offsets {
            let entry = self.offsets.entry(partition.clone()).or_insert(*next);
            *entry = (*entry).max(*next);
        }
    }

    /// Takes a batch whose events cannot be classified yet; what is invalid stays so.
    pub(crate) fn take_unread(&mut self, batch: &SourceBatch, on_invalid: OnInvalid) {
        self.events += (batch.len() + batch.invalid.len()) as u64;
        self.unread += batch.len() as u64;
        for event in &batch.invalid {
            self.refuse(event, on_invalid);
        }
    }

    /// Takes what classifying found.
    ///
    /// # Errors
    /// `INTERNAL` when a sequence has another type than the table's.
    pub(crate) fn take_classified(
        &mut self,
        classified: &Classified,
        part: &EventPart,
        encoder: &SequenceEncoder,
        on_invalid: OnInvalid,
    ) -> Result<()> {
        self.events += classified.events;
        self.ignored += classified.ignored;
        ExpectationCounts::add_all(&mut self.expectations, &classified.expectations);
        self.timing.add(&classified.timing);
        self.forms.merge(&classified.forms);
        for warning in &classified.warnings {
            self.warnings.push(warning.clone());
        }
        self.valid += classified
            .events
            .saturating_sub(classified.rejects.len() as u64);
        let sources = classified.truncated_sources.as_ref();
        let sources = sources.and_then(|own| own.as_string_opt::<i32>());
        for (row, text) in texts(encoder, &classified.truncates)?
            .into_iter()
            .enumerate()
        {
            match sources.filter(|own| own.is_valid(row)) {
                Some(own) => self
                    .source_truncates
                    .insert((own.value(row).to_owned(), text)),
                None => self.truncates.insert(text),
            };
        }
        for event in &classified.rejects {
            self.refuse(event, on_invalid);
        }
        self.carried.resize(part.payload.len(), false);
        for (carried, column) in self.carried.iter_mut().zip(&part.payload) {
            *carried |= column.values.is_some();
        }
        self.has_open_changes |= !part.lacking_events().is_empty();
        Ok(())
    }

    fn refuse(&mut self, event: &InvalidEvent, on_invalid: OnInvalid) {
        let policy = event.policy.unwrap_or(on_invalid);
        if policy != OnInvalid::Fail || event.code == Code::LateBeyondRetention {
            return;
        }
        let own = RefusedEvent::of(event);
        if self
            .refused
            .as_ref()
            .is_none_or(|known| own.is_before(known))
        {
            self.refused = Some(own);
        }
    }

    /// Adds what another part of the same source found.
    ///
    /// # Errors
    /// `INVALID_RECORD` when both parts cannot be of one table.
    pub(crate) fn merge(&mut self, other: Self) -> Result<()> {
        self.findings.merge(other.findings)?;
        self.fingerprint.merge(other.fingerprint);
        self.edges.merge(other.edges);
        self.ranks = RankSpan::join(self.ranks, other.ranks);
        self.is_in_vain |= other.is_in_vain;
        for (class, count) in other.other {
            *self.other.entry(class).or_default() += count;
        }
        for (partition, next) in other.offsets {
            let entry = self.offsets.entry(partition).or_insert(next);
            *entry = (*entry).max(next);
        }
        self.events += other.events;
        self.unread += other.unread;
        self.valid += other.valid;
        self.format_hint = self.format_hint.take().or(other.format_hint);
        self.ignored += other.ignored;
        ExpectationCounts::add_all(&mut self.expectations, &other.expectations);
        self.timing.add(&other.timing);
        self.forms.merge(&other.forms);
        self.absent += other.absent;
        self.warnings.add(&other.warnings);
        self.unrepresentable += other.unrepresentable;
        self.erased.merge(other.erased);
        self.truncates.extend(other.truncates);
        self.source_truncates.extend(other.source_truncates);
        self.dumped_sources.extend(other.dumped_sources);
        if let Some(own) = other.refused
            && self
                .refused
                .as_ref()
                .is_none_or(|known| own.is_before(known))
        {
            self.refused = Some(own);
        }
        let columns = self.carried.len().max(other.carried.len());
        self.carried.resize(columns, false);
        for (carried, own) in self.carried.iter_mut().zip(other.carried) {
            *carried |= own;
        }
        self.has_open_changes |= other.has_open_changes;
        Ok(())
    }
}

/// Sequences as JSON text, in the one form of each.
fn texts(encoder: &SequenceEncoder, sequences: &ArrayRef) -> Result<Vec<String>> {
    if sequences.is_empty() {
        return Ok(Vec::new());
    }
    let canonical = encoder.decode(encoder.encode(sequences)?.iter())?;
    let text = |row| Ok(json::value_at(&canonical, row)?.to_string());
    (0..canonical.len()).map(text).collect()
}
