//! The `remove` actions of a checkpoint, which protect the files of earlier versions from other engines' VACUUM.
//!
//! A new checkpoint copies those of the previous one, a batch at a time, and adds those of the commits in between.
//! Source: Delta protocol, "Action Reconciliation".

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, RecordBatch, StructArray, new_null_array,
};
use arrow::compute::filter;
use arrow::datatypes::{Int32Type, Int64Type, SchemaRef};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use tidegate_change::{Result, TableVersion};

use super::read::{self, Columns};
use crate::actions::{Action, DeletionVectorDescriptor, RemoveFile};
use crate::error;
use crate::log::DeltaLog;
use crate::table::TableRoot;

/// The `remove` column of some rows of a checkpoint.
#[derive(Debug)]
pub(in crate::log) struct RemoveRows(ArrayRef);

/// What identifies and dates a `remove` action.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) struct RemoveRow<'a> {
    position: usize,
    pub(in crate::log) path: &'a str,
    pub(in crate::log) removed_ms: Option<i64>,
    pub(in crate::log) vector: Option<VectorId<'a>>,
}

/// The fields that identify a deletion vector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) struct VectorId<'a> {
    pub(in crate::log) storage: &'a str,
    pub(in crate::log) place: &'a str,
    offset: Option<i32>,
}

/// A file's path, then the storage type, place and offset of its deletion vector.
type FileId = (String, Option<(String, String, Option<i32>)>);

impl RemoveRows {
    /// Reads a part of a checkpoint.
    pub(in crate::log) async fn read<'a>(
        root: &TableRoot,
        path: &'a str,
    ) -> Result<BoxStream<'a, Result<Self>>> {
        let batches = read::batches(root, path, Columns::Removes).await?;
        let column = |batch: RecordBatch| {
            std::future::ready(read::column(&batch, "remove").map(|rows| rows.map(Self)))
        };
        Ok(batches.try_filter_map(column).boxed())
    }

    /// The rows that hold a `remove` action.
    pub(in crate::log) fn iter(&self) -> impl Iterator<Item = RemoveRow<'_>> {
        fn member<'a>(rows: Option<&'a StructArray>, name: &str) -> Option<&'a ArrayRef> {
            rows?.column_by_name(name)
        }
        let rows = self.0.as_struct();
        let vectors = member(Some(rows), "deletionVector").map(AsArray::as_struct);
        let texts = |rows, name| member(rows, name).map(AsArray::as_string::<i32>);
        let paths = texts(Some(rows), "path");
        let (storages, places) = (
            texts(vectors, "storageType"),
            texts(vectors, "pathOrInlineDv"),
        );
        let times = member(Some(rows), "deletionTimestamp").map(AsArray::as_primitive::<Int64Type>);
        let offsets = member(vectors, "offset").map(AsArray::as_primitive::<Int32Type>);
        (0..rows.len())
            .filter(move |row| rows.is_valid(*row))
            .filter_map(move |row| {
                let vector = vectors
                    .filter(|vectors| vectors.is_valid(row))
                    .and_then(|_| storages.zip(places));
                Some(RemoveRow {
                    position: row,
                    path: paths?.value(row),
                    removed_ms: times
                        .filter(|times| times.is_valid(row))
                        .map(|times| times.value(row)),
                    vector: vector.map(|(storages, places)| VectorId {
                        storage: storages.value(row),
                        place: places.value(row),
                        offset: offsets
                            .filter(|offsets| offsets.is_valid(row))
                            .map(|offsets| offsets.value(row)),
                    }),
                })
            })
    }

    /// The chosen actions as rows of a checkpoint.
    pub(super) fn select(
        &self,
        schema: &SchemaRef,
        mut keep: impl FnMut(RemoveRow<'_>) -> bool,
    ) -> Result<RecordBatch> {
        let failed =
            |e| error::arrow_internal("failed to copy the removed files of a checkpoint", e);
        let mut chosen = vec![false; self.0.len()];
        for row in self.iter() {
            if let Some(chosen) = chosen.get_mut(row.position) {
                *chosen = keep(row);
            }
        }
        let removes = filter(&self.0, &BooleanArray::from(chosen)).map_err(failed)?;
        let columns = schema
            .fields()
            .iter()
            .map(|field| match field.name().as_str() {
                "remove" => Arc::clone(&removes),
                _ => new_null_array(field.data_type(), removes.len()),
            });
        RecordBatch::try_new(Arc::clone(schema), columns.collect()).map_err(failed)
    }
}

/// What the commits after a checkpoint did to files.
#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    /// `remove` actions in commit order, which compresses best; None if a later action replaced one.
    removes: Vec<Option<RemoveFile>>,
    /// Every file that was added or removed, with the position of its `remove` if that came last.
    latest: HashMap<FileId, Option<usize>>,
    /// Reused for lookups.
    probe: FileId,
}

impl RecentChanges {
    pub(super) async fn read(log: &DeltaLog, versions: &[TableVersion]) -> Result<Self> {
        let mut changes = Self::default();
        let mut commits = log.read_commits(versions);
        while let Some(commit) = commits.try_next().await? {
            commit
                .actions
                .into_iter()
                .for_each(|action| changes.apply(action));
        }
        Ok(changes)
    }

    fn apply(&mut self, action: Action) {
        let id = |path: &str, vector: Option<&DeletionVectorDescriptor>| {
            let vector = vector.map(|own| {
                (
                    own.storage_type.clone(),
                    own.path_or_inline_dv.clone(),
                    own.offset,
                )
            });
            (path.to_owned(), vector)
        };
        let replaced = match action {
            Action::Add(add) => self
                .latest
                .insert(id(&add.path, add.deletion_vector.as_ref()), None),
            Action::Remove(remove) => {
                let (id, position) = (
                    id(&remove.path, remove.deletion_vector.as_ref()),
                    self.removes.len(),
                );
                self.removes.push(Some(RemoveFile {
                    data_change: false,
                    stats: None,
                    tags: None,
                    ..remove
                }));
                self.latest.insert(id, Some(position))
            }
            _ => None,
        };
        if let Some(remove) = replaced
            .flatten()
            .and_then(|position| self.removes.get_mut(position))
        {
            *remove = None;
        }
    }

    /// Whether the commits added or removed the file of an earlier `remove` again.
    pub(super) fn replaces(&mut self, row: RemoveRow<'_>) -> bool {
        row.path.clone_into(&mut self.probe.0);
        match row.vector {
            None => self.probe.1 = None,
            Some(vector) => {
                let (storage, place, offset) = self.probe.1.get_or_insert_default();
                vector.storage.clone_into(storage);
                vector.place.clone_into(place);
                *offset = vector.offset;
            }
        }
        self.latest.contains_key(&self.probe)
    }

    pub(super) fn into_removes(self) -> impl Iterator<Item = RemoveFile> {
        self.removes.into_iter().flatten()
    }
}
