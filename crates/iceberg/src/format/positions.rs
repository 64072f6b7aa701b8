//! Position delete files: pairs of a data file's URL and a row position, sorted.

use std::collections::{BTreeMap, HashMap};
use std::iter::repeat_n;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Int64Type, Schema};
use bytes::Bytes;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::{Compression, Encoding, ZstdLevel};
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use tidegate_change::{Error, Result};
use tidegate_delta::dv::DeletionVector;
use tidegate_delta::error;
use tidegate_delta::schema::FIELD_ID;

/// Reserved field id of the column `file_path`.
pub(crate) const PATH_FIELD_ID: i32 = 2_147_483_546;
const POSITION_FIELD_ID: i32 = 2_147_483_545;
const BATCH_ROWS: usize = 4096;

/// Deleted rows by the URL of their data file.
pub(crate) type Positions = BTreeMap<String, DeletionVector>;

pub(crate) fn encode(positions: &Positions) -> Result<Vec<u8>> {
    let field = |name, data_type, id: i32| {
        let metadata = HashMap::from([(FIELD_ID.to_owned(), id.to_string())]);
        Field::new(name, data_type, false).with_metadata(metadata)
    };
    let schema = Arc::new(Schema::new(vec![
        field("file_path", DataType::Utf8, PATH_FIELD_ID),
        field("pos", DataType::Int64, POSITION_FIELD_ID),
    ]));
    // Positions are plain, since not every engine reads delta-packed integers in delete files.
    let properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        .set_statistics_enabled(EnabledStatistics::None)
        .set_column_dictionary_enabled("pos".into(), false)
        .set_column_encoding("pos".into(), Encoding::PLAIN);
    let options = ArrowWriterOptions::new()
        .with_properties(properties.build())
        .with_skip_arrow_metadata(true);
    let write = || -> std::result::Result<_, ParquetError> {
        let mut writer =
            ArrowWriter::try_new_with_options(Vec::new(), Arc::clone(&schema), options)?;
        for (url, vector) in positions {
            let longest =
                usize::try_from(vector.len()).map_or(BATCH_ROWS, |own| own.min(BATCH_ROWS));
            let urls = StringArray::from_iter_values(repeat_n(url, longest));
            let mut rest = vector.iter().map(u64::cast_signed).peekable();
            while rest.peek().is_some() {
                let rows: Vec<i64> = rest.by_ref().take(BATCH_ROWS).collect();
                let urls: ArrayRef = Arc::new(urls.slice(0, rows.len()));
                let columns = vec![urls, Arc::new(Int64Array::from(rows))];
                writer.write(&RecordBatch::try_new(Arc::clone(&schema), columns)?)?;
            }
        }
        writer.into_inner()
    };
    write().map_err(|e| Error::internal("failed to encode a position delete file").with_source(e))
}

pub(crate) fn decode(path: &str, bytes: Bytes) -> Result<Positions> {
    let name = format!("file {path}");
    let invalid = || Error::corrupt(format!("{name}: invalid position delete file"));
    let batches = ParquetRecordBatchReaderBuilder::try_new(bytes)
        .and_then(|builder| builder.with_batch_size(BATCH_ROWS).build())
        .map_err(|e| error::parquet(&name, e))?;
    let mut runs: Vec<(String, Vec<u32>)> = Vec::new();
    for batch in batches {
        let batch = batch.map_err(|e| error::arrow_read(&name, e))?;
        let [urls, rows] = batch.columns() else {
            return Err(invalid());
        };
        let urls = urls.as_string_opt::<i32>().ok_or_else(invalid)?;
        let rows = rows.as_primitive_opt::<Int64Type>().ok_or_else(invalid)?;
        for (url, row) in urls.iter().zip(rows.values()) {
            let (url, row) = url.zip(u32::try_from(*row).ok()).ok_or_else(invalid)?;
            match runs.last_mut() {
                Some((last, rows)) if last == url => rows.push(row),
                _ => runs.push((url.to_owned(), vec![row])),
            }
        }
    }
    let vector = |(url, rows)| (url, DeletionVector::from_positions(rows));
    Ok(runs.into_iter().map(vector).collect())
}
