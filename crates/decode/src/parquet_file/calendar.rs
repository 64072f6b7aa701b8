//! Converts dates and timestamps from Spark's legacy calendar, which is Julian before 15 October 1582.
//!
//! Spark 2 always wrote that calendar, and Spark 3.0 did for INT96. Later versions do on request, and mark the file.

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, make_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Date32Type, Int64Type, TimeUnit};
use arrow::error::ArrowError;
use chrono::{Datelike, NaiveDate};
use parquet::arrow::ProjectionMask;
use parquet::basic::{ConvertedType, LogicalType, Type};
use parquet::file::metadata::FileMetaData;
use parquet::schema::types::ColumnDescriptor;
use tidegate_change::{Warning, WarningCode};

/// 15 October 1582, in days since 1970.
const FIRST_GREGORIAN_DAY: i32 = -141_427;
/// 1 January 1900. Before it, the legacy calendar also uses other offsets for time zones.
const FIRST_ZONED_DAY: i64 = -25_567;
/// 1 March of the Julian year 0.
const JULIAN_ORIGIN: i32 = -719_470;
/// 1 January 1970, in days since the start of the common era.
const EPOCH_DAY: i32 = 719_163;
const UTC_NAMES: [&str; 6] = ["UTC", "Etc/UTC", "GMT", "Etc/GMT", "Z", "+00:00"];

/// The columns of a Parquet file that are in the legacy calendar.
#[derive(Clone, Debug)]
pub struct LegacyCalendar {
    /// For each leaf column that is read.
    leaves: Vec<bool>,
    /// Whether the writer recorded UTC as its time zone.
    is_utc: bool,
}

impl LegacyCalendar {
    /// None unless `mask` selects such a column.
    #[must_use]
    pub fn of(file: &FileMetaData, mask: &ProjectionMask) -> Option<Self> {
        let entry = |name: &str| {
            let mut entries = file.key_value_metadata()?.iter();
            let found = entries.find(|own| own.key.strip_prefix("org.apache.spark.") == Some(name));
            Some(found?.value.as_deref().unwrap_or_default())
        };
        let release = entry("version").and_then(|version| {
            let mut numbers = version.split('.').map(|part| part.parse::<u32>().ok());
            Some((numbers.next()??, numbers.next()??))
        });
        // Early releases of Spark 2 record only their schema.
        let is_early = file.created_by().is_some_and(|writer| {
            let mut releases = ["1.6.", "1.7.", "1.8.", "1.10."].iter();
            releases.any(|own| writer.starts_with(&format!("parquet-mr version {own}")))
        });
        let release = release.or_else(|| {
            (is_early && entry("sql.parquet.row.metadata").is_some()).then_some((2, 0))
        });
        let is_legacy =
            |mark, fixed_in| entry(mark).is_some() || release.is_some_and(|own| own < fixed_in);
        let (int96, others) = (
            is_legacy("legacyINT96", (3, 1)),
            is_legacy("legacyDateTime", (3, 0)),
        );
        let columns = file.schema_descr().columns().iter().enumerate();
        let leaves: Vec<_> = columns
            .filter(|(leaf, _)| mask.leaf_included(*leaf))
            .map(|(_, column)| match column.physical_type() {
                Type::INT96 => int96,
                _ => others && is_date_or_instant(column),
            })
            .collect();
        leaves.contains(&true).then(|| Self {
            leaves,
            is_utc: entry("timeZone").is_some_and(|zone| UTC_NAMES.contains(&zone)),
        })
    }

    /// The batch in the proleptic Gregorian calendar, with a warning if its timestamps depend on the writer's zone.
    ///
    /// # Errors
    /// If the batch was not read from the file with the same mask.
    pub fn convert(
        &self,
        batch: RecordBatch,
    ) -> Result<(RecordBatch, Option<Warning>), ArrowError> {
        let (schema, mut columns, _) = batch.into_parts();
        let (mut leaves, mut has_early_time) = (self.leaves.iter().copied(), false);
        for column in &mut columns {
            *column = convert(column, &mut leaves, &mut has_early_time)?;
        }
        let cause = "Spark wrote timestamps before 1900 in its legacy calendar, in a time zone that is not known \
            to be UTC, so they may be off by minutes or a day";
        let remedy = "rewrite the files with Spark's datetimeRebaseModeInWrite and int96RebaseModeInWrite set to CORRECTED";
        let warning = (has_early_time && !self.is_utc)
            .then(|| Warning::new(WarningCode::LegacyCalendar, cause).with_remedy(remedy));
        Ok((RecordBatch::try_new(schema, columns)?, warning))
    }
}

/// Spark never converts timestamps without a time zone.
fn is_date_or_instant(column: &ColumnDescriptor) -> bool {
    use ConvertedType::{DATE, TIMESTAMP_MICROS, TIMESTAMP_MILLIS};
    match column.logical_type_ref() {
        Some(LogicalType::Timestamp(timestamp)) => timestamp.is_adjusted_to_u_t_c,
        _ => matches!(
            column.converted_type(),
            DATE | TIMESTAMP_MICROS | TIMESTAMP_MILLIS
        ),
    }
}

/// Visits leaves in the order of the file's columns.
fn convert(
    array: &ArrayRef,
    leaves: &mut impl Iterator<Item = bool>,
    has_early_time: &mut bool,
) -> Result<ArrayRef, ArrowError> {
    if array.data_type().is_nested() {
        let (data, mut children) = (array.to_data(), Vec::new());
        for child in data.child_data() {
            children.push(convert(&make_array(child.clone()), leaves, has_early_time)?.to_data());
        }
        return Ok(make_array(
            data.into_builder().child_data(children).build()?,
        ));
    }
    let per_day: i64 = match (leaves.next(), array.data_type()) {
        (Some(true), DataType::Date32) => {
            let days = array.as_primitive::<Date32Type>();
            return Ok(make_array(
                days.unary::<_, Date32Type>(gregorian_day).into(),
            ));
        }
        (Some(true), DataType::Timestamp(TimeUnit::Millisecond, _)) => 86_400_000,
        (Some(true), DataType::Timestamp(TimeUnit::Microsecond, _)) => 86_400_000_000,
        _ => return Ok(ArrayRef::clone(array)),
    };
    let times = cast(array, &DataType::Int64)?;
    let times = times.as_primitive::<Int64Type>();
    *has_early_time |= times
        .iter()
        .flatten()
        .any(|time| time < FIRST_ZONED_DAY * per_day);
    let converted = times.unary::<_, Int64Type>(|time| {
        let day = i32::try_from(time.div_euclid(per_day)).unwrap_or(0);
        time.saturating_add(i64::from(gregorian_day(day) - day) * per_day)
    });
    let data = converted.into_data().into_builder();
    Ok(make_array(
        data.data_type(array.data_type().clone()).build()?,
    ))
}

/// The day that has the same year, month and day of month. A 29 February that no longer exists becomes 1 March.
fn gregorian_day(day: i32) -> i32 {
    if day >= FIRST_GREGORIAN_DAY {
        return day;
    }
    // Years that start in March end with their leap day.
    let since = day.saturating_sub(JULIAN_ORIGIN);
    let (cycle, in_cycle) = (since.div_euclid(1461), since.rem_euclid(1461));
    let year = (in_cycle / 365).min(3);
    let march = NaiveDate::from_ymd_opt(cycle * 4 + year, 3, 1);
    march.map_or(day, |march| {
        march.num_days_from_ce() - EPOCH_DAY + in_cycle - year * 365
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_shift_as_in_spark() {
        // Julian 0001-01-01, 0100-03-01, 1000-02-29, 1000-03-01, 1582-10-04, and the day after it.
        for (legacy, date) in [
            (-719_164, "0001-01-01"),
            (-682_945, "0100-03-01"),
            (-354_221, "1000-03-01"),
            (-354_220, "1000-03-01"),
            (-141_428, "1582-10-04"),
            (-141_427, "1582-10-15"),
        ] {
            let found = NaiveDate::from_num_days_from_ce_opt(gregorian_day(legacy) + EPOCH_DAY);
            assert_eq!(found.unwrap().to_string(), date);
        }
    }
}
