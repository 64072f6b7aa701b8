//! Predicts from a file's statistics whether its rows are sorted by key.

use arrow::array::{Array, ArrayRef};
use arrow::compute::cast;
use arrow::row::{OwnedRow, RowConverter, SortField};
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;

use super::size::size;
use super::{ParquetFile, broken, guarded};
use crate::plan::DecodePlan;

/// A Parquet file whose row groups ascend by the first key column. This is only what the writer recorded: the rows of
/// a row group may still be in any order.
#[derive(Debug)]
pub struct AscendingFile {
    /// The number of rows.
    pub rows: u64,
    /// The least and the greatest value, comparable between the files of one plan; None without rows.
    pub bounds: Option<(OwnedRow, OwnedRow)>,
}

/// None if row groups overlap, or if their statistics are missing or unreadable.
pub(crate) fn ascending(plan: &DecodePlan, file: &ParquetFile) -> Option<AscendingFile> {
    let key = *plan.keys.first()?;
    let data_type = &plan.columns.get(key)?.data_type;
    let schema = file.metadata.schema();
    let names: Vec<_> = schema.fields().iter().map(|field| field.name()).collect();
    let columns = plan.names.bind(&names);
    let name = names.get(columns.iter().position(|column| *column == Some(key))?)?;
    let groups = file.metadata.metadata().row_groups().iter();
    let groups = groups.filter(|group| group.num_rows() > 0);
    let (least, greatest) = guarded(|| {
        let statistics = StatisticsConverter::try_new(name, schema, file.metadata.parquet_schema());
        let statistics = statistics.map_err(broken)?;
        let least = statistics.row_group_mins(groups.clone()).map_err(broken)?;
        let greatest = statistics.row_group_maxes(groups.clone()).map_err(broken)?;
        Ok((least, greatest))
    })
    .ok()?;
    let converter = RowConverter::new(vec![SortField::new(data_type.clone())]).ok()?;
    let comparable = |values: &ArrayRef| {
        let values = cast(values, data_type).ok();
        let values = values.filter(|values| values.null_count() == 0)?;
        converter.convert_columns(&[values]).ok()
    };
    let (least, greatest) = (comparable(&least)?, comparable(&greatest)?);
    // Neighbours may share a value, because the key may have more columns.
    let bounds = least.iter().zip(&greatest).flat_map(<[_; 2]>::from);
    let ends = least.iter().next().zip(greatest.iter().next_back());
    bounds.is_sorted().then(|| AscendingFile {
        rows: groups.fold(0, |rows, group| size(group.num_rows()).saturating_add(rows)),
        bounds: ends.map(|(first, last)| (first.owned(), last.owned())),
    })
}
