//! Decides which part of a plan is maintained incrementally.
//!
//! A plan without `obstacles` is maintained as a whole. Otherwise, each subtree that has none and ends in an aggregate
//! is, and the operators above them are recomputed.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::Result as PlanResult;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::{Join, JoinType, LogicalPlan};
use datafusion::optimizer::simplify_expressions::SimplifyExpressions;
use datafusion::optimizer::single_distinct_to_groupby::SingleDistinctToGroupBy;
use datafusion::optimizer::{Optimizer, OptimizerRule};
use tidegate_change::Result;
use tidegate_engine::lineage::STATE_PREFIX;

use super::aggregates::{Maintenance, needs_distinct_input};
use super::obstacles::{Obstacles, VARYING_CALL, cheaper_from_groups, has_varying_call};
use super::state::{StateTable, is_stateful, read_as};
use super::subqueries::subqueries_of;
use super::{percentiles, rewrite};
use crate::error::from_datafusion;
use crate::plan::Executor;
use crate::sources::TableRows;

#[derive(Clone, Debug)]
pub(crate) struct Strategy {
    /// The optimized plan.
    pub(crate) plan: LogicalPlan,
    /// Whether any part of it is maintained.
    pub(crate) is_incremental: bool,
    /// Why some operators are recomputed.
    pub(crate) obstacle: Option<String>,
}

impl Strategy {
    pub(crate) fn recompute(executor: &Executor, plan: &LogicalPlan, reason: &str) -> Result<Self> {
        Ok(Self {
            plan: executor.optimize(plan, executor.state.optimizer())?,
            is_incremental: false,
            obstacle: Some(reason.to_owned()),
        })
    }

    /// The query may call functions such as `now()`, but reads only tables.
    pub(crate) fn choose(executor: &Executor, query: &LogicalPlan) -> Result<Self> {
        let varies = has_operator(query, has_varying_call);
        // Without a time, the optimizer leaves calls of the clock in place, which shows what depends on them.
        let mut timeless = Cow::Borrowed(executor);
        if varies {
            let properties = timeless.to_mut().state.execution_props_mut();
            properties.query_execution_start_time = None;
        }
        let optimized = optimize(&timeless, query)?;
        let obstacles = Obstacles::for_query(query);
        let obstacle = obstacles
            .find(&optimized)
            .or_else(|| cheaper_from_groups(&optimized))
            .or_else(|| varies.then(|| VARYING_CALL.to_owned()))
            .map(|what| format!("its query has {what}"));
        let rewritten = match obstacle {
            None => rewrite::maintained(optimized),
            Some(_) => maintain_aggregates(optimized, &obstacles, Position::Top),
        };
        let mut plan = rewritten
            .and_then(|plan| rewrite::with_distinct_texts(plan.data))
            .map_err(from_datafusion)?;
        if let Some(reason) = &obstacle
            && !has_operator(&plan, is_stored_aggregate)
        {
            return Self::recompute(executor, query, reason);
        }
        if varies {
            let timed = plan.transform_up_with_subqueries(|node| match has_varying_call(&node) {
                true => SimplifyExpressions::new().rewrite(node, &*executor.state),
                false => Ok(Transformed::no(node)),
            });
            plan = timed.map_err(from_datafusion)?.data;
        }
        Ok(Self {
            plan,
            is_incremental: true,
            obstacle,
        })
    }

    pub(crate) fn has_state(&self) -> bool {
        self.is_incremental && has_operator(&self.plan, is_stateful)
    }

    /// The lowest operator that is stored, and that the plan does not yet read from its table.
    pub(crate) fn next_state(&self) -> Result<Option<StateTable>> {
        let mut next = None;
        if self.has_state() {
            self.map_next_state(|node| {
                next = Some(StateTable::new(node.clone()));
                Ok(node)
            })?;
        }
        Ok(next)
    }

    /// Replaces the operator of [`Self::next_state`] with its table.
    pub(crate) fn read_state(&mut self, table: TableRows) -> Result<()> {
        // DataFusion runs equal subqueries once, and tells the tables in them apart only by their names in the plan.
        let name = match has_operator(&self.plan, |node| !subqueries_of(node).is_empty()) {
            true => table.name.replace('.', "_"),
            false => "state".to_owned(),
        };
        self.plan = self.map_next_state(|node| read_as(&name, Arc::new(table), node.schema()))?;
        Ok(())
    }

    fn map_next_state(
        &self,
        replace: impl FnOnce(LogicalPlan) -> PlanResult<LogicalPlan>,
    ) -> Result<LogicalPlan> {
        let is_maintained = self.obstacle.is_none();
        let mapped = map_lowest_state(self.plan.clone(), is_maintained, &mut Some(replace));
        Ok(mapped.map_err(from_datafusion)?.data)
    }

    /// The inputs that the recomputed operators read, once the plan reads all its state.
    pub(crate) fn scanned_inputs(&self) -> Result<BTreeSet<String>> {
        let names = TableRows::all_in(&self.plan)?
            .into_iter()
            .map(|table| table.name);
        Ok(names
            .filter(|name| self.obstacle.is_some() && !name.starts_with(STATE_PREFIX))
            .collect())
    }

    /// The method, and then the maintained operators and the tables that the others scan.
    pub(crate) fn describe(&self) -> Vec<String> {
        let mut lines = vec![match &self.obstacle {
            None => "refresh: incremental".to_owned(),
            Some(reason) if self.is_incremental => format!(
                "refresh: incremental, then recomputed from the stored groups, because {reason}"
            ),
            Some(reason) => format!("refresh: recomputed, because {reason}"),
        }];
        if self.is_incremental {
            describe(&self.plan, self.obstacle.is_none(), 1, &mut lines);
        }
        lines
    }
}

fn optimize(executor: &Executor, query: &LogicalPlan) -> Result<LogicalPlan> {
    // `aggregates` has its own form for DISTINCT, which covers any number of them.
    let distinct = SingleDistinctToGroupBy::new();
    let rules = executor.state.optimizers().iter();
    let rules = rules.filter(|rule| rule.name() != distinct.name());
    let optimizer = Optimizer::with_rules(rules.map(Arc::clone).collect());
    let query = percentiles::move_into_aggregates(query.clone(), &executor.state);
    let optimized = executor.optimize(&query.map_err(from_datafusion)?, &optimizer)?;
    let optimized = optimized.transform_up_with_subqueries(|node| match &node {
        LogicalPlan::Aggregate(aggregate) if needs_distinct_input(aggregate) => {
            distinct.rewrite(node, &*executor.state)
        }
        _ => Ok(Transformed::no(node)),
    });
    Ok(optimized.map_err(from_datafusion)?.data)
}

/// Whether a plan or one of its subqueries has such an operator.
fn has_operator(node: &LogicalPlan, is_wanted: fn(&LogicalPlan) -> bool) -> bool {
    let has = |plan: &LogicalPlan| has_operator(plan, is_wanted);
    is_wanted(node)
        || node.inputs().into_iter().any(has)
        || subqueries_of(node).iter().any(|plan| has(plan))
}

fn is_stored_aggregate(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Aggregate(aggregate) if Maintenance::of(aggregate).is_some())
}

#[derive(Clone, Copy, PartialEq)]
enum Position {
    /// All rows of the query pass through the operator.
    Top,
    Branch,
}

/// Rewrites the highest aggregates that can be maintained, with everything below them.
fn maintain_aggregates(
    node: LogicalPlan,
    obstacles: &Obstacles,
    position: Position,
) -> PlanResult<Transformed<LogicalPlan>> {
    if matches!(node, LogicalPlan::Aggregate(_))
        && obstacles.find(&node).is_none()
        && (position == Position::Branch || cheaper_from_groups(&node).is_none())
    {
        return rewrite::maintained(node);
    }
    let below = match node.inputs().len() {
        1 => position,
        _ => Position::Branch,
    };
    node.map_subqueries(|plan| maintain_aggregates(plan, obstacles, Position::Branch))?
        .transform_data(|node| {
            node.map_children(|input| maintain_aggregates(input, obstacles, below))
        })
}

/// Applies `replace` to the first stored operator from the bottom, and uses it up.
fn map_lowest_state<F: FnOnce(LogicalPlan) -> PlanResult<LogicalPlan>>(
    node: LogicalPlan,
    is_maintained: bool,
    replace: &mut Option<F>,
) -> PlanResult<Transformed<LogicalPlan>> {
    if replace.is_none() {
        return Ok(Transformed::no(node));
    }
    let is_maintained = is_maintained || is_stored_aggregate(&node);
    let node = node
        .map_subqueries(|plan| map_lowest_state(plan, is_maintained, replace))?
        .data
        .map_children(|input| map_lowest_state(input, is_maintained, replace))?
        .data;
    match replace.take_if(|_| is_maintained && is_stateful(&node)) {
        Some(replace) => replace(node).map(Transformed::yes),
        None => Ok(Transformed::yes(node)),
    }
}

fn describe(node: &LogicalPlan, is_maintained: bool, indent: usize, lines: &mut Vec<String>) {
    let is_maintained = is_maintained || is_stored_aggregate(node);
    let line = match node {
        LogicalPlan::TableScan(scan) => {
            let rows = if is_maintained { "changes" } else { "all rows" };
            TableRows::of(scan).map(|table| format!("{rows} of {}", table.name))
        }
        _ if !is_maintained => None,
        LogicalPlan::Aggregate(aggregate)
            if Maintenance::of(aggregate) == Some(Maintenance::Recompute) =>
        {
            Some("aggregate: recomputes changed groups in a state table".to_owned())
        }
        LogicalPlan::Aggregate(_) => {
            Some("aggregate: merges changes into a state table".to_owned())
        }
        LogicalPlan::Window(_) => {
            Some("window: recomputes changed partitions in a state table".to_owned())
        }
        LogicalPlan::Join(join) => Some(describe_join(join)),
        LogicalPlan::Filter(_) => Some("filter".to_owned()),
        LogicalPlan::Union(_) => Some("union all".to_owned()),
        LogicalPlan::Unnest(_) => Some("explode".to_owned()),
        _ => None,
    };
    let input_indent = indent + usize::from(line.is_some());
    lines.extend(line.map(|line| "  ".repeat(indent) + &line));
    for input in node.inputs() {
        describe(input, is_maintained, input_indent, lines);
    }
    for subquery in subqueries_of(node) {
        let line = match is_maintained {
            true => "subquery: scans the rows that use it if its value changes",
            false => "subquery",
        };
        lines.push("  ".repeat(input_indent) + line);
        describe(&subquery, is_maintained, input_indent + 1, lines);
    }
}

fn describe_join(join: &Join) -> String {
    let kind = match join.join_type {
        JoinType::LeftSemi | JoinType::RightSemi => "semi".to_owned(),
        JoinType::LeftAnti | JoinType::RightAnti => "anti".to_owned(),
        JoinType::LeftMark | JoinType::RightMark => "existence".to_owned(),
        other => other.to_string().to_lowercase(),
    };
    if join.on.is_empty() {
        return format!("{kind} join: scans one side if the other changes");
    }
    let keys = join.on.iter();
    let keys: Vec<_> = keys
        .map(|(left, right)| format!("{left} = {right}"))
        .collect();
    format!("{kind} join: looks up {}", keys.join(", "))
}
