//! Finds the operators that have no incremental form. Each obstacle completes the sentence "its query has …".

use std::collections::HashSet;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{
    Aggregate, Expr, ExprSchemable, Join, JoinType, LogicalPlan, Volatility,
};

use super::aggregates::{call_of, is_scalar, unmergeable};
use super::grouping_sets;
use super::state::{is_storable, partition_keys};
use super::subqueries::subqueries_of;
use crate::sources::TableRows;
use crate::sources::lookup::is_searchable;

pub(super) const VARYING_CALL: &str = "a function that depends on the clock or is random";
const SUBQUERY: &str = "a subquery in an expression";
const KEYLESS_JOIN: &str = "a join without an equality";
const GROUPING_SETS: &str = "ROLLUP, CUBE or GROUPING SETS";

/// Each copy of an input is read on its own, for a state table of its own. This allows a cube of five columns.
const COPIES_MAX: usize = 32;

/// The function through which Spark's aggregates read the result of `array_agg`.
const COLLECTED: &str = "__collected";
/// The functions that pick one value of such a list, whatever its order.
pub(super) const PERCENTILES: [&str; 3] = ["__percentile", "__discrete_percentile", "__mode"];
/// The other functions that promise nothing about its order. `collect_set` calls `array_distinct`.
const ORDER_INSENSITIVE: [&str; 5] = [
    "sort_array",
    "array_sort",
    "array_distinct",
    "array_contains",
    "size",
];

pub(super) struct Obstacles {
    /// Whether the result shows the order in which an aggregate collected values. That of a median does not.
    shows_list_order: bool,
}

impl Obstacles {
    /// Takes the plan before optimization, which can separate a list from the function that reads it.
    pub(super) fn for_query(query: &LogicalPlan) -> Self {
        let calls = |value: &Expr, names: &[&str]| matches!(value, Expr::ScalarFunction(call) if names.contains(&call.name()));
        let mut shown = HashSet::new();
        let mut unordered = HashSet::new();
        let mut note_lists = |value: &Expr| {
            match value {
                Expr::ScalarFunction(call)
                    if (calls(value, &PERCENTILES) || calls(value, &ORDER_INSENSITIVE))
                        && call.args.iter().any(|list| calls(list, &[COLLECTED])) =>
                {
                    return Ok(TreeNodeRecursion::Jump);
                }
                Expr::AggregateFunction(call) if call.params.order_by.is_empty() => {
                    unordered.insert(value.schema_name().to_string());
                }
                _ if calls(value, &[COLLECTED]) => {
                    shown.extend(
                        value
                            .column_refs()
                            .into_iter()
                            .map(|list| list.name.clone()),
                    );
                }
                _ => {}
            }
            Ok(TreeNodeRecursion::Continue)
        };
        let visited = query.apply_with_subqueries(|node| {
            node.apply_expressions(|value| value.apply(&mut note_lists))
        });
        Self {
            shows_list_order: visited.is_err() || !shown.is_disjoint(&unordered),
        }
    }

    /// The lowest operator of a plan that cannot be maintained.
    pub(super) fn find(&self, node: &LogicalPlan) -> Option<String> {
        let subqueries = subqueries_of(node);
        let mut inputs = node.inputs();
        inputs.extend(subqueries.iter().map(AsRef::<LogicalPlan>::as_ref));
        if let Some(obstacle) = inputs.into_iter().find_map(|input| self.find(input)) {
            return Some(obstacle);
        }
        let what = match node {
            _ if has_varying_call(node) => VARYING_CALL,
            _ if node.contains_outer_reference() => "a correlated subquery",
            _ if !subqueries.is_empty() && !allows_subqueries(node) => SUBQUERY,
            _ if own_copies(node) > 1 && copies(node) > COPIES_MAX => {
                "too many grouping sets or NOT IN subqueries"
            }
            LogicalPlan::TableScan(scan) if TableRows::of(scan).is_none() => {
                "a relation that is not a table"
            }
            LogicalPlan::TableScan(scan) => scan.fetch.map(|_| "LIMIT")?,
            LogicalPlan::Sort(sort) => sort.fetch.map(|_| "LIMIT")?,
            LogicalPlan::Limit(_) => "LIMIT",
            LogicalPlan::Join(join) => join_obstacle(join)?,
            LogicalPlan::Aggregate(aggregate) => self.aggregate_obstacle(aggregate)?,
            LogicalPlan::Window(window) if partition_keys(window).is_empty() => {
                "a window that is not partitioned by a key"
            }
            LogicalPlan::Window(window)
                if !window
                    .schema
                    .fields()
                    .iter()
                    .all(|field| is_storable(field.data_type())) =>
            {
                "a window over a type that tables cannot store"
            }
            LogicalPlan::Window(_)
            | LogicalPlan::Projection(_)
            | LogicalPlan::Filter(_)
            | LogicalPlan::SubqueryAlias(_)
            | LogicalPlan::Union(_)
            | LogicalPlan::Unnest(_)
            | LogicalPlan::Values(_)
            | LogicalPlan::EmptyRelation(_) => return None,
            _ => "an operator without an incremental form",
        };
        Some(what.to_owned())
    }

    fn aggregate_obstacle(&self, node: &Aggregate) -> Option<&'static str> {
        let has_type = |value: &Expr, is_allowed: fn(&DataType) -> bool| {
            value
                .get_type(node.input.schema())
                .is_ok_and(|data_type| is_allowed(&data_type))
        };
        let groups = grouping_set_to_exprlist(&node.group_expr);
        if !groups.is_ok_and(|groups| groups.into_iter().all(|group| has_type(group, is_scalar))) {
            return Some("groups of a nested, interval or NULL type");
        }
        unmergeable(node)?;
        let is_sort = |input: &LogicalPlan| Ok(matches!(input, LogicalPlan::Sort(_)));
        if !matches!(node.input.exists(is_sort), Ok(false)) {
            return Some("an aggregate of sorted rows");
        }
        node.aggr_expr.iter().find_map(|value| {
            let Some(call) = call_of(value) else {
                return Some("a composite aggregate");
            };
            let is_list = call.func.name() == "array_agg";
            if is_list && call.params.order_by.is_empty() && self.shows_list_order {
                Some("an aggregate that depends on the order of rows, such as collect_list")
            } else if is_list && !call.params.distinct && grouping_sets::has_grand_total(node) {
                // Its state would be a whole column in one value, which every refresh writes again.
                Some("an aggregate that lists its whole input")
            } else {
                (!has_type(value, is_storable))
                    .then_some("an aggregate of a type that tables cannot store")
            }
        })
    }
}

/// An operator at the top of a plan without obstacles that is cheaper to recompute from the stored groups below it.
/// For example, every group's share changes with the total.
pub(super) fn cheaper_from_groups(node: &LogicalPlan) -> Option<String> {
    let inputs = node.inputs();
    if let [input] = inputs.as_slice()
        && let Some(what) = cheaper_from_groups(input)
    {
        return Some(what);
    }
    let what = match node {
        _ if !subqueries_of(node).is_empty() => SUBQUERY.to_owned(),
        LogicalPlan::Join(join) if join.on.is_empty() => KEYLESS_JOIN.to_owned(),
        LogicalPlan::Aggregate(aggregate) => match grouping_sets::clause_of(aggregate) {
            Some(_) => GROUPING_SETS.to_owned(),
            None => unmergeable(aggregate)?,
        },
        _ => return None,
    };
    inputs.into_iter().all(reads_only_groups).then_some(what)
}

pub(super) fn reads_only_groups(node: &LogicalPlan) -> bool {
    match node {
        LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(_) => true,
        LogicalPlan::TableScan(_) => false,
        _ => node.inputs().into_iter().all(reads_only_groups),
    }
}

fn has_expression(node: &LogicalPlan, is_wanted: fn(&Expr) -> bool) -> bool {
    node.expressions()
        .iter()
        .any(|value| !matches!(value.exists(|part| Ok(is_wanted(part))), Ok(false)))
}

pub(super) fn has_varying_call(node: &LogicalPlan) -> bool {
    has_expression(node, |value| match value {
        Expr::ScalarFunction(call) => call.func.signature().volatility != Volatility::Immutable,
        _ => false,
    })
}

/// Scalar subqueries are maintained in filters and projections. A merged aggregate's expressions become a projection.
fn allows_subqueries(node: &LogicalPlan) -> bool {
    let is_supported = match node {
        LogicalPlan::Filter(_) | LogicalPlan::Projection(_) => true,
        LogicalPlan::Aggregate(aggregate) => unmergeable(aggregate).is_none(),
        _ => false,
    };
    is_supported
        && !has_expression(node, |value| {
            matches!(
                value,
                Expr::InSubquery(_) | Expr::Exists(_) | Expr::SetComparison(_)
            )
        })
}

/// How often the rewritten operator reads its last input.
fn own_copies(node: &LogicalPlan) -> usize {
    match node {
        LogicalPlan::Aggregate(aggregate) => grouping_sets::count(aggregate),
        LogicalPlan::Join(join) if join.null_aware => 2,
        _ => 1,
    }
}

/// The most copies of any operator in the rewritten plan.
fn copies(node: &LogicalPlan) -> usize {
    let mut counts: Vec<_> = node.inputs().into_iter().map(copies).collect();
    if let Some(last) = counts.last_mut() {
        *last = last.saturating_mul(own_copies(node));
    }
    counts.extend(subqueries_of(node).iter().map(|plan| copies(plan)));
    counts.into_iter().max().unwrap_or(1)
}

fn join_obstacle(join: &Join) -> Option<&'static str> {
    let is_exact = |(left, right): &(Expr, Expr)| {
        let types = left
            .get_type(join.left.schema())
            .ok()
            .zip(right.get_type(join.right.schema()).ok());
        types.is_some_and(|(left, right)| {
            left == right && (is_searchable(&left) || left.is_floating())
        })
    };
    let is_plain_not_in =
        join.join_type == JoinType::LeftAnti && join.on.len() == 1 && join.filter.is_none();
    if join.null_aware && !is_plain_not_in {
        return Some("NOT IN with a correlated subquery or a constant");
    }
    // Each changed row meets the whole other side, so the query must bound one side, as it does a total or `VALUES`.
    if join.on.is_empty() && join.left.max_rows().is_none() && join.right.max_rows().is_none() {
        return Some(KEYLESS_JOIN);
    }
    (!join.on.iter().all(is_exact)).then_some("a join on nested values")
}
