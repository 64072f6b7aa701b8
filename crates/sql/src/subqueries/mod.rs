//! Turns subqueries into joins, before DataFusion's optimizer sees them.
//!
//! A correlated subquery has a result for each outer row. DataFusion lifts its correlated condition to the top and
//! joins on it, which is wrong below a window, a limit, an outer join and several other operators. It is therefore left
//! only the `native` forms. Every other subquery is computed for all outer rows at once, as in Neumann and Kemper's
//! "Unnesting Arbitrary Queries":
//!
//! ```sql
//! SELECT (SELECT sum(v) FROM orders WHERE day > c.since) FROM clients c
//! -- becomes
//! WITH keys AS (SELECT DISTINCT since FROM clients)
//! SELECT total FROM clients c
//! LEFT JOIN (SELECT since, sum(v) AS total FROM keys JOIN orders ON day > since GROUP BY since) s ON c.since <=> s.since
//! ```
//!
//! - `references` finds the outer columns that a plan uses, and `membership` gives `NOT IN` a form without NULLs.
//! - `quantifiers` reduces the subqueries of `ANY` and `ALL`.
//! - `keyed` computes a subquery for each key, with `aggregates`. `outer` joins the result to the outer rows.
//! - `materialized` evaluates a plan once if two evaluations could differ.
//! - `exclusion` makes a hash join of `NOT IN` with several columns, after the optimizer.
//!
//! An operator is rewritten after its inputs, and before the subqueries that are nested in its own. It therefore never
//! refers to a query around it.

mod aggregates;
mod exclusion;
mod keyed;
mod materialized;
mod membership;
mod native;
mod operators;
mod outer;
mod quantifiers;
mod references;

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, Result, not_impl_err};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{Distinct, Expr, Join, JoinType, LogicalPlan};
use datafusion::optimizer::rewrite_set_comparison::RewriteSetComparison;
use datafusion::optimizer::{AnalyzerRule, OptimizerContext, OptimizerRule};

use crate::corrections::any_node;
pub(crate) use exclusion::split_exclusion;
pub(crate) use materialized::{SharedCtes, SharedRows};
use native::Position;
use operators::{COPIED_OPERATORS_MAX, columns_of, filter, project, size_of, too_large};
use outer::OuterRows;
use references::{free_references, is_correlated, is_subquery, map_expressions};
pub(crate) use references::{has_column, has_term, subquery_of, with_outer_names};

/// An operator is visited again for each subquery around it.
const STEPS_PER_OPERATOR: usize = 20;

/// The last rule of the analyzer, so all types are final.
#[derive(Debug)]
pub(crate) struct Decorrelation;

impl AnalyzerRule for Decorrelation {
    fn name(&self) -> &str {
        "decorrelation"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let plan = materialized::materialize_ctes(plan)?;
        if !any_node(&plan, is_subquery)? {
            return Ok(plan);
        }

        // `ANY` and `ALL` become correlated uses of `EXISTS`.
        let plan = plan.transform_up_with_subqueries(quantifiers::reduce)?;
        let plan = RewriteSetComparison::new().rewrite(plan.data, &OptimizerContext::new())?;

        let mut decorrelator = Decorrelator {
            names: 0,
            remaining_steps: COPIED_OPERATORS_MAX + STEPS_PER_OPERATOR * size_of(&plan.data)?,
        };
        Ok(decorrelator.rewrite(plan.data)?.data)
    }
}

/// The state of one statement's rewrite.
struct Decorrelator {
    /// The names depend only on the plan, because a view's state is named by the plan's text.
    names: usize,
    /// Each level of nested `NOT IN` triples the operators below it, so the work has a limit.
    remaining_steps: usize,
}

impl Decorrelator {
    /// A name that no other column or relation of the statement has.
    fn new_name(&mut self, role: &str) -> String {
        self.names += 1;
        format!("__tidegate_{role}_{}", self.names)
    }

    /// Rewrites a plan that refers to no query around it.
    fn rewrite(&mut self, plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let remaining = self.remaining_steps.checked_sub(1);
        self.remaining_steps = remaining.ok_or_else(too_large)?;
        match plan {
            // This marks a lateral relation, whose references are gone by now.
            LogicalPlan::Subquery(lateral) => {
                let rewritten = self.rewrite(Arc::unwrap_or_clone(lateral.subquery))?;
                Ok(Transformed::yes(rewritten.data))
            }
            LogicalPlan::Join(join) if is_correlated(&join.right)? => {
                self.lateral_join(join).map(Transformed::yes)
            }
            other => {
                let mut node = other.map_children(|input| self.rewrite(input))?;
                if node.transformed {
                    node = node.map_data(LogicalPlan::recompute_schema)?;
                }
                node.transform_data(|node| self.rewrite_expressions(node))
            }
        }
    }

    /// Rewrites the uncorrelated parts of a subquery that is left to DataFusion.
    fn rewrite_inside(&mut self, plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        if !is_subquery(&plan) && !is_correlated(&plan)? {
            return self.rewrite(plan);
        }
        plan.map_subqueries(|subquery| self.rewrite_inside(subquery))?
            .transform_data(|plan| plan.map_children(|input| self.rewrite_inside(input)))
    }

    /// Rewrites the subqueries in the expressions of an operator whose inputs are finished.
    fn rewrite_expressions(&mut self, node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let uses_subquery = |value: &Expr| has_term(value, |term| subquery_of(term).is_some());
        if !node.expressions().iter().any(uses_subquery) {
            return Ok(Transformed::no(node));
        }

        let rewritten = match node {
            LogicalPlan::Filter(node) => self.filter(node.predicate, node.input),
            LogicalPlan::Join(join) => self.join(join),
            LogicalPlan::Projection(_) => self.values(node, Position::Selected),
            LogicalPlan::Sort(_) => {
                let columns = columns_of(&node);
                let sorted = self.values(with_sorted_references(node)?, Position::Other)?;
                restore_columns(sorted, columns)
            }
            LogicalPlan::Aggregate(_)
            | LogicalPlan::Window(_)
            | LogicalPlan::Distinct(Distinct::On(_)) => self.values(node, Position::Other),
            other => self.rewrite_native(other),
        };
        rewritten.map(Transformed::yes)
    }

    fn rewrite_native(&mut self, node: LogicalPlan) -> Result<LogicalPlan> {
        Ok(node.map_subqueries(|plan| self.rewrite_inside(plan))?.data)
    }

    fn filter(&mut self, condition: Expr, input: Arc<LogicalPlan>) -> Result<LogicalPlan> {
        let condition = membership::expand_condition(condition, input.schema())?;
        let (joined, plain): (Vec<_>, Vec<_>) = split_conjunction_owned(condition.clone())
            .into_iter()
            .partition(|conjunct| has_term(conjunct, native::needs_join));
        let is_native = |conjunct: &Expr| native::is_condition(conjunct, input.schema());
        let (mut remaining, general): (Vec<_>, Vec<_>) = joined.into_iter().partition(is_native);
        if general.is_empty() && !has_joins_to_order(&input) {
            return self.rewrite_native(filter(Arc::unwrap_or_clone(input), [condition])?);
        }

        // The plain conditions come first. They make the keys fewer, and DataFusion orders comma joins by them.
        let columns = columns_of(&input);
        let input = if plain.is_empty() {
            Arc::unwrap_or_clone(input)
        } else {
            self.rewrite_native(filter(Arc::unwrap_or_clone(input), plain)?)?
        };

        let mut rows = OuterRows::new(self, input);
        for conjunct in general {
            remaining.extend(rows.restrict(conjunct)?);
        }
        let mut rows = rows.finish()?;
        if !remaining.is_empty() {
            rows = self.rewrite_native(filter(rows, remaining)?)?;
        }
        restore_columns(rows, columns)
    }

    /// Joins the subqueries of an operator's values to its only input.
    fn values(&mut self, node: LogicalPlan, position: Position) -> Result<LogicalPlan> {
        let columns = columns_of(&node);
        let [input] = node.inputs()[..] else {
            return self.rewrite_native(node);
        };

        let mut rows = OuterRows::new(self, input.clone());
        let node = map_expressions(node, &mut |value| rows.value(value, position))?;
        if !node.transformed {
            return self.rewrite_native(node.data);
        }

        let node = operators::with_inputs(node.data, [rows.finish()?])?;
        restore_columns(self.rewrite_native(node)?, columns)
    }

    /// A subquery in `ON` becomes a filter above an inner join, and otherwise a column of the side that it uses.
    fn join(&mut self, mut join: Join) -> Result<LogicalPlan> {
        let columns = join.schema.columns();
        let Some(condition) = take_subquery_conditions(&mut join)? else {
            return self.rewrite_native(LogicalPlan::Join(join));
        };
        if join.join_type == JoinType::Inner {
            let input = self.rewrite_native(LogicalPlan::Join(join))?;
            return self.filter(condition, Arc::new(input));
        }

        let both = join.left.schema().join(join.right.schema())?;
        let mut condition = membership::expand(condition, &both)?.data;
        for side in [&mut join.left, &mut join.right] {
            let mut rows = OuterRows::new(self, side.as_ref().clone());
            condition = rows.own_values(condition)?;
            *side = Arc::new(rows.finish()?);
        }
        if has_term(&condition, native::needs_join) {
            return not_impl_err!(
                "a subquery that uses both sides of an outer, semi or anti join is not supported in its ON clause"
            );
        }

        join.filter = conjunction(join.filter.take().into_iter().chain([condition]));
        let node = LogicalPlan::Join(join).recompute_schema()?;
        restore_columns(self.rewrite_native(node)?, columns)
    }

    /// A join whose right side uses columns of its left side.
    fn lateral_join(&mut self, mut join: Join) -> Result<LogicalPlan> {
        use JoinType::{Inner, Left, LeftAnti, LeftSemi};
        if let Some(condition) = take_subquery_conditions(&mut join)? {
            if join.join_type != Inner {
                return not_impl_err!(
                    "a subquery in the ON clause of an outer, semi or anti lateral join is not supported"
                );
            }
            let input = self.lateral_join(join)?;
            return self.filter(condition, Arc::new(input));
        }
        if !matches!(join.join_type, Inner | Left | LeftSemi | LeftAnti) {
            return not_impl_err!("a right or full lateral join is not supported");
        }

        let is_native = native::is_lateral(&join);
        let columns = join.schema.columns();
        let left = self.rewrite(join.left.as_ref().clone())?.data;
        if is_native {
            join.left = Arc::new(left);
            join.right = Arc::new(self.rewrite_inside(join.right.as_ref().clone())?.data);
            return self.rewrite_native(LogicalPlan::Join(join));
        }

        let condition = match join.filter {
            Some(condition) => Some(self.rewrite_scalars(condition)?),
            None => None,
        };
        let mut rows = OuterRows::new(self, left);
        rows.join_lateral(&join.right, join.join_type, condition)?;
        restore_columns(rows.finish()?, columns)
    }

    /// Rewrites the plans of uncorrelated scalar subqueries, which DataFusion evaluates in any position.
    fn rewrite_scalars(&mut self, value: Expr) -> Result<Expr> {
        let rewritten = value.transform_up(|term| match term {
            Expr::ScalarSubquery(rows) if !is_correlated(&rows.subquery)? => {
                let plan = self.rewrite(rows.subquery.as_ref().clone())?;
                Ok(plan.update_data(|plan| Expr::ScalarSubquery(rows.with_plan(Arc::new(plan)))))
            }
            other => Ok(Transformed::no(other)),
        });
        Ok(rewritten?.data)
    }
}

/// Removes the parts of a join's condition that have a subquery which must be joined.
fn take_subquery_conditions(join: &mut Join) -> Result<Option<Expr>> {
    let needs_join = |condition: &Expr| has_term(condition, native::needs_join);
    let Some(condition) = join.filter.take_if(|condition| needs_join(condition)) else {
        return Ok(None);
    };
    let (taken, kept): (Vec<_>, Vec<_>) = split_conjunction_owned(condition)
        .into_iter()
        .partition(needs_join);
    join.filter = conjunction(kept);
    conjunction(taken).map(membership::three_valued).transpose()
}

/// Whether a plan joins three relations or more, and lacks a condition for one of them.
///
/// DataFusion orders such joins by the filter above them, unless the join of a subquery comes between the two.
fn has_joins_to_order(plan: &LogicalPlan) -> bool {
    let mut joins = 0;
    let mut has_cross_join = false;
    let mut pending = vec![plan];
    while let Some(node) = pending.pop() {
        if let LogicalPlan::Join(join) = node
            && join.join_type == JoinType::Inner
        {
            joins += 1;
            has_cross_join |= join.on.is_empty() && join.filter.is_none();
            pending.extend(node.inputs());
        }
    }
    joins > 1 && has_cross_join
}

/// Selects the columns that only a subquery in `ORDER BY` uses, as DataFusion does for other sort keys.
fn with_sorted_references(sort: LogicalPlan) -> Result<LogicalPlan> {
    let [LogicalPlan::Projection(selected)] = sort.inputs()[..] else {
        return Ok(sort);
    };

    let mut values = selected.expr.clone();
    sort.apply_subqueries(|subquery| {
        for column in free_references(subquery)? {
            let value = Expr::Column(column.clone());
            if !selected.schema.has_column(&column) && !values.contains(&value) {
                values.push(value);
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;

    let input = project(selected.input.as_ref().clone(), values)?;
    operators::with_inputs(sort, [input])
}

/// Drops the columns that a rewrite has added.
fn restore_columns(plan: LogicalPlan, columns: Vec<Column>) -> Result<LogicalPlan> {
    if columns_of(&plan) == columns {
        return Ok(plan);
    }
    project(plan, columns.into_iter().map(Expr::Column))
}
