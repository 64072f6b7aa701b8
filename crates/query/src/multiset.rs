//! Compares encoded rows as multisets.

use arrow::array::BooleanArray;
use arrow::buffer::BooleanBuffer;
use arrow::row::Rows;
use datafusion_common::{HashMap, HashSet};

/// How often each row occurs.
#[derive(Debug)]
pub struct Multiset(HashMap<Box<[u8]>, usize>);

impl Multiset {
    /// Counts these rows.
    #[must_use]
    pub fn of(rows: &Rows) -> Self {
        let mut counts = HashMap::<Box<[u8]>, usize>::with_capacity(rows.num_rows());
        for row in rows {
            *counts.entry(row.data().into()).or_default() += 1;
        }
        Self(counts)
    }

    /// Which rows were counted.
    #[must_use]
    pub fn contains(&self, rows: &Rows) -> BooleanArray {
        select(rows, |row| self.0.contains_key(row))
    }

    /// Which rows have an occurrence left. Each uses up one.
    pub fn take(&mut self, rows: &Rows) -> BooleanArray {
        select(rows, |row| use_up(self.0.get_mut(row)))
    }
}

/// Which rows equal no earlier one.
#[must_use]
pub fn first_occurrences(rows: &Rows) -> BooleanArray {
    let mut seen = HashSet::with_capacity(rows.num_rows());
    select(rows, |row| seen.insert(row))
}

/// Which rows of each side remain after equal ones cancel one for one.
#[must_use]
pub fn differences(left: &Rows, right: &Rows) -> (BooleanArray, BooleanArray) {
    let mut counts = HashMap::<&[u8], usize>::with_capacity(right.num_rows());
    for row in right {
        *counts.entry(row.data()).or_default() += 1;
    }
    let only_left = select(left, |row| !use_up(counts.get_mut(&row)));
    let only_right = select(right, |row| use_up(counts.get_mut(&row)));
    (only_left, only_right)
}

fn use_up(count: Option<&mut usize>) -> bool {
    count
        .filter(|count| **count > 0)
        .map(|count| *count -= 1)
        .is_some()
}

fn select<'a>(rows: &'a Rows, is_selected: impl FnMut(&'a [u8]) -> bool) -> BooleanArray {
    let selected: BooleanBuffer = rows.iter().map(|row| row.data()).map(is_selected).collect();
    BooleanArray::new(selected, None)
}
