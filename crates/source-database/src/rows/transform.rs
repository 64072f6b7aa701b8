//! Applies a table's `transform` to captured events.
//!
//! The query sees the new row of each insert and update. Deletes and truncates bypass it, so it must return the key
//! unchanged. A row that it filters out becomes a delete, because an earlier version may have passed.

use std::path::Path;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch, StringArray, UInt32Array,
};
use arrow::compute::{concat_batches, filter, filter_record_batch, take};
use arrow::datatypes::{DataType, Field, Int64Type, Schema};
use futures::{TryStreamExt, stream};
use tidegate_capture::{Layout, ORIGINALS, Staged, StagedWriter};
use tidegate_change::numbers::{VALUE_TYPES, element_type};
use tidegate_change::source::SourceOperation;
use tidegate_change::{Error, LastingWarnings, Result, capture};
use tidegate_engine::statements::ViewCounts;
use tidegate_query::Rows;
use tidegate_stream::host::{Host, ROW_NUMBER, TransformInput};
use tidegate_stream::spec::{StreamSpec, Target, invalid};
use tidegate_stream::staging::failed;

use super::copied_columns;
use super::events::{self, control};
use super::filter::{Evaluator, RowFilter, inexact_warning};
use super::transform_numbers::TransformNumbers;
use crate::spec::DatabaseSettings;

/// The query runs once for about this many bytes of events.
const GROUP_BYTES: usize = 16 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Transform {
    host: Host,
    table: String,
    sql: String,
    /// Receives the tables that the query reads.
    lookups: ViewCounts,
    /// Decides instead of the query, if that is only a filter.
    filter: Option<Arc<RowFilter>>,
    numbers: TransformNumbers,
    input: Layout,
    /// The columns of its result, and the row id of a table without a key.
    pub(crate) output: Layout,
}

/// The columns that the query sees: all but the row id.
fn visible(layout: &Layout) -> &[Field] {
    &layout.fields[..layout.fields.len() - usize::from(!layout.has_key)]
}

fn changed_key(name: &str) -> Error {
    invalid(format!(
        "transform: expected the key column {name} unchanged in the result"
    ))
    .with_hint("select it as it is, because deletes identify their row by it")
}

impl Transform {
    /// Plans a target's query, if it has one, to find its columns.
    pub(crate) async fn of(
        host: &Host,
        spec: &StreamSpec,
        target: &Target,
        input: &Layout,
    ) -> Result<Option<Self>> {
        let Some(sql) = &target.transform else {
            return Ok(None);
        };
        let mut transform = Self {
            host: host.clone(),
            table: target.name.clone(),
            sql: sql.clone(),
            lookups: ViewCounts::default(),
            filter: RowFilter::of(target, input)?.map(Arc::new),
            numbers: TransformNumbers::default(),
            input: input.clone(),
            output: Layout {
                filter: None,
                ..input.clone()
            },
        };
        let empty = RecordBatch::new_empty(Arc::new(Schema::new(input.fields.clone())));
        let selected = BooleanArray::from(Vec::<bool>::new());
        if transform.filter.is_none() {
            let rows = transform.numbered(&empty, &selected)?;
            transform.numbers = Box::pin(transform.plan_numbers(spec, &rows)).await?;
        }
        let (rows, _) = transform.query(&empty, &selected).await?;
        let fields = rows.schema_ref().fields().iter();
        let mut fields: Vec<_> = fields.map(|own| (**own).clone()).collect();
        fields.extend(input.fields.last().filter(|_| !input.has_key).cloned());
        let position = |at: &usize| {
            let key = &input.fields[*at];
            let is_key = |own: &Field| {
                own.name().eq_ignore_ascii_case(key.name()) && own.data_type() == key.data_type()
            };
            fields
                .iter()
                .position(is_key)
                .ok_or_else(|| changed_key(key.name()))
        };
        transform.output.key_positions = input
            .key_positions
            .iter()
            .map(position)
            .collect::<Result<_>>()?;
        for (to, from) in transform
            .output
            .key_positions
            .iter()
            .zip(&input.key_positions)
        {
            fields[*to] = input.fields[*from].clone();
        }
        if transform.filter.is_none() && !input.numbers.is_empty() {
            let copies = copied_columns(sql, &input.numbers);
            let is_text = |field: &&Field| *element_type(field.data_type()) == DataType::Utf8;
            let number = |field: &Field| {
                let mut copies = copies.iter();
                let (_, column) =
                    copies.find(|(name, _)| name.eq_ignore_ascii_case(field.name()))?;
                Some((field.name().clone(), column.clone()))
            };
            transform.output.numbers = fields.iter().filter(is_text).filter_map(number).collect();
            let results = transform.numbers.results.clone();
            transform.output.numbers.extend(results);
        }
        transform.output.fields = fields;
        // The query above had no rows, so its versions are not recorded.
        transform.lookups = host.lookups.of(&target.name);
        Ok(Some(transform))
    }

    /// Finds the numbers that the query computes with, and the results that depend on them.
    async fn plan_numbers(
        &self,
        spec: &StreamSpec,
        rows: &RecordBatch,
    ) -> Result<TransformNumbers> {
        let sources = [self.input.source.clone()].into();
        let is_text = |column: &str| spec.chooses_text(&sources, column);
        let mut numbers = TransformNumbers::of(&self.sql, &self.input, is_text);
        if !numbers.is_empty() {
            let [narrow, .., wide] = VALUE_TYPES;
            let narrow = self
                .run_query(numbers.to_decimals(rows, &[narrow])?)
                .await?;
            let wide = self.run_query(numbers.to_decimals(rows, &[wide])?).await?;
            numbers.find_results(narrow.schema_ref(), wide.schema_ref());
        }
        Ok(numbers)
    }

    /// The selected events as the query sees them, each with its position.
    fn numbered(&self, events: &RecordBatch, selected: &BooleanArray) -> Result<RecordBatch> {
        let mut fields = visible(&self.input).to_vec();
        let mut columns = events.columns()[..fields.len()].to_vec();
        fields.push(Field::new(ROW_NUMBER, DataType::Int64, true));
        columns.push(Arc::new(Int64Array::from_iter_values(
            (0..).take(events.num_rows()),
        )));
        let rows = RecordBatch::try_new(Arc::new(Schema::new(fields)), columns);
        rows.and_then(|rows| filter_record_batch(&rows, selected))
            .map_err(failed)
    }

    /// Runs the query on the selected events. Returns its rows, and the event of each.
    async fn query(
        &self,
        events: &RecordBatch,
        selected: &BooleanArray,
    ) -> Result<(RecordBatch, Int64Array)> {
        let mut rows = self.numbered(events, selected)?;
        if self.filter.is_none() {
            let input = self.numbers.to_decimals(&rows, &VALUE_TYPES)?;
            rows = self.run_query(input).await?;
        }
        let origins = rows.remove_column(rows.schema().index_of(ROW_NUMBER).map_err(failed)?);
        let origins = origins.as_primitive_opt::<Int64Type>().cloned();
        let origins = origins.ok_or_else(|| Error::internal("row numbers are not integers"))?;
        Ok((self.numbers.to_text(&rows, events, &origins)?, origins))
    }

    /// The upserts that the filter selects.
    async fn passing(
        &self,
        events: &RecordBatch,
        is_upsert: &BooleanArray,
        evaluator: &Evaluator,
    ) -> Result<BooleanArray> {
        let Some(filter) = &self.filter else {
            return Ok(is_upsert.clone());
        };
        let upserts = filter_record_batch(events, is_upsert).map_err(failed)?;
        let verdicts = filter.evaluate(&upserts, evaluator).await?;
        for column in &verdicts.inexact {
            let warning = inexact_warning(
                column,
                "its condition could not be evaluated there for some rows",
            );
            // A warning is a commit, so a known one is not repeated.
            let (snapshot, _) = self.host.sink.latest(&self.table).await?;
            let mut known: LastingWarnings = snapshot.domain(LastingWarnings::DOMAIN)?;
            if known.record(&warning, self.host.now_ms()) {
                self.host.sink.tables().warn(&self.table, &warning).await?;
            }
        }
        let mut passing = verdicts.passing.values().iter();
        let selected = is_upsert
            .values()
            .iter()
            .map(|is_upsert| is_upsert && passing.next() == Some(true));
        Ok(Vec::from_iter(selected).into())
    }

    async fn run_query(&self, rows: RecordBatch) -> Result<RecordBatch> {
        let count_max = rows.num_rows();
        let input = TransformInput::Numbered(Rows::new(rows.schema(), stream::iter([Ok(rows)])));
        let mut result = self
            .host
            .transform(&self.sql, input, None, &self.lookups)
            .await?;
        let (mut batches, mut count) = (Vec::new(), 0);
        while let Some(batch) = result.next_batch().await? {
            count += batch.num_rows();
            if count > count_max {
                return Err(several_rows());
            }
            batches.push(batch);
        }
        concat_batches(result.schema(), &batches).map_err(failed)
    }

    /// Transforms a file. Unless it `deletes_filtered`, the rows that the query filters out are left out.
    pub(crate) async fn apply(
        &self,
        file: &Staged,
        deletes_filtered: bool,
        directory: &Path,
        evaluator: &Evaluator,
    ) -> Result<Option<Staged>> {
        let (mut input, mut output) = (
            events::read(file),
            StagedWriter::derived_from([file], directory),
        );
        loop {
            let (mut group, mut bytes) = (Vec::new(), 0);
            while bytes < GROUP_BYTES
                && let Some(batch) = input.try_next().await?
            {
                let sizes = batch
                    .columns()
                    .iter()
                    .map(|own| own.to_data().get_slice_memory_size());
                bytes += sizes.sum::<Result<usize, _>>().map_err(failed)?;
                group.push(batch);
            }
            let Some(schema) = group.first().map(RecordBatch::schema) else {
                return output.finish();
            };
            let events = concat_batches(&schema, &group).map_err(failed)?;
            drop(group);
            output.write(&self.convert(&events, deletes_filtered, evaluator).await?)?;
        }
    }

    async fn convert(
        &self,
        events: &RecordBatch,
        deletes_filtered: bool,
        evaluator: &Evaluator,
    ) -> Result<RecordBatch> {
        if self.filter.is_none()
            && control(events, capture::UNCHANGED)?
                .iter()
                .any(|own| own.is_some())
        {
            return Err(invalid("transform: a change in the log lacks an unchanged value").with_hint(
                "set REPLICA IDENTITY FULL on the source table, and run `tidegate pipeline recopy`",
            ));
        }
        let letters = control(events, capture::OPERATION)?;
        let [delete, truncate] =
            [SourceOperation::Delete, SourceOperation::Truncate].map(capture::letter);
        let is_upsert = BooleanArray::from_unary(letters, |own| own != delete && own != truncate);
        let selected = Box::pin(self.passing(events, &is_upsert, evaluator)).await?;
        let (rows, numbers) = self.query(events, &selected).await?;
        let mut origins = vec![None; events.num_rows()];
        for (row, number) in (0u32..).zip(&numbers) {
            let origin = number.and_then(|own| origins.get_mut(usize::try_from(own).ok()?));
            if origin.is_none_or(|origin| origin.replace(row).is_some()) {
                return Err(several_rows());
            }
        }
        let origins = UInt32Array::from(origins);
        let is_filtered = |row| is_upsert.value(row) && origins.is_null(row);
        let columns = rows.columns().iter().map(|own| take(own, &origins, None));
        let mut columns = columns.collect::<Result<Vec<_>, _>>().map_err(failed)?;
        self.restore_keys(events, &origins, &mut columns)?;
        let mut fields = self.output.fields.clone();
        let controls = events.schema_ref().fields().iter().zip(events.columns());
        for (field, column) in controls
            .skip(self.input.fields.len())
            .filter(|(field, _)| field.name() != ORIGINALS)
        {
            fields.push((**field).clone());
            columns.push(match field.name().as_str() {
                capture::OPERATION => {
                    let letter = |row| {
                        if is_filtered(row) {
                            delete
                        } else {
                            letters.value(row)
                        }
                    };
                    Arc::new(StringArray::from_iter_values(
                        (0..letters.len()).map(letter),
                    ))
                }
                _ => Arc::clone(column),
            });
        }
        let kept: Vec<_> = (0..letters.len())
            .map(|row| deletes_filtered || !is_filtered(row))
            .collect();
        let events = RecordBatch::try_new(Arc::new(Schema::new(fields)), columns);
        events
            .and_then(|own| filter_record_batch(&own, &kept.into()))
            .map_err(failed)
    }

    /// Gives every event its key, after checking that the query left it unchanged.
    fn restore_keys(
        &self,
        events: &RecordBatch,
        origins: &UInt32Array,
        columns: &mut Vec<ArrayRef>,
    ) -> Result<()> {
        let has_row = arrow::compute::is_not_null(origins).map_err(failed)?;
        let passed = |column: &ArrayRef| {
            filter(column, &has_row)
                .map(|own| own.to_data())
                .map_err(failed)
        };
        for (to, from) in self
            .output
            .key_positions
            .iter()
            .zip(&self.input.key_positions)
        {
            let key = Arc::clone(events.column(*from));
            match columns.get_mut(*to) {
                None => columns.push(key),
                Some(column) if passed(column)? == passed(&key)? => *column = key,
                Some(_) => return Err(changed_key(self.input.fields[*from].name())),
            }
        }
        Ok(())
    }
}

fn several_rows() -> Error {
    invalid("transform: expected at most one result row for each source row").with_hint(
        "join on a unique key, or transform the mirror's change feed in a second pipeline",
    )
}
