//! Computes the aggregate of a correlated subquery for each key.
//!
//! Grouping by the keys returns nothing for a key without input rows. But a total has a row even then, as does the empty
//! set of `ROLLUP`. That row is added at once, so that `HAVING` and the select list see it.

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Result, ScalarValue, internal_err, not_impl_err};
use datafusion::logical_expr::{
    Aggregate, Expr, GroupingSet, JoinType, LogicalPlan, SortExpr, bitwise_and, cast, lit, when,
};

use super::keyed::{Domain, Keyed, all_named};
use super::operators::{aggregate, columns_of, copy, join, project, same_keys, values_of};
use super::references::{has_term, map_expressions};

/// The functions whose result depends on the order of their input.
const ORDER_SENSITIVE: [&str; 3] = ["array_agg", "first_value", "last_value"];

impl Domain<'_> {
    pub(super) fn aggregate(&mut self, node: &LogicalPlan, input: &LogicalPlan) -> Result<Keyed> {
        if node
            .expressions()
            .iter()
            .any(|call| self.is_outer_call(call))
        {
            return not_impl_err!(
                "an aggregate of only outer columns is not supported in a subquery; compute it in the outer query first"
            );
        }

        let input = self.compute(input)?;
        let bound = self.bind(node, &input.keys)?;
        let ordered = map_expressions(bound, &mut |call| with_order(call, &input.order))?;
        let LogicalPlan::Aggregate(original) = ordered.data else {
            return internal_err!("an operator changed its kind");
        };
        let groups = [values_of(&input.keys), original.group_expr.clone()].concat();
        let grouped = aggregate(input.plan.clone(), groups, original.aggr_expr.clone())?;
        let grouped = Keyed::unordered(grouped, input.keys.clone());

        match original.group_expr.as_slice() {
            [] => self.total(node, &original, grouped),
            [Expr::GroupingSet(sets)] => {
                let mut branches = vec![(grouped, grouping_set_values(&original)?)];
                for _ in 0..empty_sets(sets) {
                    branches.push((self.keys_without(&input)?, empty_set_values(&original)?));
                }
                self.concatenate(node, branches)
            }
            _ => Ok(grouped),
        }
    }

    /// In standard SQL, such a call aggregates the rows of the outer query.
    fn is_outer_call(&self, value: &Expr) -> bool {
        has_term(value, |term| {
            matches!(term, Expr::AggregateFunction(_))
                && !term.any_column_refs()
                && has_term(term, |operand| self.position_of(operand).is_some())
        })
    }

    fn total(&mut self, node: &LogicalPlan, original: &Aggregate, grouped: Keyed) -> Result<Keyed> {
        let all = self.read()?;
        let conditions = same_keys(&all.keys, &grouped.keys);
        let padded = join(all.plan, grouped.plan, JoinType::Left, conditions)?;

        // A function such as `count` is NULL only in a padded row.
        let columns = columns_of(node);
        let mut values = Vec::new();
        for (value, empty) in values_of(&columns)
            .into_iter()
            .zip(empty_results(original)?)
        {
            values.push(if empty.is_null() {
                value
            } else {
                when(value.clone().is_null(), lit(empty)).otherwise(value)?
            });
        }
        let values = [all_named(values, &columns), values_of(&all.keys)].concat();
        Ok(Keyed::unordered(project(padded, values)?, all.keys))
    }

    /// The keys for which a plan has no rows.
    fn keys_without(&mut self, rows: &Keyed) -> Result<Keyed> {
        let all = self.read()?;
        let conditions = same_keys(&all.keys, &rows.keys);
        let missing = join(all.plan, copy(&rows.plan)?, JoinType::LeftAnti, conditions)?;
        Ok(Keyed::unordered(missing, all.keys))
    }
}

fn with_order(value: Expr, order: &[SortExpr]) -> Result<Transformed<Expr>> {
    value.transform_up(|term| match term {
        Expr::AggregateFunction(mut call)
            if ORDER_SENSITIVE.contains(&call.func.name())
                && call.params.order_by.is_empty()
                && !call.params.distinct =>
        {
            call.params.order_by = order.to_vec();
            Ok(Transformed::yes(Expr::AggregateFunction(call)))
        }
        other => Ok(Transformed::no(other)),
    })
}

/// What each function returns for no input.
fn empty_results(node: &Aggregate) -> Result<Vec<ScalarValue>> {
    let fields = &node.schema.fields()[node.group_expr_len()?..];
    let result = |(call, field): (&Expr, &FieldRef)| match call.clone().unalias_nested().data {
        Expr::AggregateFunction(call) => call.func.default_value(field.data_type()),
        _ => ScalarValue::try_from(field.data_type()),
    };
    node.aggr_expr.iter().zip(fields).map(result).collect()
}

fn empty_sets(sets: &GroupingSet) -> usize {
    match sets {
        GroupingSet::Rollup(_) | GroupingSet::Cube(_) => 1,
        GroupingSet::GroupingSets(sets) => sets.iter().filter(|set| set.is_empty()).count(),
    }
}

/// The position of the column that has a bit for each group which a row's set leaves out, and all those bits.
fn grouping_id(node: &Aggregate) -> Result<(usize, Expr)> {
    let groups = node.group_expr_len()? - 1;
    let bits = 1_u64
        .checked_shl(groups as u32)
        .unwrap_or(0)
        .wrapping_sub(1);
    Ok((groups, lit(bits)))
}

/// The original columns of an aggregate whose sets now start with the keys. Those took the highest bits of the id.
fn grouping_set_values(node: &Aggregate) -> Result<Vec<Expr>> {
    let mut values = values_of(&node.schema.columns());
    let (position, bits) = grouping_id(node)?;
    let id = bitwise_and(cast(values[position].clone(), DataType::UInt64), bits);
    values[position] = cast(id, node.schema.field(position).data_type().clone());
    Ok(values)
}

/// The row of the empty set for no input.
fn empty_set_values(node: &Aggregate) -> Result<Vec<Expr>> {
    let (position, bits) = grouping_id(node)?;
    let mut values = Vec::new();
    for field in &node.schema.fields()[..position] {
        values.push(lit(ScalarValue::try_from(field.data_type())?));
    }
    values.push(cast(bits, node.schema.field(position).data_type().clone()));
    values.extend(empty_results(node)?.into_iter().map(lit));
    Ok(values)
}
