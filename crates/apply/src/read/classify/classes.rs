//! What each event is, and which are set apart (R-S2, R-K2, R-K7, R-X5, R-X6).

use std::collections::BTreeSet;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use tidegate_change::source::{InvalidEvent, SourceBatch, SourceOperation};
use tidegate_change::spec::layout::SequenceSource;
use tidegate_change::spec::{OnTruncate, SourceFormat, TableMode};
use tidegate_change::{Code, Error, Result, json};
use tidegate_delta::path::partition_directory;
use tidegate_expression::Compiled;
use tidegate_merge::EventKind;

use super::Classifier;
use crate::events::reject::rule_reject;
use crate::read::constraints::enforces_key;

/// Bytes of a directory's name with the slash behind it, as Linux takes them.
const DIRECTORY_BYTES_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    Change(EventKind),
    Truncate,
    Ignored,
    /// An update or delete where rows are only appended (R-K7), or a delete under an enforced primary key (R-I1).
    NoInsert,
    /// A condition of the spec has no result for the event.
    Undecided,
    Rejected,
    /// An expectation discards the event.
    Dropped,
}

impl Class {
    /// The kind of change, if the event is one.
    pub(super) fn kind(self) -> Option<EventKind> {
        match self {
            Self::Change(kind) => Some(kind),
            _ => None,
        }
    }
}

/// A decoded part with what was worked out of it.
pub(super) struct Part<'a> {
    pub(super) batch: &'a SourceBatch,
    /// All source columns.
    pub(super) source: &'a RecordBatch,
    pub(super) null_sequence: &'a BooleanBuffer,
    /// Key columns in key order.
    pub(super) keys: &'a [ArrayRef],
}

impl Classifier {
    pub(super) fn classes(
        &self,
        part: &Part<'_>,
        rejects: &mut Vec<InvalidEvent>,
    ) -> Result<Vec<Class>> {
        let (batch, source) = (part.batch, part.source);
        let deletes = Verdict::of(self.deletes.as_ref(), source)?;
        let truncates = Verdict::of(self.truncates.as_ref(), source)?;
        let insert_only = self.spec.mode == TableMode::InsertOnly;
        let appends = self.spec.mode == TableMode::Append;
        let mut classes = Vec::with_capacity(batch.len());
        for (row, operation) in batch.operations.iter().enumerate() {
            let by_source = *operation == SourceOperation::Truncate;
            let is_delete = || *operation == SourceOperation::Delete || deletes.holds(row);
            let class = if truncates.fails(row) || deletes.fails(row) {
                Class::Undecided
            } else if truncates.holds(row) {
                Class::Truncate
            } else if by_source {
                self.source_truncate(batch, row)?
            } else if insert_only && *operation == SourceOperation::Delete {
                // It has no row to insert, and often nothing but the key (R-I1).
                if enforces_key(&self.spec) {
                    Class::NoInsert
                } else {
                    Class::Ignored
                }
            } else if appends && (is_delete() || is_update(batch, row)) {
                Class::NoInsert
            } else if !insert_only && is_delete() {
                Class::Change(EventKind::Delete)
            } else {
                Class::Change(EventKind::Upsert)
            };
            classes.push(self.checked(class, part, row, rejects));
        }
        self.ignore_replaced(batch, &mut classes)?;
        Ok(classes)
    }

    fn source_truncate(&self, batch: &SourceBatch, row: usize) -> Result<Class> {
        match self.spec.truncate_policy() {
            OnTruncate::Apply => Ok(Class::Truncate),
            OnTruncate::Ignore => Ok(Class::Ignored),
            OnTruncate::Fail => {
                let (file, place) = (&batch.origin.file, batch.origin.place(row));
                let message = format!(
                    "table {}: {file} {place}: the source table was truncated",
                    self.spec.name
                );
                let policies = match self.spec.mode {
                    TableMode::Append => "ignore",
                    _ => "apply or ignore",
                };
                Err(
                    Error::new(Code::TruncateRefused, message).with_hint(format!(
                        "set on_truncate: {policies} and apply the batch again"
                    )),
                )
            }
        }
    }

    /// The class that is left once the event is checked.
    fn checked(
        &self,
        class: Class,
        part: &Part<'_>,
        row: usize,
        rejects: &mut Vec<InvalidEvent>,
    ) -> Class {
        let mut reject = |code, field: Option<String>| {
            rejects.push(InvalidEvent {
                field,
                ..self.reject(code, part, row)
            });
            Class::Rejected
        };
        match class {
            Class::Ignored => return class,
            Class::NoInsert => return reject(Code::AppendOnly, None),
            Class::Undecided => return reject(Code::InvalidExpression, None),
            Class::Change(_) | Class::Truncate | Class::Rejected | Class::Dropped => {}
        }
        // In the order in which Spark's AUTO CDC looks, for an event that lacks both.
        if part.null_sequence.value(row) {
            reject(Code::NullSequence, self.sequence_field());
            if let Some((event, remedy)) = rejects.last_mut().zip(self.position_remedy()) {
                event.detail = format!("the event has no log position; {remedy}");
            } else if let Some(event) = rejects.last_mut()
                && part.batch.operations[row] == SourceOperation::Delete
                && self.may_have_fillers(part.batch)
            {
                crate::events::reject::LACKS_SEQUENCE.clone_into(&mut event.detail);
            }
            return Class::Rejected;
        }
        if let Class::Change(_) = class
            && let Some(position) = part.keys.iter().position(|key| key.is_null(row))
        {
            return reject(Code::NullKey, self.spec.keys.get(position).cloned());
        }
        if class == Class::Change(EventKind::Upsert)
            && let Some(column) = self.too_long_partition(part.source, row)
        {
            return reject(Code::InvalidValue, Some(column.to_owned()));
        }
        class
    }

    /// The reject for an event. It holds the raw record if the source still has it, and else the event's columns.
    pub(super) fn reject(&self, code: Code, part: &Part<'_>, row: usize) -> InvalidEvent {
        let origin = &part.batch.origin;
        let raw = origin.raw(row);
        let raw = raw.unwrap_or_else(|| row_json(part.source, row, self.layout.source.len()));
        rule_reject(code, &origin.file, origin.place(row), raw)
    }

    /// The partition column whose value no directory can be called by.
    fn too_long_partition(&self, source: &RecordBatch, row: usize) -> Option<&str> {
        let is_too_long = |(name, at): &&(String, usize)| {
            let column = source.column(*at).as_string_opt::<i32>();
            let value = column.filter(|column| column.is_valid(row));
            value.is_some_and(|column| {
                let value = column.value(row);
                // An escape takes three bytes for one.
                name.len() + value.len() >= DIRECTORY_BYTES_MAX / 3
                    && partition_directory([(name.as_str(), Some(value))]).len()
                        > DIRECTORY_BYTES_MAX
            })
        };
        let found = self.text_partitions.iter().find(is_too_long);
        found.map(|(name, _)| name.as_str())
    }

    /// How to get a sequence, if it is derived from the source's position.
    fn position_remedy(&self) -> Option<&'static str> {
        if self.layout.sequence_by != SequenceSource::Position {
            return None;
        }
        Some(match self.spec.source.format {
            SourceFormat::Debezium => {
                "keep the position fields of `source` (lsn; file and pos; commit_lsn and change_lsn; scn) in the \
                 connector's transforms, or set sequence_by, for example to _source_offset"
            }
            SourceFormat::DebeziumFlat => {
                "add the position to the transformation's add.fields (source.lsn; source.file, source.pos and source.row; \
                 source.commit_lsn and source.change_lsn; source.scn), or set sequence_by, for example to _source_offset"
            }
            SourceFormat::Maxwell => {
                "run Maxwell with output_binlog_position=true, or set sequence_by"
            }
            SourceFormat::Canal => {
                "run Canal with flatMessage=true, which sends `es` and `id`, or set sequence_by"
            }
            SourceFormat::GoldenGate => {
                "add ${position[pos]} to the handler's metaColumnsTemplate, or set sequence_by"
            }
            SourceFormat::Dms => {
                "set TimestampColumnName on the DMS endpoint and name that column in source.commit_time_column, or set \
                 sequence_by"
            }
            SourceFormat::Envelope => {
                "name the field with the event's time in source.timestamp_field, or set sequence_by"
            }
            SourceFormat::SqlServerCdc => {
                "select __$start_lsn and __$seqval from the change table, or set sequence_by"
            }
            SourceFormat::Delta => "include the change feed's _commit_version, or set sequence_by",
            SourceFormat::Flat | SourceFormat::Postgres => "set sequence_by",
        })
    }

    /// The fields of an event that its sequence is made of.
    fn sequence_field(&self) -> Option<String> {
        match &self.layout.sequence_by {
            SequenceSource::Column(name) => Some(name.clone()),
            SequenceSource::Struct(names) => Some(names.join(", ")),
            SequenceSource::Position => Some("source".into()),
            SequenceSource::None => None,
        }
    }
}

/// What a condition that may be there says of each event.
#[derive(Default)]
struct Verdict {
    holds: Option<BooleanArray>,
    failed: BTreeSet<usize>,
}

impl Verdict {
    fn of(condition: Option<&Compiled>, source: &RecordBatch) -> Result<Self> {
        let Some(condition) = condition else {
            return Ok(Self::default());
        };
        let verdicts = condition.verdicts(source)?;
        Ok(Self {
            holds: Some(verdicts.holds),
            failed: verdicts.failed.iter().map(|failed| failed.row).collect(),
        })
    }

    fn holds(&self, row: usize) -> bool {
        self.holds.as_ref().is_some_and(|holds| holds.value(row))
    }

    fn fails(&self, row: usize) -> bool {
        self.failed.contains(&row)
    }
}

/// Whether an event is an update, or the second half of one that changed the key.
fn is_update(batch: &SourceBatch, row: usize) -> bool {
    batch.operations.get(row) == Some(&SourceOperation::Update)
        || batch.old_keys.as_ref().is_some_and(|old| old.is_valid(row))
}

/// The event's source columns as one JSON object, for the rejects table only.
fn row_json(source: &RecordBatch, row: usize, columns: usize) -> String {
    let mut object = serde_json::Map::new();
    for (field, column) in source
        .schema_ref()
        .fields()
        .iter()
        .zip(source.columns())
        .take(columns)
    {
        let value = json::value_at(column, row).unwrap_or(serde_json::Value::Null);
        object.insert(field.name().clone(), value);
    }
    serde_json::Value::Object(object).to_string()
}

#[cfg(test)]
mod tests {
    use tidegate_change::TableSpec;
    use tidegate_change::spec::ResolvedSpec;
    use tidegate_decode::{DecodePlan, Input, open};

    use super::*;
    use crate::read::classify::Classified;

    fn classified(yaml: &str, lines: &str) -> Classified {
        let resolved = ResolvedSpec::declared(TableSpec::from_yaml(yaml).unwrap());
        let plan = DecodePlan::new(&resolved).unwrap();
        let input = Input::Bytes(lines.to_owned().into());
        let mut chunks = open(&plan, None, "a.jsonl", input, None).unwrap();
        let decoded = plan.decode(&chunks.next().unwrap().unwrap()).unwrap();
        let classifier = Classifier::new(&resolved.spec, &resolved.layout().unwrap()).unwrap();
        classifier.classify(&decoded.batches[0]).unwrap()
    }

    #[test]
    fn a_partition_that_no_directory_can_be_called_by_is_an_invalid_event() {
        let yaml = "name: t\nkeys: [id]\nsequence_by: id\npartition_by: [city]\non_invalid: quarantine\n\
            schema: [{name: id, type: long}, {name: city, type: string}]\n";
        let line = |id: u32, city: String| format!("{{\"id\":{id},\"city\":\"{city}\"}}\n");
        // `city=` and the slash are counted, and `%` takes three bytes.
        let lines = [
            line(1, "a".repeat(250)),
            line(2, "a".repeat(251)),
            line(3, "%".repeat(84)),
            line(4, "%".repeat(83)),
        ];
        let classified = classified(yaml, &lines.concat());
        assert_eq!(classified.kinds.len(), 2);
        let rejects: Vec<_> = classified
            .rejects
            .iter()
            .map(|r| (r.code, r.place.row))
            .collect();
        assert_eq!(rejects, [(Code::InvalidValue, 1), (Code::InvalidValue, 2)]);
    }

    #[test]
    fn a_delete_of_the_source_is_no_row_to_insert() {
        let yaml = "name: t\nmode: insert_only\nkeys: [id]\nsequence_by: id\n\
            schema: [{name: id, type: long}, {name: v, type: string}]\nsource: {format: debezium}\n";
        let lines = r#"{"op":"d","before":{"id":2,"v":null},"source":{"table":"t"}}
{"op":"c","after":{"id":1,"v":"a"},"source":{"table":"t"}}
"#;
        let classified = classified(yaml, lines);
        assert_eq!(classified.kinds, [EventKind::Upsert]);
        assert_eq!((classified.ignored, classified.rejects.len()), (1, 0));
    }
}
