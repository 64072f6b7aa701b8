//! Change data files: the rows of a commit's changes, where readers could not infer them.
//!
//! If a commit has any, readers take the commit's changes from them alone, so they hold all of them
//! (R-C8). Source: Delta protocol, "Add CDC File".

use arrow::array::RecordBatch;
use tidegate_change::{AttemptId, Error, Result};

use crate::actions::CdcFile;
use crate::data;
use crate::names;
use crate::path;
use crate::schema::{TableSchema, split_by_partition};
use crate::table::TableRoot;
use crate::upload::write_concurrently;

/// The column that says what happened to a row.
pub const CHANGE_TYPE: &str = "_change_type";

/// Values of [`CHANGE_TYPE`].
pub mod change_type {
    /// The row appeared.
    pub const INSERT: &str = "insert";
    /// The row before it changed.
    pub const UPDATE_PREIMAGE: &str = "update_preimage";
    /// The row after it changed.
    pub const UPDATE_POSTIMAGE: &str = "update_postimage";
    /// The row disappeared.
    pub const DELETE: &str = "delete";
}

/// Writes changes, one file for each partition that they touch, numbered by `next_number`.
///
/// The batches have the table's columns and [`CHANGE_TYPE`]; no file is written for no rows.
///
/// # Errors
/// `INTERNAL` when a batch does not fit the schema or lacks the change type, else what the store says.
pub async fn write_changes(
    root: &TableRoot,
    schema: &TableSchema,
    attempt: AttemptId,
    mut next_number: impl FnMut() -> u32 + Send,
    changes: &[RecordBatch],
) -> Result<Vec<CdcFile>> {
    let mut partitions = std::collections::BTreeMap::<_, Vec<RecordBatch>>::new();
    for batch in changes.iter().filter(|batch| batch.num_rows() > 0) {
        if batch.column_by_name(CHANGE_TYPE).is_none() {
            return Err(Error::internal("change rows lack the change type"));
        }
        for (partition, rows) in split_by_partition(schema, batch)? {
            partitions
                .entry(partition)
                .or_default()
                .push(schema.to_physical(&rows)?);
        }
    }
    let mut writes = Vec::with_capacity(partitions.len());
    for (partition, rows) in &partitions {
        let name = names::change_file(attempt, next_number());
        let relative = format!(
            "{}/{}{name}",
            names::CHANGE_DIRECTORY,
            partition.directory()
        );
        let Some(first) = rows.first() else { continue };
        writes.push(async move {
            let size = data::write_for_scans(root, &relative, first.schema(), rows).await?;
            Ok(CdcFile {
                path: path::encode(&relative),
                partition_values: partition.values().clone(),
                size: i64::try_from(size).unwrap_or(i64::MAX),
                data_change: false,
                tags: None,
            })
        });
    }
    write_concurrently(writes).await
}
