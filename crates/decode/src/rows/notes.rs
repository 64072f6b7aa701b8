//! Counts the values that were accepted with a caveat, and turns them into warnings.

use std::collections::BTreeMap;

use tidegate_change::source::Place;
use tidegate_change::{Warning, WarningCode, Warnings};

use crate::column::Notes;
use crate::plan::DecodePlan;
use crate::records::RecordSource;

/// The decoded column, and the sequence member, with the nanoseconds that a sequence timestamp lost.
pub const NANOSECONDS: &str = "__tidegate_nanos";

pub(crate) const SET_TO_NULL: &str =
    "a value that the type cannot represent was set to NULL; see on_unrepresentable";

const WARNINGS: [(Notes, WarningCode, &str); 3] = [
    (Notes::SET_TO_NULL, WarningCode::SetToNull, SET_TO_NULL),
    (
        Notes::TRUNCATED,
        WarningCode::PrecisionTruncated,
        "digits beyond microseconds were truncated; a string column keeps them",
    ),
    (
        Notes::DECIMAL_TEXT,
        WarningCode::DecimalText,
        "all values look like decimal text, but `scale` reads them as base64; remove `scale` if the source sends text",
    ),
];

/// By column and note: the count and the first position.
#[derive(Debug, Default)]
pub(super) struct Tally(BTreeMap<(usize, Notes), (u64, Place)>);

impl Tally {
    #[cold]
    pub(super) fn add(&mut self, column: usize, notes: Notes, place: Place) {
        for (note, ..) in WARNINGS.iter().filter(|(note, ..)| notes.has(*note)) {
            self.0.entry((column, *note)).or_insert((0, place)).0 += 1;
        }
    }

    /// Withdraws a note that another value of the column disproved.
    pub(super) fn remove(&mut self, column: usize, note: Notes) {
        self.0.remove(&(column, note));
    }

    pub(super) fn report(&self, plan: &DecodePlan, source: &RecordSource, warnings: &mut Warnings) {
        for ((column, note), (count, place)) in &self.0 {
            let text = WARNINGS.iter().find(|(known, ..)| known == note);
            if let (Some((_, code, message)), Some(column)) = (text, plan.columns.get(*column)) {
                let place = Place {
                    line: source.records.line(place.row),
                    ..*place
                };
                let code =
                    if column.strict && !column.rules.keeps_nanos && *note == Notes::TRUNCATED {
                        WarningCode::SequenceTruncated
                    } else {
                        *code
                    };
                let warning = Warning::new(code, *message).in_column(&column.name);
                warnings.push(warning.at(format!("{} {place}", source.file)).times(*count));
            }
        }
    }
}
