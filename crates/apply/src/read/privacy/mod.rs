//! What a batch commits about erased keys and hidden columns.

mod renames;

use std::collections::BTreeSet;

use tidegate_change::spec::{RETIRED, ResolvedSpec, SourceFormat, TableMode};
use tidegate_change::{Code, Error, Result, TableSpec, Warning, WarningCode, Warnings};
use tidegate_decode::Findings;
use tidegate_delta::actions::DomainMetadata;

pub(crate) use self::renames::check_moves;
use super::spec::ReadSpec;
use super::summary::ReadSummary;
use crate::table::erased::{Erasures, Ledger};
use crate::table::masks::{self, Masks, RecordIdentity, StoredMasks};
use crate::table::progress;
use crate::work::Work;

/// The domains that changed. Adds their warnings.
pub(super) fn domains(
    spec: &ReadSpec,
    ledger: Option<&Ledger>,
    findings: &Findings,
    all: &mut ReadSummary,
) -> Result<Vec<DomainMetadata>> {
    let (changes, returned) = ledger.map(Ledger::changes).transpose()?.unwrap_or_default();
    let (resolved, mut domains) = (&spec.resolved, Vec::from_iter(changes));
    returned
        .into_iter()
        .for_each(|warning| all.warnings.push(warning));
    let mut stored = spec.stored_masks.clone();
    stored.fingerprint = stored.fingerprint.or_else(|| spec.mask_secret.clone());
    for name in resolved.spec.mask.keys().filter(|_| all.events > 0) {
        let mut fields = resolved.spec.source.columns.keys();
        if resolved.find_column(name).is_some() || fields.any(|own| own.eq_ignore_ascii_case(name))
        {
            stored.used.insert(name.to_lowercase());
        } else if let Some((outer, _)) = name.split_once('.')
            && resolved.find_column(outer).is_some()
        {
            return Err(lost(
                resolved,
                &format!("the nested field {name} cannot be masked"),
            )
            .with_hint(format!(
                "mask the whole column {outer}, or extract the field with a transform"
            )));
        } else if spec.first && stored.used.contains(&name.to_lowercase()) {
            // A mirror checks its source's columns before a copy, and keeps the mask in case the name returns.
            if resolved.spec.source.format == SourceFormat::Postgres {
                continue;
            }
            return Err(lost(resolved, &format!("the masked column {name} is missing"))
                .with_hint("if the source renamed it, put the new name in `mask`; otherwise remove its mask"));
        } else if spec.first {
            let message = "`mask` names a column that the table does not have; check its spelling";
            all.warnings
                .push(Warning::new(WarningCode::MaskUnused, message).in_column(name));
        }
    }
    renames::check_announced(resolved, findings)?;
    if resolved.spec.guards_rejects() && all.events > 0 {
        // A mirror knows its columns by identity.
        if resolved.spec.source.format != SourceFormat::Postgres {
            for warning in renames::check(spec, findings, &mut stored)? {
                all.warnings.push(warning);
            }
        }
        report(spec, &mut stored, &mut all.warnings);
    }
    if stored != spec.stored_masks {
        domains.push(DomainMetadata::of(masks::DOMAIN, &stored)?);
    }
    Ok(domains)
}

/// The spec of the next round, with its new columns guarded; None if the spec stays.
pub(super) fn guard_columns(
    spec: &ReadSpec,
    findings: &Findings,
    evolved: Option<ResolvedSpec>,
) -> Option<ResolvedSpec> {
    // A mirror declares its original columns before the first batch.
    let is_original = spec.first && spec.resolved.spec.source.format != SourceFormat::Postgres;
    if let Some(mut next) = evolved {
        next.guard_evolved(&spec.resolved, is_original);
        return Some(next);
    }
    if !is_original || !spec.resolved.spec.hides_columns() {
        return None;
    }
    let mut next = spec.resolved.clone();
    for name in renames::new_columns(spec, findings) {
        next.spec.guard_added(name);
    }
    (next != spec.resolved).then_some(next)
}

/// Whether events are compared with earlier versions of their rows. Mirrors and Delta sources report their renames.
pub(super) fn compares_versions(spec: &TableSpec) -> bool {
    spec.hides_columns()
        && !spec.keys.is_empty()
        && spec.mode != TableMode::Append
        && !matches!(
            spec.source.format,
            SourceFormat::Postgres | SourceFormat::Delta
        )
}

/// What identifies the records of a table that has had no guarded batch. Stored and erased records keep their identity.
pub(super) fn first_identity(work: &Work) -> RecordIdentity {
    // A corrupt domain fails the batch when the ledger is loaded.
    let has_erased_records = Erasures::of(&work.snapshot)
        .is_ok_and(|erasures| erasures.file.is_some() && erasures.hash_id.is_none());
    let is_new = work.snapshot.files.is_empty() && !has_erased_records;
    let is_unaffected = || is_new || RecordIdentity::NotHidden.omitted(&work.resolved).is_empty();
    // An older node identifies a redelivered record by all its columns.
    match !work.has_unguarded_nodes && work.resolved.spec.guards_rejects() && is_unaffected() {
        true => RecordIdentity::NotHidden,
        false => RecordIdentity::All,
    }
}

/// Whether such a table has rejects, row ids or digests of events that may reveal hidden values.
pub(super) fn may_hold_hidden(work: &Work) -> Result<bool> {
    let spec = &work.resolved.spec;
    if !spec.guards_rejects() || work.has_unguarded_nodes {
        return Ok(false);
    }
    let hidden = work.resolved.hidden();
    let mut names = work.resolved.columns.iter().map(|known| &known.column.name);
    let has_event_digests = !matches!(
        spec.source.format,
        SourceFormat::Flat | SourceFormat::Postgres
    );
    let has_row_digests = masks::has_row_ids(spec)
        || (spec.mode == TableMode::Append && first_identity(work) == RecordIdentity::All);
    let has_digests = !work.snapshot.files.is_empty() && (has_event_digests || has_row_digests);
    let has_rejects = !progress::rejects_files(&work.snapshot)?.is_empty();
    Ok(has_rejects
        || has_clear_defaults(&work.resolved)?
        || (has_digests && names.any(|name| hidden.get(name).is_some())))
}

/// Whether an earlier release recorded the source's default of a hidden column.
fn has_clear_defaults(resolved: &ResolvedSpec) -> Result<bool> {
    let mut learned = resolved.clone();
    if resolved.spec.source.format != SourceFormat::Postgres {
        learned.spec.schema = None;
        let declared = resolved.spec.declared_names();
        learned
            .columns
            .retain(|known| !declared.contains(known.column.name.as_str()));
    }
    Ok(Masks::hide_defaults(
        Masks::of(resolved)?.as_ref(),
        &mut learned,
    ))
}

/// Masks or discards the defaults that schemas and DDL records give to hidden columns.
pub(super) fn hide_defaults(spec: &ReadSpec, findings: &mut Findings) -> Result<()> {
    if spec.resolved.spec.hides_columns() {
        let hidden = spec.resolved.hidden();
        let masks = spec.masks()?;
        findings.replace_defaults(|name, default| {
            Masks::stored_default(masks.as_ref(), hidden.get(name), default)
        });
    }
    Ok(())
}

/// Warns once about each new clear column, and about what unguarded batches may have stored.
fn report(spec: &ReadSpec, stored: &mut StoredMasks, warnings: &mut Warnings) {
    let table = &spec.resolved.spec;
    // The first batch after the upgrade reports what older nodes may have stored until then.
    if !spec.has_unguarded_nodes {
        stored.identity = Some(spec.identity);
    }
    if spec.may_hold_hidden {
        stored.may_hold_values = true;
        let message = format!(
            "rejects, row ids, defaults or digests from earlier batches may reveal values of hidden columns; to remove them, \
             and all earlier versions, run `tidegate table hide {}`",
            table.name
        );
        warnings.push(Warning::new(WarningCode::HiddenValuesStored, message));
    }
    let hidden = spec.resolved.hidden();
    let names = spec.resolved.columns.iter().map(|known| &known.column.name);
    let new = names.filter(|name| {
        table.is_marked_new(name) && hidden.get(name).is_none() && !name.contains(RETIRED)
    });
    let new = BTreeSet::from_iter(new.cloned());
    for name in new.difference(&stored.reported) {
        let message = format!(
            "new in a table with hidden columns, and stored in clear text; if it is sensitive, run `tidegate table \
             hide {}` with --mask or --exclude",
            table.name
        );
        warnings.push(Warning::new(WarningCode::NewClearColumn, message).in_column(name));
    }
    stored.reported = new;
}

fn lost(spec: &ResolvedSpec, what: &str) -> Error {
    Error::new(
        Code::InvalidSpec,
        format!(
            "table {}: {what}, so plain values might be stored",
            spec.spec.name
        ),
    )
}
