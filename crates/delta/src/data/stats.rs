//! Statistics of a data file, as its `add` action carries them.
//!
//! `definition::statistics` chooses the columns. Source: Delta protocol, "Per-file Statistics".

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, AsArray, PrimitiveArray, RecordBatch, StringArray,
    UInt32Array,
};
use arrow::compute::kernels::aggregate::{max, max_string, min, min_string};
use arrow::datatypes::{DataType, Date32Type, Decimal128Type, TimeUnit, TimestampMicrosecondType};
use arrow::downcast_primitive_array;
use chrono::{DateTime, Datelike};
use serde_json::{Map, Number, Value};
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::{Error, Result};

use crate::definition::has_bounds;

/// Characters of the longest string bound: a longer least value is cut, a longer greatest one left out.
const BOUND_CHARS_MAX: usize = 64;
/// The years that every reader parses.
const YEARS: RangeInclusive<i32> = 1..=9999;

/// Collects the statistics of a file, batch by batch.
#[derive(Debug)]
pub(super) struct StatsCollector {
    columns: Vec<ColumnStats>,
    rows: u64,
}

#[derive(Debug)]
struct ColumnStats {
    physical_name: String,
    nulls: u64,
    bounds: Vec<(ArrayRef, ArrayRef)>,
}

impl StatsCollector {
    /// A collector for columns by physical name.
    pub(super) fn new(columns: impl IntoIterator<Item = String>) -> Self {
        let column = |physical_name| ColumnStats {
            physical_name,
            nulls: 0,
            bounds: Vec::new(),
        };
        Self {
            columns: columns.into_iter().map(column).collect(),
            rows: 0,
        }
    }

    /// Rows so far.
    pub(super) fn rows(&self) -> u64 {
        self.rows
    }

    pub(super) fn add(&mut self, physical: &RecordBatch) {
        self.rows += u64::try_from(physical.num_rows()).unwrap_or_default();
        for stats in &mut self.columns {
            let Some(column) = physical.column_by_name(&stats.physical_name) else {
                continue;
            };
            stats.nulls += u64::try_from(column.null_count()).unwrap_or_default();
            if has_bounds(column.data_type()) {
                stats.bounds.extend(bounds(column));
            }
        }
    }

    /// The bounds of the timestamp columns in microseconds, as a JSON object of pairs. None if there are none.
    pub(super) fn exact_timestamps(&self) -> Result<Option<String>> {
        let micros = |bound: &ArrayRef| {
            Some(
                bound
                    .as_primitive_opt::<TimestampMicrosecondType>()?
                    .value(0),
            )
        };
        let mut columns = Map::new();
        for stats in &self.columns {
            if let Some((low, high)) = fold(&stats.bounds)?
                && let Some((low, high)) = micros(&low).zip(micros(&high))
            {
                columns.insert(stats.physical_name.clone(), vec![low, high].into());
            }
        }
        Ok((!columns.is_empty()).then(|| Value::Object(columns).to_string()))
    }

    /// The JSON of the statistics.
    pub(super) fn finish(self) -> Result<String> {
        let (mut least, mut greatest, mut nulls) = (Map::new(), Map::new(), Map::new());
        for stats in self.columns {
            nulls.insert(stats.physical_name.clone(), stats.nulls.into());
            if let Some((low, high)) = fold(&stats.bounds)? {
                let upper = bound_json(&high, true);
                // Readers may answer MIN and MAX from the bounds of other types than strings, so those come in pairs.
                if let Some(lower) = bound_json(&low, false)
                    && (upper.is_some() || *low.data_type() == DataType::Utf8)
                {
                    least.insert(stats.physical_name.clone(), lower);
                    greatest.extend(upper.map(|upper| (stats.physical_name, upper)));
                }
            }
        }
        let mut stats = Map::new();
        stats.insert("numRecords".into(), self.rows.into());
        stats.insert("minValues".into(), Value::Object(least));
        stats.insert("maxValues".into(), Value::Object(greatest));
        stats.insert("nullCount".into(), Value::Object(nulls));
        stats.insert("tightBounds".into(), true.into());
        Ok(Value::Object(stats).to_string())
    }
}

fn fold(parts: &[(ArrayRef, ArrayRef)]) -> Result<Option<(ArrayRef, ArrayRef)>> {
    let join = |arrays: Vec<&dyn Array>| {
        arrow::compute::concat(&arrays)
            .map_err(|e| Error::internal("bounds have different types").with_source(e))
    };
    if parts.len() < 2 {
        return Ok(parts.first().cloned());
    }
    let low = join(parts.iter().map(|(low, _)| low.as_ref()).collect())?;
    let high = join(parts.iter().map(|(_, high)| high.as_ref()).collect())?;
    let low = bounds(&low).map(|(low, _)| low);
    let high = bounds(&high).map(|(_, high)| high);
    Ok(low.zip(high))
}

/// Least and greatest value as arrays of one element; None without values or for a type without bounds.
fn bounds(array: &ArrayRef) -> Option<(ArrayRef, ArrayRef)> {
    fn one<T: ArrowPrimitiveType>(value: T::Native, data_type: &DataType) -> ArrayRef {
        let array = PrimitiveArray::<T>::new(vec![value].into(), None);
        Arc::new(array.with_data_type(data_type.clone()))
    }
    fn primitive<T>(array: &PrimitiveArray<T>) -> Option<(ArrayRef, ArrayRef)>
    where
        T: arrow::datatypes::ArrowNumericType,
    {
        let low = one::<T>(min(array)?, array.data_type());
        let high = one::<T>(max(array)?, array.data_type());
        Some((low, high))
    }
    let array = array.as_ref();
    downcast_primitive_array!(
        array => primitive(array),
        DataType::Utf8 => {
            let strings = array.as_string::<i32>();
            let low: ArrayRef = Arc::new(StringArray::from(vec![min_string(strings)?]));
            let high: ArrayRef = Arc::new(StringArray::from(vec![max_string(strings)?]));
            Some((low, high))
        }
        _ => None,
    )
}

/// A bound as JSON; None where JSON or the type has no exact form that bounds all values.
fn bound_json(array: &ArrayRef, is_upper: bool) -> Option<Value> {
    match array.data_type() {
        DataType::Utf8 => string_bound(array.as_string::<i32>().value(0), is_upper),
        DataType::Date32 => {
            let date = array.as_primitive::<Date32Type>().value_as_date(0)?;
            YEARS
                .contains(&date.year())
                .then(|| date.format("%Y-%m-%d").to_string().into())
        }
        DataType::Timestamp(TimeUnit::Microsecond, zone) => {
            let micros = array.as_primitive::<TimestampMicrosecondType>().value(0);
            // Readers expect milliseconds: round outwards.
            let millis =
                micros.div_euclid(1000) + i64::from(is_upper && micros.rem_euclid(1000) > 0);
            let time = DateTime::from_timestamp_millis(millis)?;
            let form = if zone.is_some() {
                "%Y-%m-%dT%H:%M:%S%.3fZ"
            } else {
                "%Y-%m-%dT%H:%M:%S%.3f"
            };
            YEARS
                .contains(&time.year())
                .then(|| time.format(form).to_string().into())
        }
        DataType::Decimal128(..) => {
            let text = array.as_primitive::<Decimal128Type>().value_as_string(0);
            text.parse::<Number>().ok().map(Value::Number)
        }
        DataType::Float32 | DataType::Float64 => {
            let wide = arrow::compute::cast(array, &DataType::Float64).ok()?;
            let value = wide
                .as_primitive::<arrow::datatypes::Float64Type>()
                .value(0);
            // Readers differ in whether the two zeros are equal, so a bound covers both.
            let zero = if is_upper { 0.0 } else { -0.0 };
            Number::from_f64(if value == 0.0 { zero } else { value }).map(Value::Number)
        }
        data_type if data_type.is_integer() => {
            let wide = arrow::compute::cast(array, &DataType::Int64).ok()?;
            Some(
                wide.as_primitive::<arrow::datatypes::Int64Type>()
                    .value(0)
                    .into(),
            )
        }
        _ => None,
    }
}

fn string_bound(text: &str, is_upper: bool) -> Option<Value> {
    match text.char_indices().nth(BOUND_CHARS_MAX) {
        None => Some(text.into()),
        Some(_) if is_upper => None,
        Some((end, _)) => text.get(..end).map(Value::from),
    }
}

/// Collects the least and the greatest sequence of a file.
#[derive(Debug, Default)]
pub(super) struct SequenceBounds {
    of_batches: Vec<(ArrayRef, ArrayRef)>,
    /// Some row has none: no bound is below that.
    has_nulls: bool,
}

impl SequenceBounds {
    pub(super) fn add(&mut self, sequences: &ArrayRef) -> Result<()> {
        self.has_nulls |= sequences.null_count() > 0;
        self.of_batches.extend(sequence_bounds(sequences)?);
        Ok(())
    }

    /// Least and greatest as JSON text; None where there is none.
    pub(super) fn finish(self) -> Result<(Option<String>, Option<String>)> {
        let parts = self.of_batches.iter();
        let parts: Vec<&dyn Array> = parts.flat_map(|(l, g)| [l.as_ref(), g.as_ref()]).collect();
        if parts.is_empty() {
            return Ok((None, None));
        }
        let all = arrow::compute::concat(&parts)
            .map_err(|e| Error::internal("sequences have different types").with_source(e))?;
        let Some((least, greatest)) = sequence_bounds(&all)? else {
            return Ok((None, None));
        };
        // A file without the tags is read where its rows' sequences matter.
        let text = |bound| {
            let value = tidegate_change::json::value_at(bound, 0).ok()?;
            Some(value.to_string())
        };
        let least = (!self.has_nulls).then(|| text(&least)).flatten();
        Ok((least, text(&greatest)))
    }
}

fn sequence_bounds(sequences: &ArrayRef) -> Result<Option<(ArrayRef, ArrayRef)>> {
    let is_plain = sequences.data_type().is_primitive() && !sequences.data_type().is_floating();
    if is_plain || *sequences.data_type() == DataType::Utf8 {
        return Ok(bounds(sequences));
    }
    // A slice would keep its whole batch in memory until the file ends.
    let copy = |row: usize| {
        arrow::compute::take(
            &sequences.slice(row, 1),
            &UInt32Array::from(vec![0_u32]),
            None,
        )
        .map_err(|e| Error::internal("failed to copy a sequence").with_source(e))
    };
    // The rows of an initial copy share one sequence.
    if let Some(pairs) = sequences.len().checked_sub(1)
        && sequences.slice(0, pairs).to_data() == sequences.slice(1, pairs).to_data()
    {
        return Ok(Some((copy(0)?, copy(0)?)));
    }
    let rows = SequenceEncoder::new(sequences.data_type())?.encode(sequences)?;
    let order = |(_, a): &(usize, _), (_, b): &(usize, _)| Ord::cmp(a, b);
    let least = rows.iter().enumerate().min_by(order);
    let greatest = rows.iter().enumerate().max_by(order);
    match least.zip(greatest) {
        Some(((least, _), (greatest, _))) => Ok(Some((copy(least)?, copy(greatest)?))),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int64Array, StructArray};

    use super::*;

    #[test]
    fn sequence_bounds_do_not_keep_their_batch_in_memory() {
        for step in [0, 1] {
            let numbers: ArrayRef =
                Arc::new(Int64Array::from_iter_values((0..10_000).map(|n| n * step)));
            let sequences: ArrayRef =
                Arc::new(StructArray::try_from(vec![("n", numbers)]).unwrap());
            let (least, greatest) = sequence_bounds(&sequences).unwrap().unwrap();
            assert_eq!(least.to_data(), sequences.slice(0, 1).to_data());
            assert_eq!(greatest.to_data(), sequences.slice(9_999, 1).to_data());
            assert!(least.get_buffer_memory_size() + greatest.get_buffer_memory_size() < 1_000);
        }
    }
}
