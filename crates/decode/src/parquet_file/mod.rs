//! Parquet files: a chunk is rows of a row group; columns of the declared type pass as they are, others are cast
//! value by value without loss (R-K8).

mod calendar;
mod cast;
mod depth;
mod file;
mod size;

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Fields, Int64Type};
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ParquetRecordBatchReaderBuilder, RowSelection, RowSelectionPolicy,
};
use tidegate_change::hidden;
use tidegate_change::position::content_digests;
use tidegate_change::source::{Place, RawRecords};
use tidegate_change::{Code, Error, Result, Warning, WarningCode, Warnings, json};

pub use calendar::LegacyCalendar;
pub(crate) use cast::append_arrow;
pub(crate) use file::{GroupRows, ParquetCutter, ParquetFile, ReadAt};

use crate::chunk::Chunk;
use crate::column::single;
use crate::findings::FieldOrder;
use crate::input::Input;
use crate::plan::{DecodePlan, Decoded};
use crate::records::RecordSource;
use crate::rows::{BATCH_EVENTS, Cell, Event, Rows};

/// The name under which pandas stores an unnamed index.
const PANDAS_INDEX: &str = "__index_level_0__";

fn broken(e: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::new(
        Code::InvalidRecord,
        format!("failed to read the Parquet file: {}", e.into()),
    )
    .with_hint("the file may be truncated, corrupt or encrypted")
}

/// Runs code of the Parquet reader, which may panic on damaged files.
fn guarded<T>(read: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|_| {
        Err(Error::new(
            Code::InvalidRecord,
            "the Parquet file is corrupt",
        ))
    })
}

/// Decodes rows of a row group.
pub(crate) fn decode(
    plan: &DecodePlan,
    chunk: &Chunk,
    file: &ParquetFile,
    rows: GroupRows,
) -> Result<Decoded> {
    guarded(|| {
        let mut fields = FieldOrder::new(plan, &chunk.name);
        fields.at(chunk.first_row + 1);
        let (mut wanted, warnings) =
            select(plan, chunk, file.metadata.schema().fields(), &mut fields)?;
        let numbered = file.metadata.schema().fields().find(hidden::ORDER);
        wanted.extend(numbered.map(|(root, _)| root));
        // Spark appends frames with any columns, as Delta allows.
        if !plan.keys.is_empty() {
            let all = file
                .metadata
                .schema()
                .fields()
                .iter()
                .map(|field| field.name());
            fields.observe_fields(&Vec::from_iter(all.filter(|name| *name != hidden::ORDER)));
        }
        let mask = ProjectionMask::roots(file.metadata.parquet_schema(), wanted);
        let calendar = LegacyCalendar::of(file.metadata.metadata().file_metadata(), &mask);
        let metadata = file.metadata.clone();
        let reader = ParquetRecordBatchReaderBuilder::new_with_metadata(file.clone(), metadata)
            .with_row_groups(vec![rows.row_group])
            .with_offset(rows.first)
            .with_limit(rows.count)
            .with_projection(mask)
            .with_batch_size(batch_rows(rows.count))
            .build()
            .map_err(broken)?;
        let mut batches = Vec::new();
        let mut row = chunk.first_row;
        for batch in reader {
            let mut batch = batch.map_err(broken)?;
            let position = batch
                .schema_ref()
                .fields()
                .find(hidden::ORDER)
                .map(|(at, _)| at);
            let numbers = position.map(|at| batch.remove_column(at));
            let (batch, warning) = match &calendar {
                Some(calendar) => calendar.convert(batch).map_err(broken)?,
                None => (batch, None),
            };
            let mut rows = add_batch(plan, chunk, &mut fields, &batch, row)?;
            if let Some(warning) = warning {
                rows.warnings.push(warning.at(&*chunk.name));
            }
            if row == 0 {
                rows.warnings.add(&warnings);
            }
            let mut events = fields.take(rows)?;
            events.origin.numbers =
                numbers.and_then(|numbers| numbers_of(&events.origin.rows, row, &numbers));
            batches.push(events);
            row += u64::try_from(batch.num_rows()).unwrap_or(0);
        }
        if row - chunk.first_row != rows.count as u64 {
            return Err(broken("a row group has fewer rows than the footer records"));
        }
        fields.observe_path(&chunk.path);
        Ok(Decoded {
            batches,
            findings: fields.findings(),
        })
    })
}

/// The numbers of some records, given those of all records from `first` on.
fn numbers_of(records: &[u64], first: u64, all: &ArrayRef) -> Option<Int64Array> {
    let all = all.as_primitive_opt::<Int64Type>()?;
    if records.len() == all.len() {
        return Some(all.clone());
    }
    let number = |record: &u64| {
        let at = usize::try_from(record.checked_sub(first)?).ok()?;
        (at < all.len() && all.is_valid(at)).then(|| all.value(at))
    };
    Some(records.iter().map(number).collect())
}

/// Decodes an uploaded record batch by the same rules.
pub(crate) fn decode_batch(
    plan: &DecodePlan,
    chunk: &Chunk,
    batch: &RecordBatch,
) -> Result<Decoded> {
    let mut fields = FieldOrder::new(plan, &chunk.name);
    fields.at(chunk.first_row + 1);
    let (wanted, warnings) = select(plan, chunk, batch.schema_ref().fields(), &mut fields)?;
    let batch = batch
        .project(&wanted)
        .map_err(|e| Error::internal("failed to select columns").with_source(e))?;
    let mut rows = add_batch(plan, chunk, &mut fields, &batch, chunk.first_row)?;
    if chunk.first_row == 0 {
        rows.warnings.add(&warnings);
    }
    Ok(Decoded {
        batches: vec![fields.take(rows)?],
        findings: fields.findings(),
    })
}

/// The file's columns that the table has. The others are noted as findings or, if unsupported, as warnings.
fn select(
    plan: &DecodePlan,
    chunk: &Chunk,
    schema: &Fields,
    fields: &mut FieldOrder<'_>,
) -> Result<(Vec<usize>, Warnings)> {
    let names: Vec<&String> = schema.iter().map(|field| field.name()).collect();
    let mut seen = HashSet::new();
    if let Some(name) = names.iter().find(|name| !seen.insert(**name)) {
        return Err(Error::new(
            Code::InvalidRecord,
            format!("duplicate column {name}"),
        ));
    }
    let (mut wanted, mut warnings) = (Vec::new(), Warnings::default());
    for (root, (field, column)) in schema.iter().zip(plan.names.bind(&names)).enumerate() {
        wanted.extend(column.map(|_| root));
        match (column, cast::natural(field.data_type())) {
            // Without a value the type is not known yet.
            _ if field.data_type().is_null() => {}
            (Some(column), Some(natural)) => fields.observe_column(column, natural),
            (Some(_), None) => {}
            (None, _) if field.name() == PANDAS_INDEX || field.name() == hidden::ORDER => {}
            (None, Some(natural)) => fields.observe_type(field.name(), natural),
            (None, None) => {
                let warning = Warning::new(
                    WarningCode::ColumnSkipped,
                    "its Parquet type has no Delta equivalent, so it is left out",
                )
                .with_remedy("list it in except_column_list");
                warnings.push(warning.in_column(field.name()).at(&*chunk.name));
            }
        }
    }
    fields.require_known(!wanted.is_empty(), &chunk.path)?;
    Ok((wanted, warnings))
}

/// Rows of each batch of a chunk, so that all are about as large: the reader reserves room for whole batches, and
/// what it reserves counts as memory for as long as the events wait.
fn batch_rows(rows: usize) -> usize {
    let batches = rows.div_ceil(BATCH_EVENTS).max(1);
    rows.div_ceil(batches)
}

fn add_batch<'p>(
    plan: &'p DecodePlan,
    chunk: &Chunk,
    fields: &mut FieldOrder<'_>,
    batch: &RecordBatch,
    first_row: u64,
) -> Result<Rows<'p>> {
    if let Some(sampler) = &mut fields.sampler {
        sampler.add_batch(plan, batch);
    }
    let mut arrays: Vec<Option<ArrayRef>> = vec![None; plan.columns.len()];
    for (field, array) in batch.schema().fields().iter().zip(batch.columns()) {
        if let Some(place) = fields
            .column(field.name())
            .and_then(|column| arrays.get_mut(column))
        {
            *place = Some(Arc::clone(array));
        }
    }
    let source = RecordSource {
        file: Arc::clone(&chunk.name),
        records: Arc::new(BatchRecords {
            batch: batch.clone(),
            first_row,
        }),
    };
    let mut rows = Rows::new(plan, &source)?.with_path(&chunk.path);
    for (index, column) in plan.columns.iter().enumerate() {
        match arrays.get(index) {
            Some(Some(array)) if cast::is_ready(array, &column.data_type) => {
                rows.set_ready(index, array);
            }
            Some(None) if column.default.is_none() => rows.set_missing(index),
            _ => {}
        }
    }
    if rows.push_ready(first_row, batch.num_rows()) {
        return Ok(rows);
    }
    for (row, place) in (first_row..).zip(0..batch.num_rows()) {
        let event = Event::flat(Place {
            row,
            ..Place::default()
        });
        let cell = |index: usize| match arrays.get(index) {
            Some(Some(array)) => Cell::Arrow(array, place),
            // The file's schema lacks the column (R-N5).
            _ => Cell::NotAuthored,
        };
        rows.push(&event, cell, None)?;
    }
    Ok(rows)
}

/// The rows of a batch; they have no lines.
#[derive(Debug)]
struct BatchRecords {
    batch: RecordBatch,
    first_row: u64,
}

impl RawRecords for BatchRecords {
    fn line(&self, _: u64) -> Option<u64> {
        None
    }

    fn json(&self, row: u64) -> Option<String> {
        let place = usize::try_from(row.checked_sub(self.first_row)?).ok()?;
        if place >= self.batch.num_rows() {
            return None;
        }
        let columns = self
            .batch
            .schema_ref()
            .fields()
            .iter()
            .zip(self.batch.columns());
        // A value without a Delta type, such as a timestamp in nanoseconds, is converted so that it can be replayed.
        let printed = columns.filter_map(|(field, array)| {
            let own = array.slice(place, 1);
            let converted =
                |to: &DataType| single(to, |column| append_arrow(column, array, place)).ok();
            let value = match json::Encoder::new(&own) {
                Ok(_) => own,
                Err(_) => converted(&cast::natural(array.data_type())?)
                    .or_else(|| converted(&DataType::Utf8))?,
            };
            Some((field.name(), value))
        });
        let mut out = Vec::new();
        json::write_rows(&RecordBatch::try_from_iter(printed).ok()?, &mut out).ok()?;
        Some(String::from_utf8_lossy(&out).trim_end().to_owned())
    }
}

/// Calls `visit` with a hash of each row, or of only so many rows that are spread over the file.
pub(crate) fn visit_rows(
    input: Input,
    count: Option<usize>,
    visit: &mut dyn FnMut(u64),
) -> Result<()> {
    guarded(|| {
        let file = ParquetCutter::new(input, None)?.into_file();
        let metadata = file.metadata.clone();
        let rows = usize::try_from(metadata.metadata().file_metadata().num_rows()).unwrap_or(0);
        let mut reader = ParquetRecordBatchReaderBuilder::new_with_metadata(file, metadata);
        if let Some(count) = count.filter(|count| *count < rows) {
            let picked = (0..count).map(|number| number * rows / count);
            let ranges = picked.map(|row| row..row + 1);
            reader = reader
                .with_row_selection(RowSelection::from_consecutive_ranges(ranges, rows))
                .with_row_selection_policy(RowSelectionPolicy::Selectors);
        }
        for batch in reader.build().map_err(broken)? {
            let batch = batch.map_err(broken)?;
            let names = batch
                .schema_ref()
                .fields()
                .iter()
                .map(|field| field.name().as_str());
            let columns = Vec::from_iter(names.zip(batch.columns()));
            for digest in content_digests(&columns, batch.num_rows())? {
                visit(digest);
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_of_a_chunk_are_about_as_large() {
        let cases = [
            (0, 0),
            (1, 1),
            (BATCH_EVENTS, BATCH_EVENTS),
            (BATCH_EVENTS + 1, BATCH_EVENTS / 2 + 1),
            (83_334, 41_667),
        ];
        for (rows, expected) in cases {
            assert_eq!(batch_rows(rows), expected, "{rows} rows");
        }
    }
}
