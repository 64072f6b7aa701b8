//! Compares the sampled events of a table with hidden columns with their stored rows, before the batch writes any.

use std::sync::Arc;

use arrow::datatypes::{Fields, Schema};
use tidegate_change::Result;
use tidegate_delta::actions::DomainMetadata;

use crate::merge::history::{locate, read_places};
use crate::read::privacy::check_moves;
use crate::read::settle::Settled;
use crate::table::TableView;
use crate::table::guard::{SampledKey, VersionSample, VersionSampler};
use crate::table::masks::{self, StoredMasks};

/// Most stored rows that a batch reads for the comparison.
const STORED_ROWS_MAX: usize = 32;

/// Fails if hidden values have moved to a clear column, and adds a warning if they may have.
pub(super) async fn check(
    table: &TableView,
    mut sample: VersionSample,
    settled: &mut Settled,
) -> Result<()> {
    let sampler = VersionSampler::new(&table.resolved, &table.layout, table.index.seed())?;
    add_stored_rows(table, &sampler, &mut sample).await?;
    let moved = sampler.moved_columns(&sample);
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

/// In a table with history, the index finds the latest version of each key.
async fn add_stored_rows(
    table: &TableView,
    sampler: &VersionSampler,
    sample: &mut VersionSample,
) -> Result<()> {
    if table.snapshot.files.is_empty() {
        return Ok(());
    }
    let hashes = Vec::from_iter(sample.keys.iter().map(SampledKey::index_hash));
    let ranks = Vec::from_iter(sample.keys.iter().map(|key| key.rank));
    let mut live = Vec::new();
    for (place, key) in locate(table, &hashes, &ranks)
        .await?
        .into_iter()
        .zip(&mut sample.keys)
    {
        live.extend(
            place
                .filter(|place| place.is_visible)
                .map(|place| (place, key)),
        );
    }
    let chosen = VersionSample::choose(live.iter().map(|(_, key)| key.id), STORED_ROWS_MAX);
    live.retain(|(_, key)| chosen.contains(&key.id));
    let (places, mut keys): (Vec<_>, Vec<_>) = live.into_iter().unzip();
    let fields = table.file_schema.fields().iter();
    let fields: Fields = fields
        .filter(|field| sampler.reads(field.name()))
        .cloned()
        .collect();
    let columns = Arc::new(Schema::new(fields));
    for (rows, positions) in read_places(table, &places, (&columns, &columns)).await? {
        for (row, position) in positions.into_iter().enumerate() {
            sampler.add_stored(keys[position], &rows, row)?;
        }
    }
    Ok(())
}
