//! From events and stored rows to the rows to write.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::{Context, Result};
use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use tidegate_change::TableSpec;
use tidegate_change::spec::{ResolvedSpec, TableLayout};
use tidegate_merge::{
    EventKind, Events, Grouped, MergeContext, MergeRules, Merged, PayloadColumn, Stored, StoredRef,
    group, resolve,
};

use crate::load::{self, Form, KeyKind};

/// Events, and the rows that the table has of their keys.
#[derive(Debug)]
pub struct Merging {
    rules: MergeRules,
    events: Events,
    rows: RecordBatch,
    tombstones: RecordBatch,
    /// The row of each key.
    row_by_key: HashMap<i64, u32>,
}

impl Merging {
    /// A batch of this many events that meets the rows of an earlier one as large.
    ///
    /// # Errors
    /// When the load cannot be made.
    pub fn new(events: u64) -> Result<Self> {
        let spec = load::spec(Form::Parquet, KeyKind::Int).to_string();
        let spec: TableSpec = serde_json::from_str(&spec)?;
        let layout = ResolvedSpec::declared(spec.clone()).layout()?;
        let rules = MergeRules::new(&layout, &spec, MergeContext::default())?;
        let earlier = load::base(0, events, events, KeyKind::Int)?;
        let later = load::changes(&load::Load {
            rows: events,
            ..super::load(events, 1)
        })?;
        let empty = RecordBatch::new_empty(layout.file_schema());
        let grouped = group(&rules, events_of(&layout, &earlier)?)?;
        let refs = vec![StoredRef::Absent; grouped.len()];
        let stored = Stored {
            refs: &refs,
            rows: &empty,
            tombstones: &empty,
        };
        let first = resolve(&rules, &grouped, &stored)?;
        let keys = integers(first.rows.column_by_name("order_id"))?;
        let row_by_key = keys.into_iter().zip(0..).collect();
        Ok(Self {
            events: events_of(&layout, &later)?,
            rows: first.rows,
            tombstones: first.tombstones,
            row_by_key,
            rules,
        })
    }

    /// Groups the events by key.
    ///
    /// # Errors
    /// When the events contradict the layout.
    pub fn group(&self) -> Result<Grouped> {
        Ok(group(&self.rules, self.events.clone())?)
    }

    /// Where the rows of the keys are.
    ///
    /// # Errors
    /// When the keys are no integers.
    pub fn locate(&self, grouped: &Grouped) -> Result<Vec<StoredRef>> {
        let keys = integers(grouped.key_columns().first())?;
        let of = |key: i64| self.row_by_key.get(&key);
        let refs = keys.into_iter().map(of);
        Ok(refs
            .map(|row| row.map_or(StoredRef::Absent, |row| StoredRef::Row(*row)))
            .collect())
    }

    /// Joins the groups with the stored rows.
    ///
    /// # Errors
    /// When the stored rows contradict the layout.
    pub fn resolve(&self, grouped: &Grouped, refs: &[StoredRef]) -> Result<Merged> {
        let stored = Stored {
            refs,
            rows: &self.rows,
            tombstones: &self.tombstones,
        };
        Ok(resolve(&self.rules, grouped, &stored)?)
    }
}

/// Rows of the load as events; rows without an operation are inserts.
fn events_of(layout: &TableLayout, rows: &RecordBatch) -> Result<Events> {
    let column = |name: &str| -> Result<ArrayRef> {
        let found = rows.column_by_name(name);
        Ok(Arc::clone(found.with_context(|| format!("no {name}"))?))
    };
    let keys = vec![column("order_id")?];
    let kinds = match rows.column_by_name("op") {
        None => vec![EventKind::Upsert; rows.num_rows()],
        Some(operations) => {
            let operations = operations.as_string::<i32>().iter();
            let kind = |operation| match operation {
                Some("D") => EventKind::Delete,
                _ => EventKind::Upsert,
            };
            operations.map(kind).collect()
        }
    };
    let payload = layout.payload_columns().map(|payload| {
        Ok(PayloadColumn {
            values: Some(column(&payload.name)?),
            authored: None,
        })
    });
    Ok(Events {
        payload_rows: None,
        sequence: column("_seq")?,
        payload: payload.collect::<Result<_>>()?,
        kinds,
        keys,
    })
}

fn integers(column: Option<&ArrayRef>) -> Result<Vec<i64>> {
    let column = column.context("no key")?;
    let integers = column.as_primitive_opt::<Int64Type>();
    Ok(integers.context("a key is no integer")?.values().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_meet_the_rows_of_their_keys() {
        let merging = Merging::new(2_000).unwrap();
        let grouped = merging.group().unwrap();
        let refs = merging.locate(&grouped).unwrap();
        let merged = merging.resolve(&grouped, &refs).unwrap();
        let counters = &merged.counters;
        for count in [counters.inserted, counters.updated, counters.deleted] {
            assert!(count > 50, "{counters:?}");
        }
    }
}
