//! Who wins between events with the same key and sequence, in one batch of one table.

use tidegate_change::source::{InputOrder, TieChecks};
use tidegate_change::spec::{DeleteMeaning, TableMode, Ties};
use tidegate_change::{Code, Error, TableSpec, hidden};

use crate::MergeContext;
use crate::leaves::Leaves;

/// Where an event stands in its batch: by its rank in the source's log, then by its file, and then by its record.
pub type EventArrival = (u64, u32, u64);

/// The arrival of each event, by its row. It is asked only for keys that have several events.
pub type ArrivalOf<'a> = &'a dyn Fn(u32) -> EventArrival;

/// The arrival of events whose rows are in the source's order.
#[must_use]
pub fn arrival_by_row(event: u32) -> EventArrival {
    (0, 0, event.into())
}

/// The rules for ties. Where none of them applies, the values decide (R-T1 to R-T3).
#[derive(Debug)]
pub(crate) struct TieRules {
    order: Option<InputOrder>,
    /// An upsert beats the stored values at its sequence (R-T7).
    pub(crate) later_wins: bool,
    /// The leaves whose values show that a delete is an update's old image, ascending (R-T8).
    pub(crate) compared: Vec<usize>,
    pub(crate) checks: TieChecks,
    table: String,
    /// By leaf: the name of its column, and whether that is part of the sequence.
    columns: Vec<(String, bool)>,
}

impl TieRules {
    pub(crate) fn new<'a>(
        spec: &TableSpec,
        context: &MergeContext,
        leaves: &Leaves,
        name_of: impl Fn(usize) -> &'a String,
    ) -> Self {
        let replaces_rows = spec.follows_changes() || spec.mode == TableMode::Snapshot;
        let order = context.input_order.filter(|_| replaces_rows);
        let is_compared = |name: &String| {
            spec.tied_deletes != Some(DeleteMeaning::Delete)
                && name != hidden::COMMIT_TIME
                && !context.event_columns.contains(name)
        };
        let sequence = spec
            .sequence_by
            .as_ref()
            .map(|by| by.names())
            .unwrap_or_default();
        let names = leaves.iter().map(|leaf| name_of(leaf.column));
        let columns = names
            .map(|name| (name.clone(), sequence.contains(name)))
            .collect();
        let compared = leaves.iter().enumerate();
        let compared = compared.filter(|(_, leaf)| is_compared(name_of(leaf.column)));
        Self {
            order,
            checks: context.tie_checks,
            table: spec.name.clone(),
            columns,
            later_wins: match order {
                Some(order) => order != InputOrder::Overtaken,
                None => spec.follows_changes() && spec.ties == Some(Ties::LaterBatch),
            },
            compared: compared.map(|(at, _)| at).collect(),
        }
    }

    /// Whether the events of one instant apply in the order of their arrival.
    pub(crate) fn is_ordered(&self) -> bool {
        self.order.is_some_and(|own| own != InputOrder::Unordered)
    }

    pub(crate) fn column_of(&self, leaf: usize) -> String {
        self.columns[leaf].0.clone()
    }

    /// Whether a leaf is part of the sequence, which an old image shares with its update instead of with its row.
    pub(crate) fn is_of_sequence(&self, leaf: usize) -> bool {
        self.columns[leaf].1
    }

    /// The error for a tie that has no order, and decides a visible row.
    pub(crate) fn unordered(&self) -> Error {
        let table = &self.table;
        let message = format!(
            "table {table}: different events have the same key and sequence, and nothing in their input orders this tie"
        );
        Error::new(Code::TableWouldDiffer, message).with_hint(format!(
            "use a sequence that is unique within a key; to let the greater values win instead, run \
             `tidegate sql \"ALTER TABLE {table} SET TBLPROPERTIES ('tidegate.ties' = 'greatest_value')\"`"
        ))
    }

    /// Whether a delete can remove an upsert with its own sequence (R-T8).
    pub(crate) fn removes(&self) -> bool {
        self.order.is_some()
    }

    /// Whether the stored state wins every tie (R-T9).
    pub(crate) fn stored_wins(&self) -> bool {
        self.order == Some(InputOrder::Overtaken)
    }
}
