//! Whether the result of a flow's query is independent of how its stream is cut into batches.

use std::sync::Arc;

use datafusion::common::{Column, NullEquality, ScalarValue};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{
    Distinct, Expr, JoinType, LogicalPlan, LogicalPlanBuilder, TableScan, ident, lit,
};
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};

use super::Planner;
use super::relations::Provider;
use super::streams::Streams;
use crate::error::{from_datafusion, unsupported};
use crate::functions::{Function, table_type};
use crate::sources::{TableRows, scan_of};

/// What receives the rows of a flow, and thereby how `DISTINCT` works across batches.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Destination {
    #[default]
    Unknown,
    /// AUTO CDC, for which an event that arrives again changes nothing.
    Changes,
    /// A table without a key, which is searched for the rows of each batch.
    Table(String),
}

fn across_rows() -> Error {
    unsupported("an operation across the rows of a stream (aggregate, window, DISTINCT, sort, LIMIT, UNION or outer join)")
        .with_hint("load the stream into a streaming table, and compute this in a materialized view")
}

fn scans(scan: &TableScan, provider: &Provider) -> bool {
    source_as_provider(&scan.source).is_ok_and(|own| Arc::ptr_eq(provider, &own))
}

impl Streams {
    /// Checks the plan. For one that deduplicates into a table, returns the positions of the identifying columns.
    pub(crate) fn check(
        &self,
        plan: &LogicalPlan,
        destination: &Destination,
    ) -> Result<Option<Vec<usize>>> {
        let mut distincts = Vec::new();
        if self.opened.len() != 1 || self.reads(plan, &mut distincts)? != 1 {
            let hint = match self.is_named {
                true => "select FROM source",
                false => {
                    "mark one relation of the FROM clause with STREAM, and use one flow for each source"
                }
            };
            return Err(unsupported("a flow that does not read exactly one stream").with_hint(hint));
        }
        match (distincts.as_slice(), destination) {
            ([], _) => Ok(None),
            (all, Destination::Changes)
                if all.iter().all(|own| matches!(own, Distinct::All(_))) =>
            {
                Ok(None)
            }
            ([_], Destination::Table(_)) => self.identity(plan).map(Some).ok_or_else(across_rows),
            _ => Err(across_rows()),
        }
    }

    /// The query of the view that a scan reads.
    fn view(&self, scan: &TableScan) -> Option<LogicalPlan> {
        match self.tested.iter().find(|(view, _)| scans(scan, view)) {
            Some((_, plan)) => Some(plan.clone()),
            None => scan.source.get_logical_plan().map(|plan| plan.into_owned()),
        }
    }

    /// How often a plan reads the stream.
    fn reads(&self, plan: &LogicalPlan, distincts: &mut Vec<Distinct>) -> Result<usize> {
        if let LogicalPlan::TableScan(scan) = plan {
            return match self.view(scan) {
                Some(view) => self.reads(&view, distincts),
                None => Ok(self.opened.iter().any(|own| scans(scan, own)).into()),
            };
        }
        let inputs = plan.inputs().into_iter();
        let reads = inputs.map(|input| self.reads(input, distincts));
        let reads = reads.collect::<Result<Vec<_>>>()?;
        let count = reads.iter().sum();
        let is_row_wise = match plan {
            _ if count == 0 => true,
            LogicalPlan::Projection(_)
            | LogicalPlan::Filter(_)
            | LogicalPlan::SubqueryAlias(_)
            | LogicalPlan::Unnest(_) => true,
            LogicalPlan::Distinct(distinct) => {
                distincts.push(distinct.clone());
                true
            }
            LogicalPlan::Join(join) => match join.join_type {
                JoinType::Inner => true,
                JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti => {
                    reads.last() == Some(&0)
                }
                JoinType::Right => reads.first() == Some(&0),
                _ => false,
            },
            _ => false,
        };
        if is_row_wise {
            Ok(count)
        } else {
            Err(across_rows())
        }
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
    /// The rows of a batch whose values in these columns are not in the table yet. The batch is the build side.
    pub(crate) async fn new_rows(
        &mut self,
        plan: LogicalPlan,
        keys: &[usize],
        table: &str,
    ) -> Result<LogicalPlan> {
        let scan = self.latest(table).await?;
        let stored = Arc::new(TableRows::visible(table.to_owned(), scan));
        let stored = scan_of("__tidegate_stored".into(), stored)?;
        let result: Vec<_> = plan
            .schema()
            .columns()
            .into_iter()
            .map(Expr::Column)
            .collect();
        let (mut new, mut old, mut names) = (result.clone(), Vec::new(), (Vec::new(), Vec::new()));
        for key in keys {
            let field = plan.schema().field(*key);
            let name = field.name().to_ascii_lowercase();
            let (value, data_type) = match stored.schema().field_with_unqualified_name(&name) {
                Ok(own) => (ident(own.name()), own.data_type().clone()),
                Err(_) => (lit(ScalarValue::Null), table_type(field.data_type())),
            };
            let cast = |value| Function::Cast(data_type.clone()).call(vec![value]);
            let [new_name, old_name] = ["new", "old"].map(|own| format!("__tidegate_{own}_{key}"));
            new.push(cast(result[*key].clone()).alias(&new_name));
            old.push(cast(value).alias(&old_name));
            names.0.push(Column::from_name(new_name));
            names.1.push(Column::from_name(old_name));
        }
        let build = || {
            let (old, nulls) = (stored.project(old)?.build()?, NullEquality::NullEqualsNull);
            let new = LogicalPlanBuilder::from(plan).project(new)?;
            new.join_detailed(old, JoinType::LeftAnti, names, None, nulls)?
                .project(result)?
                .build()
        };
        build().map_err(from_datafusion)
    }
}
