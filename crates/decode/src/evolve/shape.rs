//! Finds the changes of a source that only its events show: a second table, a longer key, or a renamed column.
//!
//! Each batch is compared with what the table remembers of the earlier ones. What a table had before it began to
//! remember is never reported.

use std::collections::{BTreeSet, HashMap, HashSet};

use serde::{Deserialize, Serialize};
use tidegate_change::spec::{
    AbsentFields, ChangeKind, OneOrMany, ResolvedSpec, SchemaEvolution, SourceFormat, TableMode,
};
use tidegate_change::{TableSpec, Warning};

use super::memory::DdlMemory;
use super::outlines::{KnownOutlines, RowOutline};
use super::warnings;
use crate::cdc::TableFilter;
use crate::findings::{Findings, FoundAt};
use crate::names::same_name;

/// Most source tables that are remembered. Beyond it, DDL about the others only warns.
const TABLES_MAX: usize = 256;
/// Most outlines of a batch. Only a writer that omits NULLs has more.
const OUTLINES_MAX: usize = 4096;

/// What some events show of their source table.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SeenShape {
    /// The qualified names of the tables whose events were taken.
    pub(crate) tables: BTreeSet<String>,
    /// The successive lists of fields in whole rows. A field that has a column has that column's name.
    pub(crate) field_lists: Vec<Vec<String>>,
    /// The same with their positions and source tables, for formats that have those. A merged table has only these.
    pub(crate) outlines: Vec<RowOutline>,
    /// Whether a record's key had exactly the table's keys.
    pub(crate) has_equal_key: bool,
    /// A column that a record's key had in addition to them.
    pub(crate) extra_key: Option<(String, FoundAt)>,
}

impl SeenShape {
    /// Adds an outline, unless it repeats the last one of its source table.
    pub(crate) fn add_outline(&mut self, outline: RowOutline) {
        let last = self
            .outlines
            .iter()
            .rfind(|own| own.source == outline.source);
        let is_repeat =
            last.is_some_and(|last| last.fields == outline.fields && last.at <= outline.at);
        if !is_repeat && self.outlines.len() < OUTLINES_MAX {
            self.outlines.push(outline);
        }
    }

    pub(crate) fn merge(&mut self, next: Self) {
        self.tables.extend(next.tables);
        for list in next.field_lists {
            crate::privacy::push_order(&mut self.field_lists, list);
        }
        for outline in next.outlines {
            self.add_outline(outline);
        }
        self.has_equal_key |= next.has_equal_key;
        self.extra_key = self.extra_key.take().or(next.extra_key);
    }
}

/// What a table remembers of [`SeenShape`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KnownShape {
    #[serde(rename = "sources", skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) tables: BTreeSet<String>,
    /// The `source.table` that selected them. Whoever changes it chooses the sources anew.
    #[serde(skip_serializing_if = "Option::is_none")]
    selection: Option<OneOrMany>,
    /// The latest list of fields, unless it is that of the table's columns.
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Vec<String>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_equal_key: bool,
}

/// Whether two qualified names are equal. Flattened events may lack the leading parts.
pub(super) fn is_same_table(a: &str, b: &str) -> bool {
    a.rsplit('.').zip(b.rsplit('.')).all(|(a, b)| a == b)
}

/// Whether `source.table` is a list or a pattern.
pub(crate) fn selects_several(spec: &TableSpec) -> bool {
    let tables = spec.source.table.as_ref();
    tables.is_some_and(|own| TableFilter::new(own.names()).single().is_none())
}

impl Findings {
    /// Compares the batch with the earlier ones, and adds it to the memory. `before` is the stored spec, or None in the
    /// first batch. A snapshot replaces all rows, so it splits no column unless it misspells one.
    pub fn shape_warnings(
        &self,
        before: Option<&ResolvedSpec>,
        after: &ResolvedSpec,
        is_snapshot: bool,
        memory: &mut DdlMemory,
    ) -> Vec<Warning> {
        // These sources report their changes themselves.
        if matches!(
            after.spec.source.format,
            SourceFormat::Postgres | SourceFormat::Delta
        ) {
            return Vec::new();
        }
        let known = &mut memory.shape;
        let old = before.map_or_else(|| declared_columns(after), row_columns);
        let old = Vec::from_iter(old.into_iter().map(|name| current_name(after, name)));
        let mut found = self.respelled(&old, after);
        if !is_snapshot {
            found.extend(self.second_source(&after.spec, before.is_some(), known));
            found.extend(self.extended_key(known));
            if found.is_empty() {
                found = self.replaced(&old, before.is_some(), after, known, &memory.outlines);
            }
            found.extend(self.outline_warnings(after, &mut memory.outlines));
        }
        found
    }

    fn second_source(
        &self,
        spec: &TableSpec,
        has_rows: bool,
        known: &mut KnownShape,
    ) -> Vec<Warning> {
        if self.shape.tables.is_empty() && known.tables.is_empty() {
            return Vec::new();
        }
        if known.selection != spec.source.table {
            known.selection.clone_from(&spec.source.table);
            known.tables.clear();
        }
        let is_inherited = has_rows && known.tables.is_empty();
        let first = known.tables.first().or_else(|| self.shape.tables.first());
        let Some(first) = first.cloned() else {
            return Vec::new();
        };
        let mut others = Vec::new();
        for name in &self.shape.tables {
            if known.tables.len() < TABLES_MAX && known.tables.insert(name.clone()) {
                let is_other = !is_same_table(&first.to_lowercase(), &name.to_lowercase());
                others.extend(is_other.then_some(name));
            }
        }
        let mut metadata = spec.source.metadata_columns.values();
        let shares_key =
            spec.mode != TableMode::Append && !metadata.any(|name| spec.keys.contains(name));
        others
            .into_iter()
            .filter(|_| shares_key && !is_inherited && !selects_several(spec))
            .map(|second| warnings::second_source(&first, second))
            .collect()
    }

    /// A table whose keys were always fewer than the record's was created that way on purpose.
    fn extended_key(&self, known: &mut KnownShape) -> Option<Warning> {
        known.has_equal_key |= self.shape.has_equal_key;
        let (column, at) = self.shape.extra_key.as_ref()?;
        std::mem::take(&mut known.has_equal_key).then(|| {
            warnings::key_extended()
                .in_column(column)
                .at(at.to_string())
        })
    }

    /// The `old` columns that events lack while a new one has a near match, such as `Full Name` for `full_name`.
    fn respelled(&self, old: &[&str], after: &ResolvedSpec) -> Vec<Warning> {
        if self.lacking.is_empty() {
            return Vec::new();
        }
        let letters = |name: &str| name.to_lowercase().replace([' ', '_', '-', '.'], "");
        let known: HashSet<&str> = old.iter().copied().collect();
        let mut found = Vec::new();
        for to in row_columns(after)
            .into_iter()
            .filter(|name| !known.contains(name))
        {
            let wanted = letters(to);
            let mut lacking = self
                .lacking
                .iter()
                .filter(|name| known.contains(name.as_str()));
            let from =
                lacking.find(|name| letters(name) == wanted && self.may_split(after, name, to));
            found.extend(from.map(|from| warnings::column_respelled(after, from, to)));
        }
        found
    }

    /// The columns in whose position whole rows have a field that the table has never seen.
    fn replaced(
        &self,
        old: &[&str],
        has_rows: bool,
        after: &ResolvedSpec,
        known: &mut KnownShape,
        outlines: &KnownOutlines,
    ) -> Vec<Warning> {
        let spec = &after.spec;
        // The user has said that rows are partial, or that new fields do not matter.
        let is_exempt = spec.absent_fields == AbsentFields::Keep
            || !spec.ignore_null_updates.is_off()
            || spec.schema_evolution == SchemaEvolution::None;
        let dropped = self
            .ddl
            .columns
            .iter()
            .filter(|own| own.change.kind == ChangeKind::Dropped);
        let dropped = Vec::from_iter(dropped.map(|own| own.change.name.as_str()));
        let merged = Vec::from_iter(
            self.shape
                .outlines
                .iter()
                .filter(|own| !own.source.is_empty()),
        );
        if is_exempt
            || (self.shape.field_lists.is_empty() && merged.is_empty() && dropped.is_empty())
        {
            return Vec::new();
        }
        let is_current = |name: &&str| !dropped.iter().any(|own| same_name(own, name));
        let stored = known.fields.take();
        let mut previous = match &stored {
            Some(list) => Vec::from_iter(list.iter().map(|name| current_name(after, name))),
            None if has_rows => old.to_vec(),
            None => Vec::new(),
        };
        previous.retain(is_current);
        let mut seen: HashSet<&str> = old.iter().chain(&previous).copied().collect();
        let mut found = Vec::new();
        let mut by_source = HashMap::new();
        let lists = self.shape.field_lists.iter().map(|list| (None, list));
        for (source, list) in lists.chain(merged.iter().map(|own| (Some(&own.source), &own.fields)))
        {
            let previous = match source {
                None => &mut previous,
                Some(source) => by_source.entry(source).or_insert_with(|| {
                    let stored = outlines.get(source).into_iter().flat_map(|own| &own.fields);
                    Vec::from_iter(
                        stored
                            .map(|name| current_name(after, name))
                            .filter(is_current),
                    )
                }),
            };
            let list = Vec::from_iter(list.iter().map(String::as_str).filter(is_current));
            for (from, to) in replacements(previous, &list) {
                if !seen.contains(to) && self.may_split(after, from, to) {
                    found.push(warnings::column_replaced(after, from, to, old));
                }
            }
            seen.extend(&list);
            *previous = list;
        }
        known.fields =
            (merged.is_empty() && !previous.is_empty() && previous != row_columns(after))
                .then(|| previous.into_iter().map(str::to_owned).collect());
        found
    }

    /// Whether the table stores `from`, and neither DDL nor the user has said that `to` is another column.
    fn may_split(&self, resolved: &ResolvedSpec, from: &str, to: &str) -> bool {
        let mut changes = self.ddl.columns.iter().map(|own| &own.change);
        resolved.column(from).is_some()
            && !resolved.spec.omits_column(from)
            && !resolved.is_dropped(to)
            && !resolved.spec.allows(to)
            && !changes.any(|own| own.kind == ChangeKind::Added && same_name(&own.name, to))
    }
}

fn declared_columns(resolved: &ResolvedSpec) -> Vec<&str> {
    let columns = resolved.spec.schema.iter().flatten();
    columns.map(|column| column.name.as_str()).collect()
}

/// The columns that come from the row.
fn row_columns(resolved: &ResolvedSpec) -> Vec<&str> {
    let metadata = &resolved.spec.source.metadata_columns;
    let names = resolved.columns.iter().map(|own| own.column.name.as_str());
    names
        .filter(|name| metadata.values().all(|own| own != name))
        .collect()
}

pub(super) fn current_name<'a>(resolved: &'a ResolvedSpec, name: &'a str) -> &'a str {
    match resolved.column_changes.is_empty() {
        true => name,
        false => resolved.column_of_field(name).unwrap_or(name),
    }
}

/// Pairs the names that only `before` has with those that only `after` has, where they follow the same common name.
///
/// From `id a b` to `id x b y`, `x` replaces `a`. To `id b y`, nothing does: `a` was dropped and `y` was added.
fn replacements<'a>(before: &[&'a str], after: &[&'a str]) -> Vec<(&'a str, &'a str)> {
    // Each name that the other list lacks, with the last common name and its distance from that.
    let places = |own: &[&'a str], other: &[&'a str]| {
        let other: HashSet<&str> = other.iter().copied().collect();
        let (mut place, mut found) = ((None, 0), Vec::new());
        for name in own {
            if other.contains(name) {
                place = (Some(*name), 0);
            } else {
                found.push((place, *name));
                place.1 += 1;
            }
        }
        found
    };
    if before == after {
        return Vec::new();
    }
    let new = places(after, before);
    let pair = |(place, from)| Some((from, new.iter().find(|own| own.0 == place)?.1));
    places(before, after).into_iter().filter_map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_in_the_same_position_replaces_another() {
        for (before, after, expected) in [
            ("id a b", "id x b y", vec![("a", "x")]),
            ("id a b", "id b y", vec![]),
            ("id a b", "id x y", vec![("a", "x"), ("b", "y")]),
            ("id a", "key a", vec![("id", "key")]),
            ("id a", "op id a", vec![]),
            ("id a b", "b a id", vec![]),
        ] {
            let [before, after] = [before, after].map(|own| Vec::from_iter(own.split(' ')));
            assert_eq!(replacements(&before, &after), expected, "{after:?}");
        }
    }
}
