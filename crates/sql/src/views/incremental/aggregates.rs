//! Rewrites an aggregate to one whose results can be merged, below a projection that restores the original columns.
//!
//! The new aggregate groups by plain columns. Its first measure counts the rows, and each sum is followed by the count
//! of its values. `DISTINCT` arguments come from an aggregate of their own, whose rows join the input in a union.
//!
//! An aggregate with any other function keeps its functions, and its changed groups are recomputed.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result, ScalarValue, internal_datafusion_err};
use datafusion::functions::math::expr_fn::isnan;
use datafusion::functions_aggregate::expr_fn::{count, max, min, sum};
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::{
    Aggregate, Expr, ExprSchemable, LogicalPlan, Projection, Union, cast, ident, lit, when,
};

use super::exact_sum::{exact_sum, rounded_sum};
use super::obstacles::PERCENTILES;
use super::rows::column_name;
use super::state::{is_storable, project_as};
use crate::sources::lookup::is_searchable;

pub(super) fn call_of(value: &Expr) -> Option<&AggregateFunction> {
    match value {
        Expr::Alias(alias) => call_of(&alias.expr),
        Expr::AggregateFunction(call) => Some(call),
        _ => None,
    }
}

/// How the stored groups of a rewritten aggregate follow its input.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Maintenance {
    Merge,
    Recompute,
}

impl Maintenance {
    /// None unless [`stored_form`] built the aggregate. Only it names measures; a query's aliases are in projections.
    pub(super) fn of(node: &Aggregate) -> Option<Self> {
        match node.aggr_expr.first()? {
            Expr::Alias(first) if first.name == measure_name(0) => Some(Self::Merge),
            Expr::Alias(first) if first.name == recomputed_name(0) => Some(Self::Recompute),
            _ => None,
        }
    }
}

/// Whether values of a type can identify a stored group.
pub(super) fn is_scalar(data_type: &DataType) -> bool {
    is_storable(data_type) && (is_searchable(data_type) || data_type.is_floating())
}

/// Whether a call such as `stddev(DISTINCT x)` relies on the optimizer to remove duplicates.
pub(super) fn needs_distinct_input(node: &Aggregate) -> bool {
    node.aggr_expr.iter().filter_map(call_of).any(|call| {
        call.params.distinct
            && !["count", "sum", "avg", "min", "max", "array_agg"].contains(&call.func.name())
    })
}

/// Describes the first function whose results cannot be merged.
pub(super) fn unmergeable(node: &Aggregate) -> Option<String> {
    let schema = node.input.schema();
    node.aggr_expr.iter().find_map(|value| {
        let Some(call) = call_of(value) else {
            return Some("a composite aggregate".to_owned());
        };
        let name = call.func.name();
        let types: Vec<_> = call
            .params
            .args
            .iter()
            .map(|argument| argument.get_type(schema).ok())
            .collect();
        let is_supported = match (name, types.as_slice()) {
            ("count", [Some(argument)]) => !call.params.distinct || is_scalar(argument),
            ("min" | "max", [Some(argument)]) => is_scalar(argument),
            ("sum", [Some(DataType::Decimal128(..) | DataType::Decimal256(..))]) => true,
            ("sum" | "avg", [Some(DataType::Float64)]) => true,
            _ if name == "array_agg" || PERCENTILES.iter().any(|start| name.starts_with(start)) => {
                return Some(
                    "an aggregate of all values, such as median or collect_list".to_owned(),
                );
            }
            ("count" | "min" | "max" | "sum" | "avg", _) => {
                return Some(format!("{name} of a nested or interval type"));
            }
            _ => return Some(format!("the aggregate function {name}")),
        };
        (!is_supported).then(|| format!("{name} of a nested or interval type"))
    })
}

#[derive(PartialEq)]
struct Argument {
    value: Expr,
    is_distinct: bool,
}

/// The position of an item, which is added unless the list has it.
pub(super) fn position_in<T: PartialEq>(list: &mut Vec<T>, item: T) -> usize {
    list.iter()
        .position(|known| *known == item)
        .unwrap_or_else(|| {
            list.push(item);
            list.len() - 1
        })
}

pub(super) fn column(position: usize) -> Expr {
    ident(column_name(position))
}

fn measure_name(position: usize) -> String {
    format!("m{position}")
}

fn recomputed_name(position: usize) -> String {
    format!("__tidegate_measure_{position}")
}

pub(super) fn rewrite(node: &Aggregate) -> Result<LogicalPlan> {
    let (plan, results) = stored_form(node, &node.group_expr)?;
    project_as(plan, results, &node.schema)
}

/// The aggregate that is stored for one set of groups, and the expressions over it that give the groups and results.
pub(super) fn stored_form(node: &Aggregate, groups: &[Expr]) -> Result<(LogicalPlan, Vec<Expr>)> {
    let groups = groups
        .iter()
        .map(|group| canonical(group.clone(), node.input.schema()))
        .collect::<Result<Vec<_>>>()?;
    if unmergeable(node).is_none() {
        return merged_form(node, &groups);
    }
    let groups = groups.into_iter().enumerate();
    let groups =
        groups.map(|(position, group)| group.alias(format!("__tidegate_group_{position}")));
    let calls = node.aggr_expr.iter().filter_map(call_of).enumerate();
    let calls = calls.map(|(position, call)| {
        Expr::AggregateFunction(call.clone()).alias(recomputed_name(position))
    });
    let stored = Aggregate::try_new(Arc::clone(&node.input), groups.collect(), calls.collect())?;
    let results = stored.schema.iter().map(Expr::from).collect();
    Ok((LogicalPlan::Aggregate(stored), results))
}

fn merged_form(node: &Aggregate, groups: &[Expr]) -> Result<(LogicalPlan, Vec<Expr>)> {
    let schema = node.input.schema();
    let mut arguments = Vec::new();
    let mut measures = Vec::new();
    let mut results: Vec<_> = (0..groups.len()).map(column).collect();
    for value in &node.aggr_expr {
        let call = call_of(value)
            .ok_or_else(|| internal_datafusion_err!("expected an aggregate function"))?;
        let name = call.func.name();
        let mut value = call.params.args[0].clone().unalias_nested().data;
        let is_float = value.get_type(schema)?.is_floating();
        if let Some(filter) = &call.params.filter {
            value = when(*filter.clone(), value).end()?;
        }
        if call.params.distinct {
            value = canonical(value, schema)?;
        }
        let argument = column(
            groups.len()
                + position_in(
                    &mut arguments,
                    Argument {
                        value,
                        is_distinct: call.params.distinct,
                    },
                ),
        );
        // The count of rows comes before these measures.
        let first = ident(measure_name(measures.len() + 1));
        let values = ident(measure_name(measures.len() + 2));
        let if_any = |result| when(values.clone().gt(lit(0_i64)), result).end();
        results.push(match name {
            "avg" => if_any(rounded_sum(first) / cast(values.clone(), DataType::Float64))?,
            "sum" if is_float => if_any(rounded_sum(first))?,
            _ => first,
        });
        match name {
            "count" => measures.push(count(argument)),
            "min" => measures.push(min(argument)),
            "max" => measures.push(max(argument)),
            _ if is_float => measures.extend([exact_sum(argument.clone()), count(argument)]),
            _ => measures.extend([sum(argument.clone()), count(argument)]),
        }
    }
    let rows = input_rows(&node.input, groups, &arguments)?;
    Ok((grouped(rows, groups.len(), measures)?, results))
}

/// Gives equal floats equal bits: both zeros are one group, and so are all NaNs.
pub(super) fn canonical(value: Expr, schema: &DFSchema) -> Result<Expr> {
    let value = value.unalias_nested().data;
    let (nan, zero) = match value.get_type(schema)? {
        DataType::Float32 => (lit(f32::NAN), lit(0_f32)),
        DataType::Float64 => (lit(f64::NAN), lit(0_f64)),
        _ => return Ok(value),
    };
    when(isnan(value.clone()), nan).otherwise(value + zero)
}

/// The groups, and then the arguments. Each branch of a union has NULL for the arguments of the others.
fn input_rows(
    input: &Arc<LogicalPlan>,
    groups: &[Expr],
    arguments: &[Argument],
) -> Result<LogicalPlan> {
    let mut nulls = Vec::new();
    let mut plain = groups.to_vec();
    for argument in arguments {
        let null = lit(ScalarValue::try_from(
            argument.value.get_type(input.schema())?,
        )?);
        plain.push(
            if argument.is_distinct {
                &null
            } else {
                &argument.value
            }
            .clone(),
        );
        nulls.push(null);
    }
    let mut branches = Vec::new();
    if arguments.is_empty() || arguments.iter().any(|argument| !argument.is_distinct) {
        branches.push(project(Arc::clone(input), plain)?);
    }
    for (position, argument) in arguments
        .iter()
        .enumerate()
        .filter(|(_, argument)| argument.is_distinct)
    {
        let pairs = project(
            Arc::clone(input),
            [groups, std::slice::from_ref(&argument.value)].concat(),
        )?;
        let pairs = grouped(pairs, groups.len() + 1, Vec::new())?;
        let mut values: Vec<_> = (0..groups.len()).map(column).chain(nulls.clone()).collect();
        values[groups.len() + position] = column(groups.len());
        branches.push(project(Arc::new(pairs), values)?);
    }
    union_all(branches)
}

pub(super) fn union_all(mut branches: Vec<LogicalPlan>) -> Result<LogicalPlan> {
    if branches.len() == 1 {
        return Ok(branches.remove(0));
    }
    Union::try_new_with_loose_types(branches.into_iter().map(Arc::new).collect())
        .map(LogicalPlan::Union)
}

pub(super) fn project(input: Arc<LogicalPlan>, values: Vec<Expr>) -> Result<LogicalPlan> {
    let named = values
        .into_iter()
        .enumerate()
        .map(|(position, value)| value.alias(column_name(position)));
    Projection::try_new(named.collect(), input).map(LogicalPlan::Projection)
}

/// Groups by the first `width` columns.
fn grouped(input: LogicalPlan, width: usize, measures: Vec<Expr>) -> Result<LogicalPlan> {
    let measures = [count(lit(1_i64))].into_iter().chain(measures).enumerate();
    let named = measures.map(|(position, measure)| measure.alias(measure_name(position)));
    Aggregate::try_new(
        Arc::new(input),
        (0..width).map(column).collect(),
        named.collect(),
    )
    .map(LogicalPlan::Aggregate)
}
