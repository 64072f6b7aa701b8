//! Casts. Arrow's differ from Spark's for timestamps, whose numeric value Spark counts in seconds.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, StringArray};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Decimal128Type, Field, Int64Type, TimeUnit};
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use tidegate_change::{Code, Error, Result, types};

use crate::syntax::types::sql_name;

const TIMESTAMP_FORMAT: Option<&str> = Some("%Y-%m-%d %H:%M:%S%.6f");

/// Casts values. Those that do not fit become NULL if `or_null` is set, and are an error otherwise.
pub(crate) fn convert(
    values: &ArrayRef,
    to: &DataType,
    or_null: bool,
) -> Result<ArrayRef, ArrowError> {
    let format_options = FormatOptions::new()
        .with_timestamp_format(TIMESTAMP_FORMAT)
        .with_timestamp_tz_format(TIMESTAMP_FORMAT);
    let options = CastOptions {
        safe: or_null,
        format_options,
    };
    let cast =
        |values: &dyn arrow::array::Array, to: &DataType| cast_with_options(values, to, &options);
    let (seconds, micros) = (DataType::Decimal128(19, 6), DataType::Decimal128(19, 0));
    let relabel = |decimals: ArrayRef, to: DataType| {
        decimals
            .as_primitive::<Decimal128Type>()
            .clone()
            .with_data_type(to)
    };
    match (values.data_type(), to) {
        (from, DataType::Timestamp(..)) if from.is_numeric() => cast(
            &cast(&relabel(cast(values, &seconds)?, micros), &DataType::Int64)?,
            to,
        ),
        (DataType::Timestamp(..), _) if to.is_numeric() => {
            let counts = cast(&cast(values, &types::timestamp_utc())?, &DataType::Int64)?;
            if to.is_integer() {
                let whole: Int64Array = counts
                    .as_primitive::<Int64Type>()
                    .unary(|count| count.div_euclid(1_000_000));
                return cast(&whole, to);
            }
            cast(&relabel(cast(&counts, &micros)?, seconds), to)
        }
        (DataType::Timestamp(..), DataType::Utf8) => {
            let texts = cast(values, to)?;
            let texts = texts.as_string::<i32>().iter();
            Ok(Arc::new(
                texts
                    .map(|text| Some(text?.trim_end_matches('0').trim_end_matches('.')))
                    .collect::<StringArray>(),
            ))
        }
        _ => cast(values, to),
    }
}

/// Casts values to the type of the column that stores them. The error quotes no value.
pub(super) fn assign(values: &ArrayRef, column: &str, to: &DataType) -> Result<ArrayRef> {
    let from = table_type(values.data_type());
    let is_ambiguous =
        (from.is_numeric() && to.is_temporal()) || (from.is_temporal() && to.is_numeric());
    match convert(values, to, false) {
        Ok(values) if !is_ambiguous => Ok(values),
        _ => {
            let message = format!(
                "column {column}: expected {}, found a {} value that cannot be converted",
                sql_name(to)?,
                sql_name(&from)?
            );
            Err(Error::new(Code::InvalidValue, message)
                .with_hint("convert it with CAST or TRY_CAST"))
        }
    }
}

pub(super) fn hex(bytes: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let bytes = convert(bytes, &DataType::Binary, false)?;
    let formatter = ArrayFormatter::try_new(&bytes, &FormatOptions::new())?;
    let texts = (0..bytes.len()).map(|row| {
        bytes
            .is_valid(row)
            .then(|| formatter.value(row).to_string())
    });
    Ok(Arc::new(texts.collect::<StringArray>()))
}

/// The table column type that holds values of an Arrow type; text where Delta has none.
pub(crate) fn table_type(data_type: &DataType) -> DataType {
    use DataType as T;
    match data_type {
        T::UInt8 | T::UInt16 | T::UInt32 | T::UInt64 => T::Int64,
        T::BinaryView | T::LargeBinary | T::FixedSizeBinary(_) => T::Binary,
        T::Date64 => T::Date32,
        T::Timestamp(_, Some(_)) => types::timestamp_utc(),
        T::Timestamp(_, None) => T::Timestamp(TimeUnit::Microsecond, None),
        T::Decimal128(_, ..0) | T::Decimal256(..) | T::Float16 => T::Float64,
        T::Dictionary(_, values) => table_type(values),
        T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _) => {
            types::list_of(table_type(item.data_type()))
        }
        T::Struct(fields) => T::Struct(
            fields
                .iter()
                .map(|field| Field::new(field.name(), table_type(field.data_type()), true))
                .collect(),
        ),
        T::Map(entries, _) => match table_type(entries.data_type()) {
            T::Struct(pair) if pair.len() == 2 => {
                types::map_of(pair[0].data_type().clone(), pair[1].data_type().clone())
            }
            _ => T::Utf8,
        },
        other if types::type_name(other).is_ok() => other.clone(),
        _ => T::Utf8,
    }
}
