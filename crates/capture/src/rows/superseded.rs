//! Drops the corrections that the stream has made unnecessary.
//!
//! A comparison reads rows that are ahead of the stream, and its corrections are ordered before the changes during the
//! read. Those changes override them, but a table with history would keep them as versions that never existed.

use std::collections::HashMap;
use std::path::Path;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::row::{RowConverter, SortField};
use tidegate_change::numbers::{self, NonNumbers};
use tidegate_change::source::SourceOperation::{Delete, Truncate};
use tidegate_change::temp_rows::failed;
use tidegate_change::{Error, Result, capture};
use tokio::task::yield_now;
use xxhash_rust::xxh3::xxh3_128;

use crate::{Layout, Staged, StagedWriter};

/// Most keys that are tracked for one comparison, which take about 70 MB.
const KEYS_MAX: usize = 1_500_000;

/// The keys that the stream has changed since a comparison began.
#[derive(Debug, Default)]
pub(crate) struct Superseded {
    /// By hash: whether a delete or a whole row was among the key's changes.
    keys: HashMap<u128, bool>,
    is_truncated: bool,
    /// Whether a version may have values from a later time.
    pub(crate) is_inexact: bool,
}

/// A transform may change the case of a key's name.
fn column(events: &RecordBatch, name: &str) -> Result<ArrayRef> {
    let mut columns = events.schema_ref().fields().iter().zip(events.columns());
    let found = columns.find(|(field, _)| field.name().eq_ignore_ascii_case(name));
    found
        .map(|(_, column)| ArrayRef::clone(column))
        .ok_or_else(|| Error::internal(format!("events lack the column {name}")))
}

fn hashes(events: &RecordBatch, layout: &Layout) -> Result<Vec<u128>> {
    let columns = layout.keys().into_iter().map(|name| {
        let values = column(events, &name)?;
        // A correction may spell a number differently from the stream.
        if layout.numbers.contains_key(&name) {
            return numbers::to_text(&values, NonNumbers::Keep);
        }
        Ok(values)
    });
    let columns = columns.collect::<Result<Vec<_>>>()?;
    let fields = columns
        .iter()
        .map(|own| SortField::new(own.data_type().clone()));
    let rows = RowConverter::new(fields.collect())
        .and_then(|converter| converter.convert_columns(&columns))
        .map_err(failed)?;
    Ok(rows.iter().map(|row| xxh3_128(row.data())).collect())
}

impl Superseded {
    /// Notes changes from the stream.
    pub(crate) async fn note(&mut self, changes: &Staged, layout: &Layout) -> Result<()> {
        for events in changes.batches() {
            let events = events?;
            let letters = column(&events, capture::OPERATION)?;
            let letters = letters
                .as_string_opt::<i32>()
                .ok_or_else(|| Error::internal("expected operations as strings"))?;
            let unchanged = events.column_by_name(capture::UNCHANGED);
            for (row, hash) in hashes(&events, layout)?.into_iter().enumerate() {
                self.is_truncated |= letters.value(row) == capture::letter(Truncate);
                if self.keys.len() == KEYS_MAX {
                    self.is_inexact = true;
                    return Ok(());
                }
                *self.keys.entry(hash).or_default() |= letters.value(row)
                    == capture::letter(Delete)
                    || unchanged.is_none_or(|own| own.is_null(row));
            }
            yield_now().await;
        }
        Ok(())
    }

    /// The corrections that are still needed. A key with only partial updates needs its own for the other values.
    pub(crate) async fn filter(
        &mut self,
        corrections: Staged,
        layout: &Layout,
        directory: &Path,
    ) -> Result<Option<Staged>> {
        if self.is_truncated || self.keys.is_empty() {
            return Ok((!self.is_truncated).then_some(corrections));
        }
        let mut needed = StagedWriter::derived_from([&corrections], directory);
        for events in corrections.batches() {
            let events = events?;
            let is_needed = hashes(&events, layout)?.into_iter().map(|hash| {
                let is_whole = self.keys.get(&hash).copied();
                self.is_inexact |= is_whole == Some(false);
                is_whole != Some(true)
            });
            let is_needed = BooleanArray::from(Vec::from_iter(is_needed));
            needed.write(&filter_record_batch(&events, &is_needed).map_err(failed)?)?;
            yield_now().await;
        }
        needed.finish()
    }
}
