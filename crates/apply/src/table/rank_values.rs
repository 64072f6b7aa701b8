//! Turns ranks back into key values, so that stored boundaries can be displayed and compared with events.
//!
//! The value is only near the key if the key is longer than a rank, or has a zero byte in a text before its last column.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, Decimal128Array, Float64Array, Int64Array, StringArray,
    StructArray,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field};
use arrow::error::ArrowError;
use tidegate_change::{Error, Result};
use tidegate_index::KeyRank;

/// Names the form that a type has in a rank. Widening a column keeps it.
pub(super) fn encoding(data_type: &DataType) -> String {
    match data_type {
        DataType::Struct(members) => {
            let members = members.iter().map(|member| encoding(member.data_type()));
            format!("({})", members.collect::<Vec<_>>().join(","))
        }
        DataType::Decimal128(_, scale) => format!("decimal({scale})"),
        DataType::Date32 => "date".into(),
        DataType::Timestamp(..) => "timestamp".into(),
        DataType::Boolean => "boolean".into(),
        other if other.is_integer() => "integer".into(),
        other if other.is_floating() => "float".into(),
        _ => "bytes".into(),
    }
}

/// Key columns with one row for each rank.
///
/// # Errors
/// `INTERNAL` for a type that cannot be a key.
pub(crate) fn values(ranks: &[KeyRank], types: &[DataType]) -> Result<Vec<ArrayRef>> {
    let mut unread: Vec<&[u8]> = ranks.iter().map(KeyRank::unpadded).collect();
    let columns = types.iter().enumerate().map(|(at, data_type)| {
        read_column(&mut unread, data_type, types.len() - at - 1)
            .map_err(|e| Error::internal("failed to decode a range boundary").with_source(e))
    });
    columns.collect()
}

fn read_column(
    unread: &mut [&[u8]],
    data_type: &DataType,
    later_columns: usize,
) -> std::result::Result<ArrayRef, ArrowError> {
    let rows = unread.iter_mut();
    let widest: ArrayRef = match data_type {
        DataType::Struct(members) => {
            let mut columns = Vec::new();
            let mut fields = Vec::new();
            for (at, member) in members.iter().enumerate() {
                let later = later_columns + members.len() - at - 1;
                columns.push(read_column(unread, member.data_type(), later)?);
                let member_type = columns[at].data_type().clone();
                fields.push(Field::new(member.name(), member_type, true));
            }
            return Ok(Arc::new(StructArray::try_new(
                fields.into(),
                columns,
                None,
            )?));
        }
        DataType::Decimal128(..) => {
            let values = rows.map(|row| i128::from_be_bytes(read_fixed(row)) ^ i128::MIN);
            Arc::new(Decimal128Array::from_iter_values(values).with_data_type(data_type.clone()))
        }
        DataType::Boolean => {
            let values = rows.map(|row| Some(u8::from_be_bytes(read_fixed(row)) != 0));
            Arc::new(values.collect::<BooleanArray>())
        }
        DataType::Float32 | DataType::Float64 => {
            let values = rows.map(|row| {
                let order = i64::from_be_bytes(read_fixed(row));
                let bits = if order < 0 { order ^ i64::MIN } else { !order };
                f64::from_bits(bits.cast_unsigned())
            });
            Arc::new(Float64Array::from_iter_values(values))
        }
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => {
            let values = rows.map(|row| {
                let mut chunks = read_bytes(row, later_columns).utf8_chunks();
                chunks.next().map_or("", |chunk| chunk.valid())
            });
            Arc::new(StringArray::from_iter_values(values))
        }
        other if other.is_primitive() => {
            let values = rows.map(|row| i64::from_be_bytes(read_fixed(row)) ^ i64::MIN);
            Arc::new(Int64Array::from_iter_values(values))
        }
        _ => {
            let values = rows.map(|row| read_bytes(row, later_columns));
            Arc::new(BinaryArray::from_iter_values(values))
        }
    };
    cast(&widest, data_type)
}

fn read_fixed<const N: usize>(row: &mut &[u8]) -> [u8; N] {
    let (value, rest) = row.split_at(N.min(row.len()));
    *row = rest;
    let mut padded = [0; N];
    padded[..value.len()].copy_from_slice(value);
    padded
}

fn read_bytes<'a>(row: &mut &'a [u8], later_columns: usize) -> &'a [u8] {
    let all = std::mem::take(row);
    match all.iter().position(|byte| *byte == 0) {
        Some(end) if later_columns > 0 => {
            *row = &all[end + 1..];
            &all[..end]
        }
        Some(_) | None => all,
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{Date32Array, Float32Array, Int16Array, TimestampMicrosecondArray};

    use super::*;

    #[test]
    fn every_pair_of_key_types_is_decoded() {
        let text: ArrayRef = Arc::new(StringArray::from(vec!["", "größe"]));
        let member = Arc::new(Field::new("name", DataType::Utf8, true));
        let columns: [ArrayRef; 9] = [
            Arc::new(Int16Array::from(vec![-3, 256])),
            Arc::new(Date32Array::from(vec![0, 20_000])),
            Arc::new(TimestampMicrosecondArray::from(vec![-1, 7]).with_timezone("+00:00")),
            Arc::new(Decimal128Array::from(vec![-150_i128, 1 << 70])),
            Arc::new(Float32Array::from(vec![-1.5, 0.0])),
            Arc::new(BooleanArray::from(vec![false, true])),
            Arc::new(BinaryArray::from_iter_values([[1_u8, 255], [9, 9]])),
            Arc::new(StructArray::from(vec![(member, Arc::clone(&text))])),
            text,
        ];
        for first in &columns {
            for second in &columns {
                let keys = vec![Arc::clone(first), Arc::clone(second)];
                let types = [first.data_type().clone(), second.data_type().clone()];
                assert_eq!(values(&KeyRank::of(&keys).unwrap(), &types).unwrap(), keys);
            }
        }
    }

    #[test]
    fn a_long_text_is_cut_between_characters() {
        let text = |count| -> ArrayRef { Arc::new(StringArray::from(vec!["€".repeat(count)])) };
        let ranks = KeyRank::of(&[text(30)]).unwrap();
        assert_eq!(values(&ranks, &[DataType::Utf8]).unwrap(), vec![text(21)]);
    }
}
