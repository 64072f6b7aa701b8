//! Computes a correlated subquery for all keys at once. A key is a distinct value of the outer columns that it uses.
//!
//! Each operator is replaced by one that returns its rows for each key, together with that key. The keys are joined
//! in at the lowest operators that use them. Operators that combine rows then keep the keys apart: an aggregate groups by
//! them, a window is partitioned by them, and a limit counts the rows of each.
//!
//! A result may also have rows for values that are not keys. They match no outer row.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, NullEquality, Result, internal_err, not_impl_err};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{
    Distinct, DistinctOn, Expr, ExprFunctionExt, ExprSchemable, Filter, Join, JoinType, Limit,
    LogicalPlan, LogicalPlanBuilder, MaterializedCtePlan, Operator, SortExpr, SubqueryAlias,
    Window, cast, lit, when,
};

use super::Decorrelator;
use super::operators::{
    self, columns_of, extend, filter, named, project, same_keys, union, values_of, with_inputs,
};
use super::references::{
    has_term, is_subquery, map_expressions, new_subquery, replace_free_references, subquery_of_mut,
};
use crate::corrections::any_node;

/// The rows of an operator for each key. The plan has the operator's columns under their names, and further ones.
pub(super) struct Keyed {
    pub(super) plan: LogicalPlan,
    pub(super) keys: Vec<Column>,
    /// The order of each key's rows, by further columns. The plan itself is not sorted.
    pub(super) order: Vec<SortExpr>,
}

impl Keyed {
    pub(super) fn unordered(plan: LogicalPlan, keys: Vec<Column>) -> Self {
        Self {
            plan,
            keys,
            order: Vec::new(),
        }
    }

    fn map(self, above: impl FnOnce(LogicalPlan) -> Result<LogicalPlan>) -> Result<Self> {
        Ok(Self {
            plan: above(self.plan)?,
            ..self
        })
    }

    /// Selects values, and keeps the keys and the order.
    fn select(self, values: Vec<Expr>) -> Result<Self> {
        let order = self.order.iter().map(|key| key.expr.clone());
        let carried = Vec::from_iter(values_of(&self.keys).into_iter().chain(order));
        self.map(|plan| project(plan, values.into_iter().chain(carried)))
    }
}

/// The keys of one subquery.
pub(super) struct Domain<'a> {
    pub(super) decorrelator: &'a mut Decorrelator,
    /// The distinct keys. The subquery refers to them by the names of these columns, which are unique.
    rows: LogicalPlan,
    /// Whether a result reads `rows`. If none does, no key of a result is NULL.
    pub(super) is_read: bool,
    /// Whether the operators that are being computed are all row-wise, and below a limit without an order.
    takes_first_rows: bool,
}

impl<'a> Domain<'a> {
    pub(super) fn new(decorrelator: &'a mut Decorrelator, rows: LogicalPlan) -> Self {
        Self {
            decorrelator,
            rows,
            is_read: false,
            takes_first_rows: false,
        }
    }

    /// The position of the key that a term refers to.
    pub(super) fn position_of(&self, term: &Expr) -> Option<usize> {
        match term {
            Expr::OuterReferenceColumn(_, column) => {
                self.rows.schema().maybe_index_of_column(column)
            }
            _ => None,
        }
    }

    fn is_used_by(&self, plan: &LogicalPlan) -> Result<bool> {
        let uses_key = |value: &Expr| has_term(value, |term| self.position_of(term).is_some());
        any_node(plan, |node| node.expressions().iter().any(uses_key))
    }

    pub(super) fn new_columns(&mut self, role: &str, count: usize) -> Vec<Column> {
        let new_column = |_| Column::from_name(self.decorrelator.new_name(role));
        (0..count).map(new_column).collect()
    }

    /// One row for each key.
    pub(super) fn read(&mut self) -> Result<Keyed> {
        self.is_read = true;
        let values = values_of(&columns_of(&self.rows));
        let keys = self.new_columns("key", values.len());
        let plan = project(operators::copy(&self.rows)?, all_named(values, &keys))?;
        Ok(Keyed::unordered(plan, keys))
    }

    /// Makes an operator's expressions use the keys of its input instead of outer columns.
    pub(super) fn bind(&self, node: &LogicalPlan, keys: &[Column]) -> Result<LogicalPlan> {
        let mut bind_term = |mut term: Expr| {
            if let Some(position) = self.position_of(&term) {
                return Ok(Transformed::yes(Expr::Column(keys[position].clone())));
            }
            let Some(nested) = subquery_of_mut(&mut term) else {
                return Ok(Transformed::no(term));
            };
            let plan = nested.subquery.as_ref().clone();
            let plan = replace_free_references(plan, &mut |field, column| {
                let position = self.rows.schema().maybe_index_of_column(column);
                Ok(position
                    .map(|at| Expr::OuterReferenceColumn(Arc::clone(field), keys[at].clone())))
            })?;
            *nested = new_subquery(plan.data);
            Ok(Transformed::yes(term))
        };
        let bound = map_expressions(node.clone(), &mut |value| {
            value.transform_up(&mut bind_term)
        });
        Ok(bound?.data)
    }

    /// The rows of a plan for each key.
    pub(super) fn compute(&mut self, node: &LogicalPlan) -> Result<Keyed> {
        if !self.is_used_by(node)? {
            return self.repeat(node);
        }
        self.takes_first_rows &= is_row_wise(node);
        match node {
            LogicalPlan::Filter(condition) => self.filter(node, condition),
            LogicalPlan::Projection(select) => {
                let input = self.compute(&select.input)?;
                let values = self.bind(node, &input.keys)?.expressions();
                input.select(values)
            }
            LogicalPlan::SubqueryAlias(alias) => self.alias(alias),
            LogicalPlan::Subquery(lateral) => self
                .compute(&lateral.subquery)?
                .map(|plan| Ok(LogicalPlan::Subquery(new_subquery(plan)))),
            LogicalPlan::Unnest(generator) => self
                .compute(&generator.input)?
                .map(|plan| with_inputs(node.clone(), [plan])),
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(shared))
                if !self.is_used_by(&shared.cte)? =>
            {
                self.compute(&shared.continuation)?
                    .map(|plan| with_inputs(node.clone(), [shared.cte.as_ref().clone(), plan]))
            }
            LogicalPlan::Aggregate(aggregate) => self.aggregate(node, &aggregate.input),
            LogicalPlan::Window(window) => self.window(node, &window.input),
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => self.sort(node, &sort.input),
            LogicalPlan::Limit(limit) => self.limit(limit),
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let Keyed { plan, keys, .. } = self.compute(input)?;
                let rows = Keyed::unordered(plan, keys).select(values_of(&columns_of(input)))?;
                rows.map(|plan| Ok(LogicalPlan::Distinct(Distinct::All(Arc::new(plan)))))
            }
            LogicalPlan::Distinct(Distinct::On(distinct)) => self.distinct_on(node, distinct),
            LogicalPlan::Join(join) => self.join(node, join),
            LogicalPlan::Union(_) => {
                let mut branches = Vec::new();
                for input in node.inputs() {
                    branches.push((self.compute(input)?, values_of(&columns_of(input))));
                }
                self.concatenate(node, branches)
            }
            LogicalPlan::Values(values) => {
                let mut branches = Vec::new();
                for position in 0..values.values.len() {
                    let keys = self.read()?;
                    let LogicalPlan::Values(mut bound) = self.bind(node, &keys.keys)? else {
                        return internal_err!("an operator changed its kind");
                    };
                    branches.push((keys, bound.values.swap_remove(position)));
                }
                self.concatenate(node, branches)
            }
            _ => not_impl_err!("this kind of relation is not supported in a correlated subquery"),
        }
    }

    /// Repeats the rows of an uncorrelated plan for each key.
    fn repeat(&mut self, node: &LogicalPlan) -> Result<Keyed> {
        let keys = self.read()?;
        match node {
            LogicalPlan::EmptyRelation(empty) if empty.produce_one_row => Ok(keys),
            // The join would choose other rows in each evaluation, and `NOT IN` evaluates its subquery three times.
            _ if is_sorted(node) || self.takes_first_rows => {
                let (rows, order) = self.with_order(node)?;
                let joined = keys.map(|keys| operators::join(keys, rows, JoinType::Inner, []))?;
                Ok(Keyed { order, ..joined })
            }
            _ => keys.map(|keys| operators::join(keys, node.clone(), JoinType::Inner, [])),
        }
    }

    /// Gives the order of an uncorrelated plan columns of its own, because the join with the keys loses it.
    fn with_order(&mut self, node: &LogicalPlan) -> Result<(LogicalPlan, Vec<SortExpr>)> {
        let position = self.new_columns("order", 1).remove(0);
        let numbered =
            Window::try_new(vec![named(row_number(), &position)], Arc::new(node.clone()));
        let order = Expr::Column(position).sort(true, true);
        Ok((LogicalPlan::Window(numbered?), vec![order]))
    }

    fn filter(&mut self, node: &LogicalPlan, condition: &Filter) -> Result<Keyed> {
        let input = match self.equated_values(condition)? {
            // The rows tell for which key they qualify, so the keys need not be computed.
            Some(values) => {
                let keys = self.new_columns("key", values.len());
                let (rows, order) = if is_sorted(&condition.input) {
                    self.with_order(&condition.input)?
                } else {
                    (condition.input.as_ref().clone(), Vec::new())
                };
                let plan = extend(rows, all_named(values, &keys))?;
                Keyed { plan, keys, order }
            }
            None => self.compute(&condition.input)?,
        };
        let conditions = self.bind(node, &input.keys)?.expressions();
        input.map(|plan| filter(plan, conditions))
    }

    /// For each key, the value of an uncorrelated input that a filter equates with it, as in `client = c.id`.
    fn equated_values(&self, condition: &Filter) -> Result<Option<Vec<Expr>>> {
        if self.is_used_by(&condition.input)? {
            return Ok(None);
        }

        let fields = self.rows.schema().fields();
        let mut values = vec![None; fields.len()];
        for conjunct in split_conjunction(&condition.predicate) {
            let Expr::BinaryExpr(test) = conjunct else {
                continue;
            };
            for (key, value) in [(&test.left, &test.right), (&test.right, &test.left)] {
                // Floats can be equal without being the same, and a computed value could fail in a row that is dropped.
                if let (Operator::Eq, Some(position)) = (test.op, self.position_of(key))
                    && is_column(value)
                    && !fields[position].data_type().is_floating()
                    && !fields[position].data_type().is_nested()
                    && value.get_type(condition.input.schema())? == *fields[position].data_type()
                {
                    values[position] = Some(value.as_ref().clone());
                }
            }
        }
        Ok(values.into_iter().collect())
    }

    fn alias(&mut self, alias: &SubqueryAlias) -> Result<Keyed> {
        let columns = values_of(&columns_of(&alias.input));
        let mut rows = self.compute(&alias.input)?.select(columns)?;

        let order = rows.order.iter_mut().filter_map(|key| match &mut key.expr {
            Expr::Column(column) => Some(column),
            _ => None,
        });
        for column in rows.keys.iter_mut().chain(order) {
            column.relation = Some(alias.alias.clone());
        }
        rows.map(|plan| {
            LogicalPlanBuilder::from(plan)
                .alias(alias.alias.clone())?
                .build()
        })
    }

    fn window(&mut self, node: &LogicalPlan, input: &LogicalPlan) -> Result<Keyed> {
        let input = self.compute(input)?;
        let mut partition = |term: Expr| match term {
            Expr::WindowFunction(mut call) => {
                call.params
                    .partition_by
                    .splice(0..0, values_of(&input.keys));
                Ok(Transformed::yes(Expr::WindowFunction(call)))
            }
            other => Ok(Transformed::no(other)),
        };
        let bound = self.bind(node, &input.keys)?;
        let window = map_expressions(bound, &mut |call| call.transform_up(&mut partition))?;
        input.map(|plan| with_inputs(window.data, [plan]))
    }

    fn sort(&mut self, node: &LogicalPlan, input: &LogicalPlan) -> Result<Keyed> {
        let input = self.compute(input)?;
        let LogicalPlan::Sort(sort) = self.bind(node, &input.keys)? else {
            return internal_err!("an operator changed its kind");
        };

        let columns = self.new_columns("order", sort.expr.len());
        let values = sort.expr.iter().map(|key| key.expr.clone()).collect();
        let order = sort.expr.iter().zip(values_of(&columns));
        Ok(Keyed {
            plan: extend(input.plan, all_named(values, &columns))?,
            keys: input.keys,
            order: order.map(|(key, column)| key.with_expr(column)).collect(),
        })
    }

    fn limit(&mut self, limit: &Limit) -> Result<Keyed> {
        if is_sorted(&limit.input) && self.is_only_switched(&limit.input)? {
            return not_impl_err!(
                "ORDER BY with LIMIT is not supported in a subquery whose correlated conditions have only outer columns, because Spark ignores that order; move the conditions out of the subquery"
            );
        }
        self.takes_first_rows = true;
        let input = self.compute(&limit.input)?;
        self.takes_first_rows = false;

        let order = input.order.clone();
        let (numbered, position) = self.numbered(input, Vec::new(), order)?;

        // NULL means no offset, and no limit.
        let skipped = match limit.skip.as_deref() {
            Some(skip) => when(skip.clone().is_null(), lit(0_i64)).otherwise(skip.clone())?,
            None => lit(0_i64),
        };
        let mut conditions = vec![position.clone().gt(skipped.clone())];
        if let Some(fetch) = limit.fetch.as_deref() {
            let is_within = (position - skipped).lt_eq(fetch.clone());
            conditions.push(fetch.clone().is_null().or(is_within));
        }
        numbered.map(|plan| filter(plan, conditions))
    }

    /// Whether the keys only decide if a plan has all its rows or none, as in `FROM orders WHERE c.is_active`.
    fn is_only_switched(&self, plan: &LogicalPlan) -> Result<bool> {
        let uses_key = |value: &Expr| has_term(value, |term| self.position_of(term).is_some());
        let uses_rows = any_node(plan, |node| match node {
            LogicalPlan::Filter(filter) => split_conjunction(&filter.predicate)
                .into_iter()
                .any(|test| uses_key(test) && test.any_column_refs()),
            other => is_subquery(other) || other.expressions().iter().any(uses_key),
        });
        Ok(!uses_rows?)
    }

    fn distinct_on(&mut self, node: &LogicalPlan, distinct: &DistinctOn) -> Result<Keyed> {
        let input = self.compute(&distinct.input)?;
        let LogicalPlan::Distinct(Distinct::On(bound)) = self.bind(node, &input.keys)? else {
            return internal_err!("an operator changed its kind");
        };

        let order = bound.sort_expr.unwrap_or_default();
        let columns = self.new_columns("order", order.len());
        let values = order.iter().map(|key| key.expr.clone()).collect();
        let mut input = input.map(|plan| extend(plan, all_named(values, &columns)))?;
        let keys = order.iter().zip(values_of(&columns));
        input.order = keys.map(|(key, column)| key.with_expr(column)).collect();

        let order = input.order.clone();
        let (numbered, position) = self.numbered(input, bound.on_expr, order)?;
        let first = numbered.map(|plan| filter(plan, [position.eq(lit(1_i64))]))?;
        first.select(bound.select_expr)
    }

    /// Numbers the rows of each key and partition from 1.
    fn numbered(
        &mut self,
        input: Keyed,
        partition: Vec<Expr>,
        order: Vec<SortExpr>,
    ) -> Result<(Keyed, Expr)> {
        let position = self.new_columns("position", 1).remove(0);
        let partition = [values_of(&input.keys), partition].concat();
        let call = row_number()
            .partition_by(partition)
            .order_by(order)
            .build()?;
        let numbered = input.map(|plan| {
            Window::try_new(vec![named(call, &position)], Arc::new(plan)).map(LogicalPlan::Window)
        })?;
        Ok((numbered, cast(Expr::Column(position), DataType::Int64)))
    }

    /// A side gets the keys if it uses them, or if the join returns its rows even without a partner.
    fn join(&mut self, node: &LogicalPlan, join: &Join) -> Result<Keyed> {
        use JoinType::{Full, Inner, Right, RightAnti, RightMark, RightSemi};
        let keeps_right = matches!(join.join_type, Right | RightSemi | RightAnti | RightMark);
        let keys_right = keeps_right || join.join_type == Full || self.is_used_by(&join.right)?;
        let keeps_left = !keeps_right && (join.join_type != Inner || !keys_right);
        let keys_left = keeps_left || self.is_used_by(&join.left)?;

        let mut side = |plan: &LogicalPlan, is_keyed: bool| {
            if is_keyed {
                return self.compute(plan);
            }
            Ok(Keyed::unordered(plan.clone(), Vec::new()))
        };
        let left = side(&join.left, keys_left)?;
        let right = side(&join.right, keys_right)?;
        let left_keys = left.keys;
        let right_keys = right.keys;
        let kept = if keeps_right || !keys_left {
            right_keys.clone()
        } else {
            left_keys.clone()
        };

        let LogicalPlan::Join(mut bound) = self.bind(node, &kept)? else {
            return internal_err!("an operator changed its kind");
        };
        if bound.null_equality == NullEquality::NullEqualsNull {
            let pairs = values_of(&left_keys)
                .into_iter()
                .zip(values_of(&right_keys));
            bound.on.extend(pairs);
        } else {
            let conditions = same_keys(&left_keys, &right_keys).into_iter();
            bound.filter = conjunction(conditions.chain(bound.filter.take()));
        }
        let plan = with_inputs(LogicalPlan::Join(bound), [left.plan, right.plan])?;
        if join.join_type != Full {
            return Ok(Keyed::unordered(plan, kept));
        }

        // The padded side of a full join has NULL for its keys.
        let keys = self.new_columns("key", kept.len());
        let pairs = values_of(&left_keys)
            .into_iter()
            .zip(values_of(&right_keys));
        let values = pairs.map(|(left, right)| when(left.clone().is_null(), right).otherwise(left));
        let plan = extend(plan, all_named(values.collect::<Result<_>>()?, &keys))?;
        Ok(Keyed::unordered(plan, keys))
    }

    /// The rows of several branches, each of which has a value for each column of `node`.
    pub(super) fn concatenate(
        &mut self,
        node: &LogicalPlan,
        branches: Vec<(Keyed, Vec<Expr>)>,
    ) -> Result<Keyed> {
        let columns = columns_of(node);
        let keys = self.new_columns("key", self.rows.schema().fields().len());
        let names = [self.new_columns("value", columns.len()), keys.clone()].concat();

        let mut inputs = Vec::new();
        for (branch, values) in branches {
            let values = [values, values_of(&branch.keys)].concat();
            inputs.push(project(branch.plan, all_named(values, &names))?);
        }

        // A union has no qualifiers, so the columns get their own names after it.
        let restored = all_named(values_of(&names), &[columns, keys.clone()].concat());
        Ok(Keyed::unordered(project(union(inputs)?, restored)?, keys))
    }
}

pub(super) fn all_named(values: Vec<Expr>, columns: &[Column]) -> Vec<Expr> {
    let pairs = values.into_iter().zip(columns);
    pairs.map(|(value, column)| named(value, column)).collect()
}

/// Whether a value is a column, or one of the casts that only widen it.
fn is_column(value: &Expr) -> bool {
    match value {
        Expr::Cast(widened) => is_column(&widened.expr),
        other => other.try_as_col().is_some(),
    }
}

/// Spark keeps the order of a subquery under a projection, a filter or a limit.
fn is_sorted(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Sort(_) => true,
        _ if is_row_wise(plan) || matches!(plan, LogicalPlan::Limit(_)) => {
            plan.inputs().into_iter().all(is_sorted)
        }
        _ => false,
    }
}

fn is_row_wise(node: &LogicalPlan) -> bool {
    matches!(
        node,
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_)
    )
}
