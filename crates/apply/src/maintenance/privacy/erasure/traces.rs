//! The places outside its rows in which a table may have a key or a value: the index, the log and the watermark.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use serde_json::Value;
use tidegate_change::spec::layout::SequenceSource;
use tidegate_change::{CanonicalKeys, Result, hidden, json};
use tidegate_delta::DeltaLog;
use tidegate_delta::actions::{Action, AddFile};
use tidegate_delta::data::{ReadOptions, RowSelection, read_file, read_rows};
use tidegate_delta::schema::parse_value;
use tidegate_index::{FileRef, KeyRank, is_damage};
use tidegate_privacy::hashes::ErasedHash;
use tidegate_privacy::masks::is_hash;

use super::files::{File, Listing};
use super::finder::Found;
use super::ranks;
use crate::read::privacy::ledger::key_hasher;
use crate::table::TableView;

const CONCURRENT_READS: usize = 16;
/// The lengths of truncated text bounds: Spark keeps 32 characters and adds one to a maximum, and Tidegate keeps 64.
const TRUNCATED_CHARS: [usize; 3] = [32, 33, 64];

/// Whether a key has an index entry, or bounds a run or a range. Both can outlast its rows and tombstones.
pub(super) async fn in_index(table: &TableView, keys: &RecordBatch) -> Result<bool> {
    let revealing = ranks::revealing(keys)?;
    if ranks::in_version(&table.snapshot)
        .iter()
        .any(|rank| revealing.contains(rank))
    {
        return Ok(true);
    }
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

/// Whether the log still has a key as the bound or the partition of a vacuumed file, or as a rank.
pub(super) async fn in_log(
    table: &TableView,
    listing: &Listing,
    wanted: &BTreeSet<ErasedHash>,
    keys: Option<&RecordBatch>,
) -> Result<bool> {
    let hasher = key_hasher(&table.snapshot)?;
    let names_key = |file: &AddFile| {
        let bounds = bounds(table, file).into_iter().flatten();
        // A bound that has no hash is not a valid key.
        let mut hashes = bounds.filter_map(|bound| hasher.hashes(&bound).ok()?.pop()?);
        hashes.any(|hash| wanted.contains(&hash))
    };
    let revealing = keys.map(ranks::revealing).transpose()?;
    let reveal_key = |stored: &[KeyRank]| match &revealing {
        Some(revealing) => Ok(stored.iter().any(|rank| revealing.contains(rank))),
        None => ranks::have_hash(table, stored, wanted),
    };
    any_in_log(table, listing, &names_key, &reveal_key).await
}

/// Whether the log has bounds or partition values of a vacuumed file that a request cannot be compared with. If it
/// `has_keys`, only bounds that are whole keys show whose values they were.
pub(super) async fn has_unattributed_bounds(table: &TableView, has_keys: bool) -> Result<bool> {
    // A boundary can outlast every file that had its key.
    if !has_keys && table.ranges.is_divided() {
        return Ok(true);
    }
    let key_columns = table.layout.key_columns().filter(|_| has_keys);
    let key_types = BTreeMap::from_iter(
        key_columns.map(|key| (table.schema.physical_name(&key.name), &key.data_type)),
    );
    let has_bounds = |file: &AddFile| !has_only_key_bounds(file, &key_types);
    let ignore_ranks = |_: &[KeyRank]| -> Result<bool> { Ok(false) };
    any_in_log(
        table,
        &Listing::of(table).await?,
        &has_bounds,
        &ignore_ranks,
    )
    .await
}

/// Whether a file has neither bounds nor partition values, or they are exactly the keys of its first and last rows.
fn has_only_key_bounds(file: &AddFile, key_types: &BTreeMap<&str, &DataType>) -> bool {
    let statistics = statistics_of(file);
    let mut columns = BTreeSet::from_iter(file.partition_values.keys().map(String::as_str));
    let mut varying_columns = 0;
    for (name, least) in statistics["minValues"].as_object().into_iter().flatten() {
        let greatest = &statistics["maxValues"][name];
        let data_type = key_types.get(name.as_str());
        if !data_type
            .is_some_and(|data_type| is_exact(least, data_type) && is_exact(greatest, data_type))
        {
            return false;
        }
        columns.insert(name);
        varying_columns += usize::from(least != greatest);
    }
    // The bounds of two columns that vary can come from different rows.
    columns.is_empty() || (varying_columns <= 1 && columns.iter().eq(key_types.keys()))
}

/// Whether a bound cannot have been truncated or rounded.
fn is_exact(bound: &Value, data_type: &DataType) -> bool {
    match data_type {
        DataType::Timestamp(..) => false,
        DataType::Decimal128(precision, _) => u32::from(*precision) <= f64::DIGITS,
        _ => bound
            .as_str()
            .is_none_or(|text| is_hash(text) || !TRUNCATED_CHARS.contains(&text.chars().count())),
    }
}

/// Whether a test holds for a file that the log names and the directory no longer has, or for the ranks in a domain.
async fn any_in_log(
    table: &TableView,
    listing: &Listing,
    test: &(dyn Fn(&AddFile) -> bool + Sync),
    test_ranks: &(dyn Fn(&[KeyRank]) -> Result<bool> + Sync),
) -> Result<bool> {
    let log = DeltaLog::new(table.root.clone());
    let contents = log.contents().await?;
    let holds = |file: &AddFile| {
        file.relative_path()
            .is_ok_and(|path| !listing.0.contains_key(&*path))
            && test(file)
    };
    let complete_after = contents.checkpoints_after_gaps.last().copied();
    // A checkpoint has the files whose commits have expired.
    for version in contents.checkpoints_after_gaps {
        let snapshot = log.snapshot(Some(version)).await?;
        if snapshot.files.iter().any(|file| holds(file))
            || test_ranks(&ranks::in_version(&snapshot))?
        {
            return Ok(true);
        }
    }
    let reads =
        stream::iter(contents.commits).map(|version| log.read_commit_if_there(version).boxed());
    let mut commits = reads.buffered(CONCURRENT_READS).boxed();
    while let Some(commit) = commits.try_next().await? {
        // Where the log is complete, a removed file was tested with its statistics when it was added.
        let tests_removals = commit
            .as_ref()
            .is_some_and(|commit| Some(commit.version) <= complete_after);
        for action in commit.iter().flat_map(|commit| &commit.actions) {
            match action {
                Action::Add(file) if holds(file) => return Ok(true),
                Action::Remove(file) if tests_removals && holds(&file.to_add()) => return Ok(true),
                Action::Domain(domain)
                    if test_ranks(&ranks::in_domain(&domain.domain, &domain.configuration))? =>
                {
                    return Ok(true);
                }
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

/// A bound or partition value as an array of one element; None if it is missing or has another type.
fn typed(value: &Value, data_type: &DataType) -> Option<ArrayRef> {
    match value {
        Value::Null => None,
        // `parse_value` would read the empty text as NULL.
        Value::String(text) if *data_type == DataType::Utf8 => {
            Some(Arc::new(StringArray::from(vec![text.as_str()])))
        }
        Value::String(text) => parse_value(data_type, Some(text)).ok(),
        other => parse_value(data_type, Some(&other.to_string())).ok(),
    }
}

/// The least and the greatest values of a file's key columns, if it has them all.
fn bounds(table: &TableView, file: &AddFile) -> [Option<Vec<ArrayRef>>; 2] {
    let statistics = statistics_of(file);
    ["minValues", "maxValues"].map(|side| {
        let columns = table.layout.key_columns().map(|key| {
            let name = table.schema.physical_name(&key.name);
            match file.partition_values.get(name) {
                Some(Some(text)) => typed(&Value::from(text.as_str()), &key.data_type),
                _ => typed(&statistics[side][name], &key.data_type),
            }
        });
        columns.collect()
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

#[cfg(test)]
mod tests {
    use arrow::datatypes::TimeUnit;
    use serde_json::json;

    use super::*;

    fn are_keys(key_types: &[(&str, &DataType)], least: &Value, greatest: &Value) -> bool {
        let file = AddFile {
            stats: Some(json!({"minValues": least, "maxValues": greatest}).to_string()),
            ..AddFile::default()
        };
        has_only_key_bounds(&file, &key_types.iter().copied().collect())
    }

    #[test]
    fn bounds_are_keys_only_if_they_are_whole_and_come_from_one_row() {
        let key = [("a", &DataType::Utf8), ("b", &DataType::Int32)];
        let least = json!({"a": "ann", "b": 1});
        assert!(are_keys(&key, &least, &json!({"a": "ann", "b": 2})));
        assert!(!are_keys(&key, &least, &json!({"a": "bob", "b": 2})));
        assert!(!are_keys(&key[..1], &least, &least));
        assert!(!are_keys(&key, &json!({"b": 1}), &json!({"b": 1})));
        assert!(are_keys(&[], &json!({}), &json!({})));
    }

    #[test]
    fn truncated_and_rounded_bounds_are_not_exact() {
        assert!(is_exact(&json!("x".repeat(36)), &DataType::Utf8));
        assert!(is_exact(&json!("ab".repeat(32)), &DataType::Utf8));
        assert!(!is_exact(&json!("é".repeat(64)), &DataType::Utf8));
        assert!(!is_exact(&json!(1e20), &DataType::Decimal128(30, 2)));
        let timestamp = DataType::Timestamp(TimeUnit::Microsecond, None);
        assert!(!is_exact(&json!("1981-02-03T04:05:06.123"), &timestamp));
    }
}
