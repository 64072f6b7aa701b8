//! Replaces the files of a version that hold erased keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch, StringArray};
use arrow::compute::filter_record_batch;
use serde::{Deserialize, Serialize};
use tidegate_change::spec::FeedMode;
use tidegate_change::{Error, Result};
use tidegate_delta::actions::{Action, AddFile, DomainMetadata};
use tidegate_delta::cdc::{self, CHANGE_TYPE, change_type};
use tidegate_delta::data::{
    DataFileWriter, ReadOptions, RowSelection, read_file, read_rows, write_rows,
};
use tidegate_delta::{PartitionValues, dv, names};
use tidegate_index::KeySpan;

use super::files::{File, failed};
use crate::merge::key_changes::journal::{self, Journal};
use crate::resources::limits::Limits;
use crate::table::digests::with_digests;
use crate::table::progress::{self, RejectsChange, RejectsFile, StateFile, StateManifest};
use crate::table::{TableView, state_files};

/// The copy of a file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Reduced {
    pub(super) path: String,
    rows: u64,
    bytes: u64,
    /// The span of the remaining keys, if the original is a state file with a span.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keys: Option<KeySpan>,
}

/// A file that leaves the table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Replacement {
    pub(super) original: File,
    /// The positions of the erased rows, ascending.
    pub(super) erased: Vec<u32>,
    /// The other live rows in their order; none if no row is left.
    pub(super) copy: Option<Reduced>,
}

/// Copies a file without some rows. Appends the actions for a data file.
pub(super) async fn replace(
    table: &TableView,
    file: &File,
    erased: &[u32],
    limits: &Limits,
    actions: &mut Vec<Action>,
) -> Result<Replacement> {
    let copy = match file {
        File::Data(add) => Box::pin(replace_data(table, add, erased, limits, actions)).await?,
        File::State(path, _) => {
            reduce(
                table,
                path,
                erased,
                names::state_file(table.attempt, table.next_file()),
            )
            .await?
        }
        File::Rejects(path) => {
            reduce(
                table,
                path,
                erased,
                names::rejects_file(table.attempt, table.next_file()),
            )
            .await?
        }
        File::Earlier(_) => {
            return Err(Error::internal(
                "a file to replace is not part of the version",
            ));
        }
    };
    Ok(Replacement {
        original: file.clone(),
        erased: erased.to_vec(),
        copy,
    })
}

/// The rows whose positions are among `erased`, or the others.
fn rows_where(
    rows: &RecordBatch,
    positions: &[u32],
    erased: &[u32],
    is_erased: bool,
) -> Result<RecordBatch> {
    // Most batches have no erased row.
    let next = erased.get(erased.partition_point(|row| Some(row) < positions.first()));
    if !is_erased && (next.is_none() || next > positions.last()) {
        return Ok(rows.clone());
    }
    let mask = positions
        .iter()
        .map(|row| erased.binary_search(row).is_ok() == is_erased);
    filter_record_batch(rows, &BooleanArray::from(Vec::from_iter(mask))).map_err(failed)
}

/// Copies the other live rows of a data file.
async fn replace_data(
    table: &TableView,
    file: &AddFile,
    erased: &[u32],
    limits: &Limits,
    actions: &mut Vec<Action>,
) -> Result<Option<Reduced>> {
    let dead = dv::of_file(&table.root, file).await?;
    let deleted = erased
        .iter()
        .filter(|row| !dead.contains(u64::from(**row)))
        .count() as u64;
    let options = ReadOptions {
        batch_bytes: limits.stored_bytes(1),
        ..ReadOptions::live(Arc::clone(&table.file_schema))
    };
    let mut batches = read_file(&table.root, &table.schema, file, &options).await?;
    let (mut open, mut changes): (Option<DataFileWriter>, _) = (None, Vec::new());
    while let Some(batch) = batches.next_batch().await? {
        if table.resolved.spec.change_data_feed == FeedMode::True {
            changes.push(as_deletes(
                table,
                &rows_where(&batch.rows, &batch.positions, erased, true)?,
            )?);
        }
        let rows = rows_where(&batch.rows, &batch.positions, erased, false)?;
        let writer = match &mut open {
            _ if rows.num_rows() == 0 => continue,
            Some(writer) => writer,
            slot => {
                let partition = PartitionValues::of_row(&table.schema, &rows, 0)?;
                slot.insert(state_files::replacing_writer(
                    table,
                    file,
                    &partition,
                    deleted > 0,
                )?)
            }
        };
        writer.write(&with_digests(table, &rows)?).await?;
    }
    actions.push(Action::Remove(file.to_remove(table.now_ms, deleted > 0)));
    let mut copy = None;
    if let Some(writer) = open
        && let Some(add) = writer.finish().await?
    {
        copy = Some(Reduced {
            path: add.path.clone(),
            rows: add.num_records()?,
            bytes: add.size.unsigned_abs(),
            keys: None,
        });
        actions.push(Action::Add(add));
    }
    let changes = cdc::write_changes(
        &table.root,
        &table.schema,
        table.attempt,
        || table.next_file(),
        &changes,
    )
    .await?;
    actions.extend(changes.into_iter().map(Action::Cdc));
    Ok(copy)
}

fn as_deletes(table: &TableView, rows: &RecordBatch) -> Result<RecordBatch> {
    let types: ArrayRef = Arc::new(StringArray::from(vec![
        change_type::DELETE;
        rows.num_rows()
    ]));
    let schema = table.layout.table_schema();
    let visible = schema.fields().iter().zip(rows.columns());
    let columns = visible.map(|(field, column)| (field.name().as_str(), Arc::clone(column), true));
    RecordBatch::try_from_iter_with_nullable(columns.chain([(CHANGE_TYPE, types, true)]))
        .map_err(failed)
}

/// Copies the other rows of a hidden file to `path`.
async fn reduce(
    table: &TableView,
    original: &str,
    erased: &[u32],
    path: String,
) -> Result<Option<Reduced>> {
    let (mut batches, mut kept) = (
        read_rows(&table.root, original, None, RowSelection::All).await?,
        Vec::new(),
    );
    while let Some((rows, positions)) = batches.next_batch().await? {
        kept.push(rows_where(&rows, &positions, erased, false)?);
    }
    kept.retain(|rows| rows.num_rows() > 0);
    let Some(first) = kept.first() else {
        return Ok(None);
    };
    let bytes = write_rows(&table.root, &path, &first.schema(), &kept).await?;
    let mut spans = Vec::new();
    if table
        .states
        .files
        .iter()
        .any(|file| file.path == original && file.keys.is_some())
    {
        for rows in &kept {
            spans.extend(KeySpan::of(&table.keys_of(rows)?)?);
        }
    }
    Ok(Some(Reduced {
        keys: spans.into_iter().reduce(KeySpan::union),
        path,
        bytes,
        rows: kept.iter().map(|rows| rows.num_rows() as u64).sum(),
    }))
}

/// Puts the copies into the lists of state files, key changes and rejects.
pub(crate) fn hidden_actions(
    table: &TableView,
    replacements: &[Replacement],
) -> Result<Vec<Action>> {
    let replaced: BTreeMap<String, Option<Reduced>> = replacements
        .iter()
        .map(|replacement| {
            (
                replacement.original.path().to_owned(),
                replacement.copy.clone(),
            )
        })
        .collect();
    let mut actions = Vec::new();
    let states = table
        .states
        .files
        .iter()
        .filter_map(|file| match replaced.get(&file.path) {
            Some(copy) => copy.as_ref().map(|own| StateFile {
                path: own.path.clone(),
                rows: own.rows,
                bytes: own.bytes,
                keys: own.keys,
                ..file.clone()
            }),
            None => Some(file.clone()),
        });
    let states = StateManifest {
        files: states.collect(),
    };
    if states != table.states {
        actions.push(Action::Domain(DomainMetadata::of(
            progress::STATE,
            &states,
        )?));
    }
    let before = Journal::of(&table.snapshot)?;
    let files = before
        .files
        .iter()
        .filter_map(|file| match replaced.get(&file.path) {
            Some(copy) => copy
                .as_ref()
                .map(|own| file.reduced(own.path.clone(), own.rows, own.bytes)),
            None => Some(file.clone()),
        });
    let after = Journal {
        files: files.collect(),
        ..before.clone()
    };
    if after != before {
        actions.push(Action::Domain(DomainMetadata::of(journal::DOMAIN, &after)?));
    }
    let mut rejects = RejectsChange::default();
    for file in progress::rejects_files(&table.snapshot)? {
        if let Some(copy) = replaced.get(&file.path) {
            rejects.removed.insert(file.path.clone());
            rejects.added.extend(copy.as_ref().map(|own| RejectsFile {
                path: own.path.clone(),
                rows: own.rows,
                ..file
            }));
        }
    }
    actions.extend(progress::rejects_actions(&table.snapshot, rejects)?);
    Ok(actions)
}
