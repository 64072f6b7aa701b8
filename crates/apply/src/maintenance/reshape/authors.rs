//! The hidden columns that name a row's columns: `LEAVES`, and `INHERITED` in SCD 2 tables.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, Int32Array, MapArray, RecordBatch, StringArray, StructArray,
    UInt64Array,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::take;
use arrow::datatypes::{DataType, Int32Type};
use arrow::row::{Row, Rows};
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::spec::layout::{ColumnRole, TableColumn};
use tidegate_change::{Error, Result, hidden};

use super::rows::{column, failed};

/// Separates the paths in `INHERITED`.
const SEPARATOR: &str = "\0";

/// The leaves of some rows that the row's own event did not set.
pub(super) struct Authors<'a> {
    /// The hidden column that lists them.
    pub(super) name: &'static str,
    /// By entry: the column's name, and the rest of the path.
    paths: Vec<(String, &'a str)>,
    /// By row: its entries.
    entries: Vec<Range<usize>>,
    /// The map and its encoded sequences; None for `INHERITED`, whose entries have no sequence.
    leaves: Option<(&'a MapArray, Rows)>,
    sequences: Rows,
    schemas: &'a Int32Array,
}

impl<'a> Authors<'a> {
    /// None for tombstones, which have no payload.
    pub(super) fn of(rows: &'a RecordBatch, encoder: &SequenceEncoder) -> Result<Option<Self>> {
        let Some(schemas) = rows.column_by_name(hidden::SCHEMA) else {
            return Ok(None);
        };
        let mut authors = Self {
            name: hidden::LEAVES,
            paths: Vec::new(),
            entries: Vec::new(),
            leaves: None,
            sequences: encoder.encode(column(rows, hidden::SEQUENCE)?)?,
            schemas: schemas.as_primitive::<Int32Type>(),
        };
        if let Some(inherited) = rows.column_by_name(hidden::INHERITED) {
            authors.name = hidden::INHERITED;
            for list in inherited.as_string::<i32>() {
                let start = authors.paths.len();
                let paths = list.into_iter().flat_map(|list| list.split(SEPARATOR));
                authors.paths.extend(paths.map(split_path));
                authors.entries.push(start..authors.paths.len());
            }
            return Ok(Some(authors));
        }
        let maps = column(rows, hidden::LEAVES)?.as_map();
        let paths = maps.keys().as_string::<i32>().iter();
        authors.paths = paths
            .map(|path| split_path(path.unwrap_or_default()))
            .collect();
        let bound = |at: usize| maps.value_offsets()[at] as usize;
        let entries = (0..maps.len()).map(|row| match maps.is_valid(row) {
            true => bound(row)..bound(row + 1),
            false => 0..0,
        });
        authors.entries = entries.collect();
        authors.leaves = Some((maps, encoder.encode(maps.values())?));
        Ok(Some(authors))
    }

    /// The sequence of the event that set a column of a row; None if none did.
    pub(super) fn of_value(
        &self,
        row: usize,
        column: &TableColumn,
        is_null: bool,
    ) -> Option<Row<'_>> {
        if is_null && column.role == (ColumnRole::Payload { ignore_null: true }) {
            return None;
        }
        let is_whole =
            |entry: &usize| matches!(&self.paths[*entry], (name, "") if *name == column.name);
        if let Some(entry) = self.entries[row].clone().find(is_whole) {
            let (maps, sequences) = self.leaves.as_ref()?;
            return maps.values().is_valid(entry).then(|| sequences.row(entry));
        }
        // A row with values of another engine stores the complement.
        let stored = self.schemas.value(row);
        let schema = stored.max(!stored).unsigned_abs();
        (self.schemas.is_null(row) || column.since <= schema).then(|| self.sequences.row(row))
    }

    /// The hidden column with each entry under the name that `rename` gives its row and column, or without it.
    pub(super) fn renamed<'n>(
        &'n self,
        rename: impl Fn(usize, &'n str) -> Option<&'n str>,
    ) -> Result<ArrayRef> {
        let (mut lists, mut kept) = (Vec::<Vec<String>>::new(), Vec::new());
        for (row, entries) in self.entries.iter().enumerate() {
            let mut list = Vec::new();
            for entry in entries.clone() {
                let (name, rest) = &self.paths[entry];
                let path = rename(row, name).map(|name| escaped(name) + *rest);
                if let Some(path) = path.filter(|path| !list.contains(path)) {
                    list.push(path);
                    kept.push(entry as u64);
                }
            }
            lists.push(list);
        }
        let Some((maps, _)) = &self.leaves else {
            let join = |list: &Vec<String>| (!list.is_empty()).then(|| list.join(SEPARATOR));
            return Ok(Arc::new(lists.iter().map(join).collect::<StringArray>()));
        };
        let DataType::Map(field, _) = maps.data_type() else {
            return Err(Error::internal("leaf sequences are not a map"));
        };
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from_iter_values(lists.concat())),
            take(maps.values(), &UInt64Array::from(kept), None).map_err(failed)?,
        ];
        let entries = StructArray::try_new(maps.entries().fields().clone(), columns, None);
        let offsets = OffsetBuffer::from_lengths(lists.iter().map(Vec::len));
        let valid: NullBuffer = lists.iter().map(|list| !list.is_empty()).collect();
        let entries = entries.map_err(failed)?;
        let map = MapArray::try_new(Arc::clone(field), offsets, entries, Some(valid), false);
        Ok(Arc::new(map.map_err(failed)?))
    }
}

/// Whether any row names one of the columns, in a batch that has only `LEAVES` or `INHERITED`.
pub(super) fn names_any(rows: &RecordBatch, columns: &[&str]) -> bool {
    let is_named = |path: &str| columns.contains(&split_path(path).0.as_str());
    rows.columns().iter().any(|listed| {
        let lists = listed.as_map_opt().map_or(listed, MapArray::keys);
        let mut lists = lists.as_string::<i32>().iter().flatten();
        lists.any(|list| list.split(SEPARATOR).any(is_named))
    })
}

fn escaped(name: &str) -> String {
    name.replace('\\', "\\\\").replace('.', "\\.")
}

/// A leaf path as its column's name and the fields below it, with their leading dot.
fn split_path(path: &str) -> (String, &str) {
    let (mut name, mut chars) = (String::new(), path.char_indices());
    while let Some((at, c)) = chars.next() {
        match c {
            '.' => return (name, &path[at..]),
            '\\' => name.extend(chars.next().map(|(_, c)| c)),
            _ => name.push(c),
        }
    }
    (name, "")
}
