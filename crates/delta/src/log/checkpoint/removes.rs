//! The `remove` actions of a checkpoint, which protect the files of earlier versions from other engines' VACUUM.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, RecordBatch, StructArray, new_null_array,
};
use arrow::compute::filter;
use arrow::datatypes::{Int32Type, Int64Type, SchemaRef};
use arrow::error::ArrowError;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use tidegate_change::{Error, Result};

use super::read::{self, Columns};
use crate::actions::DeletionVectorDescriptor;
use crate::error;
use crate::table::TableRoot;

/// The `remove` column of some rows of a checkpoint.
#[derive(Debug)]
pub(in crate::log) struct RemoveRows(pub(super) ArrayRef);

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
    pub(super) offset: Option<i32>,
}

impl<'a> From<&'a DeletionVectorDescriptor> for VectorId<'a> {
    fn from(vector: &'a DeletionVectorDescriptor) -> Self {
        Self {
            storage: &vector.storage_type,
            place: &vector.path_or_inline_dv,
            offset: vector.offset,
        }
    }
}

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

    /// The actions that pass a test.
    pub(super) fn select(&self, mut test: impl FnMut(RemoveRow<'_>) -> bool) -> Result<Self> {
        let mut chosen = vec![false; self.0.len()];
        for row in self.iter() {
            if let Some(chosen) = chosen.get_mut(row.position) {
                *chosen = test(row);
            }
        }
        filter(&self.0, &BooleanArray::from(chosen))
            .map(Self)
            .map_err(failed)
    }

    /// The actions as rows of a checkpoint.
    pub(super) fn to_batch(&self, schema: &SchemaRef) -> Result<RecordBatch> {
        let columns = schema
            .fields()
            .iter()
            .map(|field| match field.name().as_str() {
                "remove" => Arc::clone(&self.0),
                _ => new_null_array(field.data_type(), self.0.len()),
            });
        RecordBatch::try_new(Arc::clone(schema), columns.collect()).map_err(failed)
    }
}

fn failed(error: ArrowError) -> Error {
    error::arrow_internal("failed to copy the removed files of a checkpoint", error)
}
