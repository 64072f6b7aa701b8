//! Samples the forms of values in the events of a table with hidden columns.

use std::collections::{BTreeMap, HashMap};

use arrow::array::{Array, RecordBatch};
use arrow::util::display::array_value_to_string;
use tidegate_privacy::guard::samples::{FieldSample, SAMPLES_MAX, ValueForm, merge_samples};

use crate::plan::DecodePlan;
use crate::scan::Raw;

/// Most rows in one sample.
const ROWS_MAX: usize = 64;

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
    names: Vec<String>,
    /// The samples whose tallies have made room for others.
    finished: Vec<FieldSample>,
    tallies: Vec<Tally>,
    by_order: HashMap<Vec<usize>, usize>,
    /// The columns of the current row, in the order of its fields.
    order: Vec<usize>,
    /// The index of that order's tally.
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
            names: plan
                .columns
                .iter()
                .map(|column| column.name.clone())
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
        if !self.by_order.contains_key(&self.order) {
            if self.tallies.len() >= SAMPLES_MAX {
                self.finish_tallies();
            }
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
        if latest.is_some_and(|tally| tally.is_contradicted(&self.is_hidden, &form_of)) {
            if self.tallies.len() >= SAMPLES_MAX {
                self.finish_tallies();
            }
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

    fn finish_tallies(&mut self) {
        let sample = |tally: Tally| FieldSample {
            columns: tally
                .order
                .iter()
                .filter_map(|column| self.names.get(*column).cloned())
                .collect(),
            hidden: tally
                .order
                .iter()
                .enumerate()
                .filter(|(_, column)| self.is_hidden.get(**column) == Some(&true))
                .map(|(at, _)| at)
                .collect(),
            forms: tally.forms.into_iter().map(Vec::from_iter).collect(),
            is_pair: false,
        };
        let tallies = self
            .tallies
            .drain(..)
            .filter(|tally| tally.rows > 0 && !tally.order.is_empty());
        let samples = tallies.map(sample).collect();
        if self.finished.is_empty() {
            self.finished = samples;
        } else {
            merge_samples(&mut self.finished, samples);
        }
        self.by_order.clear();
    }

    pub(crate) fn finish(mut self) -> Vec<FieldSample> {
        self.finish_tallies();
        self.finished
    }
}
