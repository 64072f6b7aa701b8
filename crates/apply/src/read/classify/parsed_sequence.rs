//! Parses the string columns of a sequence that compares by value (see `read::text_sequence`).

use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, Int32Array, Int64Array, RecordBatch, TimestampMicrosecondArray,
};
use arrow::datatypes::DataType;
use tidegate_change::source::InvalidEvent;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_decode::{NANOSECONDS, parse_instant};

use super::Classifier;
use super::classes::{Class, Part};

/// The columns of a sequence, in the types of its members.
pub(super) struct ParsedSequence<'a> {
    /// They are the source's columns if no text was parsed.
    pub(super) columns: RecordBatch,
    /// The events whose text is no value, each with its column and the expected kind of value.
    faults: Vec<(usize, &'a str, &'static str)>,
    warnings: Vec<Warning>,
}

impl Classifier {
    pub(super) fn parse_sequence(&self, source: &RecordBatch) -> Result<ParsedSequence<'_>> {
        let mut parsed = ParsedSequence {
            columns: source.clone(),
            faults: Vec::new(),
            warnings: Vec::new(),
        };
        let names = self.spec.sequence_by.as_ref();
        let names = names.map(|by| by.names()).unwrap_or_default();
        let (types, keeps_nanos) = match &self.sequence_type {
            DataType::Struct(fields) => (
                fields.iter().map(|field| field.data_type()).collect(),
                fields.find(NANOSECONDS).is_some(),
            ),
            single => (vec![single], false),
        };

        let mut columns = Vec::new();
        let mut has_text = false;
        for (name, data_type) in names.iter().zip(types) {
            let Some(column) = source.column_by_name(name) else {
                return Ok(parsed);
            };
            let texts = column.as_string_opt::<i32>();
            let Some(texts) = texts.filter(|_| *data_type != DataType::Utf8) else {
                columns.push((name.as_str(), Arc::clone(column)));
                continue;
            };
            has_text = true;
            // An empty string is no value, as in a column of the member's type.
            let texts = texts
                .iter()
                .map(|text| text.filter(|text| !text.is_empty()));
            if *data_type == DataType::Int64 {
                columns.push((name, parsed.integers(name, texts)));
                continue;
            }
            let (times, nanos) = parsed.times(name, texts);
            columns.push((name, Arc::new(times.with_data_type(data_type.clone()))));
            if keeps_nanos && names.last() == Some(name) {
                columns.push((NANOSECONDS, Arc::new(Int32Array::from(nanos))));
            } else if nanos.iter().any(|nanos| *nanos != 0) {
                // `SEQUENCE_TRUNCATED` would reject every later tie, although nobody chose this type.
                let message = "events of one key in the same microsecond are ordered as if their times were equal; to \
                               compare all digits, create the table again and declare this column as string";
                let warning = Warning::new(WarningCode::PrecisionTruncated, message);
                parsed.warnings.push(warning.in_column(name));
            }
        }

        if has_text {
            parsed.columns = RecordBatch::try_from_iter(columns)
                .map_err(|e| Error::internal("failed to parse the sequence").with_source(e))?;
        }
        Ok(parsed)
    }

    /// Rejects the events whose sequence could not be parsed, and returns the warnings about the others.
    pub(super) fn check_parsed(
        &self,
        parsed: ParsedSequence<'_>,
        part: &Part<'_>,
        classes: &mut [Class],
        rejects: &mut Vec<InvalidEvent>,
    ) -> Vec<Warning> {
        for (row, name, expected) in parsed.faults {
            if matches!(classes[row], Class::Change(_) | Class::Truncate) {
                classes[row] = Class::Rejected;
                rejects.push(InvalidEvent {
                    field: Some(name.to_owned()),
                    detail: format!(
                        "expected {expected}, like the table's other sequences; to compare them as text, create the \
                         table again and declare this column as string"
                    ),
                    ..self.reject(Code::InvalidValue, part, row)
                });
            }
        }
        parsed.warnings
    }
}

impl<'a> ParsedSequence<'a> {
    /// A fault gets the value 0, because NULL would be reported as a missing sequence.
    fn fault(&mut self, row: usize, name: &'a str, expected: &'static str) -> i64 {
        self.faults.push((row, name, expected));
        0
    }

    fn integers<'t>(
        &mut self,
        name: &'a str,
        texts: impl Iterator<Item = Option<&'t str>>,
    ) -> ArrayRef {
        let values = texts.enumerate().map(|(row, text)| {
            let value = text?.parse();
            Some(value.unwrap_or_else(|_| self.fault(row, name, "an integer")))
        });
        Arc::new(values.collect::<Int64Array>())
    }

    /// The times, and the nanoseconds that each has lost.
    fn times<'t>(
        &mut self,
        name: &'a str,
        texts: impl ExactSizeIterator<Item = Option<&'t str>>,
    ) -> (TimestampMicrosecondArray, Vec<i32>) {
        let mut nanos = vec![0; texts.len()];
        let times = texts.enumerate().map(|(row, text)| {
            let Some((time, rest)) = parse_instant(text?) else {
                return Some(self.fault(row, name, "a timestamp"));
            };
            nanos[row] = rest;
            Some(time.micros)
        });
        (times.collect(), nanos)
    }
}
