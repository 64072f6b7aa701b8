//! Position delete files: pairs of a data file's URL and a row position, sorted.
//!
//! The URL column is run-length encoded directly, which avoids hashing or copying a URL for each deleted row.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Field, Int32Type, Int64Type, Schema};
use bytes::Bytes;
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use parquet::basic::{Compression, Encoding, ZstdLevel};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::{ParquetError, Result as ParquetResult};
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::{SerializedFileWriter, SerializedPageWriter, TrackedWrite};
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::ColumnDescPtr;
use tidegate_change::{Error, Result};
use tidegate_delta::data::put_repeated;
use tidegate_delta::error;

/// Reserved field id of the column `file_path`.
pub(crate) const PATH_FIELD_ID: i32 = 2_147_483_546;
const POSITION_FIELD_ID: i32 = 2_147_483_545;
const BATCH_ROWS: usize = 4096;

/// Deleted rows by the URL of their data file. Each list is ascending and not empty.
pub(crate) type Positions = BTreeMap<String, Vec<u32>>;

pub(crate) fn encode(positions: &Positions) -> Result<Vec<u8>> {
    write_file(positions)
        .map_err(|e| Error::internal("failed to encode a position delete file").with_source(e))
}

fn write_file(positions: &Positions) -> ParquetResult<Vec<u8>> {
    let schema = parse_message_type(&format!(
        "message table {{
            required binary file_path (STRING) = {PATH_FIELD_ID};
            required int64 pos = {POSITION_FIELD_ID};
        }}"
    ))?;
    // Positions are stored like the integers of data files, so every reader of the table can decode them.
    let properties = WriterProperties::builder()
        .set_statistics_enabled(EnabledStatistics::None)
        .set_offset_index_disabled(true)
        .set_dictionary_enabled(false)
        .set_encoding(Encoding::DELTA_BINARY_PACKED);
    let mut file = SerializedFileWriter::new(Vec::new(), schema.into(), properties.build().into())?;
    let (urls, closed) = url_column(file.schema_descr().column(0), positions)?;
    let mut group = file.next_row_group()?;
    group.append_column(&urls, closed)?;
    let missing = || ParquetError::General("no position column".to_owned());
    let mut column = group.next_column()?.ok_or_else(missing)?;
    for rows in positions.values().flat_map(|rows| rows.chunks(BATCH_ROWS)) {
        let rows: Vec<i64> = rows.iter().copied().map(i64::from).collect();
        let writer = column.typed::<parquet::data_type::Int64Type>();
        writer.write_batch(&rows, None, None)?;
    }
    column.close()?;
    group.close()?;
    file.into_inner()
}

/// A dictionary of the URLs, and one page with a run for each.
fn url_column(
    column: ColumnDescPtr,
    positions: &Positions,
) -> ParquetResult<(Bytes, ColumnCloseResult)> {
    let (urls, runs) = dictionary_and_runs(positions)?;
    let rows = u32::try_from(positions.values().map(Vec::len).sum::<usize>())?;
    let level = ZstdLevel::default();
    let compress = |bytes: &[u8]| zstd::bulk::compress(bytes, level.compression_level());
    let dictionary = Page::DictionaryPage {
        buf: compress(&urls)?.into(),
        num_values: u32::try_from(positions.len())?,
        encoding: Encoding::PLAIN,
        is_sorted: false,
    };
    let data = Page::DataPage {
        buf: compress(&runs)?.into(),
        num_values: rows,
        encoding: Encoding::RLE_DICTIONARY,
        def_level_encoding: Encoding::RLE,
        rep_level_encoding: Encoding::RLE,
        statistics: None,
    };
    let mut bytes = TrackedWrite::new(Vec::new());
    let mut pages = SerializedPageWriter::new(&mut bytes);
    let dictionary = pages.write_page(CompressedPage::new(dictionary, urls.len()))?;
    let data = pages.write_page(CompressedPage::new(data, runs.len()))?;
    let bytes_written = dictionary.bytes_written + data.bytes_written;
    let uncompressed = dictionary.uncompressed_size + data.uncompressed_size;
    let metadata = ColumnChunkMetaData::builder(column)
        .set_compression(Compression::ZSTD(level))
        .set_encodings(vec![
            Encoding::PLAIN,
            Encoding::RLE,
            Encoding::RLE_DICTIONARY,
        ])
        .set_num_values(rows.into())
        .set_total_compressed_size(i64::try_from(bytes_written)?)
        .set_total_uncompressed_size(i64::try_from(uncompressed)?)
        .set_dictionary_page_offset(Some(0))
        .set_data_page_offset(i64::try_from(data.offset)?);
    let closed = ColumnCloseResult {
        bytes_written,
        rows_written: rows.into(),
        metadata: metadata.build()?,
        bloom_filter: None,
        column_index: None,
        offset_index: None,
    };
    Ok((bytes.into_inner()?.into(), closed))
}

/// The URLs in Parquet's `PLAIN` encoding, and their indices in `RLE_DICTIONARY`.
fn dictionary_and_runs(positions: &Positions) -> ParquetResult<(Vec<u8>, Vec<u8>)> {
    let bits = u8::try_from(positions.len().next_power_of_two().ilog2().max(1))?;
    let (mut urls, mut runs) = (Vec::new(), vec![bits]);
    for (index, (url, rows)) in (0_u32..).zip(positions) {
        urls.extend(u32::try_from(url.len())?.to_le_bytes());
        urls.extend(url.as_bytes());
        put_repeated(index, rows.len(), bits.into(), &mut runs);
    }
    Ok((urls, runs))
}

pub(crate) fn decode(path: &str, bytes: Bytes) -> Result<Positions> {
    let name = format!("file {path}");
    let urls = DataType::Dictionary(DataType::Int32.into(), DataType::Utf8.into());
    let schema = Schema::new(vec![
        Field::new("file_path", urls, false),
        Field::new("pos", DataType::Int64, false),
    ]);
    let options = ArrowReaderOptions::new().with_schema(Arc::new(schema));
    let batches = ParquetRecordBatchReaderBuilder::try_new_with_options(bytes, options)
        .and_then(|builder| builder.with_batch_size(BATCH_ROWS).build())
        .map_err(|e| error::parquet(&name, e))?;
    let mut positions = Positions::new();
    for batch in batches {
        let batch = batch.map_err(|e| error::arrow_read(&name, e))?;
        add_batch(&batch, &mut positions)
            .ok_or_else(|| Error::corrupt(format!("{name}: invalid position delete file")))?;
    }
    Ok(positions)
}

fn add_batch(batch: &RecordBatch, positions: &mut Positions) -> Option<()> {
    let [urls, rows] = batch.columns() else {
        return None;
    };
    let urls = urls.as_dictionary_opt::<Int32Type>()?;
    let names = urls.values().as_string_opt::<i32>()?;
    let mut rows: &[i64] = rows.as_primitive_opt::<Int64Type>()?.values();
    for run in urls.keys().values().chunk_by(PartialEq::eq) {
        let index = usize::try_from(*run.first()?).ok()?;
        let url = (index < names.len()).then(|| names.value(index))?;
        let own = positions.entry(url.to_owned()).or_default();
        own.reserve(run.len());
        for row in rows.split_off(..run.len())? {
            own.push(u32::try_from(*row).ok()?);
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_general_reader_finds_each_pair_at_every_index_width() {
        for files in [1_u32, 2, 3, 256, 257, 70_000] {
            let rows = |file: u32| match file {
                0 => (0..20_000).map(|row| row * 7).collect(),
                1 => vec![u32::MAX],
                _ => (file..=file + file % 3 * (file % 5) * 9).collect(),
            };
            let file = |file| (format!("s3://lake/é/{file}.parquet"), rows(file));
            let positions: Positions = (0..files).map(file).collect();
            let bytes = Bytes::from(encode(&positions).unwrap());

            let mut expected = positions
                .iter()
                .flat_map(|(url, rows)| rows.iter().map(move |row| (&**url, i64::from(*row))));
            let reader = ParquetRecordBatchReaderBuilder::try_new(bytes.clone()).unwrap();
            for batch in reader.build().unwrap().map(std::result::Result::unwrap) {
                let urls = batch.column(0).as_string::<i32>().iter().flatten();
                let rows = batch.column(1).as_primitive::<Int64Type>().values();
                for found in urls.zip(rows.iter().copied()) {
                    assert_eq!(Some(found), expected.next(), "{files} files");
                }
            }
            assert_eq!(expected.next(), None, "{files} files");
            assert!(decode("deletes", bytes).unwrap() == positions, "{files}");
        }
    }
}
