//! Values of one column in their physical type, and their conversion to an array.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayData, ArrayRef, BooleanArray, Decimal128Array, NullBufferBuilder, UInt32Array,
    make_array,
};
use arrow::buffer::{Buffer, MutableBuffer};
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, TimeUnit};
use parquet::basic::Type;
use parquet::errors::Result;
use parquet::schema::types::ColumnDescriptor;

pub(super) struct Values {
    /// Which rows have a value. NULLs take no space in `bytes`.
    pub(super) valid: NullBufferBuilder,
    physical_type: Type,
    /// Bytes of each value; None for byte arrays, which have `offsets`.
    width: Option<usize>,
    bytes: MutableBuffer,
    offsets: Vec<i32>,
}

impl Values {
    /// Whether a root column with this leaf can be read as this type.
    pub(super) fn supports(column: &ColumnDescriptor, data_type: &DataType) -> bool {
        use DataType as Arrow;
        match (column.physical_type(), data_type) {
            (Type::FIXED_LEN_BYTE_ARRAY, Arrow::Decimal128(..)) => {
                (1..=16).contains(&column.type_length())
            }
            (Type::INT32, Arrow::Int8 | Arrow::Int16 | Arrow::Int32 | Arrow::Date32)
            | (Type::INT64, Arrow::Int64 | Arrow::Timestamp(TimeUnit::Microsecond, _))
            | (Type::INT32 | Type::INT64, Arrow::Decimal128(..))
            | (Type::BOOLEAN, Arrow::Boolean)
            | (Type::FLOAT, Arrow::Float32)
            | (Type::DOUBLE, Arrow::Float64)
            | (Type::BYTE_ARRAY, Arrow::Utf8 | Arrow::Binary) => true,
            _ => false,
        }
    }

    pub(super) fn new(column: &ColumnDescriptor, rows: usize) -> Self {
        let width = match column.physical_type() {
            Type::BYTE_ARRAY => None,
            Type::BOOLEAN => Some(1),
            Type::INT32 | Type::FLOAT => Some(4),
            Type::INT64 | Type::DOUBLE => Some(8),
            Type::INT96 | Type::FIXED_LEN_BYTE_ARRAY => Some(column.type_length() as usize),
        };
        Self {
            valid: NullBufferBuilder::new(rows),
            physical_type: column.physical_type(),
            width,
            bytes: MutableBuffer::new(rows * width.unwrap_or(8)),
            offsets: vec![0],
        }
    }

    pub(super) fn width(&self) -> Option<usize> {
        self.width
    }

    /// None if the byte arrays exceed what one array can hold.
    #[inline]
    pub(super) fn push(&mut self, value: &[u8]) -> Option<()> {
        self.bytes.extend_from_slice(value);
        if self.width.is_none() {
            self.offsets.push(i32::try_from(self.bytes.len()).ok()?);
        }
        Some(())
    }

    /// None unless the column holds integers.
    #[inline]
    pub(super) fn push_integer(&mut self, value: i64) -> Option<()> {
        match self.physical_type {
            Type::INT32 => self.bytes.push(value as i32),
            Type::INT64 => self.bytes.push(value),
            _ => return None,
        }
        Some(())
    }

    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<&[u8]> {
        self.bytes.get(match self.width {
            Some(width) => index * width..(index + 1) * width,
            None => *self.offsets.get(index)? as usize..*self.offsets.get(index + 1)? as usize,
        })
    }

    /// The rows as an array of a type that [`Self::supports`] accepted. Validates UTF-8.
    pub(super) fn finish(mut self, data_type: &DataType) -> Result<ArrayRef> {
        let valid = self.valid.finish();
        let values = self.into_array(data_type)?;
        let Some(valid) = valid else {
            return Ok(values);
        };
        let mut indices = vec![0; valid.len()];
        for (index, row) in (0..).zip(valid.valid_indices()) {
            indices[row] = index;
        }
        Ok(match values.is_empty() {
            true => arrow::array::new_null_array(data_type, valid.len()),
            false => take(
                &values,
                &UInt32Array::new(indices.into(), Some(valid)),
                None,
            )?,
        })
    }

    fn into_array(mut self, data_type: &DataType) -> Result<ArrayRef> {
        // Callers budget by the memory of the arrays.
        self.bytes.shrink_to_fit();
        let bytes = Buffer::from(self.bytes);
        let array = |data_type: &DataType, count, buffers| {
            let data = ArrayData::builder(data_type.clone())
                .len(count)
                .buffers(buffers);
            data.build().map(make_array)
        };
        let Some(width) = self.width else {
            let count = self.offsets.len() - 1;
            return Ok(array(
                data_type,
                count,
                vec![Buffer::from_vec(self.offsets), bytes],
            )?);
        };
        let count = bytes.len() / width;
        Ok(match data_type {
            DataType::Boolean => Arc::new(
                bytes
                    .iter()
                    .map(|bit| Some(*bit == 1))
                    .collect::<BooleanArray>(),
            ),
            DataType::Int8 | DataType::Int16 => {
                cast(&array(&DataType::Int32, count, vec![bytes])?, data_type)?
            }
            DataType::Decimal128(..) => {
                let unscaled: Vec<i128> = match self.physical_type {
                    Type::INT32 => bytes
                        .typed_data::<i32>()
                        .iter()
                        .map(|v| i128::from(*v))
                        .collect(),
                    Type::INT64 => bytes
                        .typed_data::<i64>()
                        .iter()
                        .map(|v| i128::from(*v))
                        .collect(),
                    _ => bytes.chunks_exact(width).map(big_endian).collect(),
                };
                Arc::new(Decimal128Array::from(unscaled).with_data_type(data_type.clone()))
            }
            _ => array(data_type, count, vec![bytes])?,
        })
    }
}

/// A signed integer of at most 16 bytes.
fn big_endian(bytes: &[u8]) -> i128 {
    let sign = bytes.first().map_or(0, |first| -i128::from(first >> 7));
    bytes
        .iter()
        .fold(sign, |value, byte| value << 8 | i128::from(*byte))
}
