//! Decoded events become changes of the table: the spec's conditions, sequence, keys and authorship.
//!
//! Conditions and sequence see all source columns (R-CL1); what is stored is the layout's. Invalid events
//! are set apart here, before anything is merged (R-S2, R-K2).
//!
//! `classes` says what each event is; `sequence` what orders them; `payload` what they say of the columns.

mod appended;
mod batch_values;
mod classes;
mod deletes;
mod expectations;
pub(crate) mod nanoseconds;
mod not_null;
mod operation_column;
mod parsed_sequence;
mod payload;
mod sequence;

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch, RecordBatchOptions,
    StringArray, StructArray, UInt32Array, new_null_array,
};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use tidegate_change::by_name::columns_by_name;
use tidegate_change::sequence::normalize_floats;
use tidegate_change::source::{InvalidEvent, SourceBatch};
use tidegate_change::spec::layout::{SequenceSource, pseudo_column_type};
use tidegate_change::spec::{PSEUDO_COLUMNS, TableLayout, TableMode, TableSpec};
use tidegate_change::{Error, ExpectationReport, Result, Warning, json};
use tidegate_expression::{Compiled, GeneratedColumns, spec_condition};
use tidegate_merge::{EventKind, PayloadColumn};

use self::classes::{Class, Part};
use self::sequence::null_sequences;
use crate::events::source_rank::SourceRank;
use crate::read::expectations::Rule;
use crate::read::text_sequence::{SequenceForms, inferred_members};

/// The changes of one decoded part, valid ones only.
#[derive(Debug)]
pub(crate) struct Classified {
    /// Key columns in key order, floats normalised.
    pub keys: Vec<ArrayRef>,
    /// Sequences.
    pub sequence: ArrayRef,
    /// The forms of the inferred text in the sequences of changes and truncates.
    pub forms: SequenceForms,
    /// Upsert or delete.
    pub kinds: Vec<EventKind>,
    /// Values by payload column of the table.
    pub payload: Vec<PayloadColumn>,
    /// Old keys of key changes (R-K6).
    pub old_keys: Option<StructArray>,
    /// Record numbers in the file.
    pub rows: Vec<u64>,
    /// As in [`crate::events::event_part::Places`].
    pub ranks: Vec<SourceRank>,
    /// The position of each change in the decoded part.
    pub events_in_batch: UInt32Array,
    /// Sequences of truncates.
    pub truncates: ArrayRef,
    /// The source table of each, if the key has one (R-X7).
    pub truncated_sources: Option<ArrayRef>,
    /// Events that are kept apart.
    pub rejects: Vec<InvalidEvent>,
    /// Values that cannot be stored exactly.
    pub warnings: Vec<Warning>,
    /// What the table's expectations found.
    pub expectations: ExpectationReport,
    /// Events read, whatever becomes of them.
    pub events: u64,
    /// Truncates that the policy ignores (R-X6), and deletes where rows are only inserted (R-I1).
    pub ignored: u64,
    /// Event times or commit times, if the table keeps them.
    pub timing: crate::table::timing::Timing,
}

/// The compiled conditions of a spec.
#[derive(Debug)]
pub(crate) struct Classifier {
    spec: TableSpec,
    layout: TableLayout,
    sequence_type: DataType,
    /// As [`inferred_members`].
    inferred_members: Vec<usize>,
    /// All source columns, and behind them the pseudo-columns that the spec names.
    source_schema: SchemaRef,
    /// The default and the type of each source column that has a default, by name.
    defaults: HashMap<String, (serde_json::Value, DataType)>,
    /// Partition columns of text, with their places among the source columns.
    text_partitions: Vec<(String, usize)>,
    batch: batch_values::BatchValues,
    deletes: Option<Compiled>,
    truncates: Option<Compiled>,
    rules: Vec<Rule>,
    /// The generated columns, if a rule reads one.
    tested_generated: GeneratedColumns,
    resyncs: Option<Box<tidegate_decode::OrderRules>>,
}

impl Classifier {
    /// Compiles the spec's conditions against its source columns.
    ///
    /// # Errors
    /// `INVALID_EXPRESSION` or `UNKNOWN_COLUMN` of a condition.
    pub(crate) fn new(spec: &TableSpec, layout: &TableLayout) -> Result<Self> {
        let nameable = source_schema(layout);
        let compile = |sql: &Option<String>| match sql {
            Some(sql) if spec.mode != TableMode::InsertOnly => {
                spec_condition(spec, sql, &nameable).map(Some)
            }
            _ => Ok(None),
        };
        let deletes = compile(&spec.apply_as_deletes)
            .map_err(|e| e.context(format!("table {}: apply_as_deletes", spec.name)))?;
        let truncates = compile(&spec.apply_as_truncates)
            .map_err(|e| e.context(format!("table {}: apply_as_truncates", spec.name)))?;
        let rules = spec.expectations.iter();
        let rules: Vec<Rule> = rules
            .map(|rule| Rule::new(spec, rule, &nameable))
            .collect::<Result<_>>()?;
        let mut tested = rules.iter().flat_map(|rule| rule.condition.columns());
        let tested_generated = if tested.any(|name| spec.generation(name).is_some()) {
            GeneratedColumns::new(spec, layout)?
        } else {
            GeneratedColumns::default()
        };
        drop(tested);
        let conditions = deletes.iter().chain(&truncates);
        let conditions: Vec<&Compiled> = conditions
            .chain(rules.iter().map(|rule| &rule.condition))
            .collect();
        let source_schema = Arc::new(named_columns(&nameable, layout, &conditions));
        let columns = layout.source.iter().zip(&layout.source_types);
        let defaults = columns.filter_map(|(source, data_type)| {
            let default = source.column.default.clone()?;
            Some((source.column.name.clone(), (default, data_type.clone())))
        });
        Ok(Self {
            defaults: defaults.collect(),
            batch: batch_values::BatchValues::default(),
            deletes,
            truncates,
            rules,
            tested_generated,
            sequence_type: layout
                .sequence_type
                .clone()
                .ok_or_else(|| Error::internal("classifying before the sequence type is known"))?,
            inferred_members: inferred_members(spec),
            text_partitions: text_partitions(spec, layout),
            spec: spec.clone(),
            layout: layout.clone(),
            source_schema,
            resyncs: None,
        })
    }

    /// Classifies one part.
    ///
    /// # Errors
    /// `TRUNCATE_REFUSED` under `on_truncate: fail`; failures of an expression.
    pub(crate) fn classify(&self, batch: &SourceBatch) -> Result<Classified> {
        let source = self.tested_generated.fill(&self.source_columns(batch)?)?;
        let parsed = self.parse_sequence(&source)?;
        let sequence = self.sequences(batch, &parsed.columns)?;
        let is_position = self.layout.sequence_by == SequenceSource::Position;
        let mut null_sequence = if self.batch.is_seed {
            BooleanBuffer::new_unset(batch.len())
        } else {
            null_sequences(&sequence, is_position)
        };
        let undated = self.undated_deletes(batch, &source, &mut null_sequence)?;
        let keys = self.keys(batch, &source)?;
        let mut rejects = batch.invalid.clone();
        let part = Part {
            batch,
            source: &source,
            null_sequence: &null_sequence,
            keys: &keys,
        };
        let mut classes = self.classes(&part, &mut rejects)?;
        let imprecise = self.check_parsed(parsed, &part, &mut classes, &mut rejects);
        let mut checked = self.check_expectations(&part, &mut classes, &mut rejects)?;
        checked.warnings.extend(imprecise);
        let emptied = self.check_nulls(&part, &mut classes, &mut rejects);
        checked.warnings.extend(emptied);

        let picked = |wanted: fn(Class) -> bool| -> UInt32Array {
            (0u32..)
                .zip(&classes)
                .filter(|(_, c)| wanted(**c))
                .map(|(row, _)| row)
                .collect::<Vec<u32>>()
                .into()
        };
        let changes = picked(|class| matches!(class, Class::Change(_)));
        let truncated = picked(|class| class == Class::Truncate);
        let all = changes.len() == batch.len();
        let gather = |array: &ArrayRef| {
            if all {
                Ok(Arc::clone(array))
            } else {
                taken(array, &changes)
            }
        };
        let old_keys = match &batch.old_keys {
            Some(old) if old.null_count() < old.len() && self.layout.position.is_none() => {
                let old: ArrayRef = Arc::new(old.clone());
                Some(gather(&old)?.as_struct().clone())
            }
            _ => None,
        };
        let sequences = gather(&sequence)?;
        let truncates = taken(&sequence, &truncated)?;
        let classified = Classified {
            ranks: Vec::new(),
            forms: SequenceForms::of(&[&sequences, &truncates], &self.inferred_members),
            timing: self.timing(batch, &source, &sequence, &classes)?,
            keys: keys
                .iter()
                .map(|k| gather(k).map(|k| normalize_floats(&k)))
                .collect::<Result<_>>()?,
            sequence: sequences,
            kinds: classes.iter().filter_map(|class| class.kind()).collect(),
            payload: self.payload(batch, &source, &changes, all)?,
            old_keys,
            warnings: checked.warnings,
            expectations: checked.report,
            rows: places(batch, &changes),
            truncates,
            truncated_sources: (self.layout.source_key())
                .map(|at| taken(&keys[at], &truncated))
                .transpose()?,
            events: (batch.len() + batch.invalid.len()) as u64,
            ignored: picked(|class| class == Class::Ignored).len() as u64,
            rejects,
            events_in_batch: changes,
        };
        self.prepare_ties(batch, &undated, classified)
    }

    /// The columns of `source_schema`, NULL where the batch does not carry them.
    fn source_columns(&self, batch: &SourceBatch) -> Result<RecordBatch> {
        let carried = columns_by_name(&batch.columns);
        let columns = self
            .source_schema
            .fields()
            .iter()
            .map(|field| match carried.get(field.name().as_str()) {
                Some(&column) => Ok(Arc::clone(column)),
                None => self.missing_column(batch, field),
            })
            .collect::<Result<Vec<_>>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(batch.len()));
        RecordBatch::try_new_with_options(Arc::clone(&self.source_schema), columns, &options)
            .map_err(|e| Error::internal("source columns do not fit the spec").with_source(e))
    }

    fn missing_column(&self, batch: &SourceBatch, field: &Field) -> Result<ArrayRef> {
        let origin = &batch.origin;
        let numbers = |values: &Option<Vec<Option<i64>>>| -> ArrayRef {
            match values {
                Some(values) => Arc::new(Int64Array::from(values.clone())),
                None => new_null_array(&DataType::Int64, batch.len()),
            }
        };
        Ok(match field.name().as_str() {
            "_source_file" => {
                let names = std::iter::repeat_n(&*origin.file, batch.len());
                Arc::new(StringArray::from_iter_values(names))
            }
            "_source_row" => {
                Arc::new(Int64Array::from_iter_values(origin.rows.iter().map(
                    |row| i64::try_from(row.saturating_add(1)).unwrap_or(i64::MAX),
                )))
            }
            "_source_partition" => numbers(&origin.partitions),
            "_source_offset" => numbers(&origin.offsets),
            name => match self.default_of(name)? {
                Some(value) => repeated(&value, batch.len())?,
                None => new_null_array(field.data_type(), batch.len()),
            },
        })
    }

    fn default_of(&self, name: &str) -> Result<Option<ArrayRef>> {
        let Some((default, data_type)) = self.defaults.get(name) else {
            return Ok(None);
        };
        let value = json::scalar(data_type, default).map_err(|e| {
            e.context(format!(
                "table {}: default of column {name}",
                self.spec.name
            ))
        })?;
        match &self.batch.masks {
            Some(masks) => masks.column(name, &value).map(Some),
            None => Ok(Some(value)),
        }
    }

    /// Key columns; a declared default stands in for rows that lack the column.
    fn keys(&self, batch: &SourceBatch, source: &RecordBatch) -> Result<Vec<ArrayRef>> {
        if self.layout.position.is_some() {
            return Ok(vec![self.append_keys(batch)?]);
        }
        self.layout
            .key_columns()
            .map(|key| {
                let column = source.column(key.source);
                let authored = batch
                    .columns
                    .schema_ref()
                    .index_of(&key.name)
                    .ok()
                    .and_then(|i| batch.authored.get(i).cloned().flatten());
                match (authored, self.default_of(&key.name)?) {
                    (Some(authored), Some(default)) => {
                        let mask = BooleanArray::new(authored, None);
                        let default = repeated(&default, 1)?;
                        arrow::compute::kernels::zip::zip(
                            &mask,
                            column,
                            &arrow::array::Scalar::new(default),
                        )
                        .map_err(|e| Error::internal("key default").with_source(e))
                    }
                    _ => Ok(Arc::clone(column)),
                }
            })
            .collect()
    }
}

/// The columns that a condition may read.
pub(crate) fn source_schema(layout: &TableLayout) -> Schema {
    let mut fields: Vec<Field> = layout
        .source
        .iter()
        .zip(&layout.source_types)
        .map(|(c, data_type)| Field::new(&c.column.name, data_type.clone(), true))
        .collect();
    for name in PSEUDO_COLUMNS {
        if let Some(data_type) = pseudo_column_type(name) {
            fields.push(Field::new(name, data_type, true));
        }
    }
    Schema::new(fields)
}

/// All source columns, and the pseudo-columns that the sequence or a condition names: each that is made is made for
/// every event.
fn named_columns(nameable: &Schema, layout: &TableLayout, conditions: &[&Compiled]) -> Schema {
    let is_named = |name: &String| {
        let by_sequence = match &layout.sequence_by {
            SequenceSource::Column(own) => own == name,
            SequenceSource::Struct(own) => own.contains(name),
            SequenceSource::Position | SequenceSource::None => false,
        };
        let mut conditions = conditions.iter();
        by_sequence || conditions.any(|own| own.columns().any(|column| column == name))
    };
    let fields = nameable.fields().iter().enumerate();
    let named = fields.filter(|(at, field)| *at < layout.source.len() || is_named(field.name()));
    let named: Fields = named.map(|(_, field)| Arc::clone(field)).collect();
    Schema::new(named)
}

fn text_partitions(spec: &TableSpec, layout: &TableLayout) -> Vec<(String, usize)> {
    let columns = layout.key_columns().chain(layout.payload_columns());
    let columns = columns.filter(|column| {
        spec.partition_by.contains(&column.name) && column.data_type == DataType::Utf8
    });
    columns
        .map(|column| (column.name.clone(), column.source))
        .collect()
}

/// Record numbers of some events.
fn places(batch: &SourceBatch, events: &UInt32Array) -> Vec<u64> {
    let place = |event: &u32| {
        batch
            .origin
            .rows
            .get(*event as usize)
            .copied()
            .unwrap_or_default()
    };
    events.values().iter().map(place).collect()
}

fn taken(array: &ArrayRef, rows: &UInt32Array) -> Result<ArrayRef> {
    take(array, rows, None).map_err(|e| Error::internal("failed to gather events").with_source(e))
}

/// One value, repeated.
fn repeated(value: &ArrayRef, len: usize) -> Result<ArrayRef> {
    taken(value, &UInt32Array::from(vec![0; len]))
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::Int64Type;
    use tidegate_change::spec::ResolvedSpec;
    use tidegate_decode::{DecodePlan, Input, open};

    use super::*;

    /// The columns that a table's conditions and sequence see, and two events of a file.
    fn classified(rules: &str) -> (Vec<String>, Classified) {
        let schema = "schema: [{name: id, type: long}, {name: v, type: string}]";
        let spec = TableSpec::from_yaml(&format!("name: t\nkeys: [id]\n{rules}{schema}\n"));
        let resolved = ResolvedSpec::declared(spec.unwrap());
        let classifier = Classifier::new(&resolved.spec, &resolved.layout().unwrap()).unwrap();
        let fields = classifier.source_schema.fields().iter();
        let names = fields.map(|field| field.name().clone()).collect();

        let plan = DecodePlan::new(&resolved).unwrap();
        let lines = "{\"id\":7,\"v\":\"a\"}\n{\"id\":8,\"v\":\"b\"}\n";
        let input = Input::Bytes(lines.to_owned().into());
        let mut chunks = open(&plan, None, "a.jsonl", input, None).unwrap();
        let decoded = plan.decode(&chunks.next().unwrap().unwrap()).unwrap();
        (names, classifier.classify(&decoded.batches[0]).unwrap())
    }

    #[test]
    fn pseudo_columns_are_made_only_where_the_spec_names_them() {
        let (names, plain) = classified("sequence_by: id\napply_as_deletes: v = 'b'\n");
        assert_eq!(names, ["id", "v"]);
        assert_eq!(plain.kinds, [EventKind::Upsert, EventKind::Delete]);

        let (names, by_row) = classified("sequence_by: _source_row\n");
        assert_eq!(names, ["id", "v", "_source_row"]);
        let rows = by_row.sequence.as_primitive::<Int64Type>();
        assert_eq!(rows.values()[..], [1, 2]);

        let rules = "sequence_by: [id, _source_row]\napply_as_deletes: _SOURCE_FILE = 'a.jsonl'\n\
            apply_as_truncates: _source_offset > 0\n";
        let (names, named) = classified(rules);
        let expected = ["id", "v", "_source_file", "_source_row", "_source_offset"];
        assert_eq!(names, expected);
        assert_eq!(named.kinds, [EventKind::Delete, EventKind::Delete]);
        let rows = named.sequence.as_struct().column(1);
        assert_eq!(rows.as_primitive::<Int64Type>().values()[..], [1, 2]);
    }
}
