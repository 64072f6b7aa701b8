//! Reads whether keys have a row, and since which sequence, without their values.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{Fields, Schema, SchemaRef};
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::{CanonicalKeys, Result, hidden};
use tidegate_merge::history::RecordPlace;
use tidegate_merge::snapshot::{presence_column, present};

use super::timeline::Head;
use crate::merge::history;
use crate::table::TableView;

/// Where the latest row or tombstone of each key is.
pub(super) async fn locate(
    table: &TableView,
    keys: &[ArrayRef],
) -> Result<Vec<Option<RecordPlace>>> {
    let hashes = CanonicalKeys::encode(keys)?.index_hashes(table.index.seed());
    history::locate(table, &hashes, &table.ranks(keys)?).await
}

/// The sequence of the latest stored upsert or delete of each key.
pub(crate) async fn latest_sequences(
    table: &TableView,
    keys: &[ArrayRef],
) -> Result<Vec<Option<SequenceBytes>>> {
    let located = locate(table, keys).await?;
    let name = |place: &RecordPlace| (Arc::clone(&place.path), place.row);
    // Keys may repeat, but a row can be read only once.
    let mut places: Vec<RecordPlace> = located.iter().flatten().cloned().collect();
    places.sort_unstable_by_key(name);
    places.dedup_by_key(|place| name(place));
    let heads = read(table, &places).await?;
    let sequence = |place: Option<RecordPlace>| {
        let at = places.binary_search_by_key(&name(&place?), name).ok()?;
        Some(heads[at].as_ref()?.sequence.clone())
    };
    Ok(located.into_iter().map(sequence).collect())
}

/// The head at each place.
pub(super) async fn read(table: &TableView, places: &[RecordPlace]) -> Result<Vec<Option<Head>>> {
    let deleted_at = table.layout.soft_delete.then_some("deleted_at");
    let sequences: Vec<&str> = [hidden::SEQUENCE].into_iter().chain(deleted_at).collect();
    let names = sequences.iter().copied();
    let data = projection(table, names.chain(presence_column(&table.layout)));
    let state = projection(table, [hidden::SEQUENCE].into_iter());
    let latest_commit_ms = table.progress.source.latest_commit_ms();
    let mut heads = vec![None; places.len()];
    for (rows, indices) in history::read_places(table, places, (&data, &state)).await? {
        let is_visible = indices.first().is_some_and(|at| places[*at].is_visible);
        let has_rows = is_visible.then(|| present(&table.layout, &rows));
        let has_rows = has_rows.transpose()?;
        let latest = latest(table, &rows, &sequences)?;
        for (row, (at, sequence)) in indices.into_iter().zip(latest).enumerate() {
            let has_row = has_rows.as_ref().is_some_and(|own| own.value(row));
            heads[at] = sequence.map(|sequence| Head {
                sequence,
                has_row,
                latest_commit_ms,
            });
        }
    }
    Ok(heads)
}

/// For each row, the greatest sequence in those of these columns that it has.
fn latest(
    table: &TableView,
    rows: &RecordBatch,
    names: &[&str],
) -> Result<Vec<Option<SequenceBytes>>> {
    let mut latest = vec![None; rows.num_rows()];
    for column in names.iter().filter_map(|name| rows.column_by_name(name)) {
        for (known, own) in latest.iter_mut().zip(&table.encoder.encode(column)?) {
            *known = known.take().max(Some(SequenceBytes::from_row(own)));
        }
    }
    Ok(latest)
}

fn projection<'a>(table: &TableView, names: impl Iterator<Item = &'a str>) -> SchemaRef {
    let fields = names.filter_map(|name| table.file_schema.fields().find(name));
    let fields: Fields = fields.map(|(_, field)| Arc::clone(field)).collect();
    Arc::new(Schema::new(fields))
}
