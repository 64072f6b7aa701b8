//! The keys of an append table's rows, and what a repeated snapshot does to them (R-K7).

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, RecordBatch, RecordBatchOptions};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{Field, Metadata, Schema};
use serde_json::Value;
use tidegate_change::position::position_keys;
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::source::{SourceBatch, SourceOperation};
use tidegate_change::spec::{ColumnChange, SOURCE_TABLE};
use tidegate_change::{Digest, Error, Result, json};
use tidegate_decode::{OrderRules, append_identity, without_unused_members};
use tidegate_privacy::row_ids::RecordIdentity;

use super::Classifier;
use super::classes::Class;
use crate::table::progress::sequence_from_json;

impl Classifier {
    /// The rules say which snapshots replace an append table's rows under `on_resnapshot: sync`.
    pub(crate) fn with_order(mut self, rules: &OrderRules) -> Self {
        let mut logs = rules.sources.values().chain([rules]);
        if self.layout.position.is_some()
            && logs.any(|log| log.first_resync.is_some() || log.synced.is_some())
        {
            self.resyncs = Some(Box::new(rules.clone()));
        }
        self
    }

    pub(super) fn append_keys(&self, batch: &SourceBatch) -> Result<ArrayRef> {
        self.identities(batch, &self.layout.column_changes)
    }

    /// The keys of events that were decoded with these column changes.
    pub(crate) fn identities(
        &self,
        batch: &SourceBatch,
        changes: &[ColumnChange],
    ) -> Result<ArrayRef> {
        let enveloped = &self.spec.source.metadata_columns;
        let original = |name| ColumnChange::original_name(changes, name);
        let enveloped: Vec<&str> = enveloped
            .values()
            .map(|name| original(name.as_str()))
            .collect();
        let is_content = |name: &str| !enveloped.contains(&name);
        let is_below = self.are_below(batch, |log| log.first_resync.as_ref())?;
        let batch = self.identifying_columns(batch)?;
        let batch = &*with_original_names(&batch, changes)?;
        let Some(sequence) = &batch.position else {
            return position_keys(batch, is_content);
        };
        let keys = position_keys(
            &SourceBatch {
                position: append_identity(sequence)?,
                ..batch.clone()
            },
            is_content,
        )?;
        if is_below.is_empty() {
            return Ok(keys);
        }
        // A new snapshot may reuse the file name or offsets of the one that it replaces. Its rows must not count as
        // duplicates of rows that are about to be deleted.
        let rows = batch.operations.iter().zip(is_below).enumerate();
        let distinct = rows.map(|(row, (operation, is_below))| {
            let mut key = keys.as_binary::<i32>().value(row).to_vec();
            if *operation == SourceOperation::Copy && is_below == Some(false) {
                let snapshot = without_unused_members(json::value_at(sequence, row)?);
                key.extend(Digest::of(snapshot.to_string().as_bytes()).0.iter().take(8));
            }
            Ok(Some(key))
        });
        Ok(Arc::new(distinct.collect::<Result<BinaryArray>>()?))
    }

    /// The events without the columns that a digest must not reveal.
    fn identifying_columns<'b>(&self, batch: &'b SourceBatch) -> Result<Cow<'b, SourceBatch>> {
        let is_stored = self.batch.identity == RecordIdentity::Stored;
        if self.batch.omitted.is_empty() && !is_stored {
            return Ok(Cow::Borrowed(batch));
        }
        let mut reduced = batch.clone();
        let mut fields = Vec::new();
        for (field, authored) in batch
            .columns
            .schema_ref()
            .fields()
            .iter()
            .zip(&mut reduced.authored)
        {
            if self.batch.omitted.contains(field.name()) {
                *authored = Some(BooleanBuffer::new_unset(batch.len()));
            }
            // A stored row does not show which of its values came from the file's name.
            let metadata = if is_stored {
                Metadata::default()
            } else {
                field.metadata().clone()
            };
            fields.push(Field::clone(field).with_metadata(metadata));
        }
        reduced.columns = with_fields(batch, fields)?;
        Ok(Cow::Owned(reduced))
    }

    /// Ignores the rows that a later snapshot has replaced.
    pub(super) fn ignore_replaced(&self, batch: &SourceBatch, classes: &mut [Class]) -> Result<()> {
        for (class, is_below) in classes
            .iter_mut()
            .zip(self.are_below(batch, |log| log.synced.as_ref())?)
        {
            if is_below == Some(true) && matches!(class, Class::Change(_)) {
                *class = Class::Ignored;
            }
        }
        Ok(())
    }

    /// Whether each event precedes a sequence of its source table's log, if that has one. Empty without any resync.
    fn are_below(
        &self,
        batch: &SourceBatch,
        bound_of: fn(&OrderRules) -> Option<&Value>,
    ) -> Result<Vec<Option<bool>>> {
        let (Some(sequence), Some(rules)) = (&batch.position, &self.resyncs) else {
            return Ok(Vec::new());
        };
        let encoder = SequenceEncoder::new(sequence.data_type())?;
        let sources = batch
            .columns
            .column_by_name(SOURCE_TABLE)
            .and_then(|column| column.as_string_opt::<i32>());
        let (mut bounds, mut found) = (HashMap::new(), Vec::new());
        for (row, own) in encoder.encode(sequence)?.iter().enumerate() {
            let source = sources
                .filter(|sources| sources.is_valid(row))
                .map(|sources| sources.value(row));
            let bound = match bounds.entry(source) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    let bound = bound_of(rules.of_source(source)).unwrap_or(&Value::Null);
                    new.insert(sequence_from_json(&encoder, bound)?)
                }
            };
            found.push(bound.as_ref().map(|bound| *own.data() < *bound.0));
        }
        Ok(found)
    }
}

/// Column names are part of a row's identity, which a rename must not change.
fn with_original_names<'b>(
    batch: &'b SourceBatch,
    changes: &[ColumnChange],
) -> Result<Cow<'b, SourceBatch>> {
    if changes.is_empty() {
        return Ok(Cow::Borrowed(batch));
    }
    let fields = batch.columns.schema_ref().fields().iter().map(|field| {
        Field::clone(field).with_name(ColumnChange::original_name(changes, field.name()))
    });
    Ok(Cow::Owned(SourceBatch {
        columns: with_fields(batch, fields.collect())?,
        ..batch.clone()
    }))
}

fn with_fields(batch: &SourceBatch, fields: Vec<Field>) -> Result<RecordBatch> {
    RecordBatch::try_new_with_options(
        Arc::new(Schema::new(fields)),
        batch.columns.columns().to_vec(),
        &RecordBatchOptions::new().with_row_count(Some(batch.len())),
    )
    .map_err(|e| Error::internal("failed to rename columns").with_source(e))
}
