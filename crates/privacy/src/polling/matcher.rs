//! Finds what a table has in place of each value of a source's rows.

use std::collections::{BTreeMap, HashMap};

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use tidegate_change::temp_rows::failed;
use tidegate_change::{Error, Result};

/// The values of a column as text.
pub type Texts = Vec<Option<String>>;

/// What a table has in place of a value of the source, from the weakest to the strongest match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Counterpart {
    NoRow,
    Null,
    Different,
    Equal,
}

/// What a table has for the rows of a probe.
#[derive(Debug)]
pub struct Compared {
    /// By clear field: the row and the counterpart of each value that is not NULL.
    pub counterparts: BTreeMap<String, Vec<(usize, Counterpart)>>,
    /// By clear or hashed field: the stored value for each row. All are NULL if there is no key.
    pub(super) stored: BTreeMap<String, Texts>,
}

impl Compared {
    /// Whether the table has most values of every clear column.
    pub fn is_mostly_equal(&self) -> bool {
        self.counterparts.values().all(|values| {
            let equal = values.iter().filter(|value| value.1 == Counterpart::Equal);
            equal.count() * 2 >= values.len()
        })
    }
}

/// The values of a field in a source's rows.
///
/// # Errors
/// `INTERNAL` if the rows lack the field.
pub fn event_column<'a>(rows: &'a RecordBatch, field: &str) -> Result<&'a ArrayRef> {
    rows.column_by_name(field)
        .ok_or_else(|| Error::internal(format!("events lack the column {field}")))
}

/// Converts values to the text by which they are compared.
///
/// # Errors
/// If their type cannot be printed.
pub fn texts(values: &ArrayRef) -> Result<Texts> {
    // Printing a time zone by its name would need the zone database.
    let values = match values.data_type() {
        DataType::Timestamp(..) => &cast(values, &DataType::Int64).map_err(failed)?,
        _ => values,
    };
    let options = FormatOptions::default();
    let formatter = ArrayFormatter::try_new(values.as_ref(), &options).map_err(failed)?;
    let text = |row| {
        values
            .is_valid(row)
            .then(|| formatter.value(row).to_string())
    };
    Ok((0..values.len()).map(text).collect())
}

fn key_at(keys: &[Texts], row: usize) -> Texts {
    keys.iter().map(|values| values[row].clone()).collect()
}

/// Finds the best counterpart of each value among stored rows. The key columns come first.
#[derive(Debug)]
pub struct Matcher {
    columns: Vec<Texts>,
    key_count: usize,
    rows_by_key: HashMap<Texts, Vec<usize>>,
    best: Vec<Vec<Counterpart>>,
    /// The stored columns, in the order of the source's rows. Those after `columns` are not compared.
    stored: Vec<Texts>,
}

impl Matcher {
    pub fn new(columns: Vec<Texts>, key_count: usize, stored_count: usize) -> Self {
        let rows = columns.first().map_or(0, Vec::len);
        let mut rows_by_key = HashMap::<_, Vec<_>>::new();
        for row in 0..rows {
            rows_by_key
                .entry(key_at(&columns[..key_count], row))
                .or_default()
                .push(row);
        }
        let best = vec![vec![Counterpart::NoRow; rows]; columns.len()];
        Self {
            columns,
            key_count,
            rows_by_key,
            best,
            stored: vec![vec![None; rows]; stored_count],
        }
    }

    pub fn has_rows(&self) -> bool {
        !self.rows_by_key.is_empty()
    }

    pub fn add(&mut self, stored: &[Texts]) {
        // By the first source row of each key: its rows in the source and in the table.
        let mut groups = BTreeMap::new();
        for row in 0..stored.first().map_or(0, Vec::len) {
            if let Some(rows) = self
                .rows_by_key
                .get(&key_at(&stored[..self.key_count], row))
            {
                let (_, stored_rows) = groups.entry(rows[0]).or_insert_with(|| (rows, Vec::new()));
                stored_rows.push(row);
            }
        }
        let mut known = Vec::new();
        for (rows, stored_rows) in groups.into_values() {
            for row in rows.iter().filter(|_| self.key_count > 0) {
                for (aligned, values) in self.stored.iter_mut().zip(stored) {
                    aligned[*row].clone_from(&values[stored_rows[0]]);
                }
            }
            for ((values, stored), best) in self.columns.iter().zip(stored).zip(&mut self.best) {
                // Most keys have one row, for which hashing would cost more than the comparison.
                known.clear();
                known.extend(stored_rows.iter().filter_map(|row| stored[*row].as_ref()));
                known.sort_unstable();
                for row in rows {
                    let counterpart = match &values[*row] {
                        _ if best[*row] == Counterpart::Equal => continue,
                        Some(_) if known.is_empty() => Counterpart::Null,
                        Some(value) if known.binary_search(&value).is_err() => {
                            Counterpart::Different
                        }
                        _ => Counterpart::Equal,
                    };
                    best[*row] = best[*row].max(counterpart);
                }
            }
        }
    }

    pub fn is_all_equal(&self) -> bool {
        self.best
            .iter()
            .flatten()
            .all(|best| *best == Counterpart::Equal)
    }

    /// `fields` names the stored columns, in order.
    pub fn finish(mut self, fields: Vec<String>) -> Compared {
        let stored_values = std::mem::take(&mut self.stored);
        Compared {
            stored: fields.iter().cloned().zip(stored_values).collect(),
            counterparts: fields.into_iter().zip(self.counterparts()).collect(),
        }
    }

    fn counterparts(self) -> impl Iterator<Item = Vec<(usize, Counterpart)>> {
        self.columns
            .into_iter()
            .zip(self.best)
            .map(|(values, best)| {
                best.into_iter()
                    .enumerate()
                    .filter(|(row, _)| values[*row].is_some())
                    .collect()
            })
    }
}
