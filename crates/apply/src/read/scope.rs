//! The part of a table that a snapshot replaces (R-P8).

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::buffer::BooleanBuffer;
use tidegate_change::spec::{Dialect, TableLayout};
use tidegate_change::{Code, Error, Result};
use tidegate_expression::{Compiled, row_condition};

use crate::events::event_part::EventPart;

/// A condition on a table's rows. Without one, the scope is the whole table.
#[derive(Debug)]
pub(crate) struct Scope(Option<Compiled>);

impl Scope {
    /// # Errors
    /// `INVALID_EXPRESSION` or `UNKNOWN_COLUMN`.
    pub(crate) fn new(
        condition: Option<&str>,
        dialect: Option<Dialect>,
        layout: &TableLayout,
    ) -> Result<Self> {
        let compile = |sql| match dialect {
            Some(Dialect::Spark) => row_condition(sql, &layout.table_schema()),
            Some(Dialect::Legacy) | None => Compiled::condition(sql, &layout.table_schema()),
        };
        let compiled = condition.map(compile).transpose();
        Ok(Self(compiled.map_err(|e| e.context("snapshot scope"))?))
    }

    /// The columns that [`Self::contains`] needs.
    pub(crate) fn columns(&self) -> Vec<&str> {
        self.0.iter().flat_map(Compiled::columns).collect()
    }

    pub(crate) fn contains(&self, rows: &RecordBatch) -> Result<BooleanBuffer> {
        Ok(match &self.0 {
            Some(condition) => condition.predicate(rows)?.values().clone(),
            None => BooleanBuffer::new_set(rows.num_rows()),
        })
    }

    /// Rejects a row outside the scope: it shows that the scope does not describe the export.
    ///
    /// # Errors
    /// `INVALID_RECORD`, or `INVALID_EXPRESSION` if the condition fails on a row.
    pub(crate) fn check(&self, table: &str, layout: &TableLayout, part: &EventPart) -> Result<()> {
        let Some(condition) = self.0.as_ref().filter(|_| part.len() > 0) else {
            return Ok(());
        };
        let payload = layout.payload_columns().zip(&part.payload);
        let payload = payload.filter_map(|(column, own)| Some((column, own.values.as_ref()?)));
        let columns = layout.key_columns().zip(&part.keys).chain(payload);
        let named = |name: &String, values: &ArrayRef| (name.clone(), Arc::clone(values));
        let rows = RecordBatch::try_from_iter(columns.map(|(own, all)| named(&own.name, all)))
            .map_err(|e| Error::internal("events do not match the layout").with_source(e))?;
        let outside = !&self.contains(&rows)?;
        let first = outside.set_indices().next();
        let Some((_, record)) = first.and_then(|event| part.places.get(event)) else {
            return Ok(());
        };
        let (record, sql) = (record + 1, condition.sql());
        let message = format!("table {table}: record {record} is outside the snapshot scope {sql}");
        Err(Error::new(Code::InvalidRecord, message)
            .with_hint("give a scope that holds for every row of the export"))
    }
}
