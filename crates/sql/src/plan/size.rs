//! Bounds the size of plans.
//!
//! DataFusion copies a CTE or a view into every place that uses it, and a column's definition into every filter
//! on it. A short statement can therefore grow exponentially. [`Expansion`] rejects one before it is planned, and
//! [`check`] before its plan is optimized.

use std::collections::{HashMap, HashSet};
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Column, DFSchema, Result as PlanResult, plan_err};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::sqlparser::ast::{self, GroupByExpr, GroupByWithModifier, Query, SetExpr};
use tidegate_change::Result;
use tidegate_expression::inlined_size;

use super::relations::Provider;
use crate::error::{from_datafusion, invalid};

/// Queries and relations of a statement, counting each use of a CTE or a view.
const QUERIES_MAX: usize = 5_000;
/// SQL text in the second and later copies of CTEs. Planning walks every copy, for each column that it resolves.
const COPIED_BYTES_MAX: usize = 2 << 20;
/// Columns and expression terms in the second and later copies of CTEs.
const COPIED_TERMS_MAX: usize = 500_000;
/// Grouping sets of one `GROUP BY`. Each input row is aggregated once for every set.
const GROUPING_SETS_MAX: usize = 4_096;
/// Fields in the type of one column.
const NESTED_FIELDS_MAX: usize = 100_000;

/// The size of a query with its CTEs expanded.
#[derive(Clone, Default)]
struct Count {
    selects: usize,
    text_bytes: usize,
    /// How often each relation is read, by its key.
    relations: HashMap<String, usize>,
}

impl Count {
    fn add(&mut self, other: &Self) {
        self.selects = self.selects.saturating_add(other.selects);
        self.text_bytes = self.text_bytes.saturating_add(other.text_bytes);
        for (key, uses) in &other.relations {
            let own = self.relations.entry(key.clone()).or_default();
            *own = own.saturating_add(*uses);
        }
    }
}

/// A query that is being visited.
#[derive(Default)]
struct Frame {
    cte_names: Vec<String>,
    /// The CTEs visited so far. They are the first subqueries of their query.
    ctes: Vec<Count>,
    count: Count,
}

/// Counts queries during a walk over a syntax tree.
#[derive(Default)]
pub(super) struct Expansion {
    open: Vec<Frame>,
    /// The CTEs, which are planned even if nothing uses them, and the outermost queries.
    finished: Vec<Count>,
    /// The text that was counted, with each query taken once.
    written_bytes: usize,
    /// The most grouping sets in any `GROUP BY`.
    grouping_sets: usize,
}

impl Expansion {
    pub(super) fn enter(&mut self, query: &Query) {
        self.grouping_sets = self.grouping_sets.max(grouping_sets_in(&query.body));
        let ctes = query.with.iter().flat_map(|with| &with.cte_tables);
        self.open.push(Frame {
            cte_names: ctes.map(|cte| cte.alias.name.value.clone()).collect(),
            ..Frame::default()
        });
        if self.open.iter().any(|frame| !frame.cte_names.is_empty()) {
            let text_bytes = query.body.to_string().len();
            self.written_bytes += text_bytes;
            self.add(&Count {
                text_bytes,
                ..Count::default()
            });
        }
    }

    pub(super) fn leave(&mut self) {
        let count = self.open.pop().unwrap_or_default().count;
        match self.open.last_mut() {
            Some(outer) if outer.ctes.len() < outer.cte_names.len() => {
                outer.ctes.push(count.clone());
                self.finished.push(count);
            }
            Some(outer) => outer.count.add(&count),
            None => self.finished.push(count),
        }
    }

    pub(super) fn select(&mut self) {
        self.add(&Count {
            selects: 1,
            ..Count::default()
        });
    }

    pub(super) fn relation(&mut self, key: String) {
        self.add(&Count {
            relations: HashMap::from([(key, 1)]),
            ..Count::default()
        });
    }

    pub(super) fn cte(&mut self, name: &str) {
        let frames = self.open.iter().rev();
        let mut ctes = frames.flat_map(|frame| frame.cte_names.iter().zip(&frame.ctes));
        let found = ctes.find(|(own, _)| own.eq_ignore_ascii_case(name));
        let mut count = found.map(|(_, count)| count.clone()).unwrap_or_default();
        // A CTE of `VALUES` has neither a select nor a relation.
        count.selects = count.selects.max(1);
        self.add(&count);
    }

    fn add(&mut self, count: &Count) {
        if let Some(frame) = self.open.last_mut() {
            frame.count.add(count);
        }
    }

    /// Rejects a statement that is too large, given its opened relations.
    pub(super) fn check(&self, relations: &HashMap<String, Provider>) -> Result<()> {
        if self.grouping_sets > GROUPING_SETS_MAX {
            let message = format!(
                "GROUP BY expands to more than the limit of {GROUPING_SETS_MAX} grouping sets"
            );
            return Err(invalid(message).with_hint("list the sets that you need in GROUPING SETS"));
        }
        let mut sizes = HashMap::new();
        for (key, relation) in relations {
            let view = relation.get_logical_plan();
            sizes.insert(key, view.map_or(Ok(1), |plan| queries_in(&plan))?);
        }
        let total = |count: &Count| {
            let relations = count.relations.iter();
            relations
                .map(|(key, uses)| uses.saturating_mul(sizes.get(key).copied().unwrap_or(1)))
                .fold(count.selects, usize::saturating_add)
        };
        let bytes_max = self.written_bytes + COPIED_BYTES_MAX;
        let counts = || self.finished.iter();
        let limit = if counts().any(|count| total(count) > QUERIES_MAX) {
            format!("{QUERIES_MAX} queries")
        } else if counts().any(|count| count.text_bytes > bytes_max) {
            format!("{} MiB of repeated SQL", COPIED_BYTES_MAX >> 20)
        } else {
            return Ok(());
        };
        let message = format!(
            "the statement is too large: its nested CTEs and views expand to more than the limit of {limit}"
        );
        Err(invalid(message).with_hint("store a CTE or view that is used repeatedly in a table"))
    }
}

/// The most grouping sets in a select of this body. Subqueries are visited separately.
fn grouping_sets_in(body: &SetExpr) -> usize {
    match body {
        SetExpr::SetOperation { left, right, .. } => {
            grouping_sets_in(left).max(grouping_sets_in(right))
        }
        SetExpr::Select(select) => match &select.group_by {
            GroupByExpr::Expressions(items, modifiers) => {
                let modified = modifiers.iter().map(|modifier| match modifier {
                    GroupByWithModifier::Cube => subsets(items.len()),
                    GroupByWithModifier::Rollup => items.len() + 1,
                    GroupByWithModifier::GroupingSets(sets) => grouping_sets(sets),
                    GroupByWithModifier::Totals => 1,
                });
                let factors = items.iter().map(grouping_sets).chain(modified);
                factors.fold(1, usize::saturating_mul)
            }
            GroupByExpr::All(_) => 1,
        },
        _ => 1,
    }
}

fn grouping_sets(item: &ast::Expr) -> usize {
    match item {
        ast::Expr::Cube(columns) => subsets(columns.len()),
        ast::Expr::Rollup(columns) => columns.len() + 1,
        ast::Expr::GroupingSets(sets) => sets.len().max(1),
        _ => 1,
    }
}

fn subsets(columns: usize) -> usize {
    2_usize.saturating_pow(u32::try_from(columns).unwrap_or(u32::MAX))
}

fn queries_in(plan: &LogicalPlan) -> Result<usize> {
    let mut count = 0;
    let counted = plan.apply_with_subqueries(|node| {
        count +=
            usize::from(matches!(node, LogicalPlan::Projection(_)) || node.inputs().is_empty());
        Ok(TreeNodeRecursion::Continue)
    });
    counted.map(|_| count).map_err(from_datafusion)
}

/// Rejects a plan that would grow too large when the optimizer rewrites it.
pub(super) fn check(plan: &LogicalPlan) -> Result<()> {
    let checked = Walk::default().visit(plan);
    checked.map(drop).map_err(from_datafusion)
}

/// The size of the definition of each computed column, by name.
type Definitions = HashMap<String, usize>;

#[derive(Default)]
struct Walk {
    /// The copies of a CTE have nodes of their own, but share the schemas of those nodes.
    seen: HashSet<(Discriminant<LogicalPlan>, *const DFSchema)>,
    copied_terms: usize,
}

impl Walk {
    fn visit(&mut self, node: &LogicalPlan) -> PlanResult<Definitions> {
        self.count_terms(node)?;
        node.apply_subqueries(|subquery| {
            if let LogicalPlan::Subquery(subquery) = subquery {
                self.visit(&subquery.subquery)?;
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        let mut below = Definitions::new();
        for input in node.inputs() {
            let mut own = self.visit(input)?;
            if matches!(node, LogicalPlan::Union(_)) {
                let fields = input.schema().fields().iter();
                own = named(node, fields.map(|field| own.get(field.name()).copied()));
            }
            for (name, size) in own {
                let known = below.entry(name).or_default();
                *known = size.max(*known);
            }
        }
        let column = |column: &Column| below.get(column.name()).copied().unwrap_or(1);
        // A definition that is too large does no harm unless a filter uses it.
        let size = |term: &Expr| Some(inlined_size(term, &column).unwrap_or(usize::MAX));
        match node {
            LogicalPlan::Projection(projection) => {
                return Ok(named(node, projection.expr.iter().map(size)));
            }
            LogicalPlan::Aggregate(aggregate) => {
                return Ok(named(node, aggregate.group_expr.iter().map(size)));
            }
            LogicalPlan::Filter(_) | LogicalPlan::Join(_) => {
                node.apply_expressions(|condition| {
                    inlined_size(condition, &column).map(|_| TreeNodeRecursion::Continue)
                })?;
            }
            _ => {}
        }
        Ok(below)
    }

    fn count_terms(&mut self, node: &LogicalPlan) -> PlanResult<()> {
        let mut terms = 0;
        node.apply_expressions(|expression| {
            terms += inlined_size(expression, &|_| 1)?;
            Ok(TreeNodeRecursion::Continue)
        })?;
        for field in node.schema().fields() {
            terms += nested_fields(field.data_type())?;
        }
        if !self
            .seen
            .insert((discriminant(node), Arc::as_ptr(node.schema())))
        {
            self.copied_terms += terms;
        }
        if self.copied_terms > COPIED_TERMS_MAX {
            return plan_err!(
                "the statement is too large: its nested CTEs expand to more than the limit of {COPIED_TERMS_MAX} terms"
            );
        }
        Ok(())
    }
}

/// Assigns sizes to the columns of a node, in order.
fn named(node: &LogicalPlan, sizes: impl Iterator<Item = Option<usize>>) -> Definitions {
    let columns = node.schema().fields().iter().zip(sizes);
    columns
        .filter_map(|(field, size)| Some((field.name().clone(), size?)))
        .collect()
}

fn nested_fields(data_type: &DataType) -> PlanResult<usize> {
    let (mut open, mut count) = (vec![data_type], 0);
    while let Some(next) = open.pop() {
        count += 1;
        match next {
            _ if count > NESTED_FIELDS_MAX => {
                return plan_err!(
                    "a column is too large: it has more than the limit of {NESTED_FIELDS_MAX} nested fields"
                );
            }
            DataType::Struct(fields) => open.extend(fields.iter().map(|field| field.data_type())),
            DataType::List(item) | DataType::LargeList(item) | DataType::Map(item, _) => {
                open.push(item.data_type());
            }
            _ => {}
        }
    }
    Ok(count)
}
