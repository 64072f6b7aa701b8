//! The point reader and the column encoders against the `parquet` crate.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, Decimal128Array, Float64Array, Int32Array, Int64Array,
    ListArray, RecordBatch, StringArray, UInt32Array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{cast, concat_batches, take_record_batch};
use arrow::datatypes::{DataType, Field, TimeUnit};
use bytes::Bytes;
use object_store::memory::InMemory;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::arrow::{ArrowSchemaConverter, ArrowWriter};
use parquet::basic::{Compression, Encoding, ZstdLevel};
use parquet::file::properties::{EnabledStatistics, WriterProperties, WriterPropertiesBuilder};
use tidegate_change::{Code, Result};
use xxhash_rust::xxh3::xxh3_64;

use super::super::RowSelection;
use super::super::chunks::{FileWriter, Layout};
use super::super::scan::OpenFile;
use super::PointReader;
use crate::TableRoot;
use crate::actions::ENGINE;

struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        self.0
    }

    fn below(&mut self, end: usize) -> usize {
        self.next() as usize % end
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Numbers of some width and cardinality, with NULLs and repeats that come alone or in runs.
    fn numbers(&mut self, rows: usize) -> Vec<Option<i64>> {
        let (null_percent, run) = (
            self.pick(&[0, 0, 1, 50, 99, 100]),
            self.pick(&[1, 1, 40, 700]),
        );
        let shift = self.pick(&[0, 0, 3, 8, 31, 33, 50, 56, 62]);
        let few_until = self.pick(&[0, 0, rows / 2, rows]);
        let mut numbers = Vec::new();
        while numbers.len() < rows {
            let number = match numbers.len() < few_until {
                true => self.pick(&[i64::MIN, i64::MAX, -1, 0, 7]),
                false => self.next() as i64 >> shift,
            };
            let number = (self.below(100) >= null_percent).then_some(number);
            numbers.extend(std::iter::repeat_n(number, 1 + self.below(run)));
        }
        numbers.truncate(rows);
        numbers
    }

    fn column(&mut self, data_type: &DataType, rows: usize) -> ArrayRef {
        let numbers = self.numbers(rows).into_iter();
        let text = |n: i64| format!("é{n:x}").repeat(n.rem_euclid(4) as usize);
        let narrow = |shift: u32| {
            let numbers = numbers
                .clone()
                .map(|n| n.map(|n| (n as i32) << shift >> shift));
            cast(&numbers.collect::<Int32Array>(), data_type).unwrap()
        };
        match data_type {
            DataType::Int8 => narrow(24),
            DataType::Int16 => narrow(16),
            DataType::Int32 | DataType::Date32 => narrow(0),
            DataType::Boolean => {
                Arc::new(numbers.map(|n| n.map(|n| n < 0)).collect::<BooleanArray>())
            }
            DataType::Utf8 => Arc::new(numbers.map(|n| n.map(text)).collect::<StringArray>()),
            DataType::Binary => Arc::new(
                numbers
                    .map(|n| n.map(i64::to_le_bytes))
                    .collect::<BinaryArray>(),
            ),
            DataType::Float32 | DataType::Float64 => {
                let floats: Float64Array = numbers.map(|n| n.map(|n| n as f64 / 3.0)).collect();
                cast(&floats, data_type).unwrap()
            }
            DataType::Decimal128(digits, _) => {
                let unscaled =
                    |n| i128::from(n) * 0x7fff_ffff_ffff_ffff % 10_i128.pow((*digits).into());
                let decimals: Decimal128Array = numbers.map(|n| n.map(unscaled)).collect();
                Arc::new(decimals.with_data_type(data_type.clone()))
            }
            DataType::List(item) => {
                let offsets = OffsetBuffer::from_lengths(vec![2; rows]);
                let items = self.column(item.data_type(), 2 * rows);
                Arc::new(ListArray::new(Arc::clone(item), offsets, items, None))
            }
            _ => cast(&numbers.collect::<Int64Array>(), data_type).unwrap(),
        }
    }

    /// A list, and then flat columns of every type. Some of those without NULLs are required.
    fn table(&mut self, rows: usize) -> RecordBatch {
        use DataType::*;
        let list = List(Arc::new(Field::new_list_field(Int32, true)));
        let times = [None, Some("UTC".into())].map(|zone| Timestamp(TimeUnit::Microsecond, zone));
        let decimals = [1, 9, 18, 19, 38].map(|digits| Decimal128(digits, 1));
        let plain = [
            list, Boolean, Int8, Int16, Int32, Int64, Date32, Float32, Float64,
        ];
        let types = plain
            .into_iter()
            .chain(times)
            .chain(decimals)
            .chain([Binary, Utf8, Utf8, Utf8]);
        let columns = types.enumerate().map(|(number, data_type)| {
            let column = self.column(&data_type, rows);
            let is_nullable = column.null_count() > 0 || self.pick(&[true, false]);
            (format!("c{number}"), column, is_nullable)
        });
        RecordBatch::try_from_iter_with_nullable(columns).unwrap()
    }

    fn properties(&mut self) -> WriterPropertiesBuilder {
        let zstd = Compression::ZSTD(ZstdLevel::default());
        WriterProperties::builder()
            .set_created_by(format!("{ENGINE}/0.1.0"))
            .set_compression(self.pick(&[zstd, zstd, Compression::UNCOMPRESSED]))
            .set_dictionary_enabled(self.pick(&[true, true, false]))
            .set_dictionary_page_size_limit(self.pick(&[2 << 10, 128 << 10]))
            .set_data_page_row_count_limit(1024)
    }

    fn own_file(&mut self, rows: &RecordBatch) -> Bytes {
        let layout = Layout {
            zstd_level: self.pick(&[Some(1), Some(1), Some(1), None]),
            has_plain_integers: self.pick(&[true, false]),
            is_parallel: true,
            is_for_scans: self.pick(&[true, true, false]),
            keys: vec!["c17".to_owned()],
            page_bytes: 1 << 10,
            key_page_bytes: self.pick(&[16, 4 << 10]),
            row_group_rows_max: self.pick(&[5_000, 1 << 20]),
            row_group_bytes_max: 64 << 20,
        };
        let stored = ArrowSchemaConverter::new()
            .convert(rows.schema_ref())
            .unwrap();
        let properties = self
            .properties()
            .set_statistics_enabled(EnabledStatistics::Chunk);
        let mut writer =
            FileWriter::new(rows.schema(), &stored, properties.build(), layout).unwrap();
        let mut start = 0;
        while start < rows.num_rows() {
            let count = (1 + self.below(6_000)).min(rows.num_rows() - start);
            writer.write(&rows.slice(start, count)).unwrap();
            start += count;
        }
        writer.finish(Vec::new()).unwrap().into()
    }

    /// As earlier releases wrote it.
    fn library_file(&mut self, rows: &RecordBatch) -> Bytes {
        let mut properties = self.properties().set_write_page_header_statistics(true);
        for name in ["c4", "c5"] {
            properties = properties
                .set_column_encoding(name.into(), Encoding::DELTA_BINARY_PACKED)
                .set_column_dictionary_enabled(name.into(), false);
        }
        library_file(rows, properties)
    }
}

fn library_file(rows: &RecordBatch, properties: WriterPropertiesBuilder) -> Bytes {
    let mut writer =
        ArrowWriter::try_new(Vec::new(), rows.schema(), Some(properties.build())).unwrap();
    writer.write(rows).unwrap();
    writer.into_inner().unwrap().into()
}

async fn open(file: Bytes) -> Result<OpenFile> {
    let root = TableRoot::new(Arc::new(InMemory::new()), "t".into());
    root.write("f", file).await?;
    OpenFile::open(&root, "f", None, &RowSelection::Positions(Vec::new())).await
}

async fn read(
    file: &Bytes,
    columns: &[usize],
    rows: RowSelection,
    batch_rows: usize,
) -> Result<RecordBatch> {
    let file = open(file.clone()).await?;
    let schema = Arc::new(file.schema().project(columns).unwrap());
    let limit = crate::data::row_widths::BatchLimit {
        rows: batch_rows,
        bytes: usize::MAX,
    };
    let (mut scan, mut batches) = (file.scan(columns.to_vec(), rows, limit)?, Vec::new());
    while let Some((batch, positions)) = scan.next().await? {
        assert!(batch.num_rows() == positions.len() && positions.len() <= batch_rows);
        batches.push(batch);
    }
    Ok(concat_batches(&schema, &batches).unwrap())
}

async fn point_columns(file: &Bytes, columns: &[usize]) -> Vec<usize> {
    let file = open(file.clone()).await.unwrap();
    PointReader::new(file.reader, &file.metadata, columns).1
}

#[tokio::test]
async fn point_reads_equal_the_general_reader_and_the_written_rows() {
    for seed in 0..32 {
        let mut random = Random(seed);
        let count = random.pick(&[1, 129, 2_049, 4_096, 11_000, 35_000]);
        let rows = random.table(count);
        let file = match seed % 4 {
            0 => random.library_file(&rows),
            _ => random.own_file(&rows),
        };
        let all: Vec<usize> = (0..rows.num_columns()).collect();
        assert_eq!(point_columns(&file, &all).await, all[1..], "seed {seed}");
        let general = read(&file, &all, RowSelection::All, 8192).await.unwrap();
        assert!(general.columns() == rows.columns(), "seed {seed}");
        for one_in in [1, 3, 400] {
            let positions: Vec<u32> = (0..count as u32)
                .filter(|_| random.below(one_in) == 0)
                .collect();
            let columns = &all[random.below(2)..];
            let expected =
                take_record_batch(&general, &UInt32Array::from(positions.clone())).unwrap();
            let batch_rows = random.pick(&[700, 8192]);
            let found = read(
                &file,
                columns,
                RowSelection::Positions(positions),
                batch_rows,
            )
            .await;
            assert!(
                found.unwrap() == expected.project(columns).unwrap(),
                "seed {seed}, one in {one_in}"
            );
        }
    }
}

#[tokio::test]
async fn other_writers_and_codecs_are_left_to_the_general_reader() {
    let mut random = Random(1);
    let rows = random.table(100);
    let foreign = random
        .properties()
        .set_created_by("parquet-mr version 1.15".to_owned());
    for properties in [
        foreign,
        random.properties().set_compression(Compression::SNAPPY),
    ] {
        let file = library_file(&rows, properties);
        assert!(point_columns(&file, &[5, 17]).await.is_empty());
        let found = read(&file, &[5, 17], RowSelection::Positions(vec![42]), 10).await;
        assert_eq!(found.unwrap(), rows.project(&[5, 17]).unwrap().slice(42, 1));
    }
}

#[test]
fn statistics_equal_those_of_the_parquet_crate() {
    for seed in 0..8 {
        let mut random = Random(seed);
        let rows = random.table(3_000);
        let properties = random.properties().set_statistics_truncate_length(None);
        let files = [random.own_file(&rows), library_file(&rows, properties)];
        let [own, expected] = files.map(|file| {
            let reader = ParquetRecordBatchReaderBuilder::try_new(file).unwrap();
            let chunks = reader.metadata().row_group(0).columns().iter();
            chunks
                .map(|chunk| chunk.statistics().cloned())
                .collect::<Vec<_>>()
        });
        assert_eq!(own, expected, "seed {seed}");
    }
}

fn orders() -> RecordBatch {
    let numbers = (0..300_i64).map(|n| (n % 7 > 0).then_some(n * n));
    let notes: StringArray = numbers
        .clone()
        .map(|n| n.map(|n| format!("note {n}")))
        .collect();
    let states: StringArray = numbers
        .clone()
        .map(|n| n.map(|n| format!("state {}", n % 5)))
        .collect();
    let columns: [ArrayRef; 3] = [
        Arc::new(numbers.collect::<Int64Array>()),
        Arc::new(notes),
        Arc::new(states),
    ];
    RecordBatch::try_from_iter(["number", "note", "state"].into_iter().zip(columns)).unwrap()
}

/// Copies of a file, each with one byte of its pages changed.
fn corruptions(file: &Bytes) -> impl Iterator<Item = Bytes> {
    let reader = ParquetRecordBatchReaderBuilder::try_new(file.clone()).unwrap();
    let (start, length) = reader.metadata().row_group(0).column(2).byte_range();
    (4..(start + length) as usize).map(|offset| {
        let mut bytes = file.to_vec();
        bytes[offset] ^= 1 << (offset % 8);
        bytes.into()
    })
}

#[tokio::test]
async fn a_corrupt_page_never_yields_other_values() {
    let rows = orders();
    for seed in 0..3 {
        let file = Random(seed).own_file(&rows);
        let mut detected = 0;
        for corrupt in corruptions(&file) {
            match read(
                &corrupt,
                &[0, 1, 2],
                RowSelection::Positions((0..300).collect()),
                300,
            )
            .await
            {
                Ok(found) => assert_eq!(found.columns(), rows.columns()),
                Err(error) => detected += usize::from(error.code() == Code::Corrupt),
            }
        }
        assert!(detected * 10 > corruptions(&file).count() * 9, "{detected}");
    }
}

#[tokio::test]
async fn corrupt_pages_without_a_checksum_do_not_panic() {
    let properties = WriterProperties::builder()
        .set_created_by(format!("{ENGINE}/0.1.0"))
        .set_column_encoding("number".into(), Encoding::DELTA_BINARY_PACKED)
        .set_column_dictionary_enabled("number".into(), false)
        .set_column_dictionary_enabled("note".into(), false);
    for corrupt in corruptions(&library_file(&orders(), properties)) {
        match read(
            &corrupt,
            &[0, 1, 2],
            RowSelection::Positions(vec![1, 150, 299]),
            3,
        )
        .await
        {
            Ok(found) => assert_eq!(found.num_rows(), 3),
            Err(error) => assert_eq!(error.code(), Code::Corrupt),
        }
    }
}
