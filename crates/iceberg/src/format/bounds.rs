//! The column statistics of a data file: those of the Delta log, and its partition values.
//!
//! The Iceberg table is unpartitioned, so that one delete file can cover all partitions. Equal lower and upper bounds
//! let readers prune files all the same.

use std::collections::BTreeMap;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type,
    Int64Type, Schema, TimestampMicrosecondType,
};
use serde::Deserialize;
use serde_json::Value;
use tidegate_change::{Error, Result};
use tidegate_delta::TableSchema;
use tidegate_delta::actions::AddFile;
use tidegate_delta::schema::parse_value;

use super::schema::id_of;

/// What a manifest says about one column of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ColumnStats {
    pub(crate) field_id: i32,
    pub(crate) nulls: Option<u64>,
    pub(crate) lower: Option<Vec<u8>>,
    pub(crate) upper: Option<Vec<u8>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DeltaStats {
    num_records: u64,
    min_values: BTreeMap<String, Value>,
    max_values: BTreeMap<String, Value>,
    null_count: BTreeMap<String, Value>,
}

/// The statistics of the columns that have any. `columns` is the schema with field ids.
pub(crate) fn of_file(
    schema: &TableSchema,
    columns: &Schema,
    file: &AddFile,
) -> Result<Vec<ColumnStats>> {
    let stats: DeltaStats =
        serde_json::from_str(file.stats.as_deref().unwrap_or("{}")).map_err(|e| {
            Error::corrupt(format!("file {}: invalid statistics", file.path)).with_source(e)
        })?;
    let timestamps = file.timestamp_bounds()?;
    let mut all = Vec::new();
    for field in columns.fields() {
        let name = schema.physical_name(field.name());
        let data_type = field.data_type();
        let logged =
            |bounds: &BTreeMap<String, Value>| bound(data_type, &text_of(bounds.get(name)?));
        let nulls = match file.partition_values.get(name) {
            Some(None) => Some(stats.num_records),
            Some(Some(_)) => Some(0),
            None if !stats.null_count.contains_key(name) => continue,
            None => stats.null_count.get(name).and_then(Value::as_u64),
        };
        let (lower, upper) = match file.partition_values.get(name) {
            // A partition value does not cover both zeros.
            Some(_) if data_type.is_floating() => (None, None),
            Some(text) => {
                let value = text.as_deref().and_then(|text| bound(data_type, text));
                (value.clone(), value)
            }
            // Delta rounds these bounds to milliseconds, and Spark answers MIN and MAX from Iceberg's.
            None if matches!(data_type, DataType::Timestamp(..)) => timestamps
                .get(name)
                .map(|(low, high)| (low.to_le_bytes().to_vec(), high.to_le_bytes().to_vec()))
                .unzip(),
            // A file with NaN lacks at least one bound.
            None if data_type.is_floating() => logged(&stats.min_values)
                .zip(logged(&stats.max_values))
                .unzip(),
            None => (logged(&stats.min_values), logged(&stats.max_values)),
        };
        all.push(ColumnStats {
            field_id: id_of(field)?,
            nulls,
            lower,
            upper,
        });
    }
    Ok(all)
}

fn text_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// A bound is optional, so there is none for text that cannot be parsed, such as a date beyond the year 9999.
fn bound(data_type: &DataType, text: &str) -> Option<Vec<u8>> {
    if *data_type == DataType::Utf8 {
        return Some(text.into());
    }
    let value = parse_value(data_type, Some(text)).ok()?;
    value.is_valid(0).then(|| single_value(&value))?
}

/// Iceberg spec: "Binary single-value serialization".
fn single_value(value: &ArrayRef) -> Option<Vec<u8>> {
    let int = |value: i32| value.to_le_bytes().to_vec();
    let long = |value: i64| value.to_le_bytes().to_vec();
    Some(match value.data_type() {
        DataType::Boolean => vec![value.as_boolean().value(0).into()],
        DataType::Int8 => int(value.as_primitive::<Int8Type>().value(0).into()),
        DataType::Int16 => int(value.as_primitive::<Int16Type>().value(0).into()),
        DataType::Int32 => int(value.as_primitive::<Int32Type>().value(0)),
        DataType::Date32 => int(value.as_primitive::<Date32Type>().value(0)),
        DataType::Int64 => long(value.as_primitive::<Int64Type>().value(0)),
        DataType::Timestamp(..) => long(value.as_primitive::<TimestampMicrosecondType>().value(0)),
        DataType::Float32 => value
            .as_primitive::<Float32Type>()
            .value(0)
            .to_le_bytes()
            .to_vec(),
        DataType::Float64 => value
            .as_primitive::<Float64Type>()
            .value(0)
            .to_le_bytes()
            .to_vec(),
        DataType::Decimal128(..) => {
            let unscaled = value.as_primitive::<Decimal128Type>().value(0);
            let sign_bits = unscaled.leading_zeros().max(unscaled.leading_ones());
            let redundant = (sign_bits as usize - 1) / 8;
            unscaled.to_be_bytes().into_iter().skip(redundant).collect()
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::TimeUnit;

    use super::*;

    #[test]
    fn bounds_have_the_bytes_of_the_spec() {
        let decimal = DataType::Decimal128(9, 2);
        let time = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
        let cases: [(&DataType, &str, &[u8]); 9] = [
            (&decimal, "0.00", &[0]),
            (&decimal, "1.27", &[0x7f]),
            (&decimal, "1.28", &[0, 0x80]),
            (&decimal, "-1.28", &[0x80]),
            (&decimal, "-1.29", &[0xff, 0x7f]),
            (&DataType::Int8, "-2", &[0xfe, 0xff, 0xff, 0xff]),
            (&DataType::Date32, "1970-01-03", &[2, 0, 0, 0]),
            (&DataType::Utf8, "", &[]),
            (
                &time,
                "1970-01-01T00:00:00.001Z",
                &[0xe8, 3, 0, 0, 0, 0, 0, 0],
            ),
        ];
        for (data_type, text, bytes) in cases {
            assert_eq!(bound(data_type, text).as_deref(), Some(bytes), "{text}");
        }
        assert_eq!(bound(&DataType::Float32, "-0.0"), Some(vec![0, 0, 0, 0x80]));
    }
}
