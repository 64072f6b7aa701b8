//! Reads the unchanged values of rows whose key changed during a copy or a comparison.
//!
//! Such a row may have moved from an unread chunk into a finished one, so that neither the copy nor the stream has
//! them. The row is read at its new key instead. If it has changed since, a later event overrides what was read.

use std::collections::HashMap;

use tidegate_capture::{Cell, EventFile, Stamp};
use tidegate_change::Result;
use tidegate_change::source::SourceOperation;

use crate::Table;
use crate::wire::Connection;

const KEYS_PER_QUERY: usize = 100;

/// The new row of a key change.
#[derive(Debug)]
pub(super) struct Move {
    pub(super) stamp: Stamp,
    /// The outer none is an unchanged value.
    cells: Vec<Option<Option<String>>>,
}

impl Move {
    pub(super) fn new(stamp: Stamp, row: &[Cell<'_>]) -> Self {
        let own = |cell: &Cell<'_>| (*cell != Cell::Unchanged).then(|| cell.text().map(Into::into));
        let cells = row.iter().map(own).collect();
        Self { stamp, cells }
    }

    pub(super) fn key(&self, positions: &[usize]) -> Vec<&str> {
        let text = |at: &usize| self.cells.get(*at)?.as_ref()?.as_deref();
        positions.iter().filter_map(text).collect()
    }

    /// Writes the event, with the missing values from the row that now has its key, if one does.
    pub(super) fn write(
        &self,
        found: Option<&[Option<String>]>,
        file: &mut EventFile,
    ) -> Result<()> {
        let cells = self.cells.iter().enumerate().map(|(at, own)| {
            let value = own.as_ref().or_else(|| found?.get(at));
            value.map_or(Cell::Unchanged, |text| Cell::of(text.as_deref()))
        });
        let row: Vec<_> = cells.collect();
        file.push(SourceOperation::Update, self.stamp, &row, None)
    }
}

/// Completes and writes the events. Their transactions must be visible. Returns whether every row was found.
pub(super) async fn complete(
    connection: &mut Connection,
    table: &Table,
    moves: &[Move],
    file: &mut EventFile,
) -> Result<bool> {
    let (shape, mut has_all) = (&table.shape, true);
    let positions = shape.key_positions();
    let wrapped = table.wrapped_keys();
    for moves in moves.chunks(KEYS_PER_QUERY) {
        let tuple = |own: &Move| shape.key_row(own.key(&positions).into_iter(), &wrapped);
        let sql = format!(
            "{}; SELECT {} FROM {} WHERE {} IN ({})",
            table.search_path(),
            shape.list(0..shape.columns.len()),
            shape.relation(),
            shape.key_operand(&wrapped),
            moves.iter().map(tuple).collect::<Vec<_>>().join(", ")
        );
        let rows = connection.query(&sql).await?;
        let mut found = HashMap::new();
        for row in &rows {
            let key = positions.iter().filter_map(|at| row.get(*at)?.as_deref());
            found.insert(key.collect::<Vec<_>>(), row.as_slice());
        }
        for own in moves {
            let row = found.get(&own.key(&positions)).copied();
            has_all &= row.is_some();
            own.write(row, file)?;
        }
    }
    Ok(has_all)
}
