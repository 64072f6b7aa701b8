//! Cuts the rows that a task merges into intervals of the table's `cluster_by` column.
//!
//! The task samples the column, and cuts at its quantiles. It sets each interval's rows aside as the merge yields them, and
//! then writes one interval after another, so each file is still sorted by key. The cuts are not stored: later plans learn
//! the intervals from the statistics of the files.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::{DataType, Field, Schema, TimestampMicrosecondType, UInt32Type};
use arrow::row::Rows;
use tidegate_change::{Error, Result};
use tidegate_delta::data::{ReadOptions, read_rest};
use tidegate_merge::key_rows;
use xxhash_rust::xxh3::xxh3_64;

use super::file_runs::InputFile;
use super::merged_rows::MergedRows;
use super::sorted::{SortKeys, too_many};
use crate::events::ranges::key::Key;
use crate::events::ranges::splitters::successor;
use crate::maintenance::key_map::{sort_columns, sort_keys};
use crate::resources::limits::Limits;
use crate::resources::spill::SpillDirectory;
use crate::resources::spill::kept_batches::KeptBatches;
use crate::table::TableView;

/// The rows that a task samples. Each of 32 intervals then has its share of the rows within about a tenth.
const SAMPLES: usize = 4096;
/// Rows that fill only a few intervals are cut into up to this many smaller ones, so that readers skip most of them too.
const SMALL_INTERVALS_MAX: u64 = 16;
/// How many times smaller those may be.
pub(super) const SMALL_INTERVAL_PARTS: u64 = 4;

/// Merged rows by interval.
#[derive(Debug)]
pub(super) struct Intervals {
    column: String,
    /// The least value of each interval but the first.
    cuts: Vec<Key>,
    /// The rows of each interval in key order, with their origins as two more columns.
    rows: Vec<KeptBatches>,
    held_bytes_max: usize,
    directory: Arc<SpillDirectory>,
}

impl Intervals {
    /// Chooses intervals of about so many bytes for the rows of some inputs. None if they need no cut.
    ///
    /// # Errors
    /// Failures of storage.
    pub(super) async fn choose(
        table: &TableView,
        column: &Field,
        inputs: &[InputFile],
        interval_bytes: u64,
        (limits, directory): (&Limits, &Arc<SpillDirectory>),
    ) -> Result<Option<Self>> {
        let (mut values, bytes) = sample(table, column, inputs).await?;
        values.sort_unstable();
        let cuts = cuts(&values, interval_count(bytes, interval_bytes));
        let kept = || KeptBatches::new(directory, usize::MAX);
        Ok((!cuts.is_empty()).then(|| Self {
            column: column.name().clone(),
            rows: std::iter::repeat_with(kept).take(cuts.len() + 1).collect(),
            cuts,
            held_bytes_max: limits.held_bytes(),
            directory: Arc::clone(directory),
        }))
    }

    /// Sets the next rows aside.
    ///
    /// # Errors
    /// Failures of the temporary disk.
    pub(super) fn push(&mut self, merged: &MergedRows) -> Result<()> {
        let mut positions = vec![Vec::new(); self.rows.len()];
        for (position, value) in (0..).zip(&ordered(&merged.rows, &self.column)?) {
            let interval = self.cuts.partition_point(|cut| **cut <= *value.data());
            positions[interval].push(position);
        }
        let rows = with_origins(merged)?;
        for (kept, positions) in self.rows.iter_mut().zip(positions) {
            if !positions.is_empty() {
                let part = take_record_batch(&rows, &UInt32Array::from(positions));
                kept.push(part.map_err(failed)?)?;
            }
        }

        if self.rows.iter().map(KeptBatches::held_bytes).sum::<usize>() > self.held_bytes_max {
            let spill = Arc::new(self.directory.file()?);
            for kept in &mut self.rows {
                kept.spill_joined(&spill)?;
            }
        }
        Ok(())
    }

    /// The rows of each interval.
    pub(super) fn into_rows(
        self,
        table: &TableView,
    ) -> impl Iterator<Item = impl Iterator<Item = Result<MergedRows>> + Send> + Send {
        let restored = move |batch: Result<RecordBatch>| without_origins(table, &batch?);
        let intervals = self.rows.into_iter();
        intervals.map(move |mut kept| kept.take_joined().map(restored))
    }
}

fn interval_count(bytes: u64, interval_bytes: u64) -> u64 {
    let small = bytes / (interval_bytes / SMALL_INTERVAL_PARTS).max(1);
    (bytes / interval_bytes.max(1)).max(small.min(SMALL_INTERVALS_MAX))
}

/// The ascending cuts that divide a sorted sample into about `count` intervals of equal size.
///
/// A value that fills two intervals gets one to itself. If 97% of a stream's rows are of today, the rows of all other days
/// would otherwise be in today's file, which no query could then skip.
fn cuts(values: &[Key], count: u64) -> Vec<Key> {
    let share = values.len() as u64 / count.max(1);
    let mut cuts = Vec::new();
    let mut filled = 0;
    for equal in values.chunk_by(|a, b| a == b).filter(|_| count > 1) {
        let rows = equal.len() as u64;
        if rows >= 2 * share {
            cuts.extend([equal[0].clone(), successor(&equal[0])]);
            filled = 0;
        } else if filled > 0 && filled + rows / 2 >= share {
            cuts.push(equal[0].clone());
            filled = rows;
        } else {
            filled += rows;
        }
    }
    cuts
}

/// The values of some live rows that the task takes, and the bytes that all of those rows have in their files.
async fn sample(
    table: &TableView,
    column: &Field,
    inputs: &[InputFile],
) -> Result<(Vec<Key>, u64)> {
    let total: usize = inputs.iter().map(|input| input.rows.len()).sum();
    let interval = u32::try_from(total.div_ceil(SAMPLES).max(1)).map_err(|_| too_many())?;
    let mut values = Vec::new();
    let mut bytes = 0;
    for input in inputs {
        let mut fields = vec![Arc::new(column.clone())];
        if !input.keys.is_everything() {
            let keys = sort_columns(table);
            let others = keys
                .fields()
                .iter()
                .filter(|key| key.name() != column.name());
            fields.extend(others.cloned());
        }
        // The offset varies, because values may repeat with the interval.
        let jittered = |start: u32| {
            let offset = xxh3_64(&start.to_le_bytes()) % u64::from(interval);
            start.saturating_add(offset as u32)
        };
        let positions = input.rows.clone().step_by(interval as usize).map(jittered);
        let positions = positions.filter(|position| input.rows.contains(position));
        let options = ReadOptions::at(Arc::new(Schema::new(fields)), positions.collect());
        let read = read_rest(
            &input.root,
            &table.schema,
            &input.file,
            &options,
            &input.dead,
        );
        let rows = read.await?.collect().await?.rows;

        let before = values.len();
        let sampled = ordered(&rows, column.name())?;
        let sampled = sampled.iter().map(|value| Key::from(value.data()));
        if input.keys.is_everything() {
            values.extend(sampled);
        } else {
            let keys = sort_keys(table, &rows, table.keys_of(&rows)?)?;
            let is_taken = keys.iter().map(|key| input.keys.contains(key.data()));
            values.extend(
                sampled
                    .zip(is_taken)
                    .filter_map(|(value, is)| is.then_some(value)),
            );
        }
        let taken = (values.len() - before) as u64 * u64::from(interval);
        bytes += input.file.size.unsigned_abs() * taken / input.file.num_records()?.max(1);
    }
    Ok((values, bytes))
}

/// The values of a column as comparable bytes. Statistics round timestamps to milliseconds, so no cut is finer than that.
fn ordered(rows: &RecordBatch, name: &str) -> Result<Rows> {
    let column = rows.column_by_name(name);
    let column = column.ok_or_else(|| Error::internal("rows lack the cluster_by column"))?;
    match column.as_primitive_opt::<TimestampMicrosecondType>() {
        Some(times) => {
            let millis = times.unary::<_, TimestampMicrosecondType>(|us| us.div_euclid(1000));
            key_rows(&[Arc::new(millis)])
        }
        None => key_rows(std::slice::from_ref(column)),
    }
}

fn with_origins(merged: &MergedRows) -> Result<RecordBatch> {
    let inputs = merged.origins.iter().map(|(input, _)| *input as u32);
    let live_rows = merged.origins.iter().map(|(_, live_row)| *live_row);
    let origins: [ArrayRef; 2] = [
        Arc::new(UInt32Array::from_iter_values(inputs)),
        Arc::new(UInt32Array::from_iter_values(live_rows)),
    ];
    let mut fields = merged.rows.schema_ref().fields().to_vec();
    for name in ["__tidegate_input", "__tidegate_live_row"] {
        fields.push(Arc::new(Field::new(name, DataType::UInt32, false)));
    }
    let columns = merged.rows.columns().iter().cloned().chain(origins);
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns.collect()).map_err(failed)
}

fn without_origins(table: &TableView, batch: &RecordBatch) -> Result<MergedRows> {
    let count = batch.num_columns().saturating_sub(2);
    let [inputs, live_rows] =
        [count, count + 1].map(|at| batch.column(at).as_primitive::<UInt32Type>().values());
    let inputs = inputs.iter().map(|input| *input as usize);
    let rows = batch.project(&Vec::from_iter(0..count)).map_err(failed)?;
    Ok(MergedRows {
        hashes: SortKeys::of(table, &rows)?.into_hashes(),
        origins: inputs.zip(live_rows.iter().copied()).collect(),
        rows,
    })
}

fn failed(error: arrow::error::ArrowError) -> Error {
    Error::internal("failed to divide rows into intervals").with_source(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of sampled values in each interval.
    fn sizes(values: impl Iterator<Item = u8>, count: u64) -> Vec<usize> {
        let values: Vec<Key> = values.map(|value| Key::from_iter([value])).collect();
        let cuts = cuts(&values, count);
        assert!(cuts.is_sorted());
        let mut sizes = vec![0; cuts.len() + 1];
        for value in &values {
            sizes[cuts.partition_point(|cut| cut <= value)] += 1;
        }
        sizes
    }

    #[test]
    fn intervals_have_equal_shares() {
        assert_eq!(sizes(0..100, 4), [25; 4]);
        assert_eq!(sizes(0..100, 1), [100]);
        assert_eq!(sizes(std::iter::empty(), 4), [0]);
    }

    #[test]
    fn a_frequent_value_has_an_interval_to_itself() {
        let today = std::iter::repeat_n(200, 97);
        assert_eq!(sizes((1..4).chain(today), 8), [3, 97, 0]);
    }

    #[test]
    fn few_rows_get_smaller_intervals() {
        let counts = [1, 3, 8, 32, 100, 400].map(|bytes| interval_count(bytes << 20, 8 << 20));
        assert_eq!(counts, [0, 1, 4, 16, 16, 50]);
    }
}
