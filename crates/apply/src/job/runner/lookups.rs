//! Tasks that look keys up for the coordinator of a batch, so that it needs no part of the index.

use std::ops::Range;
use std::sync::Arc;

use arrow::datatypes::{Fields, Schema};
use tidegate_change::Result;
use tidegate_privacy::guard::{SampledKey, VersionSample, VersionSampler};

use crate::job::task::{LookupTask, Outcome};
use crate::merge::history::{locate, read_places};
use crate::merge::plan::BatchTable;
use crate::read::privacy::masks::load_masks;
use crate::table::context::{COORDINATOR, JobTable};
use crate::table::progress::sequence_to_json;
use crate::table::{TableView, retention};

/// Most stored rows that one process reads for the comparison with a batch's events.
const STORED_ROWS_MAX: usize = 32;

fn open<T>(task: &LookupTask<T>, table: &JobTable) -> Result<Arc<TableView>> {
    let index = task.rebuilt_index.clone();
    Ok(BatchTable::open(table, &task.settled, index, COORDINATOR)?.view)
}

pub(super) async fn horizon(task: &LookupTask<Range<usize>>, table: &JobTable) -> Result<Outcome> {
    let table = open(task, table)?;
    let horizon = retention::horizon_in(&table, &task.asked).await?;
    sequence_to_json(&table.encoder, horizon.as_ref()).map(Outcome::Horizon)
}

pub(super) async fn stored_rows(
    task: &LookupTask<VersionSample>,
    table: &JobTable,
) -> Result<Outcome> {
    let table = open(task, table)?;
    let mut sample = task.asked.clone();
    add_stored_rows(&table, &mut sample).await?;
    Ok(Outcome::StoredRows(sample))
}

/// Adds the stored rows of sampled keys. In a table with history, the index finds the latest version of each key.
pub(in crate::job) async fn add_stored_rows(
    table: &TableView,
    sample: &mut VersionSample,
) -> Result<()> {
    if table.snapshot.files.is_empty() {
        return Ok(());
    }
    let masks = load_masks(&table.resolved)?;
    let sampler = VersionSampler::new(&table.resolved, &table.layout, masks, table.index.seed())?;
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
