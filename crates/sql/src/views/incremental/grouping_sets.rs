//! Rewrites `ROLLUP`, `CUBE` and `GROUPING SETS` to a union with one aggregate for each set.

use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Aggregate, Expr, GroupingSet, LogicalPlan, lit};

use super::aggregates::{column, project, stored_form, union_all};
use super::state::project_as;

pub(super) fn clause_of(node: &Aggregate) -> Option<&GroupingSet> {
    match node.group_expr.as_slice() {
        [Expr::GroupingSet(clause)] => Some(clause),
        _ => None,
    }
}

/// The number of sets. A plain aggregate has one.
pub(super) fn count(node: &Aggregate) -> usize {
    match clause_of(node) {
        None => 1,
        Some(GroupingSet::Rollup(groups)) => groups.len() + 1,
        Some(GroupingSet::Cube(groups)) => 2_usize.saturating_pow(groups.len() as u32),
        Some(GroupingSet::GroupingSets(sets)) => sets.len(),
    }
}

/// Whether one group has all rows.
pub(super) fn has_grand_total(node: &Aggregate) -> bool {
    match clause_of(node) {
        None => node.group_expr.is_empty(),
        Some(GroupingSet::GroupingSets(sets)) => sets.iter().any(Vec::is_empty),
        Some(_) => true,
    }
}

/// For each set, whether it has each of the clause's expressions.
fn memberships(clause: &GroupingSet) -> Vec<Vec<bool>> {
    let groups = clause.distinct_expr();
    let width = groups.len();
    match clause {
        GroupingSet::Rollup(_) => (0..=width)
            .map(|length| (0..width).map(|position| position < length).collect())
            .collect(),
        GroupingSet::Cube(_) => (0..1_usize << width)
            .map(|bits| (0..width).map(|bit| (bits >> bit) & 1 == 1).collect())
            .collect(),
        GroupingSet::GroupingSets(sets) => sets
            .iter()
            .map(|set| groups.iter().map(|group| set.contains(group)).collect())
            .collect(),
    }
}

/// DataFusion's hidden column, which `grouping` reads: how often the set came before, then a bit for each absent group.
fn grouping_id(set: &[bool], earlier: &[Vec<bool>]) -> u64 {
    let repeats = earlier.iter().filter(|other| *other == set).count();
    set.iter().fold(repeats as u64, |id, is_member| {
        (id << 1) | u64::from(!is_member)
    })
}

pub(super) fn rewrite(node: &Aggregate, clause: &GroupingSet) -> Result<LogicalPlan> {
    let sets = memberships(clause);
    let mut branches = Vec::new();
    for (number, set) in sets.iter().enumerate() {
        let members = clause.distinct_expr().into_iter().zip(set);
        let groups: Vec<_> = members
            .filter(|(_, is_member)| **is_member)
            .map(|(group, _)| group.clone())
            .collect();
        let (plan, mut values) = stored_form(node, &groups)?;
        for position in (0..set.len()).filter(|position| !set[*position]) {
            let null = ScalarValue::try_from(node.schema.field(position).data_type())?;
            values.insert(position, lit(null));
        }
        values.insert(set.len(), lit(grouping_id(set, &sets[..number])));
        branches.push(project(plan.into(), values)?);
    }
    let columns = (0..node.schema.fields().len()).map(column).collect();
    project_as(union_all(branches)?, columns, &node.schema)
}
