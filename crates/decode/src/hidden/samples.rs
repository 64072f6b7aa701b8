//! Samples the forms of values in the events of a table with hidden columns.
//!
//! The form of a value is the set of character classes in it, so all email addresses have one of a few forms.

use std::collections::{BTreeMap, HashMap};

use arrow::array::{Array, RecordBatch};
use arrow::util::display::array_value_to_string;
use serde::{Deserialize, Serialize};

use crate::plan::DecodePlan;
use crate::scan::Raw;

/// Fewest rows whose values show a migration. Fewer may have been misfiled or corrected.
pub const MIGRATION_ROWS_MIN: u32 = 3;
/// Most rows in one sample.
const ROWS_MAX: usize = 64;
/// Most samples of a chunk or a batch.
const SAMPLES_MAX: usize = 256;
/// Only the start of a longer value is examined.
const VALUE_BYTES_MAX: usize = 256;
/// Fewest digits of a number that looks like an identifier.
const LONG_DIGITS_MIN: usize = 7;

/// The classes of the characters in a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ValueForm(u8);

impl ValueForm {
    const LETTER: u8 = 1;
    const DIGIT: u8 = 2;
    const SYMBOL: u8 = 4;
    const AT_SIGN: u8 = 8;
    const LONG_NUMBER: u8 = 16;

    /// None for an empty value or a placeholder. Spaces, and the punctuation of sentences and JSON, do not count.
    #[must_use]
    pub fn of(text: &str) -> Option<Self> {
        let text = text.trim_start_matches(['"', '-']);
        if text.starts_with("__debezium_unavailable") || text.starts_with("tidegate-masked:") {
            return None;
        }
        let bytes = || text.bytes().take(VALUE_BYTES_MAX);
        let class = |byte: u8| match byte {
            b'0'..=b'9' => Self::DIGIT,
            b'@' => Self::AT_SIGN,
            b'-' | b'_' | b'+' | b'/' | b'=' | b'#' | b'$' | b'*' => Self::SYMBOL,
            _ if byte.is_ascii_alphabetic() || !byte.is_ascii() => Self::LETTER,
            _ => 0,
        };
        let classes = bytes().fold(0, |classes, byte| classes | class(byte));
        let is_long_number = classes & Self::LETTER == 0
            && bytes().filter(u8::is_ascii_digit).count() >= LONG_DIGITS_MIN;
        match classes {
            0 => None,
            _ if classes & Self::AT_SIGN != 0 => Some(Self(Self::AT_SIGN)),
            _ if is_long_number => Some(Self(Self::LONG_NUMBER)),
            _ => Some(Self(classes)),
        }
    }

    /// Whether it is only words or a short number, as the values of many unrelated columns are.
    #[must_use]
    pub fn is_common(self) -> bool {
        matches!(self.0, Self::LETTER | Self::DIGIT)
    }
}

/// Some rows that have the same fields in the same order. A sample without columns stands for the rows that had no room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldSample {
    /// The columns of the fields.
    pub columns: Vec<String>,
    /// For each column: its forms, each with the number of its values.
    pub forms: Vec<Vec<(ValueForm, u32)>>,
}

impl FieldSample {
    fn has_forms_of(&self, other: &Self) -> bool {
        let covers = |&(known_form, known_count): &(ValueForm, u32),
                      &(form, count): &(ValueForm, u32)| {
            known_form == form && known_count >= count.min(MIGRATION_ROWS_MIN)
        };
        let mut columns = self.forms.iter().zip(&other.forms);
        self.columns == other.columns
            && columns.all(|(known, new)| {
                new.iter()
                    .all(|new| known.iter().any(|known| covers(known, new)))
            })
    }
}

/// Adds the samples of a later chunk that show something new.
pub(crate) fn merge_samples(samples: &mut Vec<FieldSample>, later: Vec<FieldSample>) {
    for sample in later {
        if samples.len() <= SAMPLES_MAX && !samples.iter().any(|known| known.has_forms_of(&sample))
        {
            let has_room = samples.len() < SAMPLES_MAX;
            samples.push(if has_room {
                sample
            } else {
                FieldSample::default()
            });
        }
    }
}

#[derive(Debug)]
struct Tally {
    order: Vec<usize>,
    rows: usize,
    forms: Vec<BTreeMap<ValueForm, u32>>,
}

impl Tally {
    fn new(order: &[usize]) -> Self {
        Self {
            order: order.to_vec(),
            rows: 0,
            forms: vec![BTreeMap::new(); order.len()],
        }
    }

    /// Whether a hidden column has a new form in a row, while a clear one has an unusual form that the hidden one had.
    fn is_contradicted(
        &self,
        is_hidden: &[bool],
        form_of: &impl Fn(usize) -> Option<ValueForm>,
    ) -> bool {
        let columns = |hidden: bool| {
            let all = self.order.iter().zip(&self.forms);
            all.filter(move |(column, _)| is_hidden.get(**column) == Some(&hidden))
                .filter_map(move |(column, counts)| Some((form_of(*column)?, counts)))
        };
        columns(true).any(|(hidden_form, hidden_counts)| {
            !hidden_counts.is_empty()
                && !hidden_counts.contains_key(&hidden_form)
                && columns(false).any(|(form, counts)| {
                    let is_unusual = counts
                        .get(&form)
                        .is_none_or(|count| *count as usize * 2 < self.rows);
                    is_unusual && hidden_counts.contains_key(&form)
                })
        })
    }
}

/// Samples the rows of one chunk. A row that may be the first after an exchange of columns starts a new sample.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    /// By column.
    is_hidden: Vec<bool>,
    tallies: Vec<Tally>,
    by_order: HashMap<Vec<usize>, usize>,
    /// The columns of the current row, in the order of its fields.
    order: Vec<usize>,
    /// The index of that order's tally; None if there was no room for it.
    current: Option<usize>,
}

impl Sampler {
    pub(crate) fn new(plan: &DecodePlan) -> Self {
        Self {
            is_hidden: plan
                .columns
                .iter()
                .map(|column| column.hiding.is_some())
                .collect(),
            ..Self::default()
        }
    }

    /// Sets the order of the next rows from the position of each column's field.
    pub(crate) fn set_positions(&mut self, positions: impl Iterator<Item = Option<usize>>) {
        let present = positions
            .enumerate()
            .filter_map(|(column, position)| Some((position?, column)));
        let mut present = Vec::from_iter(present);
        present.sort_unstable();
        self.order.clear();
        self.order
            .extend(present.into_iter().map(|(_, column)| column));
        if self.tallies.len() < SAMPLES_MAX && !self.by_order.contains_key(&self.order) {
            self.by_order.insert(self.order.clone(), self.tallies.len());
            self.tallies.push(Tally::new(&self.order));
        }
        self.current = self.by_order.get(&self.order).copied();
    }

    /// Starts another sample for the current order. A single row between two contradictions was no exchange.
    fn restart_sample(&mut self) {
        let restarted = self.current.filter(|index| {
            let mut earlier = self.tallies.iter().take(*index);
            earlier.any(|tally| tally.order == self.order)
        });
        let latest = restarted.and_then(|index| self.tallies.get_mut(index));
        if let Some(outlier) = latest.filter(|tally| tally.rows == 1) {
            *outlier = Tally::new(&self.order);
        } else {
            self.current = Some(self.tallies.len());
            self.by_order.insert(self.order.clone(), self.tallies.len());
            self.tallies.push(Tally::new(&self.order));
        }
    }

    /// Counts the form of each column of a row, if the sample has room.
    pub(crate) fn add_row(&mut self, form_of: impl Fn(usize) -> Option<ValueForm>) {
        let latest = self.current.and_then(|index| self.tallies.get(index));
        if self.tallies.len() < SAMPLES_MAX
            && latest.is_some_and(|tally| tally.is_contradicted(&self.is_hidden, &form_of))
        {
            self.restart_sample();
        }
        let tally = self.current.and_then(|index| self.tallies.get_mut(index));
        let Some(tally) = tally.filter(|tally| tally.rows < ROWS_MAX) else {
            return;
        };
        tally.rows += 1;
        for (column, counts) in tally.order.iter().zip(&mut tally.forms) {
            if let Some(form) = form_of(*column) {
                *counts.entry(form).or_default() += 1;
            }
        }
    }

    /// Adds a JSON row, whose values are slices of one text.
    pub(crate) fn add_json(&mut self, slots: &[Option<Raw<'_>>]) {
        if !super::has_order(slots, &self.order) {
            self.set_positions((0..slots.len()).map(|column| super::address(slots, column)));
        }
        self.add_row(|column| {
            ValueForm::of(slots.get(column)?.filter(|value| value.0 != "null")?.0)
        });
    }

    pub(crate) fn add_batch(&mut self, plan: &DecodePlan, batch: &RecordBatch) {
        let mut positions = vec![None; plan.columns.len()];
        for (position, field) in batch.schema_ref().fields().iter().enumerate() {
            if let Some(slot) = plan
                .names
                .get(field.name())
                .and_then(|column| positions.get_mut(*column))
            {
                *slot = Some(position);
            }
        }
        self.set_positions(positions.iter().copied());
        for row in 0..batch.num_rows() {
            self.add_row(|column| {
                let values = batch.columns().get((*positions.get(column)?)?);
                ValueForm::of(
                    &array_value_to_string(values.filter(|values| values.is_valid(row))?, row)
                        .ok()?,
                )
            });
        }
    }

    pub(crate) fn finish(self, plan: &DecodePlan) -> Vec<FieldSample> {
        let name = |column: &usize| Some(plan.columns.get(*column)?.name.clone());
        let sample = |tally: Tally| FieldSample {
            columns: tally.order.iter().filter_map(name).collect(),
            forms: tally.forms.into_iter().map(Vec::from_iter).collect(),
        };
        let overflow = (self.tallies.len() == SAMPLES_MAX).then(FieldSample::default);
        self.tallies
            .into_iter()
            .filter(|tally| tally.rows > 0 && !tally.order.is_empty())
            .map(sample)
            .chain(overflow)
            .collect()
    }
}
