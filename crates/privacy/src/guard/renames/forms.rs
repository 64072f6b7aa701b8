//! Recognizes a hidden column that arrives under the name of a stored one.
//!
//! Producers may reorder and omit fields, and applications may write anything, so two signs must coincide. Most values
//! of a stored column have a form that only the hidden column had. And the hidden field has vanished, has passed the
//! stored one, or has taken its forms.
//!
//! This detector is frozen; see the parent module.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::guard::samples::{FieldSample, MIGRATION_ROWS_MIN, ValueForm};

type Forms = BTreeSet<ValueForm>;

/// What a table's events have looked like. It has classes of characters by column, and nothing by row.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct KnownForms {
    /// It only grows, because [`ClearColumn::placements`] refers to its positions.
    hidden: Vec<(String, Forms)>,
    clear: BTreeMap<String, ClearColumn>,
    /// The columns of the latest sample that placed a hidden field in a new way.
    order: Vec<String>,
    /// The hidden columns that have lacked a value in a sampled event.
    optional: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct ClearColumn {
    forms: Forms,
    /// For each hidden column: the bits of the placements that it had in events with this column.
    placements: Vec<u8>,
    /// How often the user had allowed it when a batch last had values for it.
    answers: u32,
}

/// A bit for whether a hidden field is absent, before a clear one, or after it.
fn placement(hidden: Option<usize>, clear: usize) -> u8 {
    match hidden {
        None => 1,
        Some(hidden) if hidden < clear => 2,
        Some(_) => 4,
    }
}

/// Whether most values have forms that are typical of the `other` column, and not `usual` in their own.
fn resembles(values: &[(ValueForm, u32)], other: &Forms, usual: &Forms) -> bool {
    let is_foreign = |form: ValueForm| {
        other.contains(&form) && !usual.contains(&form) && !(usual.is_empty() && form.is_common())
    };
    let foreign: u32 = values
        .iter()
        .filter(|(form, _)| is_foreign(*form))
        .map(|(_, count)| count)
        .sum();
    let all = count_values(values);
    foreign * 2 > all
}

fn count_values(values: &[(ValueForm, u32)]) -> u32 {
    values.iter().map(|(_, count)| count).sum()
}

fn are_few(values: &[(ValueForm, u32)]) -> bool {
    count_values(values) < MIGRATION_ROWS_MIN
}

impl KnownForms {
    fn hidden_positions(&self, sample: &FieldSample) -> Vec<Option<usize>> {
        let position = |name: &String| sample.columns.iter().position(|column| column == name);
        self.hidden.iter().map(|(name, _)| position(name)).collect()
    }

    /// Each clear column that may be a hidden one, with that one.
    pub(crate) fn suspects<'a>(&'a self, sample: &'a FieldSample) -> Vec<(&'a str, &'a str)> {
        let positions = self.hidden_positions(sample);
        let mut suspects = Vec::new();
        for (at, (name, values)) in sample.columns.iter().zip(&sample.forms).enumerate() {
            let Some(clear) = self.clear.get(name) else {
                continue;
            };
            for (((hidden, forms), position), seen) in
                self.hidden.iter().zip(&positions).zip(&clear.placements)
            {
                // An optional field is often absent, so that counts again only with several addresses.
                let has_addresses = values
                    .iter()
                    .any(|(form, count)| *count > 1 && Some(*form) == ValueForm::of("@"));
                let has_moved =
                    seen & placement(*position, at) == 0 || (position.is_none() && has_addresses);
                let hidden_values = position.and_then(|position| sample.forms.get(position));
                let is_exchanged =
                    hidden_values.is_some_and(|values| resembles(values, &clear.forms, forms));
                // After both signs, it does not matter that the stored column has had such values before.
                let is_swapped =
                    has_moved && is_exchanged && resembles(values, forms, &Forms::new());
                if is_swapped
                    || ((has_moved || is_exchanged) && resembles(values, forms, &clear.forms))
                {
                    suspects.push((name.as_str(), hidden.as_str()));
                }
            }
        }
        suspects
    }

    /// Whether a suspicion rests only on a few records whose fields are in their usual order.
    pub(crate) fn may_be_misfiled(&self, sample: &FieldSample, clear: &str, hidden: &str) -> bool {
        let position = |name: &str| sample.columns.iter().position(|column| column == name);
        let index = self.hidden.iter().position(|(name, _)| name == hidden);
        let seen = index.and_then(|index| self.clear.get(clear)?.placements.get(index));
        let (Some(seen), Some(clear_at), Some(hidden_at)) =
            (seen, position(clear), position(hidden))
        else {
            return false;
        };
        seen & placement(Some(hidden_at), clear_at) != 0
            && sample
                .forms
                .get(clear_at)
                .is_some_and(|values| are_few(values))
    }

    /// The samples of a batch. A table's first records may be misfiled too, so they yield to more that contradict them.
    pub(crate) fn checking_order<'a>(&self, samples: &'a [FieldSample]) -> Vec<&'a FieldSample> {
        let is_small = |sample: &FieldSample| sample.forms.iter().all(|values| are_few(values));
        let mut ordered = Vec::from_iter(samples);
        if let [first, second, ..] = samples
            && self.hidden.is_empty()
            && first.columns == second.columns
            && is_small(first)
            && !is_small(second)
        {
            ordered.swap(0, 1);
        }
        ordered
    }

    /// Whether all sampled events have had a value for a hidden column.
    pub(crate) fn was_always_filled(&self, hidden: &str) -> bool {
        !self.optional.contains(hidden) && self.hidden.iter().any(|(name, _)| name == hidden)
    }

    /// Whether a clear column has had values.
    pub(crate) fn has_values(&self, column: &str) -> bool {
        self.clear
            .get(column)
            .is_some_and(|clear| !clear.forms.is_empty())
    }

    /// Each clear field in the former position of a hidden one, with that one, if its values could belong to either.
    pub(crate) fn lookalikes<'a>(&'a self, sample: &'a FieldSample) -> Vec<(&'a str, &'a str)> {
        let mut found = Vec::new();
        for (index, ((hidden, forms), position)) in self
            .hidden
            .iter()
            .zip(self.hidden_positions(sample))
            .enumerate()
        {
            let place = self.order.iter().position(|column| column == hidden);
            let Some(place) = place.filter(|_| !sample.is_pair) else {
                continue;
            };
            // A column that is renamed onto a dropped, earlier one moves up.
            let first = place.saturating_sub(usize::from(position.is_none()));
            let fields = sample.columns.iter().zip(&sample.forms).enumerate();
            for (at, (clear, values)) in fields.take(place + 1).skip(first) {
                let seen = self
                    .clear
                    .get(clear)
                    .and_then(|known| known.placements.get(index));
                let has_moved = seen.is_some_and(|seen| seen & placement(position, at) == 0);
                if has_moved && values.iter().any(|(form, _)| forms.contains(form)) {
                    found.push((clear.as_str(), hidden.as_str()));
                }
            }
        }
        found
    }

    /// The hidden column of email addresses that a sample lacks, if a `new` column has such addresses.
    pub(crate) fn absent_original(&self, sample: &FieldSample, new: &str) -> Option<&str> {
        let addresses = Forms::from_iter(ValueForm::of("@"));
        let values = sample
            .forms
            .get(sample.columns.iter().position(|column| column == new)?)?;
        let is_absent = |(name, forms): &&(String, Forms)| {
            addresses.is_subset(forms) && !sample.columns.contains(name)
        };
        let (name, _) = self.hidden.iter().find(is_absent)?;
        resembles(values, &addresses, &Forms::new()).then_some(name.as_str())
    }

    /// Whether a hidden column has only ever had email addresses, and a `new` one has sampled values, but no address.
    pub(crate) fn rules_out_addresses(
        &self,
        samples: &[FieldSample],
        hidden: &str,
        new: &str,
    ) -> bool {
        let sampled = |name: &str| {
            let columns = samples
                .iter()
                .flat_map(|sample| sample.columns.iter().zip(&sample.forms));
            let values = columns
                .filter(|(column, _)| *column == name)
                .flat_map(|(_, values)| values);
            Forms::from_iter(values.map(|(form, _)| *form))
        };
        let mut hidden_forms = sampled(hidden);
        hidden_forms.extend(
            self.hidden
                .iter()
                .filter(|(name, _)| name == hidden)
                .flat_map(|(_, forms)| forms),
        );
        let (addresses, new_forms) = (Forms::from_iter(ValueForm::of("@")), sampled(new));
        hidden_forms == addresses && !new_forms.is_empty() && new_forms.is_disjoint(&addresses)
    }

    /// Whether the user has allowed a column since a batch last had values for it.
    pub(crate) fn is_newly_allowed(&self, column: &str, answers: u32) -> bool {
        answers > 0
            && self
                .clear
                .get(column)
                .is_none_or(|clear| clear.answers != answers)
    }

    /// Notes that the answers about the columns of an accepted sample do not cover later migrations.
    pub(crate) fn use_answers(&mut self, sample: &FieldSample, answers: impl Fn(&str) -> u32) {
        for (name, values) in sample.columns.iter().zip(&sample.forms) {
            if let Some(clear) = self.clear.get_mut(name).filter(|_| !values.is_empty()) {
                clear.answers = answers(name);
            }
        }
    }

    /// Records a sample that the table has accepted.
    pub(crate) fn learn(&mut self, sample: &FieldSample, is_hidden: impl Fn(&str) -> bool) {
        let columns = || sample.columns.iter().zip(&sample.forms);
        for (name, values) in columns().filter(|(name, _)| is_hidden(name)) {
            self.clear.remove(name);
            let forms = values.iter().map(|(form, _)| *form);
            match self.hidden.iter_mut().find(|(known, _)| known == name) {
                Some((_, known)) => known.extend(forms),
                None => self.hidden.push((name.clone(), forms.collect())),
            }
        }
        let positions = self.hidden_positions(sample);
        let counts = Vec::from_iter(sample.forms.iter().map(|values| count_values(values)));
        for ((name, _), position) in self.hidden.iter().zip(&positions) {
            if position.and_then(|position| counts.get(position)) < counts.iter().max() {
                self.optional.insert(name.clone());
            }
        }
        for (at, (name, values)) in columns()
            .enumerate()
            .filter(|(_, (name, _))| !is_hidden(name))
        {
            let clear = self.clear.entry(name.clone()).or_default();
            // NULLs show nothing, so the column's next values are checked instead.
            if values.is_empty() && !clear.forms.is_empty() {
                continue;
            }
            // An occasional address in a comment does not make addresses usual there.
            let all = count_values(values);
            let is_usual = |(form, count): &&(ValueForm, u32)| {
                count * 2 > all
                    || form.is_common()
                    || self.hidden.iter().all(|(_, forms)| !forms.contains(form))
            };
            clear
                .forms
                .extend(values.iter().filter(is_usual).map(|(form, _)| *form));
            clear.placements.resize(positions.len(), 0);
            for (seen, position) in clear.placements.iter_mut().zip(&positions) {
                if *seen & placement(*position, at) == 0
                    && !sample.is_pair
                    && self.order != sample.columns
                {
                    self.order.clone_from(&sample.columns);
                }
                *seen |= placement(*position, at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A row of `name=value` pairs.
    fn sample(row: &str) -> FieldSample {
        let fields = || row.split(' ').map(|field| field.split_once('=').unwrap());
        FieldSample {
            columns: fields().map(|(name, _)| name.to_owned()).collect(),
            forms: fields()
                .map(|(_, value)| Vec::from_iter(ValueForm::of(value).map(|form| (form, 1))))
                .collect(),
            ..FieldSample::default()
        }
    }

    #[test]
    fn a_column_is_suspected_only_on_two_signs() {
        for (earlier, row, expected) in [
            ("note=", "note=a@b", true),
            ("note=", "note=a@b email=", true),
            ("note=", "email=hello note=a@b", true),
            ("note=", "note=hello email=a@b", false),
            ("note=", "note=17", false),
            ("note=", "email=a@b note=c@d", false),
            ("note=hello", "note=a@b", false),
        ] {
            let mut known = KnownForms::default();
            for accepted in ["email=ann@example.com note=hi", earlier] {
                known.learn(&sample(accepted), |name| name == "email");
            }
            assert_eq!(!known.suspects(&sample(row)).is_empty(), expected, "{row}");
        }
    }
}
