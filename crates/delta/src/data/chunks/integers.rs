//! A column of integers, dates, timestamps or short decimals: delta-encoded and not compressed, or else plain.

use arrow::array::{Array, ArrowPrimitiveType, AsArray};
use arrow::datatypes::{
    DECIMAL64_MAX_PRECISION, DataType, Date32Type, Decimal128Type, Int8Type, Int16Type, Int32Type,
    Int64Type, TimeUnit, TimestampMicrosecondType,
};
use parquet::basic::{Encoding, Type};
use parquet::errors::{ParquetError, Result};
use parquet::file::properties::WriterProperties;
use parquet::schema::types::ColumnDescPtr;
use tidegate_change::HIDDEN_PREFIX;

use super::super::pages::deltas;
use super::chunk::Chunk;
use super::{Closed, Layout, Sizes};

/// A point read sums half of a page's differences, and a scan pays for each page.
const PAGE_ROWS: usize = 2048;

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
}

impl IntegerColumn {
    pub(super) fn new(
        column: &ColumnDescPtr,
        properties: &WriterProperties,
        layout: Layout,
    ) -> Self {
        let is_plain = layout.has_plain_integers && !column.name().starts_with(HIDDEN_PREFIX);
        Self {
            chunk: Chunk::new(column, properties, layout.zstd_level.filter(|_| is_plain)),
            is_plain,
            values: Vec::new(),
            bounds: None,
        }
    }

    pub(super) fn write(&mut self, values: &dyn Array) -> Result<()> {
        let mut start = 0;
        while start < values.len() {
            let rows = (values.len() - start).min(PAGE_ROWS - self.chunk.open_rows());
            let piece = values.slice(start, rows);
            self.chunk.add_rows(&piece)?;
            self.push(&piece)?;
            if self.chunk.open_rows() == PAGE_ROWS {
                self.end_page()?;
            }
            start += rows;
        }
        Ok(())
    }

    pub(super) fn sizes(&self) -> Sizes {
        self.chunk.sizes(Sizes {
            encoded: self.values.len() * size_of::<i32>(),
            memory: self.values.capacity() * size_of::<i64>(),
        })
    }

    pub(super) fn close(mut self) -> Result<Closed> {
        if self.chunk.open_rows() > 0 {
            self.end_page()?;
        }
        match self.is_32_bit() {
            true => self
                .chunk
                .close(self.bounds.map(|(a, b)| (a as i32, b as i32))),
            false => self.chunk.close(self.bounds),
        }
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
        if let Some(first) = self.values.first().filter(|_| self.chunk.has_statistics) {
            let widen = |(least, greatest): (i64, i64), v: &i64| (least.min(*v), greatest.max(*v));
            let known = self.bounds.unwrap_or((*first, *first));
            self.bounds = Some(self.values.iter().fold(known, widen));
        }
        let mut encoded = Vec::with_capacity(size_of_val(self.values.as_slice()));
        let values = self.values.iter();
        match (self.is_plain, self.is_32_bit()) {
            (true, true) => encoded.extend(values.flat_map(|value| (*value as i32).to_le_bytes())),
            (true, false) => encoded.extend(values.flat_map(|value| value.to_le_bytes())),
            (false, is_32_bit) => deltas::encode(&self.values, is_32_bit, &mut encoded),
        }
        self.values.clear();
        let encoding = if self.is_plain {
            Encoding::PLAIN
        } else {
            Encoding::DELTA_BINARY_PACKED
        };
        self.chunk.end_page(encoding, &encoded)
    }
}
