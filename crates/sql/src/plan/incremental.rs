//! Whether the result of a flow's query is independent of how its streams are cut into batches.
//!
//! Each stream delivers its own batches. A batch passes a union alone, and meets all rows of a stream that it is
//! joined with. Both sides of a join can therefore deliver the same pair, which only AUTO CDC absorbs.

use std::cell::Cell;
use std::sync::Arc;

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{
    Distinct, Expr, JoinType, LogicalPlan, LogicalPlanBuilder, ScalarUDF, TableScan, Volatility,
    ident,
};
use datafusion::optimizer::OptimizerRule;
use datafusion::optimizer::optimize_projections::OptimizeProjections;
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};

use super::Planner;
use super::lineage::exact_origins;
use super::relations::Provider;
use super::streams::new_rows::{compared_values, numbered};
use super::streams::{Role, StreamSource, Streams};
use crate::error::{from_datafusion, unsupported};

/// What receives the rows of a flow, and thereby how `DISTINCT` works across batches.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Destination {
    #[default]
    Unknown,
    /// AUTO CDC, for which an event that arrives again changes nothing.
    Changes,
    /// AUTO CDC of one table, whose earlier rows are searched for the rows of each batch.
    FirstChanges,
    /// A table without a key, which is searched for the rows of each batch.
    Table(String),
}

/// How a query combines its streams, which are numbered as they were opened.
#[derive(Debug, Default)]
pub(crate) struct Shape {
    /// The positions of the columns that identify a row, if the query deduplicates by them.
    pub(crate) identity: Option<Vec<usize>>,
    /// The pairs of streams on the two sides of a join.
    joined: Vec<[usize; 2]>,
    distincts: Vec<Distinct>,
}

impl Shape {
    pub(crate) fn joins_streams(&self) -> bool {
        !self.joined.is_empty()
    }

    /// What each stream holds while one of them delivers a batch.
    pub(crate) fn roles(&self, sources: &[StreamSource], active: usize) -> Vec<Role> {
        let role = |(own, source): (usize, &StreamSource)| match source {
            _ if own == active => Role::Batch,
            _ if self.joined.contains(&[own, active]) || self.joined.contains(&[active, own]) => {
                Role::Joined
            }
            StreamSource::Files(options) => Role::Empty(Some(options.clone())),
            StreamSource::Table(..) => Role::Empty(None),
        };
        sources.iter().enumerate().map(role).collect()
    }
}

fn across_rows() -> Error {
    unsupported("an operation across the rows of a stream (aggregate, window, DISTINCT, sort, LIMIT, outer join, or UNION with a table)")
        .with_hint("load the stream into a streaming table, and compute this in a materialized view")
}

pub(super) fn scans(scan: &TableScan, provider: &Provider) -> bool {
    source_as_provider(&scan.source).is_ok_and(|own| Arc::ptr_eq(provider, &own))
}

impl Streams {
    /// Fails unless the plan can run batch by batch.
    pub(crate) fn check(&self, plan: &LogicalPlan, destination: &Destination) -> Result<Shape> {
        let mut shape = Shape::default();
        let mut read = self.reads(plan, &mut shape)?;
        read.sort_unstable();
        if self.is_named && read != [0] {
            return Err(
                unsupported("a transform that does not read its batch exactly once")
                    .with_hint("select FROM source"),
            );
        }
        if !read.iter().copied().eq(0..self.opened.len()) {
            return Err(
                unsupported("a stream in a subquery, or in a CTE that is read twice")
                    .with_hint("write STREAM in each FROM clause that reads it"),
            );
        }
        let is_table = |own: &usize| {
            self.sources
                .get(*own)
                .is_some_and(StreamSource::is_whole_table)
        };
        if !shape.joined.iter().flatten().all(is_table) {
            return Err(unsupported(
                "a join of streams that are paths or change feeds, or have options",
            )
            .with_hint("load each of them into a streaming table, and join those"));
        }
        if shape.joins_streams() && !matches!(destination, Destination::Changes) {
            return Err(unsupported("a join of streams in a flow that appends")
                .with_hint("use CREATE STREAMING TABLE ... AS, or AUTO CDC"));
        }
        let is_plain = |own: &Distinct| matches!(own, Distinct::All(_));
        match (shape.distincts.as_slice(), destination) {
            ([], _) | (_, Destination::FirstChanges) => {}
            (all, Destination::Changes) if all.iter().all(is_plain) => {}
            // The batches of several streams would search the table concurrently, and miss each other's rows.
            ([_], Destination::Table(_)) if read.len() > 1 => return Err(across_rows()),
            ([_], Destination::Table(_) | Destination::Changes) => {
                shape.identity = Some(self.identity(plan).ok_or_else(across_rows)?);
            }
            _ => return Err(across_rows()),
        }
        Ok(shape)
    }

    /// The query of the view that a scan reads.
    pub(super) fn view(&self, scan: &TableScan) -> Option<LogicalPlan> {
        match self.tested.iter().find(|(view, _)| scans(scan, view)) {
            Some((_, view)) => Some(view.query.clone()),
            None => scan.source.get_logical_plan().map(|plan| plan.into_owned()),
        }
    }

    /// Whether a plan, one of its subqueries or one of its views has such a node.
    pub(super) fn contains(
        &self,
        plan: &LogicalPlan,
        is_wanted: &dyn Fn(&LogicalPlan) -> bool,
    ) -> Result<bool> {
        let mut is_found = false;
        let mut pending = vec![plan.clone()];
        while let Some(plan) = pending.pop() {
            let visited = plan.apply_with_subqueries(|node| {
                if let LogicalPlan::TableScan(scan) = node
                    && let Some(query) = self.view(scan)
                {
                    pending.push(query);
                } else {
                    is_found |= is_wanted(node);
                }
                Ok(TreeNodeRecursion::Continue)
            });
            visited.map_err(from_datafusion)?;
        }
        Ok(is_found)
    }

    /// Whether a plan calls a function that is at least this volatile.
    pub(crate) fn calls(&self, plan: &LogicalPlan, least: Volatility) -> Result<bool> {
        self.calls_any(plan, &|function| function.signature().volatility >= least)
    }

    /// Whether a plan calls a function of some kind.
    pub(crate) fn calls_any(
        &self,
        plan: &LogicalPlan,
        is_wanted: &dyn Fn(&ScalarUDF) -> bool,
    ) -> Result<bool> {
        let is_call =
            |value: &Expr| Ok(matches!(value, Expr::ScalarFunction(call) if is_wanted(&call.func)));
        self.contains(plan, &|node| {
            node.expressions()
                .iter()
                .any(|value| !matches!(value.exists(is_call), Ok(false)))
        })
    }

    /// For each column of a plan, the columns of the batch that it copies.
    pub(crate) fn copied_columns(&self, plan: &LogicalPlan) -> Vec<Vec<String>> {
        let in_batch = |(scan, name): (TableScan, String)| match self.view(&scan) {
            Some(query) => {
                let position = query.schema().index_of_column_by_name(None, &name);
                let copied = position.map(|at| self.copied_columns(&query).swap_remove(at));
                copied.unwrap_or_default()
            }
            None if self.batch().is_some_and(|batch| scans(&scan, batch)) => vec![name],
            None => Vec::new(),
        };
        let columns = exact_origins(plan).into_iter();
        columns
            .map(|origins| origins.into_iter().flat_map(in_batch).collect())
            .collect()
    }

    /// The streams that a plan reads, once for each scan.
    fn reads(&self, plan: &LogicalPlan, shape: &mut Shape) -> Result<Vec<usize>> {
        if let LogicalPlan::TableScan(scan) = plan {
            return match self.view(scan) {
                Some(view) => self.reads(&view, shape),
                None => Ok(Vec::from_iter(
                    self.opened.iter().position(|own| scans(scan, own)),
                )),
            };
        }
        let inputs = plan.inputs().into_iter();
        let reads = inputs.map(|input| self.reads(input, shape));
        let reads = reads.collect::<Result<Vec<_>>>()?;
        let is_row_wise = match (plan, reads.as_slice()) {
            _ if reads.iter().all(Vec::is_empty) => true,
            (
                LogicalPlan::Projection(_)
                | LogicalPlan::Filter(_)
                | LogicalPlan::SubqueryAlias(_)
                | LogicalPlan::Unnest(_),
                _,
            ) => true,
            (LogicalPlan::Distinct(distinct), _) => {
                shape.distincts.push(distinct.clone());
                true
            }
            (LogicalPlan::Union(_), branches) => !branches.iter().any(Vec::is_empty),
            (LogicalPlan::Join(join), [left, right]) => match join.join_type {
                JoinType::Inner => {
                    let pairs = left.iter().flat_map(|a| right.iter().map(|b| [*a, *b]));
                    shape.joined.extend(pairs);
                    true
                }
                JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti => right.is_empty(),
                JoinType::Right => left.is_empty(),
                _ => false,
            },
            _ => false,
        };
        is_row_wise.then(|| reads.concat()).ok_or_else(across_rows)
    }

    /// The result columns that hold the values which `DISTINCT` compared, if all of them reach the result unchanged.
    fn identity(&self, plan: &LogicalPlan) -> Option<Vec<usize>> {
        let find = |items: &[Expr], wanted: &Expr| {
            items
                .iter()
                .position(|own| own.clone().unalias() == *wanted)
        };
        let width = plan.schema().fields().len();
        match plan {
            LogicalPlan::Distinct(Distinct::All(_)) => Some((0..width).collect()),
            LogicalPlan::Distinct(Distinct::On(own)) => own
                .on_expr
                .iter()
                .map(|key| find(&own.select_expr, key))
                .collect(),
            LogicalPlan::SubqueryAlias(own) => self.identity(&own.input),
            LogicalPlan::TableScan(scan) => self.identity(&self.view(scan)?),
            // The table would not remember a row that the filter removes after it won against its duplicates.
            LogicalPlan::Filter(own) => {
                self.identity(&own.input).filter(|keys| keys.len() == width)
            }
            LogicalPlan::Projection(own) => {
                let column = |key| Expr::from(own.input.schema().qualified_field(key));
                let keys = self.identity(&own.input)?.into_iter();
                keys.map(|key| find(&own.expr, &column(key))).collect()
            }
            _ => None,
        }
    }
}

impl Planner<'_> {
    /// Whether new rows of the streams only add rows to the result, and their tables' earlier versions tell which.
    pub(crate) fn only_adds_rows(&self, plan: &LogicalPlan) -> Result<bool> {
        let streams = &self.streams;
        let mut shape = Shape::default();
        let Ok(read) = streams.reads(plan, &mut shape) else {
            return Ok(false);
        };
        let is_stream = |scan: &TableScan| streams.opened.iter().any(|stream| scans(scan, stream));
        // `reads` does not enter subqueries.
        let scanned = Cell::new(0);
        streams.contains(plan, &|node| {
            let is_scan = matches!(node, LogicalPlan::TableScan(scan) if is_stream(scan));
            scanned.set(scanned.get() + usize::from(is_scan));
            is_scan
        })?;
        if scanned.get() != read.len() || !streams.sources.iter().all(StreamSource::is_whole_table)
        {
            return Ok(false);
        }
        // The values that `DISTINCT` has seen are computed again, so they must depend on nothing but the streams.
        let is_lookup =
            |node: &LogicalPlan| matches!(node, LogicalPlan::TableScan(scan) if !is_stream(scan));
        for distinct in &shape.distincts {
            let values = LogicalPlanBuilder::from(distinct.input().as_ref().clone())
                .project(numbered("value", compared_values(distinct)))
                .and_then(LogicalPlanBuilder::build)
                .and_then(|plan| OptimizeProjections::new().rewrite(plan, &*self.state))
                .map_err(from_datafusion)?;
            if streams.calls(&values.data, Volatility::Stable)?
                || streams.contains(&values.data, &is_lookup)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether these columns of a plan are computed without the clock or random numbers.
    pub(crate) fn are_repeatable(&mut self, plan: &LogicalPlan, names: &[String]) -> Result<bool> {
        let columns = names.iter().map(|name| ident(name.to_ascii_lowercase()));
        let needed = LogicalPlanBuilder::from(plan.clone())
            .project(columns)
            .and_then(LogicalPlanBuilder::build)
            .and_then(|plan| OptimizeProjections::new().rewrite(plan, &*self.state))
            .map_err(from_datafusion)?;
        self.has_varying_calls = false;
        self.note_functions(&needed.data)?;
        Ok(!self.has_varying_calls)
    }
}
