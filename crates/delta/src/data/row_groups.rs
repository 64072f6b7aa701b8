//! The statistics of columns in each row group of a data file. Files of earlier releases have them only for keys.

use std::ops::Range;

use arrow::array::{ArrayRef, UInt64Array};
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use tidegate_change::Result;

use super::reader::RowSelection;
use super::scan::OpenFile;
use crate::actions::AddFile;
use crate::error;
use crate::table::TableRoot;

/// One entry for each row group. Bounds have the file's type, and are NULL where they are unknown.
#[derive(Debug)]
pub struct RowGroupBounds {
    /// The positions of its rows.
    pub rows: Vec<Range<u32>>,
    /// Lower bounds.
    pub min: ArrayRef,
    /// Upper bounds.
    pub max: ArrayRef,
    /// The number of NULLs, including those of deleted rows.
    pub nulls: UInt64Array,
}

/// Reads the bounds of a column, given by its physical name, from a file's footer. None if the file lacks the column.
///
/// # Errors
/// `NOT_FOUND` or `CORRUPT`.
pub async fn row_group_bounds(
    root: &TableRoot,
    add: &AddFile,
    column: &str,
) -> Result<Option<RowGroupBounds>> {
    let size = u64::try_from(add.size).ok();
    // A range caches the footer for the reads that follow.
    let file = OpenFile::open(
        root,
        &add.relative_path()?,
        size,
        &RowSelection::Range(0..0),
    )
    .await?;
    if file.schema().index_of(column).is_err() {
        return Ok(None);
    }
    let corrupt = |e| error::parquet(format!("file {}", add.path), e);
    let converter =
        StatisticsConverter::try_new(column, file.schema(), file.metadata.parquet_schema())
            .map_err(corrupt)?
            .with_missing_null_counts_as_zero(false);
    let groups = file.metadata.metadata().row_groups();
    let rows = groups.iter().scan(0_u32, |end, group| {
        let start = *end;
        *end = start.saturating_add(u32::try_from(group.num_rows()).unwrap_or(u32::MAX));
        Some(start..*end)
    });
    Ok(Some(RowGroupBounds {
        rows: rows.collect(),
        min: converter.row_group_mins(groups).map_err(corrupt)?,
        nulls: converter.row_group_null_counts(groups).map_err(corrupt)?,
        max: converter.row_group_maxes(groups).map_err(corrupt)?,
    }))
}
