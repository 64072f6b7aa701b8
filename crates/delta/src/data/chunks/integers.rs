//! A column of integers, dates, timestamps or short decimals: a dictionary if it has few values, and otherwise
//! delta-encoded and not compressed, or else plain. All pages of a chunk have the same encoding.

use arrow::array::{Array, ArrowPrimitiveType, AsArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{
    DECIMAL64_MAX_PRECISION, DataType, Date32Type, Decimal128Type, Int8Type, Int16Type, Int32Type,
    Int64Type, TimeUnit, TimestampMicrosecondType,
};
use parquet::basic::{Encoding, Type};
use parquet::errors::{ParquetError, Result};
use parquet::file::properties::WriterProperties;
use parquet::file::statistics::ValueStatistics;
use parquet::schema::types::ColumnDescPtr;
use tidegate_change::HIDDEN_PREFIX;

use super::super::pages::{deltas, invalid};
use super::chunk::Chunk;
use super::integer_dictionary::IntegerDictionary;
use super::{Closed, Layout, Sizes};

/// Rows of a page for point reads, which sum half of its differences.
const POINT_PAGE_ROWS: usize = 2048;
/// A chunk whose first page has fewer values gets no dictionary.
const DICTIONARY_VALUES_MIN: usize = 1024;
/// How often the values of the first page must occur on average for a dictionary.
const OCCURRENCES_MIN: usize = 4;

pub(crate) fn is_stored_as_integer(data_type: &DataType) -> bool {
    match data_type {
        DataType::Date32 | DataType::Timestamp(TimeUnit::Microsecond, _) => true,
        DataType::Decimal128(precision, _) => *precision <= DECIMAL64_MAX_PRECISION,
        other => other.is_signed_integer(),
    }
}

pub(super) struct IntegerColumn {
    chunk: Chunk,
    /// The values of the open page, without NULLs.
    values: Vec<i64>,
    bounds: Option<(i64, i64)>,
    is_plain: bool,
    page_rows: usize,
    dictionary: Option<IntegerDictionary>,
    /// Held until the chunk ends, because they are encoded again if the dictionary overflows.
    indexed_pages: Vec<IndexedPage>,
}

struct IndexedPage {
    rows: usize,
    nulls: Option<NullBuffer>,
    indices: Vec<u8>,
}

impl IntegerColumn {
    pub(super) fn new(
        column: &ColumnDescPtr,
        properties: &WriterProperties,
        layout: &Layout,
        scan_page_rows: Option<usize>,
    ) -> Self {
        let is_plain = layout.has_plain_integers && !column.name().starts_with(HIDDEN_PREFIX);
        let has_dictionary =
            scan_page_rows.is_some() && properties.dictionary_enabled(column.path());
        Self {
            chunk: Chunk::new(column, properties, layout.zstd_level.filter(|_| is_plain)),
            is_plain,
            values: Vec::new(),
            bounds: None,
            page_rows: scan_page_rows.unwrap_or(POINT_PAGE_ROWS),
            dictionary: has_dictionary.then(IntegerDictionary::default),
            indexed_pages: Vec::new(),
        }
    }

    pub(super) fn write(&mut self, values: &dyn Array) -> Result<()> {
        let mut start = 0;
        while start < values.len() {
            let rows = (values.len() - start).min(self.page_rows - self.chunk.open_rows());
            let piece = values.slice(start, rows);
            self.chunk.add_rows(&piece)?;
            self.push(&piece)?;
            if self.chunk.open_rows() == self.page_rows {
                self.end_page()?;
            }
            start += rows;
        }
        Ok(())
    }

    pub(super) fn sizes(&self) -> Sizes {
        let indices: usize = self
            .indexed_pages
            .iter()
            .map(|page| page.indices.len())
            .sum();
        let dictionary = self
            .dictionary
            .as_ref()
            .map_or(0, IntegerDictionary::memory_bytes);
        self.chunk.sizes(Sizes {
            encoded: indices + self.values.len() * size_of::<i16>(),
            memory: indices + dictionary + self.values.capacity() * size_of::<i64>(),
        })
    }

    pub(super) fn close(mut self) -> Result<Closed> {
        if self.chunk.open_rows() > 0 {
            self.end_page()?;
        }
        if let Some(dictionary) = self.dictionary.take() {
            let entries = dictionary.entries();
            self.widen_bounds(entries);
            self.chunk
                .add_dictionary(entries.len(), self.plain(entries))?;
            for page in &self.indexed_pages {
                self.chunk.put_page(
                    Encoding::RLE_DICTIONARY,
                    (page.rows, page.nulls.as_ref()),
                    &page.indices,
                )?;
            }
        }
        let nulls = Some(self.chunk.null_count());
        if self.is_32_bit() {
            let (least, greatest) = self.bounds.map(|(a, b)| (a as i32, b as i32)).unzip();
            return self
                .chunk
                .close(ValueStatistics::new(least, greatest, None, nulls, false));
        }
        let (least, greatest) = self.bounds.unzip();
        self.chunk
            .close(ValueStatistics::new(least, greatest, None, nulls, false))
    }

    fn is_32_bit(&self) -> bool {
        self.chunk.column.physical_type() == Type::INT32
    }

    fn push(&mut self, values: &dyn Array) -> Result<()> {
        match values.data_type() {
            DataType::Int8 => self.extend::<Int8Type>(values, i64::from),
            DataType::Int16 => self.extend::<Int16Type>(values, i64::from),
            DataType::Int32 => self.extend::<Int32Type>(values, i64::from),
            DataType::Int64 => self.extend::<Int64Type>(values, i64::from),
            DataType::Date32 => self.extend::<Date32Type>(values, i64::from),
            DataType::Timestamp(..) => self.extend::<TimestampMicrosecondType>(values, i64::from),
            _ => self.extend::<Decimal128Type>(values, |unscaled| unscaled as i64),
        }
    }

    fn extend<T: ArrowPrimitiveType>(
        &mut self,
        values: &dyn Array,
        widen: impl Fn(T::Native) -> i64,
    ) -> Result<()> {
        let Some(values) = values.as_primitive_opt::<T>() else {
            let message = format!("expected integers, found {}", values.data_type());
            return Err(ParquetError::General(message));
        };
        match values.nulls().filter(|nulls| nulls.null_count() > 0) {
            None => self
                .values
                .extend(values.values().iter().copied().map(widen)),
            Some(nulls) => {
                let valid = nulls.valid_indices().map(|row| widen(values.value(row)));
                self.values.extend(valid);
            }
        }
        Ok(())
    }

    fn end_page(&mut self) -> Result<()> {
        let (rows, nulls) = self.chunk.take_rows();
        let mut values = std::mem::take(&mut self.values);
        if let Some(indices) = self.indices(&values) {
            self.indexed_pages.push(IndexedPage {
                rows,
                nulls,
                indices,
            });
        } else {
            self.abandon_dictionary()?;
            self.put_values((rows, nulls.as_ref()), &values)?;
        }
        values.clear();
        self.values = values;
        Ok(())
    }

    /// A page as dictionary indices, unless the dictionary is full or the chunk's first page shows that it saves nothing.
    fn indices(&mut self, values: &[i64]) -> Option<Vec<u8>> {
        let dictionary = self.dictionary.as_mut()?;
        if !self.indexed_pages.is_empty() {
            return dictionary.encode(values);
        }
        let sample = values.get(..DICTIONARY_VALUES_MIN)?;
        let indices = dictionary.encode(values)?;
        let has_repeats = dictionary.entries().len() * OCCURRENCES_MIN <= values.len();
        let bytes_without = self.encoded(sample).1.len() * values.len() / sample.len();
        (has_repeats && indices.len() <= bytes_without).then_some(indices)
    }

    fn abandon_dictionary(&mut self) -> Result<()> {
        let Some(dictionary) = self.dictionary.take() else {
            return Ok(());
        };
        for page in std::mem::take(&mut self.indexed_pages) {
            let count = page.rows - page.nulls.as_ref().map_or(0, NullBuffer::null_count);
            let values = dictionary
                .decode(&page.indices, count)
                .ok_or_else(|| invalid("index"))?;
            self.put_values((page.rows, page.nulls.as_ref()), &values)?;
        }
        Ok(())
    }

    fn put_values(&mut self, rows: (usize, Option<&NullBuffer>), values: &[i64]) -> Result<()> {
        self.widen_bounds(values);
        let (encoding, encoded) = self.encoded(values);
        self.chunk.put_page(encoding, rows, &encoded)
    }

    fn widen_bounds(&mut self, values: &[i64]) {
        if let Some(first) = values.first().filter(|_| self.chunk.has_statistics) {
            let widen = |(least, greatest): (i64, i64), v: &i64| (least.min(*v), greatest.max(*v));
            let known = self.bounds.unwrap_or((*first, *first));
            self.bounds = Some(values.iter().fold(known, widen));
        }
    }

    fn encoded(&self, values: &[i64]) -> (Encoding, Vec<u8>) {
        if self.is_plain {
            return (Encoding::PLAIN, self.plain(values));
        }
        let mut encoded = Vec::with_capacity(values.len() * size_of::<i32>());
        deltas::encode(values, self.is_32_bit(), &mut encoded);
        (Encoding::DELTA_BINARY_PACKED, encoded)
    }

    fn plain(&self, values: &[i64]) -> Vec<u8> {
        let values = values.iter();
        match self.is_32_bit() {
            true => values
                .flat_map(|value| (*value as i32).to_le_bytes())
                .collect(),
            false => values.flat_map(|value| value.to_le_bytes()).collect(),
        }
    }
}
