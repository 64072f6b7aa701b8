//! Keeps large rows out of a sort.
//!
//! DataFusion's sort returns a fixed number of rows in each batch, however large they are. A large row therefore waits in
//! a temporary file, and the sort gets a stand-in with its key, its place in that file, and NULL in all other columns.

use std::io::{Seek, SeekFrom};
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt64Array};
use arrow::compute::take;
use arrow::datatypes::{SchemaRef, UInt64Type};
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use tempfile::SpooledTempFile;
use tidegate_change::temp_rows::failed;
use tidegate_change::{Error, Result, row_sizes};

/// The large rows of one sort, each as an Arrow stream of its own.
#[derive(Debug)]
pub(crate) struct LargeRows(Mutex<SpooledTempFile>);

impl LargeRows {
    /// The file is created only when the rows exceed so many bytes.
    pub(crate) fn new(memory_bytes: usize) -> Self {
        Self(Mutex::new(SpooledTempFile::new(memory_bytes)))
    }

    /// Returns the columns of a batch with stand-ins for its rows above so many bytes, followed by their places.
    pub(crate) fn set_aside(&self, batch: &RecordBatch, bytes_max: usize) -> Result<Vec<ArrayRef>> {
        let sizes = row_sizes::of_rows(batch.columns(), batch.num_rows());
        let place = |(row, bytes): (usize, &usize)| {
            (*bytes > bytes_max)
                .then(|| self.put(&batch.slice(row, 1)))
                .transpose()
        };
        let places: UInt64Array = sizes.iter().enumerate().map(place).collect::<Result<_>>()?;

        let mut columns = batch.columns().to_vec();
        if places.null_count() < places.len() {
            let kept = (0..)
                .zip(&places)
                .map(|(row, place)| place.is_none().then_some(row));
            let kept = UInt64Array::from_iter(kept);
            for column in &mut columns {
                *column = take(column, &kept, None).map_err(failed)?;
            }
        }
        columns.push(Arc::new(places));
        Ok(columns)
    }

    /// The rows of a sorted batch, whose columns after those of `schema` start with the places.
    pub(crate) fn restore(
        self: Arc<Self>,
        sorted: RecordBatch,
        schema: SchemaRef,
    ) -> impl Iterator<Item = Result<RecordBatch>> {
        let count = schema.fields().len();
        let places = Vec::from_iter(sorted.column(count).as_primitive::<UInt64Type>());
        let runs = places.chunk_by(|a, b| a.is_none() && b.is_none());
        let runs = Vec::from_iter(runs.map(|run| (run[0], run.len())));

        let mut end = 0;
        runs.into_iter().map(move |(place, rows)| {
            end += rows;
            match place {
                Some(place) => self.get(place),
                None => {
                    let columns = sorted.slice(end - rows, rows).columns()[..count].to_vec();
                    RecordBatch::try_new(Arc::clone(&schema), columns).map_err(failed)
                }
            }
        })
    }

    fn put(&self, row: &RecordBatch) -> Result<u64> {
        let mut file = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let file = &mut *file;
        let place = file.seek(SeekFrom::End(0)).map_err(failed)?;
        let mut writer = StreamWriter::try_new_buffered(file, row.schema_ref()).map_err(failed)?;
        writer
            .write(row)
            .and_then(|()| writer.finish())
            .map_err(failed)?;
        Ok(place)
    }

    fn get(&self, place: u64) -> Result<RecordBatch> {
        let lost = || Error::internal("a sort lost a large row");
        let mut file = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let file = &mut *file;
        file.seek(SeekFrom::Start(place)).map_err(failed)?;
        let mut reader = StreamReader::try_new_buffered(file, None).map_err(failed)?;
        reader.next().ok_or_else(lost)?.map_err(failed)
    }
}
