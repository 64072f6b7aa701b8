//! Gives logged changes the generated columns that the log lacks.
//!
//! The server evaluates each expression for the logged values, which is exact for every version of a row. If it cannot,
//! the column is read by key. That may return a later value, which the later change then confirms.

use std::collections::{BTreeSet, HashMap, HashSet};

use tidegate_capture::{Cell, DatabaseError, Stamp, fill_cast};
use tidegate_change::{Code, Error, Result};

use super::queries::Queries;
use crate::catalog::generated::Generation;
use crate::wire::{identifier, literal, malformed};
use crate::{Shape, Table};

const CHANGES_PER_QUERY: usize = 1_000;
const BYTES_PER_QUERY: usize = 1 << 20;

/// A cell of the log that owns its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Known(Option<String>),
    Unchanged,
    Invalid,
}

impl Value {
    fn of(cell: Cell<'_>) -> Self {
        match cell {
            Cell::Unchanged => Self::Unchanged,
            Cell::Unrepresentable => Self::Invalid,
            cell => Self::Known(cell.text().map(str::to_owned)),
        }
    }

    pub(super) fn cell(&self) -> Cell<'_> {
        match self {
            Self::Known(text) => Cell::of(text.as_deref()),
            Self::Unchanged => Cell::Unchanged,
            Self::Invalid => Cell::Unrepresentable,
        }
    }
}

#[derive(Debug)]
pub(super) struct Change {
    pub(super) stamp: Stamp,
    pub(super) is_update: bool,
    pub(super) old: Option<Vec<Value>>,
    pub(super) new: Option<Vec<Value>>,
    /// The positions of the columns that must be read by key.
    unknown: BTreeSet<usize>,
}

/// How well the rows that were read match their changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Accuracy {
    #[default]
    Exact,
    /// A row may have changed again.
    Later,
    /// A row no longer has its key.
    Missing,
}

/// Changes that wait for their generated columns.
#[derive(Debug, Default)]
pub(super) struct Pending {
    pub(super) changes: Vec<Change>,
    bytes: usize,
}

fn key_of(row: &[Value], positions: &[usize]) -> Option<Vec<String>> {
    positions
        .iter()
        .map(|at| row[*at].cell().text().map(str::to_owned))
        .collect()
}

/// Whether the server failed on the expression or its values, so that a retry cannot help.
pub(super) fn is_rejection(error: &Error) -> bool {
    DatabaseError::has_state(error, &["22", "3F", "42", "54"])
}

/// Evaluates the column at a position for some rows.
fn evaluate(
    shape: &Shape,
    (position, generation): (usize, &Generation),
    inputs: &[usize],
    rows: Vec<&mut Vec<Value>>,
    queries: &Queries,
) -> Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    let Some(expression) = &generation.sql else {
        let message = "failed to read the definition of a generated column, because a schema change locks the table";
        return Err(Error::new(Code::Unavailable, message));
    };
    let number = identifier("tidegate row");
    let tuples = rows.iter().enumerate().map(|(index, row)| {
        let values = inputs.iter().zip(&generation.casts).map(|(at, cast)| {
            fill_cast(
                cast,
                &row[*at]
                    .cell()
                    .text()
                    .map_or_else(|| "NULL".to_owned(), literal),
            )
        });
        Vec::from_iter(values.chain([index.to_string()])).join(", ")
    });
    let names = inputs.iter().map(|at| identifier(&shape.columns[*at].name));
    let sql = format!(
        "SELECT {expression} FROM (VALUES ({})) v ({}) ORDER BY {number}",
        Vec::from_iter(tuples).join("), ("),
        Vec::from_iter(names.chain([number.clone()])).join(", ")
    );
    let results = queries.run(sql, Vec::new())?;
    if results.len() != rows.len() {
        return Err(malformed("query result"));
    }
    for (row, mut result) in rows.into_iter().zip(results) {
        row[position] = Value::Known(result.pop().flatten());
    }
    Ok(())
}

impl Pending {
    /// Adds a change. Returns whether there are enough for a query.
    pub(super) fn push(
        &mut self,
        stamp: Stamp,
        old: Option<&[Cell<'_>]>,
        new: Option<&[Cell<'_>]>,
        is_update: bool,
    ) -> bool {
        let mut owned = |row: &[Cell<'_>]| {
            self.bytes += row
                .iter()
                .map(|cell| cell.text().map_or(0, str::len) + size_of::<Value>())
                .sum::<usize>();
            Vec::from_iter(row.iter().copied().map(Value::of))
        };
        let old = old.map(&mut owned);
        let new = new.map(owned);
        self.changes.push(Change {
            stamp,
            is_update,
            old,
            new,
            unknown: BTreeSet::new(),
        });
        self.changes.len() >= CHANGES_PER_QUERY || self.bytes >= BYTES_PER_QUERY
    }

    /// Fills in the generated columns. `table` is none if it was dropped.
    pub(super) fn complete(
        &mut self,
        shape: &Shape,
        table: Option<&Table>,
        queries: &Queries,
    ) -> Result<Accuracy> {
        for (position, column) in shape.columns.iter().enumerate() {
            let Some(generation) = &column.generation else {
                continue;
            };
            match self.compute(shape, position, generation, queries) {
                // A virtual column may fail for a version of a row that has since been corrected.
                Err(error) if shape.has_key() && is_rejection(&error) => {
                    for change in &mut self.changes {
                        change.unknown.insert(position);
                    }
                }
                computed => computed?,
            }
        }
        self.read(shape, table, queries)
    }

    fn compute(
        &mut self,
        shape: &Shape,
        position: usize,
        generation: &Generation,
        queries: &Queries,
    ) -> Result<()> {
        let find = |number: &i16| {
            shape
                .columns
                .iter()
                .position(|column| column.number == *number)
        };
        let inputs = Vec::from_iter(generation.inputs.iter().filter_map(find));
        let has_all_inputs = !inputs.is_empty() && inputs.len() == generation.inputs.len();
        let has = |row: &[Value], value: Value| inputs.iter().any(|at| row[*at] == value);
        let mut rows = Vec::new();
        for change in &mut self.changes {
            let keeps_key = change.is_update && change.old.is_none();
            // Without a key, all values of the old row identify it.
            let old = change.old.as_mut().filter(|_| !shape.has_key());
            for row in old.into_iter().chain(&mut change.new) {
                if keeps_key
                    && has_all_inputs
                    && inputs.iter().all(|at| row[*at] == Value::Unchanged)
                {
                    row[position] = Value::Unchanged;
                } else if has(row, Value::Invalid) {
                    row[position] = Value::Invalid;
                } else if !generation.is_computable || has(row, Value::Unchanged) {
                    change.unknown.insert(position);
                } else {
                    rows.push(row);
                }
            }
        }
        evaluate(shape, (position, generation), &inputs, rows, queries)
    }

    /// Reads the values that could not be computed. Those of a missing row stay NULL until the change that removed it.
    fn read(
        &mut self,
        shape: &Shape,
        table: Option<&Table>,
        queries: &Queries,
    ) -> Result<Accuracy> {
        let key_positions = shape.key_positions();
        let incomplete = self
            .changes
            .iter_mut()
            .filter(|change| shape.has_key() && !change.unknown.is_empty());
        let wanted =
            Vec::from_iter(incomplete.filter_map(|change| {
                Some((key_of(change.new.as_ref()?, &key_positions)?, change))
            }));
        if wanted.is_empty() {
            return Ok(Accuracy::Exact);
        }
        let Some(table) = table else {
            return Ok(Accuracy::Missing);
        };
        let positions = BTreeSet::from_iter(
            wanted
                .iter()
                .flat_map(|(_, change)| change.unknown.iter().copied()),
        );
        let wrapped = table.wrapped_keys();
        let keys = BTreeSet::from_iter(
            wanted
                .iter()
                .map(|(key, _)| shape.key_row(key.iter().map(String::as_str), &wrapped)),
        );
        let sql = format!(
            "{}; SELECT {}, {} FROM {} WHERE {} IN ({})",
            table.search_path(),
            shape.list(key_positions.iter().chain(&positions).copied()),
            if table.access.has_column_grants {
                "NULL"
            } else {
                "xmin"
            },
            shape.relation(),
            shape.key_operand(&wrapped),
            Vec::from_iter(keys).join(", ")
        );
        let xids = wanted
            .iter()
            .filter_map(|(_, change)| Some(change.stamp.xid? as u32));
        let mut found = HashMap::new();
        for mut row in queries.run(sql, xids.collect())? {
            let writer = row.pop().flatten().and_then(|xid| xid.parse::<i64>().ok());
            let values = row.split_off(key_positions.len().min(row.len()));
            found.insert(Vec::from_iter(row.into_iter().flatten()), (values, writer));
        }
        let mut accuracy = Accuracy::Exact;
        let mut seen = HashSet::new();
        for (key, change) in wanted {
            let Some(((values, writer), row)) = found.get(&key).zip(change.new.as_mut()) else {
                accuracy = Accuracy::Missing;
                continue;
            };
            if *writer != change.stamp.xid || !seen.insert(key) {
                accuracy = accuracy.max(Accuracy::Later);
            }
            for (position, value) in positions.iter().zip(values) {
                if change.unknown.contains(position) {
                    row[*position] = Value::Known(value.clone());
                }
            }
        }
        Ok(accuracy)
    }
}
