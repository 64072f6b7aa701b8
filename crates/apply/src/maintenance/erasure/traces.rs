//! The places outside its rows in which a table may have a key or a value: the index, the log and the watermark.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use serde_json::Value;
use tidegate_change::spec::layout::SequenceSource;
use tidegate_change::{CanonicalKeys, Result, hidden, json};
use tidegate_delta::DeltaLog;
use tidegate_delta::actions::{Action, AddFile};
use tidegate_delta::data::{ReadOptions, RowSelection, read_file, read_rows};
use tidegate_index::{FileRef, is_damage};

use super::files::{File, Listing};
use super::finder::Found;
use crate::table::TableView;

const CONCURRENT_READS: usize = 16;

/// Whether a run still has an entry for a key whose rows and tombstones are gone.
pub(super) async fn in_index(table: &TableView, keys: &RecordBatch) -> Result<bool> {
    let hashes = CanonicalKeys::encode(keys.columns())?.index_hashes(table.index.seed());
    match table
        .index
        .runs_to_purge(&hashes, &|_: &FileRef| false)
        .await
    {
        Ok(runs) => Ok(!runs.is_empty()),
        Err(error) if is_damage(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether the log still has a key as the bound or the partition of a vacuumed file.
pub(super) async fn in_log(
    table: &TableView,
    listing: &Listing,
    keys: &RecordBatch,
) -> Result<bool> {
    let mut wanted = HashSet::new();
    for row in 0..keys.num_rows() {
        let values = keys
            .columns()
            .iter()
            .map(|column| json::value_at(column, row).map(|value| text_of(&value)));
        wanted.insert(values.collect::<Result<Vec<String>>>()?);
    }
    let names_key = |file: &AddFile| {
        bounds(table, file)
            .iter()
            .any(|bound| wanted.contains(bound))
    };
    any_vacuumed(table, listing, &names_key).await
}

/// Whether the log has bounds of a vacuumed file that a request cannot be compared with. If it `has_keys`, those are the
/// bounds of the other columns: nothing shows whose values they were.
pub(super) async fn has_unattributed_bounds(table: &TableView, has_keys: bool) -> Result<bool> {
    let is_compared = |name: &str| {
        has_keys
            && table
                .layout
                .key_columns()
                .any(|key| table.schema.physical_name(&key.name) == name)
    };
    let has_bounds = |file: &AddFile| {
        let statistics = statistics_of(file);
        let least = statistics["minValues"].as_object();
        least.is_some_and(|least| least.keys().any(|name| !is_compared(name)))
    };
    any_vacuumed(table, &Listing::of(table).await?, &has_bounds).await
}

/// Whether a test holds for a file that the log names and the directory no longer has.
async fn any_vacuumed(
    table: &TableView,
    listing: &Listing,
    test: &(dyn Fn(&AddFile) -> bool + Sync),
) -> Result<bool> {
    let log = DeltaLog::new(table.root.clone());
    let contents = log.contents().await?;
    let holds = |file: &AddFile| {
        file.relative_path()
            .is_ok_and(|path| !listing.0.contains_key(&*path))
            && test(file)
    };
    // A checkpoint has the files whose commits have expired.
    for version in contents.checkpoints_after_gaps {
        let snapshot = log.snapshot(Some(version)).await?;
        if snapshot.files.iter().any(|file| holds(file)) {
            return Ok(true);
        }
    }
    let reads =
        stream::iter(contents.commits).map(|version| log.read_commit_if_there(version).boxed());
    let mut commits = reads.buffered(CONCURRENT_READS).boxed();
    while let Some(commit) = commits.try_next().await? {
        for action in commit.iter().flat_map(|commit| &commit.actions) {
            match action {
                Action::Add(file) if holds(file) => return Ok(true),
                Action::Remove(file) if holds(&file.to_add()) => return Ok(true),
                _ => {}
            }
        }
    }
    Ok(false)
}

fn statistics_of(file: &AddFile) -> Value {
    file.stats
        .as_deref()
        .and_then(|text| text.parse().ok())
        .unwrap_or_default()
}

fn text_of(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

/// The least and the greatest values of a file's key columns.
fn bounds(table: &TableView, file: &AddFile) -> [Vec<String>; 2] {
    let statistics = statistics_of(file);
    ["minValues", "maxValues"].map(|side| {
        let names = table
            .layout
            .key_columns()
            .map(|key| table.schema.physical_name(&key.name));
        let bound = |name: &str| match file.partition_values.get(name) {
            Some(Some(value)) => value.clone(),
            _ => text_of(&statistics[side][name]),
        };
        names.map(bound).collect()
    })
}

/// Whether the sequence may identify a person: it has a key column, or a text that breaks ties.
fn has_personal_sequence(table: &TableView) -> bool {
    let names = match &table.layout.sequence_by {
        SequenceSource::Column(name) => std::slice::from_ref(name),
        SequenceSource::Struct(names) => names.as_slice(),
        SequenceSource::Position | SequenceSource::None => &[],
    };
    let is_text = |name: &str| {
        let field = table.schema.arrow().field_with_name(name);
        field.is_ok_and(|field| *field.data_type() == DataType::Utf8)
    };
    names
        .iter()
        .any(|name| table.resolved.spec.keys.contains(name) || (names.len() > 1 && is_text(name)))
}

/// The personal sequences of erased rows, as JSON. The watermark or the ledger may have one, to recognize replays.
pub(super) async fn erased_sequences(
    table: &TableView,
    holders: &[(File, Found)],
) -> Result<BTreeSet<String>> {
    let mut erased = BTreeSet::new();
    if !has_personal_sequence(table) {
        return Ok(erased);
    }
    let sequence = Field::new(hidden::SEQUENCE, table.encoder.data_type().clone(), true);
    let projection = Arc::new(Schema::new(vec![sequence]));
    for (file, found) in holders {
        let positions = found.positions.clone();
        let batches = match file {
            _ if positions.is_empty() => continue,
            File::Data(add) => {
                let options = ReadOptions::at(Arc::clone(&projection), positions);
                vec![
                    read_file(&table.root, &table.schema, add, &options)
                        .await?
                        .collect()
                        .await?
                        .rows,
                ]
            }
            File::State(path, _) => {
                let rows = RowSelection::Positions(positions);
                read_rows(&table.root, path, None, rows)
                    .await?
                    .collect()
                    .await?
            }
            File::Earlier(_) | File::Rejects(_) => continue,
        };
        for sequences in batches
            .iter()
            .filter_map(|rows| rows.column_by_name(hidden::SEQUENCE))
        {
            for row in 0..sequences.len() {
                erased.insert(json::value_at(sequences, row)?.to_string());
            }
        }
    }
    Ok(erased)
}
