//! What a table remembers of schema change records, because rows that predate them may arrive later.
//!
//! Schema changes have a topic of their own, so nothing orders them against the rows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_change::Warning;
use tidegate_change::spec::{ChangeKind, ResolvedSpec};

use super::announced::{Announced, AnnouncedTable};
use super::outlines::KnownOutlines;
use super::shape::KnownShape;
use super::statement::TableChange;
use super::warnings;
use crate::findings::Findings;
use crate::names::{fold, same_name};

/// Most changes of each kind that wait for rows. Exceeding it raises a warning.
const WAITING_MAX: usize = 256;

/// The schema changes that a later batch may depend on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DdlMemory {
    /// Column changes that arrived before the table's first rows.
    columns: Vec<Announced>,
    /// Table changes that are older than every row so far.
    tables: Vec<AnnouncedTable>,
    /// By folded name: when the source last dropped or renamed a column, in milliseconds.
    removed: BTreeMap<String, i64>,
    /// The drops and renames after which no table has taken the name yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    vacated: Vec<AnnouncedTable>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) outlines: KnownOutlines,
    /// What the events showed instead of DDL.
    #[serde(flatten)]
    pub(super) shape: KnownShape,
}

impl DdlMemory {
    /// The source tables whose events the table has had.
    pub fn source_tables(&self) -> impl Iterator<Item = &String> {
        self.shape.tables.iter()
    }
}

/// How a batch relates to its table's rows.
#[derive(Clone, Copy, Debug)]
pub struct BatchRows {
    /// Whether no earlier batch had events.
    pub is_table_unwritten: bool,
    /// Whether this batch has events.
    pub has_events: bool,
}

impl Findings {
    /// Adds the remembered changes that concern this batch, and returns what the table must remember after it.
    pub fn recall_ddl(&mut self, stored: &DdlMemory, rows: BatchRows) -> DdlMemory {
        let mut next = DdlMemory {
            removed: stored.removed.clone(),
            vacated: stored.vacated.clone(),
            shape: stored.shape.clone(),
            outlines: stored.outlines.clone(),
            ..DdlMemory::default()
        };
        self.ddl.follows_rows = !rows.is_table_unwritten;
        self.follow_names(&mut next.vacated);
        next.vacated
            .drain(..next.vacated.len().saturating_sub(WAITING_MAX));
        self.ddl.columns.retain(|own| !stored.columns.contains(own));
        self.ddl.columns.splice(..0, stored.columns.iter().cloned());
        self.ddl.removed.clone_from(&stored.removed);
        self.ddl.outlines.clone_from(&stored.outlines);
        let columns = self.ddl.columns.iter();
        for own in columns.filter(|own| self.may_own(&own.origin)) {
            if rows.is_table_unwritten && !rows.has_events {
                next.columns.push(own.clone());
            }
            if let Some(time_ms) = own.time_ms.filter(|_| own.change.kind != ChangeKind::Added) {
                let known = next.removed.entry(fold(&own.change.name));
                let known = known.or_insert(time_ms);
                *known = time_ms.max(*known);
            }
        }
        self.ddl.has_overflowed = next.columns.len() > WAITING_MAX;
        next.columns.truncate(WAITING_MAX);

        let earliest_ms = self.order.earliest_ms;
        let precedes_rows = |own: &AnnouncedTable| {
            let only_affects_older_rows = matches!(
                own.change,
                TableChange::Dropped
                    | TableChange::Truncated
                    | TableChange::Partitions
                    | TableChange::Replaced
                    | TableChange::Converted
            );
            only_affects_older_rows
                && own.time_ms.is_some_and(|time_ms| match earliest_ms {
                    Some(earliest_ms) => time_ms < earliest_ms,
                    None => !rows.has_events || !rows.is_table_unwritten,
                })
        };
        let new = std::mem::take(&mut self.ddl.tables).into_iter();
        let new = new.filter(|own| !stored.tables.contains(own));
        let new = new.map(|own| (own, rows.is_table_unwritten));
        for (own, may_wait) in stored
            .tables
            .iter()
            .map(|own| (own.clone(), true))
            .chain(new)
        {
            match may_wait && precedes_rows(&own) && next.tables.len() < WAITING_MAX {
                true if self.may_own(&own.origin) => next.tables.push(own),
                _ => self.ddl.tables.push(own),
            }
        }
        next
    }

    /// Whether the table has followed a later drop or rename of the column that this record adds.
    pub(super) fn is_superseded(
        &self,
        spec: &ResolvedSpec,
        added: &Announced,
        later: &[&Announced],
    ) -> bool {
        let name = &added.change.name;
        let is_followed = |own: &&Announced| {
            own.change.kind != ChangeKind::Added
                && own.change.statement != added.change.statement
                && same_name(&own.change.name, name)
                && spec.column_changes.iter().any(|known| {
                    known.statement == own.change.statement && same_name(&known.name, name)
                })
        };
        let times = added.time_ms.zip(self.ddl.removed.get(&fold(name)));
        later.iter().any(is_followed) || times.is_some_and(|(added, removed)| added < *removed)
    }

    /// The warnings about events that are older than a name's reuse, and about changes that could not be remembered.
    pub(super) fn memory_warnings(&self, spec: &ResolvedSpec) -> Vec<Warning> {
        let is_predated = |name: &str| {
            let times = self
                .order
                .earliest_ms
                .zip(self.ddl.removed.get(&fold(name)));
            times.is_some_and(|(event, removed)| event < *removed)
        };
        let reused = spec.column_changes.iter().filter(|own| {
            own.kind == ChangeKind::Added
                && spec.find_column(&own.name).is_some()
                && is_predated(&own.name)
        });
        let reused = reused.map(|own| warnings::predates_reuse().in_column(&own.name));
        let overflow = self.ddl.has_overflowed.then(warnings::too_many_waiting);
        reused.chain(overflow).collect()
    }
}
