//! Bounds the size of plans.
//!
//! DataFusion copies a CTE or a view into every place that uses it, and a column's definition into every filter
//! on it. A short statement can therefore grow exponentially. [`Expansion`] rejects one before it is planned, and
//! [`check`] before its plan is optimized.

use std::collections::{HashMap, HashSet};

use arrow::datatypes::DataType;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Column, Result as PlanResult, plan_err};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::sqlparser::ast::Query;
use tidegate_change::Result;
use tidegate_expression::inlined_size;

use super::relations::Provider;
use crate::error::{from_datafusion, invalid};

/// Queries and relations of a statement, counting each use of a CTE or a view.
const QUERIES_MAX: usize = 5_000;
/// Columns and expression terms in the second and later copies of CTEs.
const COPIED_TERMS_MAX: usize = 500_000;
/// Fields in the type of one column.
const NESTED_FIELDS_MAX: usize = 100_000;

/// The size of a query with its CTEs expanded.
#[derive(Clone, Default)]
struct Count {
    selects: usize,
    /// How often each relation is read, by its key.
    relations: HashMap<String, usize>,
}

impl Count {
    fn add(&mut self, other: &Self) {
        self.selects = self.selects.saturating_add(other.selects);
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
}

impl Expansion {
    pub(super) fn enter(&mut self, query: &Query) {
        let ctes = query.with.iter().flat_map(|with| &with.cte_tables);
        self.open.push(Frame {
            cte_names: ctes.map(|cte| cte.alias.name.value.clone()).collect(),
            ..Frame::default()
        });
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
            selects: 0,
            relations: HashMap::from([(key, 1)]),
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
        if self
            .finished
            .iter()
            .all(|count| total(count) <= QUERIES_MAX)
        {
            return Ok(());
        }
        let message = format!(
            "the statement is too large: its nested CTEs and views expand to more than the limit of {QUERIES_MAX} queries"
        );
        Err(invalid(message).with_hint("store a CTE or view that is used repeatedly in a table"))
    }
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
    /// The copies of a CTE share their nodes until the plan is rewritten.
    seen: HashSet<*const LogicalPlan>,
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
        if !self.seen.insert(node) {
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
