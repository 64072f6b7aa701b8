//! What reading all sources of a batch came to: columns, truncates and counts, or that they are read again.
//!
//! Pure: the node that coordinates decides it from the summaries alone.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use tidegate_change::spec::{ResolvedSpec, SOURCE_TABLE, TableLayout, TableMode};
use tidegate_change::{AcceptedCauses, Error, Result};
use tidegate_decode::{
    BatchRows, DdlMemory, Findings, Observed, SourceState, TypeConversion, evolve,
};
use tidegate_delta::actions::DomainMetadata;
use tidegate_privacy::guard::guard_columns;

use super::mismatch::explained;
use super::privacy;
use super::resyncs;
use super::row_order::RowNumbering;
use super::source_changes;
use super::text_sequence::{self, TextOrder};
use crate::events::reject::refusal;
use crate::read::classify::{Classifier, nanoseconds};
use crate::read::deliveries::{Comparison, Fingerprint};
use crate::read::spec::{DDL_DOMAIN, ReadCounts, ReadSpec};
use crate::read::summary::{ReadSummary, RefusedEvent};
use crate::read::tie_plan::TiePlan;

/// Rounds of reading after which the columns must be known.
const ROUNDS_MAX: u32 = 10;

/// What the summaries of a round say.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Settlement {
    /// All sources are read again; what was held of their events is dropped.
    ReadAgain(Box<ReadSpec>),
    /// The columns are known, the events can be merged.
    Settled(Box<Settled>),
}

/// What reading came to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Settled {
    /// The spec with the columns that this batch added.
    pub resolved: ResolvedSpec,
    /// Whether it added any.
    pub evolved: bool,
    /// The sequence of the rows if the batch is a snapshot, as JSON; else null.
    #[serde(default)]
    pub snapshot: serde_json::Value,
    /// The condition that limits a snapshot (R-P8).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_scope: Option<String>,
    /// The dialect of that condition. Without it, the condition is in the legacy dialect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope_dialect: Option<tidegate_change::spec::Dialect>,
    /// Whether the snapshot replaces an earlier one of its version (R-P9).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_correction: bool,
    /// Whether the events set columns that are added later to NULL (R-N5).
    #[serde(default)]
    pub authors_future_columns: bool,
    /// The file histories and remembered schema changes to commit; only the coordinator needs them.
    #[serde(skip)]
    pub domains: Vec<DomainMetadata>,
    /// None if no warning of the merge stops the batch; only the coordinator needs it.
    #[serde(skip)]
    pub accepted: Option<AcceptedCauses>,
    /// How ties are broken.
    #[serde(default)]
    pub ties: TiePlan,
    /// How the rows of an append table get their order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) numbering: Option<RowNumbering>,
    /// Which payload columns some source carries, in table order (R-N5).
    pub carried: Vec<bool>,
    /// Whether a key change leaves a column open that its old key may fill (R-K6).
    pub has_open_changes: bool,
    /// Sequences of truncates, as JSON text.
    pub truncates: BTreeSet<String>,
    /// Those of single source tables, each after its table's name (R-X7).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub source_truncates: BTreeSet<(String, String)>,
    /// Counts.
    pub counts: ReadCounts,
    /// What is known about the source's log after the batch.
    #[serde(default)]
    pub source: SourceState,
}

/// Settles a round of reading. The summaries of the parts of one source must be in order.
///
/// # Errors
/// The first invalid event under `on_invalid: fail`; `INVALID_RECORD` for sources that are not of one
/// table; conditions that do not compile against the columns.
pub(crate) fn settle(spec: &ReadSpec, mut summaries: Vec<ReadSummary>) -> Result<Settlement> {
    // Columns are added in the order of the sources that have them.
    summaries.sort_by_key(|summary| summary.source);
    let mut files: Vec<(u32, Fingerprint)> = Vec::new();
    for own in &mut summaries {
        let fingerprint = std::mem::take(&mut own.fingerprint);
        match files.last_mut() {
            Some((source, whole)) if *source == own.source => whole.merge(fingerprint),
            Some(_) | None => files.push((own.source, fingerprint)),
        }
    }
    let mut findings = Findings::default();
    let mut all = ReadSummary::new(0);
    for mut summary in summaries {
        findings.merge(std::mem::take(&mut summary.findings))?;
        all.merge(summary)?;
    }
    privacy::hide_defaults(spec, &mut findings)?;
    let hint = all.format_hint.take();
    let rows = BatchRows {
        is_table_unwritten: spec.is_unwritten,
        has_events: all.events > 0,
    };
    let mut ddl = findings.recall_ddl(&spec.ddl, rows);
    let followed = findings.follow_ddl(&spec.resolved, spec.order.latest_commit_ms());
    let renewed = || {
        findings
            .renew_returned(&spec.resolved)
            .filter(|_| spec.snapshot.is_none())
    };
    let evolved = match followed.or_else(renewed) {
        Some(followed) => Some(followed),
        None => evolve(&spec.resolved, &findings, spec.first)
            .map_err(|e| explained(e, || hint.clone()))?,
    };
    let evolved = evolved.or_else(|| {
        nanoseconds::extend_sequence(&spec.resolved, &all.warnings).filter(|_| spec.is_unwritten)
    });
    let evolved = evolved.or_else(|| {
        let is_of_events = all.events > 0 && !spec.is_seed;
        is_of_events.then(|| findings.without_seed_marks(&spec.resolved))?
    });
    let evolved = guard_columns(
        &privacy::table_facts(spec),
        &privacy::field_facts(&findings, &all),
        evolved,
    );
    if let Some((accepted, evolved)) = spec.accepted.as_ref().zip(evolved.as_ref()) {
        accepted.check(&evolved.spec.name, &findings.spelled_nulls(evolved))?;
    }
    if spec.snapshot.is_some() {
        // Its rows take the given position instead of their own.
        findings.order = std::mem::take(&mut findings.order).into_loads();
    }
    if gains_source_column(spec, evolved.as_ref()) {
        findings.order = Observed::default();
    }
    let (order, advance) = spec.order.settle(&spec.resolved.spec, &findings.order)?;
    if evolved.is_some() || order != spec.order {
        return read_again(ReadSpec {
            evolved: spec.evolved || evolved.is_some(),
            resolved: evolved.unwrap_or_else(|| spec.resolved.clone()),
            order,
            ..spec.clone()
        });
    }
    if let Some(conversion) = findings.type_empty_fields(&spec.resolved, spec.can_convert_text)? {
        return read_converted(spec, conversion);
    }
    let text = match text_sequence::decide(spec, &all.forms)? {
        TextOrder::Typed(conversion) => return read_converted(spec, *conversion),
        TextOrder::Kept(warnings) => warnings,
    };
    // Only a batch that would otherwise fail is worth a rewrite of the table.
    if all.refused.is_some()
        && spec.can_convert_to_doubles
        && let Some(conversion) = findings.convert_to_doubles(&spec.resolved)?
    {
        return read_converted(spec, conversion);
    }
    all.add_truncates(advance.sweeps);
    let (stored, latest_ms) = (spec.stored.as_deref(), spec.order.latest_commit_ms());
    let mut columns = findings.column_warnings(stored, &spec.resolved, latest_ms);
    columns.extend_from_slice(&spec.conversion_warnings);
    for warning in advance.warnings {
        if let Some(warning) = resyncs::of_load(spec, warning, advance.load_start_ms)? {
            all.warnings.push(warning);
        }
    }
    for warning in columns.into_iter().chain(text) {
        all.warnings.push(warning);
    }
    source_changes::follow(spec, &findings, &mut ddl, &mut all)?;
    let mut settlement =
        conclude(spec, all, advance.state, &findings, files).map_err(|e| explained(e, || hint))?;
    if let Settlement::Settled(settled) = &mut settlement
        && ddl != spec.ddl
    {
        settled.domains.push(match ddl == DdlMemory::default() {
            true => DomainMetadata::unset(DDL_DOMAIN),
            false => DomainMetadata::of(DDL_DOMAIN, &ddl)?,
        });
    }
    Ok(settlement)
}

/// Whether a round lacked the column that names each event's source table, so that all events looked like one log.
fn gains_source_column(spec: &ReadSpec, evolved: Option<&ResolvedSpec>) -> bool {
    let has_it = |resolved: &ResolvedSpec| resolved.column(SOURCE_TABLE).is_some();
    spec.order.rules.by_source && !has_it(&spec.resolved) && evolved.is_some_and(has_it)
}

/// Settles a round that changed neither the columns nor the order.
fn conclude(
    spec: &ReadSpec,
    mut all: ReadSummary,
    source: SourceState,
    findings: &Findings,
    files: Vec<(u32, Fingerprint)>,
) -> Result<Settlement> {
    if all.is_in_vain {
        // What was found later took back what was found before; the next round keeps its events.
        let (may_skip, spec) = (false, spec.clone());
        return read_again(ReadSpec { may_skip, ..spec });
    }
    let resolved = &spec.resolved;
    let layout = resolved.layout();
    if all.unread > 0
        && spec.snapshot.is_none()
        && layout.as_ref().is_ok_and(|own| own.sequence_type.is_none())
    {
        return read_again(ReadSpec {
            without_order: true,
            ..spec.clone()
        });
    }
    let layout = checked(resolved, layout, all.unread)?;
    if let Some(event) = &all.refused {
        // A change of the source explains its invalid events.
        source_changes::check_stops(spec, &all)?;
        return Err(refused(&resolved.spec.name, event));
    }
    let mut ledger = spec.erased.clone();
    if let Some(known) = spec.erased.as_ref().filter(|_| !all.erased.is_empty()) {
        let (changed, lacks_deletes) = std::mem::take(&mut all.erased).apply_to(known);
        ledger = Some(Arc::new(changed));
        if lacks_deletes {
            return read_again(ReadSpec {
                erased: ledger,
                ..spec.clone()
            });
        }
    }
    if let Some(repeats) = spec.repeats.refined(&all.edges) {
        return read_again(ReadSpec {
            repeats,
            ..spec.clone()
        });
    }
    let mut domains = match spec.deliveries.compare(files, &mut all.warnings)? {
        Comparison::ReadAgain(deliveries) => {
            let spec = spec.clone();
            return read_again(ReadSpec { deliveries, ..spec });
        }
        Comparison::Final(domains) => domains,
    };
    domains.extend(spec.repeats.domain(std::mem::take(&mut all.edges))?);
    let private = privacy::domains(spec, ledger.as_deref(), findings, &mut all)?;
    domains.extend(private);
    domains.extend(spec.sequences.mark_checked(&all.forms));
    source_changes::check_stops(spec, &all)?;
    all.warnings.forget_subjects();
    all.carried.resize(layout.payload_columns().count(), false);
    let settled = Settled {
        snapshot: serde_json::Value::Null,
        snapshot_scope: None,
        scope_dialect: None,
        is_correction: false,
        resolved: resolved.clone(),
        evolved: spec.evolved,
        authors_future_columns: !findings.has_fixed_fields
            && resolved.spec.json_authors_future_columns(),
        domains,
        accepted: spec.accepted.clone(),
        ties: TiePlan::new(spec, &layout, &all.warnings)?,
        numbering: spec
            .numbering
            .map(|numbering| numbering.with_ranks(all.ranks)),
        carried: all.carried,
        has_open_changes: all.has_open_changes,
        truncates: all.truncates,
        source_truncates: all.source_truncates,
        source,
        counts: ReadCounts {
            events: all.events,
            ignored: all.ignored,
            timing: all.timing,
            absent: all.absent,
            unrepresentable: all.unrepresentable,
            other: all.other,
            expectations: all.expectations,
            warnings: all.warnings,
            offsets: all.offsets,
        },
    };
    Ok(Settlement::Settled(Box::new(
        settled.with_snapshot(spec, all.dumped_sources)?,
    )))
}

/// The layout, if the spec's conditions compile against it.
fn checked(
    resolved: &ResolvedSpec,
    layout: Result<TableLayout>,
    unread: u64,
) -> Result<TableLayout> {
    if let Ok(layout) = &layout
        && layout.sequence_type.is_some()
    {
        Classifier::new(&resolved.spec, layout)?;
    }
    match unread {
        0 => known_or_empty(resolved, layout),
        // There are events, and the spec names what none of them has.
        _ => layout,
    }
}

fn refused(table: &str, event: &RefusedEvent) -> Error {
    refusal(table, event.code(), &event.file, &event.detail)
}

fn read_converted(spec: &ReadSpec, conversion: TypeConversion) -> Result<Settlement> {
    let mut next = spec.clone();
    next.evolved = true;
    next.resolved = conversion.resolved;
    next.conversion_warnings.extend(conversion.warnings);
    read_again(next)
}

fn read_again(spec: ReadSpec) -> Result<Settlement> {
    let round = spec.round + 1;
    if round >= ROUNDS_MAX {
        return Err(Error::internal(format!(
            "table {}: failed to determine the columns and the order of the batch",
            spec.resolved.spec.name
        )));
    }
    Ok(Settlement::ReadAgain(Box::new(ReadSpec { round, ..spec })))
}

/// A batch without any row event leaves columns and the type of positions unknown; that is no fault.
pub(crate) fn known_or_empty(
    resolved: &ResolvedSpec,
    layout: Result<TableLayout>,
) -> Result<TableLayout> {
    let mut layout = match layout {
        Err(_) if resolved.columns.is_empty() => {
            let mut bare = resolved.clone();
            bare.spec.keys.clear();
            bare.spec.sequence_by = None;
            if bare.spec.mode != TableMode::Snapshot {
                bare.spec.mode = TableMode::InsertOnly;
            }
            bare.layout()
        }
        other => other,
    }?;
    // Any type serves where there is no event; the table's own stays open.
    layout.sequence_type.get_or_insert(DataType::Int64);
    Ok(layout)
}
