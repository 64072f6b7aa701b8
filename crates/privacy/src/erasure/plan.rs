//! Decides how a cascade treats each derived table, and which of its columns identify the erased rows.

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::{DataType, Field};
use serde::Serialize;
use tidegate_change::capture::row_id_key;
use tidegate_change::spec::{ResolvedSpec, SOURCE_TABLE, SourceFormat, column_id};
use tidegate_change::types::widens_to;

use super::downstream::{Downstream, Link, TracedTable};
use super::facts::{Copies, ViewKind};

/// Columns that together copy the erased table's identifying columns, in their order.
pub type Carrier = Vec<String>;

/// The treatment of one derived table.
#[derive(Clone, Debug, Default)]
pub struct CascadeStep {
    pub table: String,
    pub id: String,
    /// The tables of the cascade that supply its current rows.
    pub inputs: BTreeSet<String>,
    /// Those that supplied rows which it has replaced.
    pub former_inputs: BTreeSet<String>,
    pub carriers: BTreeSet<Carrier>,
    /// An input whose erased rows the carriers do not find.
    pub untraced_input: Option<String>,
    /// Another input that fills a carrier with its own rows, in which an equal value may mean something else.
    pub ambiguous_input: Option<String>,
    /// Whether its query is run again, which needs no carrier.
    pub is_refreshed: bool,
    /// Whether it is a materialized view, whose rows follow from its inputs. It is cleaned even without a cascade.
    pub is_view: bool,
}

/// What happens to a derived table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CascadeAction {
    Erase,
    Refresh,
    DeleteVersions,
    None,
}

/// What a cascade has found in a derived table before it changes that table.
#[derive(Clone, Copy, Debug)]
pub struct StepFindings {
    /// Whether some version has the erased values.
    pub has_match: bool,
    /// Whether the table predates the erasure of an input whose rows no carrier finds.
    pub is_outdated: bool,
}

impl CascadeStep {
    /// Chooses what happens to the step's table.
    pub fn action(&self, findings: StepFindings) -> CascadeAction {
        if !findings.has_match && !findings.is_outdated {
            CascadeAction::None
        } else if self.is_refreshed {
            CascadeAction::Refresh
        } else if findings.has_match {
            CascadeAction::Erase
        } else {
            CascadeAction::DeleteVersions
        }
    }

    /// Whether it finds rows by their values. Any other table is refreshed, loses its earlier versions, or is not reached.
    pub fn follows_values(&self) -> bool {
        !self.is_refreshed && !self.carriers.is_empty()
    }
}

/// One step for each downstream table, in the same order. `identifying` are columns of the table `root`.
pub fn steps(root: &str, identifying: &[Field], downstream: &Downstream) -> Vec<CascadeStep> {
    let first = CascadeStep {
        carriers: [identifying
            .iter()
            .map(|field| field.name().clone())
            .collect()]
        .into(),
        ..CascadeStep::default()
    };
    let mut planned = BTreeMap::from([(root, (&downstream.root, first))]);
    // In a cycle, a table has an input that only the second round knows.
    for (name, table) in downstream.tables.iter().chain(&downstream.tables) {
        let step = plan_step(name, table, identifying, &planned);
        planned.insert(name, (table, step));
    }
    let names = downstream.tables.iter().map(|(name, _)| name.as_str());
    names
        .filter_map(|name| Some(planned.remove(name)?.1))
        .collect()
}

fn plan_step(
    name: &str,
    table: &TracedTable,
    identifying: &[Field],
    planned: &BTreeMap<&str, (&TracedTable, CascadeStep)>,
) -> CascadeStep {
    let mut step = CascadeStep {
        table: name.to_owned(),
        id: table.id.clone(),
        ..CascadeStep::default()
    };
    for (input_name, link) in &table.links {
        let Some((input, input_step)) = planned.get(input_name.as_str()) else {
            continue;
        };
        if *link == Link::Former {
            step.former_inputs.insert(input_name.clone());
        }
        if !link.supplies_rows() {
            continue;
        }
        step.inputs.insert(input_name.clone());
        let mut is_traced = input_step.untraced_input.is_none() && !input_step.carriers.is_empty();
        for carrier in &input_step.carriers {
            let choices = carrier.iter().zip(identifying).map(|(column, field)| {
                let mut copies = match link {
                    Link::Reads(copies) => {
                        copied_to(&table.resolved, copies, &id_of(input, column))
                    }
                    _ => from_same_field(input, column, table),
                };
                copies.retain(|copy| keeps_values(&table.resolved, copy, field.data_type()));
                copies
            });
            let found = combinations(choices);
            is_traced &= !found.is_empty();
            step.carriers.extend(found);
        }
        if !is_traced {
            step.untraced_input = Some(input_name.clone());
        }
    }
    step.ambiguous_input = ambiguous_input(table, &step);
    if step.ambiguous_input.is_some() {
        step.carriers.clear();
        step.untraced_input = step.inputs.first().cloned();
    }
    let needs_query = match table.view {
        Some(ViewKind::Materialized) => true,
        // A streaming table keeps the results of its earlier runs if it can.
        Some(ViewKind::Streaming) => step.untraced_input.is_some(),
        None => false,
    };
    step.is_refreshed = needs_query && !step.inputs.is_empty();
    step.is_view = matches!(table.view, Some(ViewKind::Materialized));
    if let Some(lineage) = table.lineage.as_ref().filter(|_| step.is_refreshed) {
        // A view follows those through its current inputs.
        step.former_inputs = &step.former_inputs - &lineage.sources;
    }
    step
}

/// A table's own key has one meaning, whichever input supplies it.
fn ambiguous_input(table: &TracedTable, step: &CascadeStep) -> Option<String> {
    let key = BTreeSet::from_iter(&table.resolved.spec.keys);
    let carriers = step
        .carriers
        .iter()
        .filter(|carrier| BTreeSet::from_iter(*carrier) != key);
    let ids = BTreeSet::from_iter(carriers.flatten().map(|column| id_of(table, column)));
    let inputs = table.lineage.as_ref()?.inputs.iter();
    let (erased, others): (Vec<_>, Vec<_>) =
        inputs.partition(|input| step.inputs.contains(&input.name));
    let ambiguous = others.into_iter().find(|other| {
        let is_joined = !other.joined.is_disjoint(&step.inputs)
            || erased
                .iter()
                .any(|input| input.joined.contains(&other.name));
        !is_joined
            && other
                .copies
                .values()
                .any(|copies| !copies.is_disjoint(&ids))
    });
    ambiguous.map(|input| input.name.clone())
}

fn id_of(table: &TracedTable, column: &str) -> String {
    column_id(&table.resolved.column_changes, column)
}

/// The columns that store an input's column without a mask.
fn copied_to(table: &ResolvedSpec, copies: &Copies, column: &str) -> Vec<String> {
    let Some(ids) = copies.get(column) else {
        return Vec::new();
    };
    let masks = table.masks();
    let names = table.columns.iter().map(|stored| &stored.column.name);
    names
        .filter(|name| ids.contains(&column_id(&table.column_changes, name)))
        .filter(|name| !masks.contains_key(&name.to_lowercase()))
        .cloned()
        .collect()
}

/// The columns of `other` that store the same field of a common source as a column of `table` does, in the same form.
fn from_same_field(table: &TracedTable, column: &str, other: &TracedTable) -> Vec<String> {
    let spec = &table.resolved.spec;
    let other_spec = &other.resolved.spec;
    // Only a mirror's transform is sure to keep the key. Any other records a lineage.
    let is_mirror = spec.source.format == SourceFormat::Postgres;
    if !is_mirror && (table.lineage.is_some() || other.lineage.is_some()) {
        return from_same_input(table, column, other);
    }
    let mut renames = spec.source.columns.iter();
    let field = renames
        .find(|(_, to)| *to == column)
        .map_or(column, |(from, _)| from);
    let name = other_spec
        .source
        .columns
        .get(field)
        .map_or(field, String::as_str);
    let form = |resolved: &ResolvedSpec, column: &str| {
        let mask = resolved.masks().get(&column.to_lowercase()).copied();
        let is_merged = resolved.column(SOURCE_TABLE).is_some();
        (
            mask.map(|mask| (mask, resolved.spec.mask_secret.clone())),
            is_merged,
        )
    };
    // Each table has different row ids.
    let is_row_id =
        row_id_key(&spec.keys) == Some(column) || row_id_key(&other_spec.keys) == Some(name);
    let is_same = !is_row_id && form(&table.resolved, column) == form(&other.resolved, name);
    Vec::from_iter(is_same.then(|| name.to_owned()))
}

fn from_same_input(table: &TracedTable, column: &str, other: &TracedTable) -> Vec<String> {
    let mut found = Vec::new();
    for input in table.lineage.iter().flat_map(|lineage| &lineage.inputs) {
        let Some(shared) = other
            .lineage
            .as_ref()
            .and_then(|lineage| lineage.inputs.iter().find(|read| read.id == input.id))
        else {
            continue;
        };
        for source in input.copies.keys() {
            if copied_to(&table.resolved, &input.copies, source)
                .iter()
                .any(|copy| copy == column)
            {
                found.extend(copied_to(&other.resolved, &shared.copies, source));
            }
        }
    }
    found
}

/// Whether values that were stored in a column can be converted back to their original type without loss.
fn keeps_values(table: &ResolvedSpec, column: &str, original: &DataType) -> bool {
    let stored = table
        .column(column)
        .and_then(|stored| stored.column.data_type().ok());
    stored.is_some_and(|stored| {
        stored == *original
            || widens_to(original, &stored)
            || (original.is_integer() && (stored.is_integer() || stored == DataType::Utf8))
    })
}

/// Every way to choose one column from each list. There is none without a list.
pub fn combinations<T: Clone>(choices: impl Iterator<Item = Vec<T>>) -> Vec<Vec<T>> {
    let mut all = vec![Vec::<T>::new()];
    for columns in choices {
        let mut longer = Vec::new();
        for start in &all {
            for column in &columns {
                longer.push(start.iter().chain([column]).cloned().collect());
            }
        }
        all = longer;
    }
    all.retain(|carrier| !carrier.is_empty());
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn combine(choices: &[&str]) -> Vec<String> {
        let lists = choices
            .iter()
            .map(|list| list.chars().map(String::from).collect());
        combinations(lists)
            .iter()
            .map(|carrier| carrier.concat())
            .collect()
    }

    #[test]
    fn a_carrier_needs_a_copy_of_every_key_column() {
        assert_eq!(combine(&["t", "ab"]), ["ta", "tb"]);
        assert!(combine(&["t", ""]).is_empty());
        assert!(combine(&[]).is_empty());
    }
}
