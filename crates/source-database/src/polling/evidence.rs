//! Counts the rows that speak for and against the identity of a stored column. Pure.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::datatypes::DataType;
use tidegate_apply::Masks;
use tidegate_change::Result;
use tidegate_stream::staging::failed;

use super::probe::{Compared, Counterpart, Probe, Texts, texts};

/// Unrelated columns share shorter texts by chance.
const MOVED_BYTES_MIN: usize = 6;

/// Numbers of a clear field's values.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evidence {
    /// Those that an exchange with a hidden column cannot have produced.
    pub(super) confirming: usize,
    /// Those that differ from the stored ones, as after an exchange or an update.
    pub(super) replaced: usize,
    /// The replaced ones whose rows look as they would after a rename of a hidden column.
    pub(super) suspicious: usize,
    /// Those that came from a hidden column of their row, or whose predecessor is now in one.
    pub(super) moved: usize,
    /// Those in rows that the table lacks, except for the column's placeholder.
    pub(super) unmatched: usize,
}

struct HiddenField<'a> {
    name: &'a str,
    data_type: &'a DataType,
    values: Texts,
    placeholder: Option<String>,
    stored_hashes: Option<&'a Texts>,
}

/// The most frequent value, if it is repeated.
fn placeholder<'a>(values: impl Iterator<Item = &'a Option<String>>) -> Option<String> {
    let mut counts = BTreeMap::<&String, usize>::new();
    for value in values.flatten() {
        *counts.entry(value).or_default() += 1;
    }
    let (value, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    (count > 1).then(|| value.clone())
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

    /// Whether its value is newly within a clear column's `value`, which was `before`.
    fn shares(&self, row: usize, value: &str, before: Option<&str>) -> bool {
        self.values[row].as_deref().is_some_and(|hidden| {
            let is_within = |text: &str| text.to_lowercase().contains(&hidden.to_lowercase());
            hidden.len() >= MOVED_BYTES_MIN && is_within(value) && !before.is_some_and(is_within)
        })
    }
}

/// Adds a probe to the totals of each clear field whose type can hold the values of a hidden one.
pub(super) fn add_evidence(
    totals: &mut BTreeMap<String, Evidence>,
    probe: &Probe,
    compared: &Compared,
    hidden_names: &BTreeSet<String>,
    masks: Option<&Masks>,
) -> Result<()> {
    let mut hidden = Vec::new();
    for name in hidden_names {
        // A transform may leave it out.
        if let Ok(column) = probe.column(name) {
            let values = texts(column)?;
            hidden.push(HiddenField {
                name,
                data_type: column.data_type(),
                placeholder: placeholder(values.iter()),
                values,
                stored_hashes: compared.stored.get(name),
            });
        }
    }
    for (field, counterparts) in &compared.counterparts {
        let column = probe.column(field)?;
        let is_text = *column.data_type() == DataType::Utf8;
        let alike = Vec::from_iter(
            hidden
                .iter()
                .filter(|other| other.data_type == column.data_type()),
        );
        if alike.is_empty() && !is_text {
            continue;
        }
        let values = texts(column)?;
        let unchanged = counterparts
            .iter()
            .filter(|value| value.1 == Counterpart::Equal);
        let common = placeholder(unchanged.map(|value| &values[value.0]));
        let changed = counterparts
            .iter()
            .filter(|value| value.1 != Counterpart::Equal);
        let assigned = placeholder(changed.map(|value| &values[value.0]));
        let total = totals.entry(field.clone()).or_default();
        for &(row, counterpart) in counterparts {
            let Some(value) = values[row].as_deref().filter(|value| !value.is_empty()) else {
                continue;
            };
            let before = compared
                .stored
                .get(field)
                .and_then(|stored| stored[row].as_deref());
            let is_in_hidden = |text: Option<&str>| {
                alike
                    .iter()
                    .any(|other| other.values[row].as_deref() == text)
            };
            let may_be_reset = alike.iter().any(|other| other.may_be_reset(row));
            let is_placeholder = values[row] == common && may_be_reset;
            if is_text && matches!(counterpart, Counterpart::Null | Counterpart::Different) {
                let mut has_moved = before.is_some_and(|text| text.len() >= MOVED_BYTES_MIN)
                    && is_in_hidden(before);
                for other in &hidden {
                    has_moved |= value.len() >= MOVED_BYTES_MIN && other.had(column, row, masks)?;
                }
                if has_moved || hidden.iter().any(|other| other.shares(row, value, before)) {
                    total.moved += usize::from(has_moved);
                    total.suspicious += 1;
                    total.replaced += 1;
                    continue;
                }
            }
            match counterpart {
                // The hidden column may have had the same placeholder.
                Counterpart::Equal if is_placeholder => {}
                Counterpart::NoRow => total.unmatched += usize::from(values[row] != common),
                // An exchange of equal values changes nothing.
                Counterpart::Equal => total.confirming += usize::from(!is_in_hidden(Some(value))),
                // Unlike a backfill, an exchange leaves the NULL or the empty text in the hidden column.
                _ if before.map_or(counterpart == Counterpart::Null, str::is_empty)
                    && !is_in_hidden(before)
                    && !is_in_hidden(None) =>
                {
                    total.confirming += 1;
                }
                Counterpart::Null | Counterpart::Different => {
                    let is_exchanged = before.is_some() && is_in_hidden(before);
                    // A bulk update usually assigns one value.
                    let may_be_renamed =
                        values[row] != assigned && (may_be_reset || !probe.has_key());
                    total.suspicious += usize::from(is_exchanged || may_be_renamed);
                    total.replaced += 1;
                }
            }
        }
    }
    Ok(())
}
