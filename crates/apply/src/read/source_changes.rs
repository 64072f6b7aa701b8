//! What a batch must do about the changes of its source that are no row events: truncate, warn or stop.

use tidegate_change::spec::SchemaEvolution;
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_decode::{DdlMemory, Findings};

use super::resyncs;
use super::spec::ReadSpec;
use super::summary::ReadSummary;

/// Adds the truncates and warnings of the source's changes to the last round's summary, and the batch to `memory`.
///
/// # Errors
/// `TRUNCATE_REFUSED`.
pub(super) fn follow(
    spec: &ReadSpec,
    findings: &Findings,
    memory: &mut DdlMemory,
    all: &mut ReadSummary,
) -> Result<()> {
    let (stored, resolved) = (spec.stored.as_deref(), &spec.resolved);
    let shape = findings.shape_warnings(stored, resolved, spec.snapshot.is_some(), memory);
    let is_split = |own: &Warning| {
        let mut splits = shape
            .iter()
            .filter(|other| other.is(WarningCode::ColumnSplit));
        splits.any(|other| other.column == own.column)
    };
    let is_unwanted = |name: &str| {
        resolved.spec.omits_column(name)
            || resolved.is_dropped(name)
            || (resolved.spec.schema_evolution == SchemaEvolution::None && !spec.first)
    };
    all.warnings
        .retain(|own| match WarningCode::from_name(&own.code) {
            Some(WarningCode::PossibleRename) => !is_split(own),
            Some(WarningCode::ColumnSkipped) => !own.column.as_deref().is_some_and(is_unwanted),
            _ => true,
        });
    let effects = findings.table_effects(resolved, memory)?;
    for warning in shape {
        all.warnings.push(warning);
    }
    for (warning, source, sequence) in effects.warnings {
        if let Some(warning) = resyncs::of_ddl(spec, (warning, &source), sequence.as_ref())? {
            all.warnings.push(warning);
        }
    }
    all.add_truncates(effects.truncates);
    Ok(())
}

/// Fails if a warning of the batch stops the table.
///
/// # Errors
/// As [`tidegate_change::AcceptedCauses::check`].
pub(super) fn check_stops(spec: &ReadSpec, all: &ReadSummary) -> Result<()> {
    match &spec.accepted {
        Some(accepted) => accepted.check(&spec.resolved.spec.name, all.warnings.as_slice()),
        None => Ok(()),
    }
}
