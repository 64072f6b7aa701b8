//! A truncate meets every row of the table, also those that no event of the batch names (R-X2, R-X4).

use std::sync::Arc;

use arrow::array::AsArray;
use serde_json::Value;
use tidegate_change::key::CanonicalKeys;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::spec::SOURCE_TABLE;
use tidegate_change::{Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{FileBatch, ReadOptions, read_file};
use tidegate_delta::dv::DeletionVector;
use tidegate_index::{FileRef, Located, Location};
use tidegate_merge::{MergeMode, MergeRules, StoredRef, truncate};

use crate::merge::lookup::Found;
use crate::merge::slice;
use crate::merge::writing::attempt_output::AttemptOutput;
use crate::merge::writing::open_files::OpenFiles;
use crate::table::TableView;

/// Rows that are merged at once.
const BATCH_ROWS: usize = 64 << 10;
/// Bytes that these take at most, about.
const BATCH_BYTES: usize = 64 << 20;

/// Drops the files whose rows all die, and returns those that must be read. `greatest` is the truncate of the whole table,
/// and `sources` are the source tables with truncates of their own.
///
/// # Errors
/// `CORRUPT` for a file with invalid statistics; disk failures.
pub(super) fn select_files(
    table: &TableView,
    rules: &MergeRules,
    greatest: Option<&SequenceBytes>,
    sources: &[&String],
    output: &mut AttemptOutput,
) -> Result<Vec<Arc<AddFile>>> {
    let mut selected = Vec::new();
    if matches!(rules.mode(), MergeMode::First | MergeMode::Once) {
        return Ok(selected);
    }
    let files: Vec<Arc<AddFile>> = table.snapshot.files.iter().cloned().collect();
    // Rows that other engines added to an append table are not from the source.
    let is_swept = |file: &Arc<AddFile>| table.layout.position.is_none() || file.is_own();
    for file in files.into_iter().filter(is_swept) {
        let bounds = table.bounds(&file)?;
        let dies_whole = rules.mode() == MergeMode::Last
            && !rules.feed()
            && bounds
                .max_sequence
                .as_ref()
                .is_some_and(|max| Some(max) < greatest);
        if dies_whole {
            // The index learns it from the file's absence.
            output.drop_file(&file)?;
        } else if greatest.is_some() || may_have_sources(&file, sources) {
            selected.push(file);
        }
    }
    Ok(selected)
}

/// Whether a file's statistics allow rows of some source tables. A maximum may be a prefix of the true one.
fn may_have_sources(file: &AddFile, sources: &[&String]) -> bool {
    // Without readable statistics, the file is read.
    let stats = file.stats.as_deref().map(serde_json::from_str::<Value>);
    let stats = stats.and_then(std::result::Result::ok).unwrap_or_default();
    let [min, max] = ["minValues", "maxValues"].map(|bound| stats[bound][SOURCE_TABLE].as_str());
    sources.iter().any(|source| {
        min.is_none_or(|min| min <= source.as_str())
            && max.is_none_or(|max| source.as_str() <= max || source.starts_with(max))
    })
}

/// Applies the batch's truncates to the rows of a file that its events have not `touched`, or only to those of a `source`.
///
/// # Errors
/// Failures of storage.
pub(super) async fn sweep_file(
    table: &TableView,
    (rules, source): (&MergeRules, Option<&str>),
    file: &AddFile,
    touched: &DeletionVector,
    output: &mut AttemptOutput,
) -> Result<()> {
    let path: Arc<str> = file.path.as_str().into();
    let mut options = ReadOptions::live(Arc::clone(&table.file_schema));
    options.batch_rows = BATCH_ROWS;
    options.batch_bytes = BATCH_BYTES;
    let mut rows = read_file(&table.root, &table.schema, file, &options).await?;
    let files = OpenFiles::default();
    while let Some(batch) = rows.next_batch().await? {
        let FileBatch { rows, positions } = reachable(batch, touched, source)?;
        let merged = truncate(rules, &rows)?;
        if merged.replaced.is_empty() {
            continue;
        }
        let keys = table.keys_of(&rows)?;
        let found = Found {
            hashes: CanonicalKeys::encode(&keys)?.index_hashes(table.index.manifest().seed()),
            located: Located {
                files: vec![FileRef::data(Arc::clone(&path))],
                locations: positions
                    .iter()
                    .map(|row| Location::Live { file: 0, row: *row })
                    .collect(),
            },
            refs: vec![StoredRef::Absent; positions.len()],
            tombstones: rows.slice(0, 0),
            late: 0,
            keys,
            rows,
        };
        output
            .take(slice::write((table, &files), &found, &merged).await?)
            .await?;
    }
    Ok(())
}

/// The rows that the batch's events have not replaced, and that are of the source table if one is given.
fn reachable(
    batch: FileBatch,
    touched: &DeletionVector,
    source: Option<&str>,
) -> Result<FileBatch> {
    let sources = batch
        .rows
        .column_by_name(SOURCE_TABLE)
        .and_then(|column| column.as_string_opt::<i32>());
    let is_own = |index| source.is_none() || sources.map(|sources| sources.value(index)) == source;
    let keep: arrow::array::BooleanArray = batch
        .positions
        .iter()
        .enumerate()
        .map(|(index, row)| Some(!touched.contains(u64::from(*row)) && is_own(index)))
        .collect();
    if keep.true_count() == batch.positions.len() {
        return Ok(batch);
    }
    let positions = batch
        .positions
        .iter()
        .zip(keep.values().iter())
        .filter_map(|(row, keep)| keep.then_some(*row))
        .collect();
    let rows = arrow::compute::filter_record_batch(&batch.rows, &keep)
        .map_err(|e| Error::internal("rows cannot be filtered").with_source(e))?;
    Ok(FileBatch { rows, positions })
}
