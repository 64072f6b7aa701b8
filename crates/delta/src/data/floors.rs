//! The floors of a data file's rows, of which most have none.
//!
//! A row is written with the floor that it has. One that rises while the row stays goes into a file of floors, of which
//! the data file's `add` names a part ([`FloorsPart`]): writing the row again would cost a look into all its columns.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array, new_empty_array};
use arrow::compute::{concat, filter, interleave, is_not_null};
use arrow::datatypes::{DataType, Field, FieldRef, Schema, UInt32Type};
use tidegate_change::{Error, Result, hidden};

use super::metadata_cache::{has_room, is_asked_often};
use super::plain::{read_rows, write_rows};
use super::reader::{ReadOptions, RowSelection, read_file};
use crate::actions::{AddFile, FloorsPart};
use crate::error;
use crate::schema::{TableSchema, conform, relabel};
use crate::table::TableRoot;

/// Column of a file of floors: the row's position in its data file. The floor has its usual name.
const POSITION: &str = "position";

/// The greatest delete below each row of a data file that has one (R-D4).
#[derive(Clone, Debug)]
pub struct Floors {
    /// Ascending.
    positions: UInt32Array,
    /// One per position.
    sequences: ArrayRef,
}

impl Floors {
    /// Floors by ascending position.
    #[must_use]
    pub fn new(positions: Vec<u32>, sequences: ArrayRef) -> Self {
        let positions = UInt32Array::from(positions);
        Self {
            positions,
            sequences,
        }
    }

    /// The rows that have a floor, ascending.
    #[must_use]
    pub fn positions(&self) -> &[u32] {
        self.positions.values()
    }

    /// The floors, none of them NULL.
    #[must_use]
    pub fn sequences(&self) -> &ArrayRef {
        &self.sequences
    }

    /// These floors with higher ones in their place, or beside them.
    ///
    /// # Errors
    /// `INTERNAL` when they are of another type.
    pub fn raised(&self, higher: &Self) -> Result<Self> {
        let (old, new) = (self.positions(), higher.positions());
        let (mut positions, mut places) = (Vec::new(), Vec::new());
        let (mut at, mut next) = (0, 0);
        loop {
            let order = match (old.get(at), new.get(next)) {
                (None, None) => break,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(old), Some(new)) => old.cmp(new),
            };
            let place = if order.is_lt() { (0, at) } else { (1, next) };
            positions.extend(if order.is_lt() {
                old.get(at)
            } else {
                new.get(next)
            });
            places.push(place);
            at += usize::from(order.is_le());
            next += usize::from(order.is_ge());
        }
        let sequences = interleave(&[&self.sequences, &higher.sequences], &places);
        Ok(Self::new(positions, sequences.map_err(ungathered)?))
    }

    /// The column of floors of rows at these ascending positions, with those of them that are known here in place.
    ///
    /// # Errors
    /// `INTERNAL` when it is of another type.
    pub(super) fn put_over(&self, column: &ArrayRef, positions: &[u32]) -> Result<ArrayRef> {
        let own = self.positions();
        let first = positions
            .first()
            .map_or(0, |first| own.partition_point(|p| p < first));
        let mut places: Option<Vec<(usize, usize)>> = None;
        for (place, position) in own.iter().enumerate().skip(first) {
            if positions.last().is_none_or(|last| position > last) {
                break;
            }
            if let Ok(row) = positions.binary_search(position) {
                let places =
                    places.get_or_insert_with(|| (0..column.len()).map(|row| (0, row)).collect());
                if let Some(entry) = places.get_mut(row) {
                    *entry = (1, place);
                }
            }
        }
        match places {
            None => Ok(Arc::clone(column)),
            Some(places) => interleave(&[column, &self.sequences], &places).map_err(ungathered),
        }
    }

    fn part(&self, part: &FloorsPart) -> Option<Self> {
        let first = usize::try_from(part.first).ok()?;
        let count = usize::try_from(part.count).ok()?;
        (first.checked_add(count)? <= self.positions.len()).then(|| Self {
            positions: self.positions.slice(first, count),
            sequences: self.sequences.slice(first, count),
        })
    }

    fn bytes(&self) -> usize {
        self.sequences.get_array_memory_size() + self.positions.get_array_memory_size()
    }
}

/// All floors of a file's rows.
#[derive(Debug)]
pub struct FileFloors {
    /// Those that came later first: they are higher.
    parts: Vec<Arc<Floors>>,
    data_type: DataType,
}

impl FileFloors {
    /// The floors of those of these rows that have one, and which of the rows they are.
    ///
    /// # Errors
    /// `INTERNAL` when they cannot be gathered.
    pub fn of(&self, rows: impl IntoIterator<Item = u32>) -> Result<(Vec<usize>, ArrayRef)> {
        let (mut found, mut places) = (Vec::new(), Vec::new());
        for (at, row) in rows.into_iter().enumerate() {
            let own = |(part, floors): (usize, &Arc<Floors>)| {
                Some((part, floors.positions().binary_search(&row).ok()?))
            };
            if let Some(place) = self.parts.iter().enumerate().find_map(own) {
                found.push(at);
                places.push(place);
            }
        }
        let parts: Vec<&dyn Array> = self
            .parts
            .iter()
            .map(|own| own.sequences.as_ref())
            .collect();
        let sequences = match places.is_empty() {
            true => new_empty_array(&self.data_type),
            false => interleave(&parts, &places).map_err(ungathered)?,
        };
        Ok((found, sequences))
    }
}

/// Floors of a file's rows, at least of those at these ascending positions; `column` is the hidden one that holds them.
///
/// Where a good part of the file's pages would be opened, the file is looked through once and the answer is kept for the
/// batches to come.
///
/// # Errors
/// As [`read_file`].
pub async fn read_floors(
    root: &TableRoot,
    schema: &TableSchema,
    add: &AddFile,
    column: &FieldRef,
    positions: Vec<u32>,
) -> Result<FileFloors> {
    let later = later_floors(root, add, column.data_type()).await?;
    let mut parts: Vec<Arc<Floors>> = later.map(Arc::new).into_iter().collect();
    if add.holds_sparse() {
        let add = add.clone().with_floors(None);
        parts.push(held_floors(root, schema, &add, column, positions).await?);
    }
    Ok(FileFloors {
        parts,
        data_type: column.data_type().clone(),
    })
}

/// Those that the file itself holds.
async fn held_floors(
    root: &TableRoot,
    schema: &TableSchema,
    add: &AddFile,
    column: &FieldRef,
    positions: Vec<u32>,
) -> Result<Arc<Floors>> {
    let location = root.location(&add.relative_path()?)?;
    let kept = &root.metadata().floors;
    let known = kept.get(&location);
    if let Some(Some(known)) = known {
        // A derived sequence may have gained members since these were cached.
        let sequences = conform(&known.sequences, column.data_type())?;
        return Ok(Arc::new(Floors {
            positions: known.positions.clone(),
            sequences,
        }));
    }
    let projection = Arc::new(Schema::new(vec![Arc::clone(column)]));
    let rows = add.num_records();
    let is_dense = rows.is_ok_and(|rows| is_asked_often(positions.len(), rows));
    if known.is_some() || !is_dense {
        let options = ReadOptions::at(projection, positions);
        return Ok(Arc::new(read(root, schema, add, &options).await?));
    }
    let options = ReadOptions {
        apply_deletion_vector: false,
        ..ReadOptions::live(projection)
    };
    let found = Arc::new(read(root, schema, add, &options).await?);
    match found.bytes() {
        bytes if has_room(bytes) => kept.put(location, Some(Arc::clone(&found)), bytes),
        _ => kept.put(location, None, 0),
    }
    Ok(found)
}

async fn read(
    root: &TableRoot,
    schema: &TableSchema,
    add: &AddFile,
    options: &ReadOptions,
) -> Result<Floors> {
    let (mut positions, mut parts) = (Vec::new(), Vec::new());
    let mut stream = read_file(root, schema, add, options).await?;
    while let Some(batch) = stream.next_batch().await? {
        let [floors] = batch.rows.columns() else {
            return Err(Error::internal("floors are one column"));
        };
        if floors.null_count() == floors.len() {
            continue;
        }
        let is_known = is_not_null(floors).map_err(ungathered)?;
        parts.push(filter(floors, &is_known).map_err(ungathered)?);
        let rows = batch.positions.iter().enumerate();
        positions.extend(
            rows.filter(|(row, _)| floors.is_valid(*row))
                .map(|(_, own)| *own),
        );
    }
    positions.shrink_to_fit();
    let sequences = joined(&parts, options.projection.field(0).data_type())?;
    Ok(Floors::new(positions, sequences))
}

/// The floors that rows of a data file got after it was written; None where none did.
///
/// # Errors
/// `NOT_FOUND` when their file is gone, `CORRUPT` when it is damaged.
pub async fn later_floors(
    root: &TableRoot,
    add: &AddFile,
    data_type: &DataType,
) -> Result<Option<Floors>> {
    let Some(part) = add.floors()? else {
        return Ok(None);
    };
    let location = root.location(&part.path)?;
    let kept = &root.metadata().later_floors;
    let all = match kept.get(&location) {
        Some(known) => known,
        None => {
            let all = Arc::new(read_later(root, &part.path).await?);
            if has_room(all.bytes()) {
                kept.put(location, Arc::clone(&all), all.bytes());
            }
            all
        }
    };
    let damaged = || Error::corrupt(format!("file {}: floors end before {part}", part.path));
    let own = all.part(&part).ok_or_else(damaged)?;
    let sequences = relabel(&conform(&own.sequences, data_type)?, data_type)?;
    Ok(Some(Floors { sequences, ..own }))
}

async fn read_later(root: &TableRoot, path: &str) -> Result<Floors> {
    let damaged = || Error::corrupt(format!("file {path}: is no file of floors"));
    let columns = [POSITION, hidden::FLOOR];
    let file = read_rows(root, path, Some(&columns), RowSelection::All).await?;
    let (mut positions, mut parts) = (Vec::new(), Vec::new());
    for batch in file.collect().await? {
        let column = |name| batch.column_by_name(name).ok_or_else(damaged);
        let own = column(POSITION)?.as_primitive_opt::<UInt32Type>();
        positions.extend_from_slice(own.ok_or_else(damaged)?.values());
        parts.push(Arc::clone(column(hidden::FLOOR)?));
    }
    let first = parts.first().ok_or_else(damaged)?.data_type().clone();
    Ok(Floors::new(positions, joined(&parts, &first)?))
}

/// Writes the later floors of some data files into one file; returns where those of each stand, in the same order, and
/// the file's bytes.
///
/// # Errors
/// What the store says.
pub async fn write_floors(
    root: &TableRoot,
    path: &str,
    all: &[Floors],
) -> Result<(Vec<FloorsPart>, u64)> {
    let positions = all.iter().flat_map(|own| own.positions().iter().copied());
    let parts: Vec<ArrayRef> = all.iter().map(|own| Arc::clone(&own.sequences)).collect();
    let data_type = parts
        .first()
        .map_or(DataType::Null, |own| own.data_type().clone());
    let floors = Floors::new(positions.collect(), joined(&parts, &data_type)?);
    let schema = Arc::new(Schema::new(vec![
        Field::new(POSITION, DataType::UInt32, false),
        Field::new(hidden::FLOOR, data_type, true),
    ]));
    let columns: Vec<ArrayRef> = vec![
        Arc::new(floors.positions.clone()),
        Arc::clone(&floors.sequences),
    ];
    let rows = RecordBatch::try_new(Arc::clone(&schema), columns).map_err(ungathered)?;
    let bytes = write_rows(root, path, &schema, &[rows]).await?;
    if has_room(floors.bytes()) {
        // The next batch raises them again.
        let held = floors.bytes();
        let kept = &root.metadata().later_floors;
        kept.put(root.location(path)?, Arc::new(floors), held);
    }
    let mut first = 0;
    let part = |own: &Floors| {
        let count = u32::try_from(own.positions().len()).unwrap_or(u32::MAX);
        let part = FloorsPart {
            path: path.to_owned(),
            first,
            count,
        };
        first = first.saturating_add(count);
        part
    };
    Ok((all.iter().map(part).collect(), bytes))
}

fn joined(parts: &[ArrayRef], data_type: &DataType) -> Result<ArrayRef> {
    let parts: Vec<&dyn Array> = parts.iter().map(AsRef::as_ref).collect();
    match parts.as_slice() {
        [] => Ok(new_empty_array(data_type)),
        parts => concat(parts).map_err(ungathered),
    }
}

fn ungathered(error: arrow::error::ArrowError) -> Error {
    error::arrow_internal("floors cannot be gathered", error)
}

#[cfg(test)]
mod tests {
    use arrow::array::Int64Array;
    use arrow::datatypes::Int64Type;

    use super::*;

    fn floors(own: &[(u32, i64)]) -> Floors {
        let sequences: Int64Array = own.iter().map(|(_, sequence)| *sequence).collect();
        Floors::new(
            own.iter().map(|(row, _)| *row).collect(),
            Arc::new(sequences),
        )
    }

    fn pairs(floors: &Floors) -> Vec<(u32, i64)> {
        let sequences = floors.sequences().as_primitive::<Int64Type>().values();
        let rows = floors.positions().iter().copied();
        rows.zip(sequences.iter().copied()).collect()
    }

    #[test]
    fn higher_floors_take_the_place_of_lower_ones() {
        let before = floors(&[(1, 10), (5, 50), (9, 90)]);
        let raised = before.raised(&floors(&[(0, 1), (5, 51), (12, 2)])).unwrap();
        assert_eq!(pairs(&raised), [(0, 1), (1, 10), (5, 51), (9, 90), (12, 2)]);
        assert_eq!(pairs(&floors(&[]).raised(&before).unwrap()), pairs(&before));
    }

    #[test]
    fn later_floors_are_read_over_those_of_the_file() {
        let column: ArrayRef = Arc::new(Int64Array::from(vec![None, Some(7), None, Some(8)]));
        let later = floors(&[(1, 10), (4, 40), (6, 60), (9, 90)]);
        let read = later.put_over(&column, &[2, 4, 6, 8]).unwrap();
        let read: Vec<Option<i64>> = read.as_primitive::<Int64Type>().iter().collect();
        assert_eq!(read, [None, Some(40), Some(60), Some(8)]);
        let untouched = later.put_over(&column, &[10, 11, 12, 13]).unwrap();
        assert_eq!(&untouched, &column);
    }

    #[tokio::test]
    async fn each_file_finds_its_part_again() {
        let directory = tempfile::tempdir().unwrap();
        let root = TableRoot::local(directory.path());
        let all = [floors(&[(3, 30), (4, 40)]), floors(&[(3, 31)])];
        let (parts, bytes) = write_floors(&root, "_tidegate/state/f.parquet", &all)
            .await
            .unwrap();
        assert!(bytes > 0);
        // Another process has nothing in memory.
        for root in [root, TableRoot::local(directory.path())] {
            for (part, own) in parts.iter().zip(&all) {
                let add = AddFile::default().with_floors(Some(part));
                let read = later_floors(&root, &add, &DataType::Int64).await.unwrap();
                assert_eq!(pairs(&read.unwrap()), pairs(own));
            }
            let beyond = FloorsPart {
                count: 9,
                ..parts[0].clone()
            };
            let add = AddFile::default().with_floors(Some(&beyond));
            assert!(later_floors(&root, &add, &DataType::Int64).await.is_err());
        }
    }
}
