//! Floors that rose while their rows stay (R-D4): they go beside the data files, so that the rows need not be written
//! again.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray, RecordBatch, StringArray, UInt32Array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt32Type};
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::{Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{Floors, later_floors, write_floors};
use tidegate_delta::names;

use crate::table::TableView;

/// Floors that travel in one record batch, about.
const BATCH_FLOORS: usize = 32 << 10;
/// Floors that are written into one file, about.
const FILE_FLOORS: usize = 1 << 20;

/// Floors by data file and position, as many as [`TableView::takes_floor`] lets in.
#[derive(Debug, Default)]
pub(crate) struct RaisedFloors(BTreeMap<Arc<str>, Vec<(u32, SequenceBytes)>>);

/// A file of floors that was written.
#[derive(Debug)]
pub(crate) struct FloorsFile {
    /// Its path below the table's root.
    pub path: String,
    /// Its bytes.
    pub bytes: u64,
}

impl RaisedFloors {
    /// Adds floors of a file's rows, each row once.
    pub(crate) fn add(&mut self, path: Arc<str>, mut floors: Vec<(u32, SequenceBytes)>) {
        self.0.entry(path).or_default().append(&mut floors);
    }

    /// Writes the floors with those that the files have beside them already, and names them in the files' `add`s.
    ///
    /// `touched` are files that the commit names anyway, by path; others are added: their rows are the same.
    ///
    /// # Errors
    /// Failures of storage; `CORRUPT` when a file is not live.
    pub(crate) async fn put_beside(
        &mut self,
        table: &TableView,
        touched: &mut Vec<AddFile>,
    ) -> Result<Vec<FloorsFile>> {
        let (mut written, mut others, mut held) = (Vec::new(), Vec::new(), Vec::new());
        let mut count = 0;
        while let Some((path, floors)) = self.0.pop_first() {
            let own = floors_of(table, floors)?;
            let file = table.file(&path)?;
            let all = match later_floors(&table.root, file, table.encoder.data_type()).await? {
                Some(known) => known.raised(&own)?,
                None => own,
            };
            count += all.positions().len();
            held.push((path, all));
            if count < FILE_FLOORS && !self.0.is_empty() {
                continue;
            }
            count = 0;
            let (paths, floors): (Vec<_>, Vec<_>) = held.drain(..).unzip();
            let name = names::state_file(table.attempt, table.next_file());
            let (parts, bytes) = write_floors(&table.root, &name, &floors).await?;
            written.push(FloorsFile { path: name, bytes });
            for (path, part) in paths.iter().zip(&parts) {
                let known = touched.binary_search_by(|add| (*add.path).cmp(path));
                match known.ok().and_then(|at| touched.get_mut(at)) {
                    Some(add) => *add = std::mem::take(add).with_floors(Some(part)),
                    None => others.push(AddFile {
                        data_change: false,
                        ..(**table.file(path)?).clone().with_floors(Some(part))
                    }),
                }
            }
        }
        touched.append(&mut others);
        Ok(written)
    }

    /// Takes some floors out, for another node; None where there are no more.
    ///
    /// # Errors
    /// `INTERNAL` when they make no record batch.
    pub(crate) fn pop_batch(&mut self) -> Result<Option<RecordBatch>> {
        let (mut paths, mut rows, mut floors) = (Vec::new(), Vec::new(), Vec::new());
        while rows.len() < BATCH_FLOORS
            && let Some((path, own)) = self.0.pop_first()
        {
            for (row, floor) in own {
                paths.push(Arc::clone(&path));
                rows.push(row);
                floors.push(floor);
            }
        }
        if rows.is_empty() {
            return Ok(None);
        }
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from_iter_values(paths)),
            Arc::new(UInt32Array::from(rows)),
            Arc::new(BinaryArray::from_iter_values(
                floors.iter().map(|own| &own.0),
            )),
        ];
        let batch = RecordBatch::try_new(schema(), columns);
        batch
            .map(Some)
            .map_err(|e| Error::internal("floors cannot be sent").with_source(e))
    }

    /// Takes the floors of a batch of [`Self::pop_batch`].
    ///
    /// # Errors
    /// `CORRUPT` when it has another schema.
    pub(crate) fn take_batch(&mut self, batch: &RecordBatch) -> Result<()> {
        if batch.schema_ref().fields() != schema().fields() {
            return Err(Error::corrupt(
                "a worker sent floors with an unexpected schema",
            ));
        }
        let paths = batch.column(0).as_string::<i32>();
        let rows = batch.column(1).as_primitive::<UInt32Type>().values();
        let floors = batch.column(2).as_binary::<i32>();
        for (at, row) in rows.iter().enumerate() {
            let floor = SequenceBytes(floors.value(at).into());
            self.add(paths.value(at).into(), vec![(*row, floor)]);
        }
        Ok(())
    }
}

/// Floors of one file by ascending position.
///
/// # Errors
/// `INTERNAL` when they are of another type than the table's sequence.
pub(crate) fn floors_of(table: &TableView, mut own: Vec<(u32, SequenceBytes)>) -> Result<Floors> {
    own.sort_unstable_by_key(|(row, _)| *row);
    let sequences = own.iter().map(|(_, floor)| Some(floor));
    let sequences = table.encoder.decode_bytes(sequences)?;
    let positions = own.iter().map(|(row, _)| *row).collect();
    Ok(Floors::new(positions, sequences))
}

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("path", DataType::Utf8, false),
        Field::new("row", DataType::UInt32, false),
        Field::new("floor", DataType::Binary, false),
    ]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floors_come_over_as_they_were_sent() {
        let floor = |byte: u8| SequenceBytes(vec![1, byte].into());
        let mut sent = RaisedFloors::default();
        sent.add("b".into(), vec![(3, floor(1)), (1, floor(2))]);
        sent.add("a".into(), vec![(3, floor(3))]);
        sent.add("b".into(), vec![(7, floor(4))]);
        let expected = format!("{sent:?}");
        let mut taken = RaisedFloors::default();
        while let Some(batch) = sent.pop_batch().unwrap() {
            taken.take_batch(&batch).unwrap();
        }
        assert_eq!(
            format!("{sent:?}"),
            format!("{:?}", RaisedFloors::default())
        );
        assert_eq!(format!("{taken:?}"), expected);
        let other = RecordBatch::new_empty(Arc::new(Schema::empty()));
        assert!(taken.take_batch(&other).is_err());
    }
}
