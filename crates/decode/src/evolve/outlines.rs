//! Follows the fields of each source table's whole rows, in the order of its log.
//!
//! PostgreSQL's events have no DDL. A column that is dropped and added again shows only in the rows:
//!
//! ```text
//! position 20   id note
//! position 30   id         the rows have lost `note`; at position 10 they would only be late
//! position 40   id note    a new column, so the values from before position 30 are no longer the source's
//! ```
//!
//! The source tables of a merged table change at different times, so each is compared only with itself. They share a
//! column's default, which fills the older rows of them all.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::quoting::printable;
use tidegate_change::spec::{ChangeKind, ColumnChange, ResolvedSpec, SchemaEvolution, TableMode};
use tidegate_change::{Warning, WarningCode};

use super::shape::current_name;
use super::warnings::SNAPSHOT_AGAIN;
use crate::findings::Findings;
use crate::names::same_name;
use crate::order::Offset;

/// An epoch, and a position in its log.
pub(crate) type LogPoint = (u32, Offset);

/// The fields of a whole row that differs from the previous one of its source table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RowOutline {
    /// Empty unless the table is merged.
    pub(crate) source: String,
    pub(crate) fields: Vec<String>,
    /// Its position, if its writer is known to list the fields that are NULL too.
    pub(crate) at: Option<LogPoint>,
    /// The defaults in its schema, if it has one.
    pub(crate) defaults: Option<Vec<(String, Value)>>,
}

/// What a table remembers of one source table's rows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct KnownOutline {
    pub(super) fields: Vec<String>,
    /// Where those fields were first seen.
    since: Option<LogPoint>,
    /// The columns that its rows have lost: where, and the schema number that had added each.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    lost: BTreeMap<String, (LogPoint, u32)>,
}

/// By source table.
pub(super) type KnownOutlines = BTreeMap<String, KnownOutline>;

/// A column that a source table's rows did not have before.
struct GainedColumn<'a> {
    outline: &'a RowOutline,
    name: &'a str,
    /// Where the rows had lost the table's column of that name, if they had it once.
    lost_at: Option<LogPoint>,
}

impl KnownOutline {
    /// Continues with a row, unless that is older than the known ones. Returns the columns that it has gained.
    fn follow<'a>(
        &mut self,
        outline: &'a RowOutline,
        spec: &ResolvedSpec,
    ) -> Vec<GainedColumn<'a>> {
        let fields = Vec::from_iter(self.fields.iter().map(|name| current_name(spec, name)));
        let is_late = outline.at.is_some() && outline.at <= self.since;
        if is_late || fields == outline.fields {
            return Vec::new();
        }

        let added_in = |name: &str| spec.column(name).map(|column| column.since);
        for name in fields
            .iter()
            .filter(|name| !outline.fields.iter().any(|own| own == *name))
        {
            let loss = outline
                .at
                .filter(|_| self.since.is_some())
                .zip(added_in(name));
            self.lost
                .extend(loss.map(|loss| ((*name).to_owned(), loss)));
        }
        let new = outline
            .fields
            .iter()
            .filter(|name| !fields.is_empty() && !fields.contains(&name.as_str()));
        let gained = Vec::from_iter(new.map(|name| {
            let loss = self
                .lost
                .remove(name)
                .filter(|(_, since)| added_in(name) == Some(*since));
            GainedColumn {
                outline,
                name,
                lost_at: loss.map(|(at, _)| at),
            }
        }));
        (self.fields, self.since) = (outline.fields.clone(), outline.at);
        gained
    }
}

impl Findings {
    /// Adds the batch's rows to `known`, and returns the columns that they have gained.
    fn follow_outlines(
        &self,
        spec: &ResolvedSpec,
        known: &mut KnownOutlines,
    ) -> Vec<GainedColumn<'_>> {
        // A batch has the partitions of a topic one after the other.
        let mut outlines = Vec::from_iter(&self.shape.outlines);
        outlines.sort_by_key(|outline| outline.at);
        let gained = outlines.into_iter().flat_map(|outline| {
            known
                .entry(outline.source.clone())
                .or_default()
                .follow(outline, spec)
        });
        // Shards that share one outline take turns during a migration, which is no drop.
        let mut patterns = spec
            .spec
            .source
            .table
            .iter()
            .flat_map(|own| own.names())
            .enumerate();
        let is_mixed =
            !spec.spec.is_merged() && patterns.any(|(at, own)| at > 0 || own.contains('*'));
        gained.filter(|_| !is_mixed).collect()
    }

    /// The spec in which a column that returns is a new one, if its old values can simply be dropped. None if there is none.
    #[must_use]
    pub fn renew_returned(&self, resolved: &ResolvedSpec) -> Option<ResolvedSpec> {
        let spec = &resolved.spec;
        let can_drop = spec.mode == TableMode::Cdc
            && spec.schema_evolution != SchemaEvolution::None
            && !(spec.keeps_history() || spec.is_merged() || spec.hides_columns());
        if !can_drop
            || self
                .ddl
                .outlines
                .values()
                .all(|known| known.lost.is_empty())
        {
            return None;
        }
        let gained = self.follow_outlines(resolved, &mut self.ddl.outlines.clone());
        gained
            .into_iter()
            .find_map(|GainedColumn { name, lost_at, .. }| {
                let mut outlines = self.shape.outlines.iter();
                let has_old_values = outlines
                    .any(|own| own.at <= lost_at && own.fields.iter().any(|field| field == name));
                // A loss within this batch would be found again in every round.
                let since = resolved.column(name).map(|column| column.since);
                let mut losses = self
                    .ddl
                    .outlines
                    .values()
                    .filter_map(|known| known.lost.get(name));
                let was_lost = losses.any(|(_, added)| Some(*added) == since);
                if lost_at.is_none() || !was_lost || has_old_values || self.announces(name) {
                    return None;
                }
                // If the table cannot drop the column, it stops instead.
                let mut next = resolved.clone();
                for kind in [ChangeKind::Dropped, ChangeKind::Added] {
                    let change = ColumnChange {
                        name: name.to_owned(),
                        kind,
                        statement: None,
                        is_unmasked: false,
                    };
                    next.change_column(change).ok()?;
                }
                Some(next)
            })
    }

    /// Adds the batch's rows to `known`, and reports the gained columns for which older rows have wrong values.
    pub(super) fn outline_warnings(
        &self,
        resolved: &ResolvedSpec,
        known: &mut KnownOutlines,
    ) -> Vec<Warning> {
        let spec = &resolved.spec;
        let gained = self.follow_outlines(resolved, known);
        // An append table is a record of past events, which keep their values.
        let is_stored = |name: &str| spec.mode != TableMode::Append && !spec.omits_column(name);
        let mut found = Vec::new();
        for GainedColumn {
            outline,
            name,
            lost_at,
        } in gained.into_iter().filter(|own| is_stored(own.name))
        {
            let source = outline.source.as_str();
            if lost_at.is_some() && !self.announces(name) {
                let table = if source.is_empty() {
                    "the source".into()
                } else {
                    printable(source)
                };
                let cause = format!(
                    "{table} dropped it and added it again, so earlier rows keep the first column's values"
                );
                let warning =
                    Warning::new(WarningCode::ColumnReused, cause).with_remedy(SNAPSHOT_AGAIN);
                found.push(
                    warning
                        .in_column(name)
                        .about(format!("{source} {name} {lost_at:?}")),
                );
            } else if let Some(defaults) = &outline.defaults
                && is_shared(known, source, name)
            {
                let default = defaults.iter().find(|(field, _)| same_name(field, name));
                found.extend(other_default(
                    resolved,
                    source,
                    name,
                    default.map(|(_, value)| value),
                ));
            }
        }
        found
    }
}

/// Whether another source table than this one has a column.
pub(super) fn is_shared(known: &KnownOutlines, source: &str, column: &str) -> bool {
    let mut others = known.iter().filter(|(name, _)| *name != source);
    others.any(|(_, outline)| outline.fields.iter().any(|field| same_name(field, column)))
}

/// The stop for a source table that gave its rows another value than the default of the merged table's column.
pub(super) fn other_default(
    resolved: &ResolvedSpec,
    source: &str,
    name: &str,
    value: Option<&Value>,
) -> Option<Warning> {
    let column = &resolved.find_column(name)?.column;
    (column.default.as_ref() != value).then(|| {
        let cause = format!(
            "{} added it with another default than the other source tables, so its earlier rows have a wrong value",
            printable(source)
        );
        let remedy = "continue, and then take a new snapshot of that table with `source.on_resnapshot: sync`";
        let warning = Warning::new(WarningCode::StaleValues, cause).with_remedy(remedy);
        warning.in_column(&column.name).about(format!("{source} {name}"))
    })
}
