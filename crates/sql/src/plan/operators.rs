//! Relational operators whose rows or types differ between DataFusion and Spark: set operations, `VALUES` and
//! lateral generators. `rewrite` gives them the forms that this planner recognizes.

use std::collections::HashSet;

use arrow::datatypes::DataType;
use datafusion::common::{
    Column, DFSchema, NullHandling, Result, TableReference, UnnestOptions, plan_err,
};
use datafusion::functions::core::expr_fn::get_field;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{Expr, ExprFunctionExt, LogicalPlan, LogicalPlanBuilder, ident};
use datafusion::sql::sqlparser::ast::{
    FunctionArg, FunctionArgExpr, Query, SetExpr, SetOperator, SetQuantifier, TableFactor, Values,
};
use tidegate_expression::spark::{AnsiMode, Resolver, Typed};

use super::columns::unique;
use super::comparisons::{RowOrder, Trace};
use crate::error::to_datafusion;

/// Starts the alias of a subquery that is a set operation or `VALUES`. The rest is the prefix of unnamed columns.
pub(super) const ROWS: &str = "__rows_";
/// Numbers equal rows, or holds a generator's rows.
const SCRATCH: &str = "__scratch";

type Context<'a> = &'a mut dyn RelationPlannerContext;

#[derive(Debug)]
pub(super) struct SparkOperators(pub(super) Resolver);

impl RelationPlanner for SparkOperators {
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let plan = match relation {
            TableFactor::Derived {
                mut subquery,
                alias: Some(alias),
                ..
            } if alias.name.value.starts_with(ROWS) => {
                let empty = SetExpr::Values(Values {
                    explicit_row: false,
                    value_keyword: false,
                    rows: Vec::new(),
                });
                let body = std::mem::replace(&mut *subquery.body, empty);
                rows(
                    body,
                    &subquery,
                    &alias.name.value[ROWS.len()..],
                    &self.0,
                    context,
                )?
            }
            generator @ TableFactor::Function { .. } => {
                generate(LogicalPlanBuilder::empty(true).build()?, generator, context)?
            }
            TableFactor::NestedJoin {
                mut table_with_joins,
                alias,
            } => {
                let last = table_with_joins
                    .joins
                    .pop_if(|join| matches!(join.relation, TableFactor::Function { .. }));
                let input = TableFactor::NestedJoin {
                    table_with_joins,
                    alias,
                };
                match last {
                    Some(join) => generate(context.plan(input)?, join.relation, context)?,
                    None => return Ok(RelationPlanning::Original(Box::new(input))),
                }
            }
            other => return Ok(RelationPlanning::Original(Box::new(other))),
        };
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(
            plan, None,
        ))))
    }
}

/// Whether [`SparkOperators`] plans this body of a query.
pub(super) fn plans(body: &SetExpr) -> bool {
    use SetQuantifier as Q;
    matches!(
        body,
        SetExpr::Values(_)
            | SetExpr::SetOperation {
                set_quantifier: Q::All | Q::Distinct | Q::None,
                ..
            }
    )
}

/// `shell` is a query without clauses.
fn rows(
    body: SetExpr,
    shell: &Query,
    prefix: &str,
    resolver: &Resolver,
    context: Context<'_>,
) -> Result<LogicalPlan> {
    let is_own = plans(&body);
    match body {
        SetExpr::Values(own) => values(own, prefix, resolver.0, context),
        SetExpr::SetOperation {
            left,
            op,
            set_quantifier,
            right,
        } if is_own => {
            let (left, right) = (
                rows(*left, shell, prefix, resolver, context)?,
                rows(*right, shell, prefix, resolver, context)?,
            );
            combine(
                op,
                set_quantifier == SetQuantifier::All,
                left,
                right,
                resolver,
            )
        }
        other => {
            let subquery = Box::new(Query {
                body: Box::new(other),
                ..shell.clone()
            });
            context.plan(TableFactor::Derived {
                lateral: false,
                subquery,
                alias: None,
                sample: None,
            })
        }
    }
}

/// Casts the cells of each column to their common type.
fn unify(rows: &[Vec<Typed>], ansi: AnsiMode) -> Result<Vec<Vec<Expr>>> {
    let width = rows.first().map_or(0, Vec::len);
    if let Some(other) = rows.iter().find(|row| row.len() != width) {
        return plan_err!(
            "expected {width} columns in each row or query, found {}",
            other.len()
        );
    }
    let mut converted = vec![Vec::new(); rows.len()];
    for column in 0..width {
        let cells: Vec<_> = rows.iter().map(|row| row[column].clone()).collect();
        let cells = ansi.widened(&cells)?;
        let common = Typed::common(&cells)?;
        for (row, cell) in converted.iter_mut().zip(cells) {
            row.push(cell.to(&common)?.expr);
        }
    }
    Ok(converted)
}

fn values(
    values: Values,
    prefix: &str,
    ansi: AnsiMode,
    context: Context<'_>,
) -> Result<LogicalPlan> {
    let (mut rows, no_columns) = (Vec::new(), DFSchema::empty());
    for row in values.rows {
        let cells = row
            .content
            .into_iter()
            .map(|cell| Typed::of(context.sql_to_expr(cell, &no_columns)?, &no_columns));
        rows.push(cells.collect::<Result<_>>()?);
    }
    let plan = LogicalPlanBuilder::values(unify(&rows, ansi)?)?;
    let columns = (1..)
        .zip(plan.schema().columns())
        .map(|(number, column)| Expr::Column(column).alias(format!("{prefix}{number}")));
    plan.project(columns)?.build()
}

fn combine(
    operator: SetOperator,
    keeps_duplicates: bool,
    left: LogicalPlan,
    right: LogicalPlan,
    &Resolver(ansi, ref origins): &Resolver,
) -> Result<LogicalPlan> {
    let typed = |side: &LogicalPlan| {
        // An unnamed column gets another name in each plan, so the side itself must show its origin.
        let mut traced = Vec::new();
        if origins.has_exact() {
            traced = Trace::of(side, RowOrder::Ignored)
                .map_err(to_datafusion)?
                .columns;
        }
        let columns = side.schema().columns().into_iter().enumerate();
        columns
            .map(|(position, column)| {
                let mut typed = Typed::of(Expr::Column(column), side.schema())?;
                typed.origin = traced
                    .get(position)
                    .map(|own| own.origin)
                    .unwrap_or_default();
                Ok(typed)
            })
            .collect::<Result<Vec<_>>>()
    };
    let mut taken = HashSet::new();
    let names: Vec<_> = left
        .schema()
        .fields()
        .iter()
        .map(|field| unique(field.name(), &mut taken))
        .collect();
    let mut converted = unify(&[typed(&left)?, typed(&right)?], ansi)?.into_iter();
    let columns = || names.iter().map(ident).collect::<Vec<_>>();
    let is_counted = keeps_duplicates && operator != SetOperator::Union;
    let mut prepare = |side: LogicalPlan, alias: &str| {
        let cells = converted
            .next()
            .into_iter()
            .flatten()
            .zip(&names)
            .map(|(cell, name)| cell.alias(name));
        let mut side = LogicalPlanBuilder::from(side).project(cells)?;
        // With the copies of a row numbered, each copy on the right matches one on the left.
        if is_counted {
            side = side.window([row_number().partition_by(columns()).build()?.alias(SCRATCH)])?;
        }
        if operator == SetOperator::Union {
            side.build()
        } else {
            side.alias(alias)?.build()
        }
    };
    let (left, right) = (prepare(left, "__left")?, prepare(right, "__right")?);
    let combined = match operator {
        SetOperator::Union if keeps_duplicates => {
            return LogicalPlanBuilder::from(left).union(right)?.build();
        }
        SetOperator::Union => {
            return LogicalPlanBuilder::from(left)
                .union_distinct(right)?
                .build();
        }
        SetOperator::Intersect => LogicalPlanBuilder::intersect(left, right, keeps_duplicates)?,
        SetOperator::Except | SetOperator::Minus => {
            LogicalPlanBuilder::except(left, right, keeps_duplicates)?
        }
    };
    LogicalPlanBuilder::from(combined)
        .project(columns())?
        .build()
}

/// Repeats each input row for the rows of `unnest(array of structs)` or `unnest_outer(…)`.
fn generate(
    input: LogicalPlan,
    generator: TableFactor,
    context: Context<'_>,
) -> Result<LogicalPlan> {
    let TableFactor::Function {
        name,
        mut args,
        alias,
        ..
    } = generator
    else {
        return plan_err!("expected a generator");
    };
    let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(rows))) = args.pop() else {
        return plan_err!("expected the rows of a generator");
    };
    let rows = context.sql_to_expr(rows, input.schema())?;
    let kept: Vec<_> = input
        .schema()
        .columns()
        .into_iter()
        .map(Expr::Column)
        .collect();
    let nulls = if name.to_string().ends_with("outer") {
        NullHandling::PreserveAndExpandEmpty
    } else {
        NullHandling::Drop
    };
    let plan = LogicalPlanBuilder::from(input)
        .project(kept.iter().cloned().chain([rows.alias(SCRATCH)]))?
        .unnest_column_with_options(
            Column::from_name(SCRATCH),
            UnnestOptions::new().with_null_handling(nulls),
        )?;
    let DataType::Struct(fields) = plan
        .schema()
        .field_with_unqualified_name(SCRATCH)?
        .data_type()
        .clone()
    else {
        return plan_err!("expected the rows of a generator");
    };
    let aliases = alias.as_ref().map_or(&[][..], |alias| &alias.columns);
    if !aliases.is_empty() && aliases.len() != fields.len() {
        return plan_err!(
            "expected {} aliases for the generated columns, found {}",
            fields.len(),
            aliases.len()
        );
    }
    let qualifier = alias
        .as_ref()
        .map(|alias| TableReference::bare(alias.name.value.to_ascii_lowercase()));
    let generated = fields.iter().enumerate().map(|(index, field)| {
        let name = aliases
            .get(index)
            .map_or_else(|| field.name(), |alias| &alias.name.value);
        get_field(ident(SCRATCH), field.name().as_str())
            .alias_qualified(qualifier.clone(), name.to_ascii_lowercase())
    });
    plan.project(kept.into_iter().chain(generated))?.build()
}
