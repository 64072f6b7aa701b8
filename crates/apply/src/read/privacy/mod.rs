//! Loads what a table stores about erased keys and hidden columns, and applies the `privacy` crate's decisions to a batch.

pub(crate) mod erased;
pub(crate) mod ledger;
pub(crate) mod masks;
pub(crate) mod moves;

use tidegate_change::Result;
use tidegate_decode::Findings;
use tidegate_delta::actions::DomainMetadata;
use tidegate_privacy::guard::{FieldFacts, TableFacts, UnguardedTable, check_batch};
use tidegate_privacy::masks::Masks;

use self::ledger::{Erasures, Ledger};
use self::masks::{MASK_DOMAIN, load_masks};
use super::spec::ReadSpec;
use super::summary::ReadSummary;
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
    let mut domains = Vec::from_iter(changes);
    returned
        .into_iter()
        .for_each(|warning| all.warnings.push(warning));
    let mut stored = spec.stored_masks.clone();
    stored.fingerprint = stored.fingerprint.or_else(|| spec.mask_secret.clone());
    let fields = field_facts(findings, all);
    for warning in check_batch(&table_facts(spec), &fields, &mut stored)? {
        all.warnings.push(warning);
    }
    if stored != spec.stored_masks {
        domains.push(DomainMetadata::of(MASK_DOMAIN, &stored)?);
    }
    Ok(domains)
}

pub(super) fn table_facts(spec: &ReadSpec) -> TableFacts<'_> {
    TableFacts {
        resolved: &spec.resolved,
        stored: spec.stored.as_deref(),
        is_first_batch: spec.first,
        identity: spec.identity,
        may_hold_hidden: spec.may_hold_hidden,
    }
}

pub(super) fn field_facts<'a>(findings: &'a Findings, all: &ReadSummary) -> FieldFacts<'a> {
    FieldFacts {
        has_events: all.events > 0,
        has_fixed_fields: findings.has_fixed_fields,
        untyped: findings.fields.iter().map(|field| &field.name).collect(),
        lacking: &findings.lacking,
        lacking_first: findings.lacking_first.as_ref(),
        column_orders: &findings.column_orders,
        samples: &findings.samples,
        announced_renames: findings.announced_renames(),
    }
}

pub(super) fn unguarded_table(work: &Work) -> UnguardedTable<'_> {
    UnguardedTable {
        resolved: &work.resolved,
        has_files: !work.snapshot.files.is_empty(),
        // A corrupt domain fails the batch when the ledger is loaded.
        has_erased_records: Erasures::of(&work.snapshot)
            .is_ok_and(|erasures| erasures.file.is_some() && erasures.hash_id.is_none()),
    }
}

/// Whether the batches before a table's first guarded one may have stored hidden values.
pub(super) fn may_hold_hidden(work: &Work) -> Result<bool> {
    if !work.resolved.spec.guards_rejects() {
        return Ok(false);
    }
    let table = unguarded_table(work);
    let has_rejects = !progress::rejects_files(&work.snapshot)?.is_empty();
    Ok(has_rejects || table.may_reveal_values(load_masks(&work.resolved)?.as_ref()))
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
