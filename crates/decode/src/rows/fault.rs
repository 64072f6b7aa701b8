//! What is wrong with a record, and setting it apart.

use std::sync::Arc;

use tidegate_change::source::{InvalidEvent, Place};
use tidegate_change::spec::OnInvalid;
use tidegate_change::{Code, types};

use super::explain::explain;
use super::needed::needed_type;
use super::{Cell, Entry, Rows};
use crate::column::Notes;
use crate::scan::{NESTING_MAX, is_too_deep};
use crate::seen::{Seen, wider};

/// The message for bytes that are not valid in the file's encoding.
pub(crate) const INVALID_ENCODING: &str = "invalid byte sequence; if the file is not UTF-8, set source.encoding (for example windows-1252)";

/// The first fault of an event.
#[derive(Debug)]
pub(super) struct Fault {
    pub(super) field: String,
    pub(super) code: Code,
    pub(super) detail: String,
    pub(super) policy: Option<OnInvalid>,
}

/// Why a pipeline could not convert the value of a Kafka record to JSON. It appends this to the record's line.
fn reported_problem(line: &str) -> Option<String> {
    let (_, problem) = line.strip_suffix('}')?.rsplit_once(",\"unreadable\":")?;
    serde_json::from_str(problem).ok()
}

impl Rows<'_> {
    /// Notes a record that is no event, because it cannot be read.
    pub(crate) fn refuse(&mut self, place: Place, detail: &str) {
        self.refuse_field(place, None, detail);
    }

    /// Rejects a record with invalid bytes.
    pub(crate) fn refuse_encoding(&mut self, place: Place) {
        self.refuse(place, INVALID_ENCODING);
    }

    /// Rejects a record that has a field without a name.
    pub(crate) fn refuse_unnamed(&mut self, place: Place) {
        let detail = r#"a field has an empty name; name it with source.columns: {"": NAME}"#;
        self.refuse(place, detail);
    }

    /// Rejects a record that does not parse as a JSON object.
    pub(crate) fn refuse_json(&mut self, place: Place, text: &str) {
        match is_too_deep(text) {
            true => self.refuse(
                place,
                &format!("JSON is nested deeper than {NESTING_MAX} levels"),
            ),
            false => self.refuse(place, "expected a valid JSON object"),
        }
    }

    /// Notes a record that is no event, because one of its fields cannot be read.
    pub(crate) fn refuse_field(&mut self, place: Place, field: Option<&str>, detail: &str) {
        // Keeps the invalid events in the order of the source.
        self.flush();
        let event = self.invalid_event(place, Code::InvalidRecord, detail.to_owned());
        self.invalid.push(InvalidEvent {
            field: field.map(str::to_owned),
            ..event
        });
    }

    /// Notes an event at fault.
    pub(super) fn set_apart(&mut self, entry: &Entry, fault: Fault) {
        self.dropped.push(entry.number);
        let event = self.invalid_event(entry.place, fault.code, fault.detail);
        self.invalid.push(InvalidEvent {
            field: Some(fault.field),
            policy: fault.policy,
            ..event
        });
    }

    fn invalid_event(&self, place: Place, code: Code, detail: String) -> InvalidEvent {
        let raw = self.source.records.json(place.row).unwrap_or_default();
        InvalidEvent {
            code,
            file: Arc::clone(&self.source.file),
            place: Place {
                line: self.source.records.line(place.row).or(place.line),
                ..place
            },
            field: None,
            detail: reported_problem(&raw).unwrap_or(detail),
            raw,
            policy: None,
        }
    }

    pub(super) fn misfit(&mut self, index: usize, cell: Cell<'_>, notes: Notes) -> Fault {
        let mut detail = String::new();
        if let (Some(seen), Some(column)) =
            (self.misfits.get_mut(index), self.plan.columns.get(index))
        {
            let needed = match cell {
                Cell::Json(raw) => needed_type(&column.data_type, raw.0.trim_matches('"')),
                Cell::Text(text) => needed_type(&column.data_type, text),
                _ => None,
            };
            let source = match cell {
                Cell::Typed(_, source) => Some(source.natural()),
                Cell::Arrow(array, _) => Some(array.data_type().clone()),
                _ => needed.clone(),
            };
            let declared = &column.data_type;
            let wide = source.map(|source| wider(declared.clone(), source));
            let can_widen =
                wide.is_some_and(|wide| wide != *declared && types::widens_to(declared, &wide));
            detail = explain(column, cell, notes, can_widen);
            if let Some(needed) = needed {
                seen.join(Seen::Typed(needed));
            }
        }
        let (field, _) = self.describe(index);
        Fault {
            field,
            code: Code::InvalidValue,
            detail,
            policy: None,
        }
    }

    pub(super) fn unrepresentable(&mut self, index: usize, place: Place) -> Option<Fault> {
        let column = self.plan.columns.get(index);
        let strict = column.is_some_and(|column| column.strict);
        let lacks_substitute = column.is_some_and(|column| column.rules.substitutes);
        let policy = self.plan.unrepresentable_policy();
        if policy.is_none() && !strict && !lacks_substitute {
            self.unrepresentable += 1;
            self.tally.add(index, Notes::SET_TO_NULL, place);
            return None;
        }
        let (field, type_name) = self.describe(index);
        let mut detail = format!("the value cannot be represented as {type_name}");
        if lacks_substitute {
            detail.push_str(
                "; check the column's `encoding` or `format`, or set on_unrepresentable: null to store NULL",
            );
        }
        let policy = if strict { None } else { policy };
        Some(Fault {
            field,
            code: Code::InvalidValue,
            detail,
            policy,
        })
    }

    fn describe(&self, index: usize) -> (String, String) {
        self.plan
            .columns
            .get(index)
            .map_or_else(Default::default, |column| {
                (
                    column.name.clone(),
                    types::type_name(&column.data_type).unwrap_or_default(),
                )
            })
    }
}
