//! Turns the events of one source into those of the table that merges it.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use tidegate_capture::{Layout, Staged, StagedWriter};
use tidegate_change::spec::{ResolvedSpec, SOURCE_TABLE};
use tidegate_change::{Result, capture, numbers};
use tidegate_stream::host::blocking;
use tidegate_stream::staging::failed;

use super::events;
use super::renamed;
use super::union::{ROW_ID, cast, holds, is_row_id_key, row_ids, with_row_id, with_source};

#[derive(Clone, Debug)]
pub(crate) struct MemberEvents {
    source: String,
    /// The source's columns in the table's types, and its name.
    pub(crate) layout: Layout,
    schema: SchemaRef,
    /// The source's key, if the table has a row id in its place.
    row_id_keys: Option<Vec<String>>,
}

impl MemberEvents {
    /// `type_of` gives the table's type for a field, if it has the field.
    pub(crate) fn new(
        source: &str,
        layout: &Layout,
        table_keys: &[String],
        type_of: impl Fn(&str) -> Option<DataType>,
    ) -> Self {
        let mut layout = layout.clone();
        for field in &mut layout.fields {
            let Some(mut data_type) = type_of(field.name()) else {
                continue;
            };
            // A cast would round. As text, a number is stored exactly or not at all.
            if numbers::has_decimals(&data_type) && !holds(&data_type, field.data_type()) {
                data_type = numbers::with_element_type(&data_type, DataType::Utf8);
                let name = field.name();
                layout
                    .numbers
                    .entry(name.clone())
                    .or_insert_with(|| name.clone());
            }
            field.set_data_type(data_type);
        }
        let row_id_keys =
            Some(layout.keys()).filter(|keys| is_row_id_key(table_keys) && *keys != [ROW_ID]);
        if row_id_keys.is_some() {
            layout = with_row_id(layout);
        }
        let layout = with_source(layout);
        Self {
            row_id_keys,
            source: source.to_owned(),
            schema: events::schema(&layout),
            layout,
        }
    }

    /// For a table with this spec.
    pub(crate) fn of(source: &str, layout: &Layout, stored: &ResolvedSpec) -> Self {
        Self::new(source, layout, &stored.spec.keys, |name| {
            let column = stored.column(renamed(&stored.spec, name))?;
            column.column.data_type().ok()
        })
    }

    /// Converts events. Those that name their source already, as corrections do, only get the table's types.
    fn convert(&self, events: &RecordBatch) -> Result<RecordBatch> {
        let is_named = events.column_by_name(SOURCE_TABLE).is_some();
        let old_keys = Vec::from_iter((0..self.layout.key_positions.len()).map(capture::old_key));
        let (mut fields, mut columns) = (Vec::new(), Vec::new());
        for field in self.schema.fields() {
            let column = match old_keys.iter().position(|name| name == field.name()) {
                _ if is_named => events.column_by_name(field.name()).cloned(),
                // The first column of an old key says whether there is one.
                Some(0) => events
                    .column_by_name(&old_keys[0])
                    .map(|old| self.names(old.len(), Some(old))),
                Some(position) => match &self.row_id_keys {
                    Some(keys) => row_ids(
                        keys,
                        events,
                        &Vec::from_iter((0..keys.len()).map(capture::old_key)),
                    )?,
                    None => events.column_by_name(&old_keys[position - 1]).cloned(),
                },
                None if field.name() == SOURCE_TABLE => Some(self.names(events.num_rows(), None)),
                None => match &self.row_id_keys {
                    Some(keys) if field.name() == ROW_ID => row_ids(keys, events, keys)?,
                    _ => events.column_by_name(field.name()).cloned(),
                },
            };
            if let Some(column) = column {
                columns.push(cast(&column, field)?);
                fields.push(Arc::clone(field));
            }
        }
        RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(failed)
    }

    /// The source's name in each row, or only where another column has a value.
    fn names(&self, rows: usize, like: Option<&ArrayRef>) -> ArrayRef {
        let name = |row| {
            like.is_none_or(|own| own.is_valid(row))
                .then_some(&self.source)
        };
        Arc::new(StringArray::from_iter((0..rows).map(name)))
    }

    pub(crate) async fn convert_files(self, files: Vec<Staged>) -> Result<Vec<Staged>> {
        blocking(move || {
            let converted = files.into_iter().map(|file| self.convert_file(&file));
            converted.filter_map(Result::transpose).collect()
        })
        .await
    }

    pub(crate) fn convert_file(&self, file: &Staged) -> Result<Option<Staged>> {
        let mut output = StagedWriter::derived_from([file], &file.directory);
        for events in file.batches() {
            output.write(&self.convert(&events?)?)?;
        }
        output.finish()
    }
}
