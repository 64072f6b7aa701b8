//! Counts the rows that speak for and against the identity of a stored column.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::datatypes::DataType;
use tidegate_change::Result;
use tidegate_change::temp_rows::failed;

use super::matcher::{Compared, Counterpart, Texts, event_column, texts};
use crate::identity::{DistinctCounts, Recomputed};
use crate::masks::Masks;

/// Unrelated columns share shorter texts by chance.
pub(super) const MOVED_BYTES_MIN: usize = 6;
/// A rename changes every row. At most one in this many keeps its value by chance.
const ROWS_PER_COINCIDENCE: usize = 10;

/// Numbers of a clear field's values.
#[derive(Clone, Copy, Debug, Default)]
pub struct Evidence {
    /// Those that an exchange with a hidden column cannot have produced.
    pub(super) confirming: usize,
    /// Those that differ from the stored ones, as after an exchange or an update.
    pub(super) replaced: usize,
    /// The replaced ones that repeat a hidden value of their row, or whose predecessor is now one.
    pub(super) suspicious: usize,
    /// Those that came from a hidden column of their row, or whose predecessor is now in one.
    pub(super) moved: usize,
    /// The moved ones that differ from each other, and whose hashes the table has in their rows.
    pub(super) unmasked: usize,
    /// Those in rows that the table lacks, except for the column's placeholder.
    pub(super) unmatched: usize,
    /// The replaced ones that differ from each other, in rows where a hidden column has just lost its value.
    pub(super) beside_emptied: usize,
    /// In a recomputed field: the new ones that contain a hidden text of their row, or are part of one.
    pub(super) new_overlaps: usize,
    /// Those whose predecessors did so too.
    pub(super) old_overlaps: usize,
    /// Whether values have moved between it and a hidden column, in any rows.
    pub is_crossed: bool,
}

impl Evidence {
    pub fn is_undecided(&self) -> bool {
        self.confirming + self.replaced == 0
    }

    pub fn is_mostly_replaced(&self) -> bool {
        self.replaced > self.confirming
    }

    pub(super) fn has_moved_values(&self) -> bool {
        self.moved > self.confirming.min(1)
    }

    pub fn has_only_new_rows(&self) -> bool {
        self.confirming == 0 && self.unmatched > 0
    }

    /// Whether the rows show hidden values in the field. Without known DDL, most rows must show them.
    pub(super) fn shows_leak(&self, is_revised: bool, emptied: &DistinctCounts) -> bool {
        let is_repeating =
            self.suspicious > 1 && self.suspicious * 2 > self.replaced + self.confirming;
        let has_moved = is_revised
            && (self.unmasked > 1 || (self.has_moved_values() && self.is_mostly_replaced()));
        let has_taken_over = self.beside_emptied > (self.confirming * ROWS_PER_COINCIDENCE).max(1)
            && emptied
                .values()
                .any(|lost| self.beside_emptied * 2 >= *lost);
        let has_begun_to_overlap = self.new_overlaps > 0 && self.old_overlaps == 0;
        is_repeating || has_moved || has_taken_over || has_begun_to_overlap || self.is_crossed
    }
}

/// What is known about a source before its rows are compared.
#[derive(Debug)]
pub struct ComparisonInputs<'a> {
    pub hidden: &'a BTreeSet<String>,
    pub emptied: &'a DistinctCounts,
    pub recomputed: &'a Recomputed,
    pub masks: Option<&'a Masks>,
}

/// Whether two texts differ at most in case, spaces and punctuation.
fn is_same_text(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|text| {
        text.chars()
            .filter(|character| character.is_alphanumeric())
            .flat_map(char::to_lowercase)
    });
    one.eq(other)
}

struct HiddenField<'a> {
    name: &'a str,
    data_type: &'a DataType,
    values: Texts,
    placeholder: Option<String>,
    is_emptied: bool,
    stored_hashes: Option<&'a Texts>,
}

/// The most frequent value, if it is repeated.
fn placeholder<'a>(values: impl Iterator<Item = &'a Option<String>>) -> Option<String> {
    let mut sorted = Vec::from_iter(values.flatten());
    sorted.sort();
    let longest = sorted.chunk_by(PartialEq::eq).max_by_key(|run| run.len())?;
    longest.get(1).copied().cloned()
}

impl HiddenField<'_> {
    /// Whether a row's former value is unknown, because the column may have been added again with a default.
    fn may_be_reset(&self, row: usize) -> bool {
        self.values[row].is_none() || self.values[row] == self.placeholder
    }

    /// Whether the table has the hash of a clear column's value in this field.
    fn had(&self, column: &ArrayRef, row: usize, masks: Option<&Masks>) -> Result<bool> {
        let stored = self.stored_hashes.and_then(|hashes| hashes[row].as_ref());
        let Some((stored, masks)) = stored.zip(masks) else {
            return Ok(false);
        };
        let value =
            RecordBatch::try_from_iter([(self.name, column.slice(row, 1))]).map_err(failed)?;
        let hashes = texts(masks.apply(&value)?.column(0))?;
        Ok(hashes[0].as_ref() == Some(stored))
    }

    /// Whether it may just have lost a clear column's value. A stored hash settles that.
    fn may_have_lost(&self, column: &ArrayRef, row: usize, masks: Option<&Masks>) -> Result<bool> {
        let has_hash = self
            .stored_hashes
            .is_some_and(|hashes| hashes[row].is_some());
        Ok(self.is_emptied
            && self.may_be_reset(row)
            && (!has_hash
                || (*column.data_type() == DataType::Utf8 && self.had(column, row, masks)?)))
    }

    /// Whether it now has the text that a clear column had `before` its `value`.
    fn has_received(&self, row: usize, value: &str, before: Option<&str>) -> bool {
        self.values[row]
            .as_deref()
            .zip(before)
            .is_some_and(|(hidden, before)| {
                before.len() >= MOVED_BYTES_MIN
                    && (hidden == before
                        || (is_same_text(hidden, before) && !is_same_text(value, before)))
            })
    }

    fn overlaps(&self, row: usize, value: &str) -> bool {
        let contains_value =
            |hidden: &String| hidden.to_lowercase().contains(&value.to_lowercase());
        self.shares(row, value, None)
            || (value.len() >= MOVED_BYTES_MIN
                && self.values[row].as_ref().is_some_and(contains_value))
    }

    /// Whether its value is newly within a clear column's `value`, which was `before`.
    fn shares(&self, row: usize, value: &str, before: Option<&str>) -> bool {
        self.values[row].as_deref().is_some_and(|hidden| {
            let is_within = |text: &str| text.to_lowercase().contains(&hidden.to_lowercase());
            hidden.len() >= MOVED_BYTES_MIN && is_within(value) && !before.is_some_and(is_within)
        })
    }
}

/// Adds a probe to the totals of each clear field that can hold the values of a hidden one.
///
/// # Errors
/// If a column is missing, or cannot be printed or masked.
pub fn add_evidence(
    totals: &mut BTreeMap<String, Evidence>,
    probe: &RecordBatch,
    compared: &Compared,
    inputs: &ComparisonInputs<'_>,
) -> Result<()> {
    let mut hidden = Vec::new();
    for name in inputs.hidden {
        // A transform may leave it out.
        if let Ok(column) = event_column(probe, name) {
            let values = texts(column)?;
            hidden.push(HiddenField {
                name,
                data_type: column.data_type(),
                placeholder: placeholder(values.iter()),
                is_emptied: inputs.emptied.contains_key(name),
                values,
                stored_hashes: compared.stored.get(name),
            });
        }
    }
    for (field, counterparts) in &compared.counterparts {
        let clear = ClearField {
            column: event_column(probe, field)?,
            counterparts,
            stored: compared.stored.get(field),
            is_recomputed: inputs.recomputed.contains_key(field),
        };
        let data_type = clear.column.data_type();
        if clear.is_recomputed
            || *data_type == DataType::Utf8
            || hidden
                .iter()
                .any(|other| other.is_emptied || other.data_type == data_type)
        {
            clear.add_to(
                totals.entry(field.clone()).or_default(),
                &hidden,
                inputs.masks,
            )?;
        }
    }
    Ok(())
}

struct ClearField<'a> {
    column: &'a ArrayRef,
    counterparts: &'a [(usize, Counterpart)],
    stored: Option<&'a Texts>,
    is_recomputed: bool,
}

impl ClearField<'_> {
    fn add_to(
        &self,
        total: &mut Evidence,
        hidden: &[HiddenField<'_>],
        masks: Option<&Masks>,
    ) -> Result<()> {
        let Self {
            column,
            counterparts,
            ..
        } = *self;
        let is_text = *column.data_type() == DataType::Utf8;
        let alike = Vec::from_iter(hidden.iter().filter(|other| {
            (other.is_emptied && is_text) || other.data_type == column.data_type()
        }));
        let values = texts(column)?;
        let unchanged = counterparts
            .iter()
            .filter(|value| value.1 == Counterpart::Equal);
        let common = placeholder(unchanged.map(|value| &values[value.0]));
        let changed = counterparts
            .iter()
            .filter(|value| value.1 != Counterpart::Equal);
        let assigned = placeholder(changed.map(|value| &values[value.0]));
        for &(row, counterpart) in counterparts {
            let Some(value) = values[row].as_deref().filter(|value| !value.is_empty()) else {
                continue;
            };
            let before = self.stored.and_then(|stored| stored[row].as_deref());
            let overlaps = |text: &str| hidden.iter().any(|other| other.overlaps(row, text));
            if self.is_recomputed && !column.data_type().is_temporal() && overlaps(value) {
                let is_old = counterpart == Counterpart::Equal || before.is_some_and(overlaps);
                total.old_overlaps += usize::from(is_old);
                total.new_overlaps += usize::from(!is_old);
            }
            let is_in_hidden = |text: Option<&str>| {
                alike
                    .iter()
                    .any(|other| other.values[row].as_deref() == text)
            };
            let may_be_reset = alike.iter().any(|other| other.may_be_reset(row));
            let is_placeholder = values[row] == common && may_be_reset;
            if is_text && matches!(counterpart, Counterpart::Null | Counterpart::Different) {
                let mut is_unmasked = false;
                for other in hidden {
                    is_unmasked |= value.len() >= MOVED_BYTES_MIN
                        && values[row] != assigned
                        && other.had(column, row, masks)?;
                }
                total.unmasked += usize::from(is_unmasked);
                let has_moved = is_unmasked
                    || alike
                        .iter()
                        .any(|other| other.has_received(row, value, before));
                if has_moved || hidden.iter().any(|other| other.shares(row, value, before)) {
                    total.moved += usize::from(has_moved);
                    total.suspicious += 1;
                    total.replaced += 1;
                    continue;
                }
            }
            match counterpart {
                Counterpart::Equal if self.is_recomputed => total.confirming += 1,
                // The hidden column may have had the same placeholder.
                Counterpart::Equal if is_placeholder => {}
                Counterpart::NoRow => total.unmatched += usize::from(values[row] != common),
                // An exchange of equal values changes nothing.
                Counterpart::Equal => total.confirming += usize::from(!is_in_hidden(Some(value))),
                // Unlike a backfill, a rename leaves NULL, the empty text or a default in the hidden column.
                _ if before.map_or(counterpart == Counterpart::Null, str::is_empty)
                    && !is_in_hidden(before)
                    && !may_be_reset
                    && !self.is_recomputed =>
                {
                    total.confirming += 1;
                }
                Counterpart::Null | Counterpart::Different => {
                    let is_exchanged = before.is_some() && is_in_hidden(before);
                    let mut may_be_renamed = false;
                    for other in &alike {
                        may_be_renamed |= other.may_have_lost(column, row, masks)?;
                    }
                    // A bulk update usually assigns one value.
                    total.beside_emptied += usize::from(may_be_renamed && values[row] != assigned);
                    total.suspicious += usize::from(is_exchanged);
                    total.replaced += 1;
                }
            }
        }
        Ok(())
    }
}
