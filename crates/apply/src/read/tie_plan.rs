//! Decides whether the source's order breaks the ties of a batch (R-T7).

use serde::{Deserialize, Serialize};
use tidegate_change::source::{InputOrder, TieChecks};
use tidegate_change::spec::{SourceFormat, TableLayout, TableMode, Ties};
use tidegate_change::{Result, WarningCode, Warnings};
use tidegate_decode::is_load_file;
use tidegate_delta::Domain;
use tidegate_merge::CHANGE_TYPE;

use super::classify::Classifier;
use super::spec::ReadSpec;
use crate::work::Work;

/// What the merge needs to know to break the ties of a batch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TiePlan {
    /// None if the source's order does not break them.
    pub order: Option<InputOrder>,
    /// The columns that describe an event rather than its row (R-T8).
    pub event_columns: Vec<String>,
    /// What else holds for them.
    #[serde(default)]
    pub checks: TieChecks,
}

/// The order of a batch's input, if its table uses that.
pub(super) fn input_order(work: &Work) -> Option<InputOrder> {
    let spec = &work.resolved.spec;
    // Only a corrected export, or another scope, repeats a snapshot's version.
    if spec.mode == TableMode::Snapshot {
        return Some(InputOrder::Unordered);
    }
    // Two rows of one commit of a Delta source have no order, and nothing there keeps keys unique.
    let is_by_commit = spec.source.format == SourceFormat::Delta && spec.sequence_by.is_none();
    if is_by_commit && spec.follows_changes() && work.keeps_order && work.source_snapshot.is_none()
    {
        return (spec.ties != Some(Ties::GreatestValue)).then_some(InputOrder::Unordered);
    }
    // A resync has its own rule (R-P7). A Delta source sends a rewritten row as a delete and an insert in any order.
    let uses_order = spec.follows_changes()
        && spec.sequence_by.is_some()
        && !spec.ties().is_by_value()
        && work.source_snapshot.is_none()
        && spec.source.format != SourceFormat::Delta
        && (work.keeps_order || !work.snapshot.domains.contains_key(Domain::Truncated));
    // A full load precedes the changes of DMS, even if its files arrive after theirs.
    let is_load = spec.source.format == SourceFormat::Dms
        && !work.sources.is_empty()
        && work.sources.iter().all(|own| is_load_file(&own.name));
    uses_order.then_some(match work.input_order {
        InputOrder::Seed => InputOrder::Unordered,
        _ if is_load => InputOrder::Overtaken,
        order => order,
    })
}

/// The checks of a batch whose events may be ordered; None before protocol 13.
pub(super) fn checks(work: &Work, can_stop: bool) -> Option<TieChecks> {
    let (spec, domains) = (&work.resolved.spec, &work.snapshot.domains);
    let mut names = work.sources.iter().map(|source| source.name.as_str());
    work.keeps_order.then(|| TieChecks {
        refuses_unordered: can_stop,
        // An envelope says what a delete is.
        judges_deletes: can_stop
            && spec.tied_deletes.is_none()
            && !spec.source.format.has_envelope()
            && !domains.contains_key(Domain::SendsOldImages),
        is_truncated: domains.contains_key(Domain::Truncated),
        has_load: spec.source.format == SourceFormat::Dms && names.any(is_load_file),
    })
}

impl TiePlan {
    /// The plan for a batch that was read with these warnings.
    ///
    /// # Errors
    /// Conditions that do not compile.
    pub(super) fn new(read: &ReadSpec, layout: &TableLayout, warnings: &Warnings) -> Result<Self> {
        let spec = &read.resolved.spec;
        let mut warnings = warnings.as_slice().iter();
        let is_truncated = warnings.any(|own| own.is(WarningCode::SequenceTruncated));
        let Some(mut order) = read
            .input_order
            .filter(|_| !is_truncated || read.tie_checks.is_some())
        else {
            return Ok(Self::default());
        };
        let mut event_columns: Vec<String> =
            spec.source.metadata_columns.values().cloned().collect();
        event_columns.extend(spec.columns_to_update.clone());
        let has_conditions = spec.apply_as_deletes.is_some() || spec.apply_as_truncates.is_some();
        // Without events, the columns of the conditions may still be unknown.
        if has_conditions && read.resolved.layout().is_ok() {
            event_columns.extend(Classifier::new(spec, layout)?.operation_columns());
        }
        // The rows of one commit of a change feed are in no particular order.
        let is_feed = layout
            .source
            .iter()
            .any(|own| own.column.name == CHANGE_TYPE);
        let mut sequence = spec.sequence_by.iter().flat_map(|by| by.names());
        let is_by_commit = sequence.any(|name| name.starts_with("_commit_"));
        if is_feed
            && (order == InputOrder::Ordered || (order == InputOrder::Numbered && is_by_commit))
        {
            order = InputOrder::Unordered;
        }

        let checks = read.tie_checks.unwrap_or_default();
        let is_ordered = matches!(order, InputOrder::Ordered | InputOrder::Numbered);
        Ok(Self {
            checks: TieChecks {
                refuses_unordered: checks.refuses_unordered && order == InputOrder::Numbered,
                judges_deletes: checks.judges_deletes && is_ordered,
                is_truncated: checks.is_truncated || is_truncated,
                has_load: checks.has_load && order == InputOrder::Ordered,
            },
            order: Some(order),
            event_columns,
        })
    }
}
