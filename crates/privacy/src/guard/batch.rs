//! Decides whether a batch may be stored, and which of its new columns are guarded.

use std::collections::BTreeSet;

use tidegate_change::spec::{RETIRED, ResolvedSpec, SourceFormat, TableMode};
use tidegate_change::spelling::is_typo;
use tidegate_change::{Code, Error, Result, TableSpec, Warning, WarningCode};

use super::{FieldFacts, StoredMasks, TableFacts, renames};
use crate::Verdict;
use crate::pipeline::optional_property;

/// Checks the fields of a batch against the hidden columns. The caller commits `stored` with the batch.
///
/// # Errors
/// `INVALID_SPEC` if the table must stop.
pub fn check_batch(
    spec: &TableFacts<'_>,
    findings: &FieldFacts<'_>,
    stored: &mut StoredMasks,
) -> Verdict {
    let resolved = spec.resolved;
    let (mut warnings, mut unmatched) = (Vec::new(), None);
    for name in resolved.spec.mask.keys().filter(|_| findings.has_events) {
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
        } else if spec.is_first_batch && stored.used.contains(&name.to_lowercase()) {
            // A mirror checks its source's columns before a copy, and keeps the mask in case the name returns.
            if resolved.spec.source.format == SourceFormat::Postgres {
                continue;
            }
            return Err(lost(resolved, &format!("the masked column {name} is missing"))
                .with_hint("if the source renamed it, put the new name in `mask`; otherwise remove its mask"));
        } else if spec.is_first_batch {
            let message = "`mask` names a column that the table does not have; check its spelling";
            warnings.push(Warning::new(WarningCode::MaskUnused, message).in_column(name));
            unmatched = unmatched.or_else(|| is_required(resolved, findings, name).then_some(name));
        }
    }
    if resolved.spec.hides_columns() && findings.has_events {
        check_spelling(resolved, findings, stored)?;
    }
    if let Some(name) = unmatched {
        let property = optional_property(name);
        return Err(lost(resolved, &format!("`mask` names the column {name}, which its first batch does not have")).with_hint(
            format!("if the column has another name, put that in `mask`; if only later events have it, add `{property}: \"true\"` to the table's `properties`"),
        ));
    }
    renames::check_announced(resolved, findings)?;
    if resolved.spec.guards_rejects() && findings.has_events {
        // A mirror knows its columns by identity.
        if resolved.spec.source.format != SourceFormat::Postgres {
            warnings.extend(renames::check(spec, findings, stored)?);
        }
        report(spec, stored, &mut warnings);
    }
    Ok(warnings)
}

/// Whether a mask that matches no column stops the first batch. A mirror checks its source's catalog instead, and a user who
/// has allowed a column, or hidden one with almost that name, has already been asked.
fn is_required(resolved: &ResolvedSpec, findings: &FieldFacts<'_>, name: &str) -> bool {
    let spec = &resolved.spec;
    let has_rows = findings.has_fixed_fields || findings.lacking_first.is_some();
    has_rows
        && spec.source.format != SourceFormat::Postgres
        && !spec.properties.contains_key(&optional_property(name))
        && !spec
            .hidden_names()
            .any(|own| own != name && is_typo(name, own))
        && !findings
            .untyped
            .iter()
            .any(|field| field.eq_ignore_ascii_case(name))
        && !resolved
            .columns
            .iter()
            .any(|known| spec.allows(&known.column.name))
}

/// Fails if a hidden name has never matched a field, and a clear column has almost that name.
fn check_spelling(
    resolved: &ResolvedSpec,
    findings: &FieldFacts<'_>,
    stored: &StoredMasks,
) -> Result<()> {
    let table = &resolved.spec;
    let is_unused = |name: &&String| {
        let lowercase = name.to_lowercase();
        let mut untyped = findings.untyped.iter();
        !(resolved.has_had(name)
            || stored.used.contains(&lowercase)
            || stored.presence.contains_key(&lowercase)
            || table.is_control(name)
            || untyped.any(|field| field.eq_ignore_ascii_case(name)))
    };
    for name in table.hidden_names().filter(is_unused) {
        let hidden = resolved.hidden();
        let mut similar = resolved
            .field_names()
            .filter(|(field, _)| is_typo(name, field));
        let clear = similar.find(|&(_, column)| {
            let is_key = table.keys.iter().any(|key| key == column);
            hidden.get(column).is_none()
                && !table.allows(column)
                && (is_key || !table.is_control(column))
        });
        if let Some((_, column)) = clear {
            let reason = format!("the hidden name {name} matches no column, and may be misspelled");
            return Err(table.uncertain_column(column, &reason));
        }
    }
    Ok(())
}

/// The spec of the next round, with its new columns guarded; None if the spec stays.
pub fn guard_columns(
    spec: &TableFacts<'_>,
    findings: &FieldFacts<'_>,
    evolved: Option<ResolvedSpec>,
) -> Option<ResolvedSpec> {
    // A mirror declares its original columns before the first batch.
    let is_original =
        spec.is_first_batch && spec.resolved.spec.source.format != SourceFormat::Postgres;
    if let Some(mut next) = evolved {
        next.guard_evolved(spec.resolved, is_original);
        return Some(next);
    }
    if !is_original || !spec.resolved.spec.hides_columns() {
        return None;
    }
    let mut next = spec.resolved.clone();
    for name in renames::new_columns(spec, findings) {
        next.spec.guard_added(name);
    }
    (next != *spec.resolved).then_some(next)
}

/// Whether events are compared with earlier versions of their rows. Mirrors and Delta sources report their renames.
pub fn compares_versions(spec: &TableSpec) -> bool {
    spec.hides_columns()
        && !spec.keys.is_empty()
        && spec.mode != TableMode::Append
        && !matches!(
            spec.source.format,
            SourceFormat::Postgres | SourceFormat::Delta
        )
}

/// Warns once about each new clear column, and about what unguarded batches may have stored.
fn report(spec: &TableFacts<'_>, stored: &mut StoredMasks, warnings: &mut Vec<Warning>) {
    let table = &spec.resolved.spec;
    stored.identity = Some(spec.identity);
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
