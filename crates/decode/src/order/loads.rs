//! The starts of full loads, where there can be several at once: Maxwell's bootstraps, and DMS's tables and segments.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::debezium::{SourceBlock, plain};

/// Most loads remembered for a table, which may merge many source tables.
const LOADS_MAX: usize = 64;

/// When each load started, in epoch seconds, and its source table or segment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Loads(BTreeSet<(i64, String)>);

pub(super) fn name_of(source: &SourceBlock<'_>) -> String {
    let parts = [source.db, source.schema, source.table].map(plain);
    parts.into_iter().flatten().collect::<Vec<_>>().join(".")
}

impl Loads {
    pub(super) fn insert(&mut self, name: String, start: i64) {
        self.0.insert((start, name));
    }

    /// Adds other loads. Returns whether any is new and of a table that already has one.
    pub(super) fn extend(&mut self, other: &Self) -> bool {
        let mut repeats = false;
        for load in &other.0 {
            let is_known = self.0.iter().any(|(_, table)| *table == load.1);
            repeats |= self.0.insert(load.clone()) && is_known;
            if self.0.len() > LOADS_MAX {
                self.0.pop_first();
            }
        }
        repeats
    }

    /// When the latest load started.
    pub(super) fn last_start(&self) -> Option<i64> {
        self.0.last().map(|(start, _)| *start)
    }

    /// The start of the load that sent a row at this time.
    pub(super) fn start(&self, source: &SourceBlock<'_>, sent: i64) -> Option<i64> {
        let name = name_of(source);
        let load = self
            .0
            .iter()
            .rfind(|(start, table)| *start <= sent && *table == name);
        load.map(|(start, _)| *start)
    }
}
