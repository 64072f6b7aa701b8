//! Computes an expensive CTE once for all its uses.
//!
//! DataFusion copies a CTE into each place that uses it, and optimizes each copy for that place. Copies that have gained
//! different conditions stay apart, because each may skip most of a table. Copies that differ only in their columns are
//! merged into one plan with the columns of both:
//!
//! ```sql
//! WITH g AS (SELECT k, sum(v) AS total, count(*) AS n FROM t GROUP BY k)
//! SELECT k, n FROM g WHERE n = (SELECT max(total) FROM g)
//! ```

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::{
    Aggregate, Expr, Filter, Join, LogicalPlan, Projection, SubqueryAlias, TableScan,
    TableScanBuilder,
};

use super::joins::has_condition;
use super::keys::{is_repeatable, is_table};
use crate::corrections::{any_node, correct_dependencies};
use crate::subqueries::{SharedRows, has_column};

/// The search compares operators in pairs, so it looks only at this many.
const CANDIDATES_MAX: usize = 64;

pub(super) fn share(plan: LogicalPlan) -> Result<LogicalPlan> {
    let Some(body) = first_repeated(&plan)? else {
        return Ok(plan);
    };

    let body = correct_dependencies(body)?.data;
    let shared = SharedRows::new(&body);
    let mut copies = 0;
    let replaced = plan.clone().transform_down_with_subqueries(|node| {
        let columns = node.schema().columns();
        let is_copy = is_costly_kind(&node)
            && columns
                .iter()
                .all(|column| has_column(body.schema(), column))
            && merged(&body, &node).is_some();
        if !is_copy {
            return Ok(Transformed::no(node));
        }
        copies += 1;
        let columns = columns.into_iter().map(Expr::Column).collect();
        let read = Projection::try_new(columns, Arc::new(shared.scan()))?;
        Ok(Transformed::yes(LogicalPlan::Projection(read)))
    })?;
    if copies < 2 {
        return Ok(plan);
    }
    // Each round removes operators. A CTE that this one uses is wrapped around it next.
    share(shared.around(body, replaced.data)?)
}

fn is_costly_kind(node: &LogicalPlan) -> bool {
    matches!(
        node,
        LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) | LogicalPlan::Join(_)
    )
}

/// The topmost operator that has copies, with the columns of all of them.
fn first_repeated(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    let mut candidates = Vec::new();
    let (mut has_limit, mut is_recursive) = (false, false);
    plan.apply_with_subqueries(|node| {
        has_limit |= matches!(node, LogicalPlan::Limit(_));
        is_recursive |= matches!(node, LogicalPlan::RecursiveQuery(_));
        if is_costly_kind(node) && candidates.len() < CANDIDATES_MAX {
            candidates.push(node.clone());
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    if is_recursive {
        return Ok(None);
    }

    for (number, first) in candidates.iter().enumerate() {
        // An aggregate or a window reads all its input anyway. A join streams, so storing its rows pays only if a condition
        // makes them few, and if no limit could have ended it early.
        if let LogicalPlan::Join(join) = first
            && (has_limit || join.on.is_empty() || !has_condition(first)?)
        {
            continue;
        }
        let mut body: Option<LogicalPlan> = None;
        for other in &candidates[number + 1..] {
            body = merged(body.as_ref().unwrap_or(first), other).or(body);
        }
        let varies = |node: &LogicalPlan| !node.expressions().iter().all(is_repeatable);
        if let Some(body) = body
            && !any_node(&body, varies)?
        {
            return Ok(Some(body));
        }
    }
    Ok(None)
}

/// A plan with the columns of two plans, if they are the same kind of operator and have the same rows.
///
/// Invariant: each column of either plan has the same name in the result. Plans for which that fails stay apart.
fn merged(a: &LogicalPlan, b: &LogicalPlan) -> Option<LogicalPlan> {
    use LogicalPlan as Node;
    Some(match (a, b) {
        (Node::TableScan(x), Node::TableScan(y)) if is_table(a) && is_table(b) => {
            merged_scans(x, y)?
        }
        (Node::Filter(x), Node::Filter(y)) if x.predicate == y.predicate => {
            let input = merged_inputs(&x.input, &y.input)?;
            Node::Filter(Filter::try_new(x.predicate.clone(), input).ok()?)
        }
        (Node::Projection(x), Node::Projection(y)) => {
            let input = merged_inputs(&x.input, &y.input)?;
            Node::Projection(Projection::try_new(both(&x.expr, &y.expr), input).ok()?)
        }
        (Node::Aggregate(x), Node::Aggregate(y)) if x.group_expr == y.group_expr => {
            let (input, calls) = (
                merged_inputs(&x.input, &y.input)?,
                both(&x.aggr_expr, &y.aggr_expr),
            );
            Node::Aggregate(Aggregate::try_new(input, x.group_expr.clone(), calls).ok()?)
        }
        (Node::Window(x), Node::Window(y)) if x.window_expr == y.window_expr => {
            let mut window = x.clone();
            window.input = merged_inputs(&x.input, &y.input)?;
            Node::Window(window).recompute_schema().ok()?
        }
        (Node::Join(x), Node::Join(y)) if joins_alike(x, y) => {
            let mut join = x.clone();
            join.left = merged_inputs(&x.left, &y.left)?;
            join.right = merged_inputs(&x.right, &y.right)?;
            Node::Join(join).recompute_schema().ok()?
        }
        (Node::SubqueryAlias(x), Node::SubqueryAlias(y)) if x.alias == y.alias => {
            let input = merged_inputs(&x.input, &y.input)?;
            // An alias renames columns that differ only in their qualifier.
            let mut names = HashSet::new();
            let mut fields = input.schema().fields().iter();
            fields
                .all(|field| names.insert(field.name()))
                .then_some(())?;
            Node::SubqueryAlias(SubqueryAlias::try_new(input, x.alias.clone()).ok()?)
        }
        _ => return None,
    })
}

/// The optimizer adds a projection wherever one copy needs fewer columns, so the other may lack it.
fn merged_inputs(a: &LogicalPlan, b: &LogicalPlan) -> Option<Arc<LogicalPlan>> {
    merged(without_pruning(a), without_pruning(b)).map(Arc::new)
}

fn without_pruning(plan: &LogicalPlan) -> &LogicalPlan {
    match plan {
        LogicalPlan::Projection(own)
            if own.expr.iter().all(|value| value.try_as_col().is_some()) =>
        {
            without_pruning(&own.input)
        }
        other => other,
    }
}

/// The copies of a CTE have the same source in memory, so they read the same version with the same rights.
fn merged_scans(a: &TableScan, b: &TableScan) -> Option<LogicalPlan> {
    if !Arc::ptr_eq(&a.source, &b.source)
        || (&a.table_name, &a.filters, a.skip) != (&b.table_name, &b.filters, b.skip)
    {
        return None;
    }
    let columns = a.projection.iter().chain(&b.projection).flatten().copied();
    let columns = Vec::from_iter(columns.collect::<BTreeSet<_>>());
    let projection = (a.projection.is_some() && b.projection.is_some()).then_some(columns);
    let scan = TableScanBuilder::from(a.clone()).with_projection(projection);
    scan.build().ok().map(LogicalPlan::TableScan)
}

fn joins_alike(a: &Join, b: &Join) -> bool {
    (a.join_type, a.null_equality, a.null_aware) == (b.join_type, b.null_equality, b.null_aware)
        && (&a.on, &a.filter) == (&b.on, &b.filter)
}

fn both(first: &[Expr], second: &[Expr]) -> Vec<Expr> {
    let further = second.iter().filter(|value| !first.contains(value));
    first.iter().chain(further).cloned().collect()
}
