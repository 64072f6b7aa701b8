//! Compares the sampled events of a table with hidden columns with their stored rows, before the batch writes any.

use tidegate_change::Result;
use tidegate_delta::actions::DomainMetadata;
use tidegate_privacy::guard::{StoredMasks, VersionSample, VersionSampler, check_moves};

use crate::read::privacy::masks::{MASK_DOMAIN, load_masks};
use crate::read::settle::Settled;
use crate::table::TableView;

/// Fails if hidden values have moved to a clear column, and adds a warning if they may have.
pub(crate) fn check(
    table: &TableView,
    sample: &VersionSample,
    settled: &mut Settled,
) -> Result<()> {
    let masks = load_masks(&table.resolved)?;
    let sampler = VersionSampler::new(&table.resolved, &table.layout, masks, table.index.seed())?;
    let moved = sampler.moved_columns(sample);
    if moved.is_empty() {
        return Ok(());
    }
    let before: StoredMasks = table.snapshot.domain(MASK_DOMAIN)?;
    let domains = &mut settled.domains;
    let mut after = match domains
        .iter()
        .position(|changed| changed.domain == MASK_DOMAIN)
    {
        Some(position) => domains.remove(position).value()?,
        None => before.clone(),
    };
    for warning in check_moves(&table.resolved.spec, &moved, &before.forms, &mut after)? {
        settled.counts.warnings.push(warning);
    }
    if after != before {
        domains.push(DomainMetadata::of(MASK_DOMAIN, &after)?);
    }
    Ok(())
}
