//! Rewrites a query over streams to return only the rows that their new rows add to its result.
//!
//! A join adds `new(L) ⋈ all(R)` and `earlier(L) ⋈ new(R)`. `DISTINCT` adds the new rows whose values no earlier row has.
//! The earlier rows are an older version of the streamed table, so no other state is kept.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, DFSchema, NullEquality, Result as PlanResult};
use datafusion::logical_expr::{
    Distinct, Expr, Join, JoinType, LogicalPlan, LogicalPlanBuilder, TableScan, ident,
};
use futures::future::BoxFuture;
use tidegate_change::{Error, Result};
use tidegate_engine::statements::ViewCounts;

use super::versions::conformed;
use crate::error::from_datafusion;
use crate::plan::Planner;
use crate::plan::incremental::scans;
use crate::plan::relations::Provider;

/// One stream of a query.
pub(super) struct Progress {
    /// The relation in the plan.
    pub(super) relation: Provider,
    /// Its new rows; none if the relation has only those.
    pub(super) new: Option<LogicalPlan>,
    /// Its rows before them; none if they are not needed.
    pub(super) earlier: Option<LogicalPlan>,
}

impl Planner<'_> {
    /// None if the plan reads none of the streams. It must consist of the operators that `Streams::reads` accepts.
    pub(super) fn added_rows<'a>(
        &'a mut self,
        plan: &'a LogicalPlan,
        streams: &'a [Progress],
    ) -> BoxFuture<'a, Result<Option<LogicalPlan>>> {
        Box::pin(async move {
            if let LogicalPlan::TableScan(scan) = plan {
                return self.added_to_relation(scan, streams).await;
            }
            let mut added = Vec::new();
            for input in plan.inputs() {
                added.push(self.added_rows(input, streams).await?);
            }
            let rows = match (plan, added.as_slice()) {
                _ if added.iter().all(Option::is_none) => return Ok(None),
                (LogicalPlan::Join(join), [left, right]) => {
                    self.added_pairs(join, left.clone(), right.clone(), streams)
                        .await?
                }
                (LogicalPlan::Distinct(distinct), [Some(new)])
                    if streams.iter().all(|stream| stream.earlier.is_some()) =>
                {
                    let unseen = self.unseen(distinct, new.clone(), streams).await?;
                    with_inputs(plan, vec![Some(unseen)])?
                }
                _ => with_inputs(plan, added)?,
            };
            Ok(Some(rows))
        })
    }

    async fn added_to_relation(
        &mut self,
        scan: &TableScan,
        streams: &[Progress],
    ) -> Result<Option<LogicalPlan>> {
        if let Some(query) = self.streams.view(scan) {
            let added = self.added_rows(&query, streams).await?;
            let counts = self.context.view_counts.clone();
            return added
                .map(|rows| self.with_query(scan, rows, counts))
                .transpose();
        }
        let stream = streams.iter().find(|stream| scans(scan, &stream.relation));
        let rows = stream.map(|stream| match &stream.new {
            Some(new) => conformed(new.clone(), scan),
            None => Ok(LogicalPlan::TableScan(scan.clone())),
        });
        rows.transpose()
    }

    async fn added_pairs(
        &mut self,
        join: &Join,
        left: Option<LogicalPlan>,
        right: Option<LogicalPlan>,
        streams: &[Progress],
    ) -> Result<LogicalPlan> {
        let node = LogicalPlan::Join(join.clone());
        let joins_streams = left.is_some() && right.is_some();
        let mut pairs = Vec::new();
        if let Some(new) = left {
            let all = if joins_streams {
                self.earlier_rows(&join.right, &[])?
            } else {
                join.right.as_ref().clone()
            };
            let partners = self.partners(join, &new, all).await?;
            pairs.push(with_inputs(&node, vec![Some(new), Some(partners)])?);
        }
        if let Some(new) = right {
            let earlier = if joins_streams {
                self.earlier_rows(&join.left, streams)?
            } else {
                join.left.as_ref().clone()
            };
            let partners = self.partners(join, &new, earlier).await?;
            pairs.push(with_inputs(&node, vec![Some(partners), Some(new)])?);
        }
        match (pairs.pop(), pairs.pop()) {
            (Some(only), None) => Ok(only),
            (Some(second), Some(first)) => {
                union(first, second, &join.schema).map_err(from_datafusion)
            }
            (None, _) => Err(Error::internal("the join reads no stream")),
        }
    }

    /// The new rows whose compared values no earlier row has.
    async fn unseen(
        &mut self,
        distinct: &Distinct,
        new: LogicalPlan,
        streams: &[Progress],
    ) -> Result<LogicalPlan> {
        let keys = compared_values(distinct);
        let earlier = self.earlier_rows(distinct.input(), streams)?;
        let pairs: Vec<_> = keys.iter().map(|key| (key.clone(), key.clone())).collect();
        let earlier = self.narrowed(&new, &pairs, earlier).await?;
        without_matches(new, earlier, &keys).map_err(from_datafusion)
    }

    /// A plan over the earlier rows of these streams. Its views do not count their rows again.
    pub(super) fn earlier_rows(
        &mut self,
        plan: &LogicalPlan,
        streams: &[Progress],
    ) -> Result<LogicalPlan> {
        let LogicalPlan::TableScan(scan) = plan else {
            let inputs = plan
                .inputs()
                .into_iter()
                .map(|input| self.earlier_rows(input, streams).map(Some));
            return with_inputs(plan, inputs.collect::<Result<_>>()?);
        };
        if let Some(query) = self.streams.view(scan) {
            let rows = self.earlier_rows(&query, streams)?;
            return self.with_query(scan, rows, ViewCounts::default());
        }
        let Some(stream) = streams.iter().find(|stream| scans(scan, &stream.relation)) else {
            return Ok(plan.clone());
        };
        let earlier = stream.earlier.clone();
        conformed(
            earlier.ok_or_else(|| Error::internal("the earlier rows of a stream are unknown"))?,
            scan,
        )
    }
}

impl Progress {
    /// A relation that holds the batch of a flow.
    pub(super) fn of_batch(relation: &Provider, earlier: Option<LogicalPlan>) -> Self {
        Self {
            relation: Arc::clone(relation),
            new: None,
            earlier,
        }
    }
}

/// The expressions by which `DISTINCT` compares the rows of its input.
pub(in crate::plan) fn compared_values(distinct: &Distinct) -> Vec<Expr> {
    match distinct {
        Distinct::All(input) => columns_of(input),
        Distinct::On(node) => node.on_expr.iter().cloned().map(Expr::unalias).collect(),
    }
}

fn columns_of(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema()
        .columns()
        .into_iter()
        .map(Expr::Column)
        .collect()
}

/// Names values by their position.
pub(in crate::plan) fn numbered(prefix: &str, values: Vec<Expr>) -> Vec<Expr> {
    let values = values.into_iter().enumerate();
    values
        .map(|(position, value)| value.alias(numbered_name(prefix, position)))
        .collect()
}

fn numbered_name(prefix: &str, position: usize) -> String {
    format!("__tidegate_{prefix}_{position}")
}

/// Replaces some inputs of a node by plans with the same columns.
pub(in crate::plan) fn with_inputs(
    node: &LogicalPlan,
    inputs: Vec<Option<LogicalPlan>>,
) -> Result<LogicalPlan> {
    let mut inputs = inputs.into_iter();
    let replaced = node
        .clone()
        .map_children(|input| Ok(Transformed::yes(inputs.next().flatten().unwrap_or(input))));
    Ok(replaced.map_err(from_datafusion)?.data)
}

/// A union drops the qualifiers that distinguish the columns of a join, so they pass it under other names.
fn union(first: LogicalPlan, second: LogicalPlan, schema: &DFSchema) -> PlanResult<LogicalPlan> {
    let renamed = numbered("pair", columns_of(&first));
    let restored = schema.iter().enumerate().map(|(position, (table, field))| {
        ident(numbered_name("pair", position)).alias_qualified(table.cloned(), field.name())
    });
    let second = LogicalPlanBuilder::from(second)
        .project(renamed.clone())?
        .build()?;
    LogicalPlanBuilder::from(first)
        .project(renamed)?
        .union(second)?
        .project(restored)?
        .build()
}

fn without_matches(
    new: LogicalPlan,
    earlier: LogicalPlan,
    keys: &[Expr],
) -> PlanResult<LogicalPlan> {
    let columns = columns_of(&new);
    let names = |prefix| -> Vec<Column> {
        (0..keys.len())
            .map(|position| Column::from_name(numbered_name(prefix, position)))
            .collect()
    };
    let earlier = LogicalPlanBuilder::from(earlier)
        .project(numbered("earlier", keys.to_vec()))?
        .build()?;
    LogicalPlanBuilder::from(new)
        .project([columns.clone(), numbered("new", keys.to_vec())].concat())?
        .join_detailed(
            earlier,
            JoinType::LeftAnti,
            (names("new"), names("earlier")),
            None,
            NullEquality::NullEqualsNull,
        )?
        .project(columns)?
        .build()
}
