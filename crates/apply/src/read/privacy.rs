//! What a batch commits about erased keys and masks, and when a mask has lost its column. Pure.

use tidegate_change::spec::{RETIRED, ResolvedSpec, SourceFormat};
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_decode::Findings;
use tidegate_delta::actions::DomainMetadata;

use super::spec::ReadSpec;
use super::summary::ReadSummary;
use crate::table::erased::Ledger;
use crate::table::masks;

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
    // Flat JSON may lack a field in any event.
    if let Some(before) = spec
        .stored
        .as_ref()
        .filter(|_| findings.has_fixed_fields && !resolved.spec.mask.is_empty())
    {
        check_renames(before, resolved, findings)?;
    }
    if stored != spec.stored_masks {
        domains.push(DomainMetadata::of(masks::DOMAIN, &stored)?);
    }
    Ok(domains)
}

/// Fails if a masked column vanishes as a plain one appears, which may have its values.
fn check_renames(before: &ResolvedSpec, after: &ResolvedSpec, findings: &Findings) -> Result<()> {
    let masks = after.masks();
    let is_masked = |name: &&String| masks.contains_key(&name.to_lowercase());
    let changes = after
        .column_changes
        .get(before.column_changes.len()..)
        .unwrap_or_default();
    let is_new = |name: &&String| {
        before.column(name).is_none() && !changes.iter().any(|own| own.target() == Some(name))
    };
    let new = Vec::from_iter(
        after
            .columns
            .iter()
            .map(|own| &own.column.name)
            .filter(is_new),
    );
    // A mirror retires a column that its source dropped, so no event has it.
    let mut lacking = findings
        .lacking
        .iter()
        .filter(|name| !name.contains(RETIRED));
    match (lacking.find(is_masked), new.first()) {
        (Some(old), Some(plain)) if !new.iter().any(is_masked) => {
            let what = format!(
                "the masked column {old} is missing from events, and the column {plain} is new"
            );
            Err(lost(after, &what).with_hint(
                "if the source renamed it, add the new name to `mask`; otherwise drop the old column or declare the new one",
            ))
        }
        _ => Ok(()),
    }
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
