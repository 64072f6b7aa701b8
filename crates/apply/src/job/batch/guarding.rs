//! Compares the sampled events of a table with hidden columns with their stored rows, before the batch writes any.

use tidegate_change::Result;
use tidegate_delta::actions::DomainMetadata;

use crate::read::privacy::check_moves;
use crate::read::settle::Settled;
use crate::table::TableView;
use crate::table::guard::{VersionSample, VersionSampler};
use crate::table::masks::{self, StoredMasks};

/// Fails if hidden values have moved to a clear column, and adds a warning if they may have.
pub(super) fn check(
    table: &TableView,
    sample: &VersionSample,
    settled: &mut Settled,
) -> Result<()> {
    let sampler = VersionSampler::new(&table.resolved, &table.layout, table.index.seed())?;
    let moved = sampler.moved_columns(sample);
    if moved.is_empty() {
        return Ok(());
    }
    let before: StoredMasks = table.snapshot.domain(masks::DOMAIN)?;
    let domains = &mut settled.domains;
    let mut after = match domains
        .iter()
        .position(|changed| changed.domain == masks::DOMAIN)
    {
        Some(position) => domains.remove(position).value()?,
        None => before.clone(),
    };
    for warning in check_moves(&table.resolved.spec, &moved, &before.forms, &mut after)? {
        settled.counts.warnings.push(warning);
    }
    if after != before {
        domains.push(DomainMetadata::of(masks::DOMAIN, &after)?);
    }
    Ok(())
}
