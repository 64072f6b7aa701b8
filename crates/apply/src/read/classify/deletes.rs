//! What a delete can tell about the row that it removes: its sequence (R-T10) and its values (R-T8).

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, Scalar, make_comparator};
use arrow::buffer::BooleanBuffer;
use arrow::compute::kernels::zip::zip;
use arrow::compute::{SortOptions, filter};
use arrow::error::ArrowError;
use serde_json::Value;
use tidegate_change::by_name::field_positions;
use tidegate_change::sequence::lowest;
use tidegate_change::source::{FROM_PATH, InputOrder, SourceOperation};
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Error, Result, SourceBatch, hidden, json};
use tidegate_merge::EventKind;

use super::{Classified, Classifier};
use crate::events::source_rank::SourceRank;
use crate::read::text_sequence::SequenceForms;

impl Classifier {
    /// The columns that the conditions for deletes and truncates read.
    pub(crate) fn operation_columns(&self) -> Vec<String> {
        let conditions = self.deletes.iter().chain(&self.truncates);
        conditions
            .flat_map(|own| own.columns())
            .map(str::to_owned)
            .collect()
    }

    fn sequence_columns(&self) -> impl Iterator<Item = &String> {
        self.spec.sequence_by.iter().flat_map(|by| by.names())
    }

    /// Whether a column's values come from the row, and not from its envelope or its place.
    fn is_of_row(&self, name: &String) -> bool {
        !name.starts_with("_source_")
            && !self
                .spec
                .source
                .metadata_columns
                .values()
                .any(|own| own == name)
    }

    /// Adds the deletes with a filler to the events without a sequence. Takes those deletes out of them that follow the
    /// earlier events of their key in a Kafka partition, or whose zero may be real, and returns their rows, ascending.
    pub(super) fn undated_deletes(
        &self,
        batch: &SourceBatch,
        source: &RecordBatch,
        null_sequence: &mut BooleanBuffer,
    ) -> Result<Vec<usize>> {
        if !self.batch.checks_deletes || !batch.operations.contains(&SourceOperation::Delete) {
            return Ok(Vec::new());
        }
        let has_fillers = self.may_have_fillers(batch);
        let columns = self.sequence_columns().filter_map(|name| {
            let may_be_filler =
                has_fillers && self.is_of_row(name) && !self.spec.keys.contains(name);
            Some((source.column_by_name(name)?, may_be_filler))
        });
        let columns: Vec<(&ArrayRef, bool)> = columns.collect();
        let is_ordered = self.batch.input_order == Some(InputOrder::Ordered);
        let offsets = batch.origin.offsets.as_ref().filter(|_| is_ordered);
        let (mut invalid, mut undated) = (Vec::from_iter(null_sequence.iter()), Vec::new());
        for row in (0..batch.len()).filter(|row| batch.operations[*row] == SourceOperation::Delete)
        {
            let mut has_null = false;
            for (values, may_be_filler) in &columns {
                has_null |= values.is_null(row);
                invalid[row] |= *may_be_filler && is_filler(&json::value_at(values, row)?);
            }
            let has_offset = offsets.is_some_and(|own| own[row].is_some());
            let is_undated = match has_offset {
                true => invalid[row] || has_null,
                false => invalid[row] && !has_null && is_ordered && self.has_values(batch, row)?,
            };
            if is_undated {
                invalid[row] = false;
                undated.push(row);
            }
        }
        *null_sequence = invalid.into();
        Ok(undated)
    }

    /// Whether a delete has other values than fillers outside its key and sequence, as in `{id: 1, version: 0, name: "ann"}`.
    ///
    /// Its zero is then probably real. It still must not count as the sequence, because Debezium also fills columns with
    /// their defaults, and such a delete would be dropped as late. The sequence of the key is right in both cases.
    fn has_values(&self, batch: &SourceBatch, row: usize) -> Result<bool> {
        let fields = batch.columns.schema_ref().fields();
        for (field, values) in fields.iter().zip(batch.columns.columns()) {
            let name = field.name();
            if !self.is_of_row(name)
                || self.spec.keys.contains(name)
                || self.sequence_columns().any(|own| own == name)
                || field.metadata().contains_key(FROM_PATH)
            {
                continue;
            }
            let value = json::value_at(values, row)?;
            if (value.is_number() || value.is_string()) && !is_filler(&value) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the events may come from PostgreSQL through Debezium. Flattened events need not tell their connector.
    pub(super) fn may_have_fillers(&self, batch: &SourceBatch) -> bool {
        let source = &self.spec.source;
        let positions = batch.position.as_ref().and_then(|own| own.as_struct_opt());
        matches!(
            source.format,
            SourceFormat::Debezium | SourceFormat::DebeziumFlat
        ) && source.check_delete_keys != Some(false)
            && positions.is_none_or(|own| own.column_by_name("lsn").is_some())
    }

    /// Adds what the merge needs to break ties in the source's order.
    pub(super) fn prepare_ties(
        &self,
        batch: &SourceBatch,
        undated: &[usize],
        mut changes: Classified,
    ) -> Result<Classified> {
        let events = changes.events_in_batch.values();
        if self.batch.reads_numbers {
            changes.ranks = SourceRank::of_numbers(batch, events);
        } else if self.batch.input_order.is_some() {
            changes.ranks = SourceRank::of_events(batch, self.spec.source.format, events);
        }
        if self.batch.input_order.is_none() {
            return Ok(changes);
        }
        if !undated.is_empty() {
            let events = changes.events_in_batch.len();
            changes.ranks.resize(events, SourceRank::default());
            let rows = changes.events_in_batch.values().iter();
            let is_dated = |row: &u32| Some(undated.binary_search(&(*row as usize)).is_err());
            let is_dated: BooleanArray = rows.map(is_dated).collect();
            for (rank, is_dated) in changes.ranks.iter_mut().zip(is_dated.values()) {
                rank.set_undated(!is_dated);
            }
            let dated = filter(&changes.sequence, &is_dated).map_err(failed)?;
            changes.forms =
                SequenceForms::of(&[&dated, &changes.truncates], &self.inferred_members);
            // Any sequence will do until the merge replaces it.
            let unknown = Scalar::new(lowest(&self.sequence_type)?);
            changes.sequence = zip(&is_dated, &changes.sequence, &unknown).map_err(failed)?;
        }
        if changes.kinds.contains(&EventKind::Delete) {
            self.unset_stand_ins(batch, &mut changes)?;
        }
        Ok(changes)
    }

    /// Keeps only those values of deletes that can show an update's old image: not a column's default, not a directory's
    /// name, and nothing of an event that its envelope calls a delete, unless that is half of a key change (R-K10).
    fn unset_stand_ins(&self, batch: &SourceBatch, changes: &mut Classified) -> Result<()> {
        let (rows, kinds) = (changes.events_in_batch.values(), &changes.kinds);
        let is_upsert = |event: usize| kinds[event] == EventKind::Upsert;
        // Without a real value in its sequence, the other values of a delete may be fillers too.
        let has_whole_rows = self.sequence_columns().any(|name| self.is_of_row(name));
        let changes_key = |event: usize| {
            let (next, old) = (rows[event] as usize + 1, batch.old_keys.as_ref());
            old.is_some_and(|old| next < old.len() && old.is_valid(next))
                && has_whole_rows
                && !changes
                    .ranks
                    .get(event)
                    .is_some_and(|rank| rank.is_undated())
        };
        let mask = |keeps: &dyn Fn(usize) -> bool| {
            BooleanBuffer::collect_bool(kinds.len(), |event| is_upsert(event) || keeps(event))
        };
        let by_envelope = self
            .spec
            .source
            .format
            .has_envelope()
            .then(|| mask(&changes_key));
        let fields = batch.columns.schema_ref().fields();
        let positions = field_positions(fields);
        for (column, own) in self.layout.payload_columns().zip(&mut changes.payload) {
            let Some(values) = own
                .values
                .as_ref()
                .filter(|_| column.name != hidden::COMMIT_TIME)
            else {
                continue;
            };
            let field = positions.get(column.name.as_str()).map(|at| &fields[*at]);
            let by_column = if field.is_some_and(|field| field.metadata().contains_key(FROM_PATH)) {
                Some(mask(&|_| false))
            } else if let Some(default) = self.default_of(&column.name)? {
                let compare = make_comparator(values, &default, SortOptions::default());
                let compare = compare.map_err(failed)?;
                Some(mask(&|event| compare(event, 0).is_ne()))
            } else {
                None
            };
            let masks = [own.authored.take(), by_envelope.clone(), by_column];
            own.authored = masks.into_iter().flatten().reduce(|all, next| &all & &next);
        }
        Ok(())
    }
}

/// Whether a value is zero, empty or the epoch.
fn is_filler(value: &Value) -> bool {
    match value {
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => {
            text.bytes().all(|byte| matches!(byte, b'0' | b'.'))
                || text == "1970-01-01"
                || text.starts_with("1970-01-01T00:00:00")
        }
        _ => false,
    }
}

fn failed(error: ArrowError) -> Error {
    Error::internal("failed to prepare deletes").with_source(error)
}
