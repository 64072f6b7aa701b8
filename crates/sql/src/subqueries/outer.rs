//! Joins the results of subqueries to the rows that use them.

use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::utils::take_function_args;
use datafusion::common::{Column, Result, exec_err, internal_err, plan_err};
use datafusion::functions_aggregate::expr_fn::{count, first_value};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, FetchType, JoinType, LogicalPlan, LogicalPlanBuilder,
    Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, binary_expr,
    lit,
};

use super::keyed::{Domain, Keyed, all_named};
use super::materialized::{SharedRows, can_be_copied};
use super::native::{self, Position, needs_join};
use super::operators::{aggregate, columns_of, filter, join, project, values_of};
use super::references::{
    free_references, has_column, has_term, is_correlated, replace_free_references, subquery_of,
};
use super::{Decorrelator, membership};

/// The input of an operator, and the subqueries that are joined to it so far.
pub(super) struct OuterRows<'a> {
    decorrelator: &'a mut Decorrelator,
    input: LogicalPlan,
    /// Set if some keys must come from the very rows that they are joined to.
    shared: Option<SharedRows>,
    joins: Vec<(JoinType, LogicalPlan, Vec<Expr>)>,
}

/// The result of a subquery for all outer rows.
struct Results {
    rows: Keyed,
    /// The values of an outer row that select its results, one for each key.
    outer: Vec<Expr>,
    /// `=`, or `<=>` if a key can be NULL. A hash join needs the same one for all its keys.
    equals: Operator,
}

/// Results under a name of their own.
struct Relation {
    plan: LogicalPlan,
    name: String,
    /// The columns after the keys.
    values: Vec<Expr>,
    /// What matches them with an outer row.
    conditions: Vec<Expr>,
}

impl<'a> OuterRows<'a> {
    pub(super) fn new(decorrelator: &'a mut Decorrelator, input: LogicalPlan) -> Self {
        Self {
            decorrelator,
            input,
            shared: None,
            joins: Vec::new(),
        }
    }

    /// The input with all joins.
    pub(super) fn finish(self) -> Result<LogicalPlan> {
        let mut rows = match &self.shared {
            Some(shared) => shared.scan(),
            None => self.input.clone(),
        };
        for (kind, results, conditions) in self.joins {
            rows = join(rows, results, kind, conditions)?;
        }
        match self.shared {
            Some(shared) => shared.around(self.input, rows),
            None => Ok(rows),
        }
    }

    /// Keeps the rows that pass a test of a subquery. Returns the condition that remains, if it is something else.
    pub(super) fn restrict(&mut self, conjunct: Expr) -> Result<Option<Expr>> {
        let (kind, test) = match &conjunct {
            Expr::Exists(test) if test.negated => (JoinType::LeftAnti, &conjunct),
            Expr::Exists(_) | Expr::InSubquery(_) => (JoinType::LeftSemi, &conjunct),
            Expr::IsNotTrue(test) if matches!(**test, Expr::InSubquery(_)) => {
                (JoinType::LeftAnti, test.as_ref())
            }
            _ => return Ok(Some(self.value(conjunct, Position::Operand)?.data)),
        };

        let test = test.clone();
        let test = test.map_children(|value| self.value(value, Position::Other))?;
        let partners = self.partners(test.data)?;
        self.joins.push((kind, partners.plan, partners.conditions));
        Ok(None)
    }

    /// Replaces the subqueries of an expression with columns, unless DataFusion can join them in this position.
    pub(super) fn value(&mut self, value: Expr, position: Position) -> Result<Transformed<Expr>> {
        let value = membership::expand(value, self.input.schema())?;
        value.transform_data(|value| self.replace(value, position))
    }

    fn replace(&mut self, value: Expr, position: Position) -> Result<Transformed<Expr>> {
        // The value that `IN` tests becomes part of a join's condition.
        let below = match value {
            Expr::InSubquery(_) => Position::Other,
            _ => position,
        };
        let value = value.map_children(|operand| self.replace(operand, below))?;
        value.transform_data(|term| {
            if !needs_join(&term) || native::is_native(&term, position) {
                return Ok(Transformed::no(term));
            }
            self.column_for(term).map(Transformed::yes)
        })
    }

    /// Replaces the subqueries of a join's condition that use nothing but these rows.
    pub(super) fn own_values(&mut self, condition: Expr) -> Result<Expr> {
        let replaced = condition.transform_up(|term| {
            let Some(subquery) = subquery_of(&term).filter(|_| needs_join(&term)) else {
                return Ok(Transformed::no(term));
            };
            let mut used = free_references(&subquery.subquery)?;
            used.extend(term.column_refs().into_iter().cloned());
            let is_nested =
                matches!(&term, Expr::InSubquery(test) if has_term(&test.expr, needs_join));
            if is_nested || !used.iter().all(|column| self.has_column(column)) {
                return Ok(Transformed::no(term));
            }
            self.column_for(term).map(Transformed::yes)
        });
        Ok(replaced?.data)
    }

    fn has_column(&self, column: &Column) -> bool {
        let joined = self.joins.iter().map(|(_, results, _)| results);
        let mut relations = joined.chain([&self.input]);
        relations.any(|rows| has_column(rows.schema(), column))
    }

    pub(super) fn join_lateral(
        &mut self,
        relation: &LogicalPlan,
        kind: JoinType,
        condition: Option<Expr>,
    ) -> Result<()> {
        let results = self.results(relation)?;
        let mut conditions = results.conditions(&results.rows.keys);
        conditions.extend(condition);
        self.joins.push((kind, results.rows.plan, conditions));
        Ok(())
    }

    /// Joins a subquery, and returns the expression that takes its place.
    fn column_for(&mut self, term: Expr) -> Result<Expr> {
        let is_negated = match &term {
            Expr::ScalarSubquery(rows) => return self.scalar(&rows.subquery),
            Expr::Exists(test) if !is_correlated(&test.subquery.subquery)? => {
                let is_empty = membership::is_empty(test.subquery.subquery.as_ref().clone())?;
                let is_empty = self.decorrelator.rewrite_scalars(is_empty)?;
                return Ok(if test.negated { is_empty } else { !is_empty });
            }
            Expr::Exists(test) => test.negated,
            _ => false,
        };

        let partners = self.partners(term)?;
        let mark = Expr::Column(Column::new(Some(partners.name), "mark"));
        self.joins
            .push((JoinType::LeftMark, partners.plan, partners.conditions));
        Ok(if is_negated { !mark } else { mark })
    }

    /// The rows that make `EXISTS` or `IN` true for the outer rows that they match.
    fn partners(&mut self, test: Expr) -> Result<Relation> {
        match test {
            Expr::Exists(test) => {
                let rows = native::significant_for_exists(&test.subquery.subquery);
                let results = self.results(rows)?;
                self.relation(results, Vec::new())
            }
            Expr::InSubquery(test) => {
                let rows = &test.subquery.subquery;
                let member = Expr::from(rows.schema().qualified_field(0));
                let mut results = self.results(rows)?;
                let equals = results.equals;
                if equals != Operator::Eq {
                    results.rows.plan = filter(results.rows.plan, [member.clone().is_not_null()])?;
                }

                let mut partners = self.relation(results, vec![member])?;
                let value = self.decorrelator.rewrite_scalars(*test.expr)?;
                let is_member = binary_expr(value, equals, partners.values[0].clone());
                partners.conditions.push(is_member);
                Ok(partners)
            }
            _ => internal_err!("expected EXISTS or IN"),
        }
    }

    fn scalar(&mut self, subquery: &LogicalPlan) -> Result<Expr> {
        let mut values = vec![Expr::from(subquery.schema().qualified_field(0))];
        let mut results = self.results(subquery)?;
        if !has_one_row_at_most(subquery) {
            let keys = values_of(&results.rows.keys);
            let calls = vec![first_value(values.remove(0), Vec::new()), count(lit(1_i64))];
            results.rows.plan = aggregate(results.rows.plan, keys, calls)?;
            values = values_of(&columns_of(&results.rows.plan)[results.outer.len()..]);
        }

        let mut relation = self.relation(results, values)?;
        self.joins
            .push((JoinType::Left, relation.plan, relation.conditions));
        if relation.values.len() == 1 {
            return Ok(relation.values.remove(0));
        }

        // The count is checked after the join, because only a key that an outer row has may fail.
        let only_row = OnlyRow(Signature::any(2, Volatility::Immutable));
        Ok(ScalarUDF::new_from_impl(only_row).call(relation.values))
    }

    fn relation(&mut self, results: Results, values: Vec<Expr>) -> Result<Relation> {
        let name = self.decorrelator.new_name("subquery");
        let values = [values_of(&results.rows.keys), values].concat();
        let names = (0..values.len()).map(|number| Column::from_name(format!("{name}_{number}")));
        let selected = all_named(values, &Vec::from_iter(names));
        let plan = project(results.rows.plan.clone(), selected)?;
        let plan = LogicalPlanBuilder::from(plan)
            .alias(name.as_str())?
            .build()?;

        let columns = columns_of(&plan);
        let (keys, values) = columns.split_at(results.outer.len());
        Ok(Relation {
            conditions: results.conditions(keys),
            values: values_of(values),
            plan,
            name,
        })
    }

    /// Computes a subquery for all rows of the input.
    fn results(&mut self, subquery: &LogicalPlan) -> Result<Results> {
        // The references get unique names, which no nested query can capture.
        let schema = Arc::clone(self.input.schema());
        let mut outer = Vec::new();
        let mut keys = Vec::new();
        let subquery = replace_free_references(subquery.clone(), &mut |field, column| {
            if !has_column(&schema, column) {
                return plan_err!(
                    "a subquery cannot use column {column} here; after GROUP BY or DISTINCT, it can use only their keys"
                );
            }
            let value = Expr::Column(column.clone()).cast_to(field.data_type(), schema.as_ref())?;
            let position = outer.iter().position(|known| *known == value);
            let position = position.unwrap_or_else(|| {
                outer.push(value);
                keys.push(Column::from_name(self.decorrelator.new_name("outer")));
                keys.len() - 1
            });
            let key = keys[position].clone();
            Ok(Some(Expr::OuterReferenceColumn(Arc::clone(field), key)))
        })?;

        let mut rows = Keyed::unordered(subquery.data, Vec::new());
        let mut equals = Operator::Eq;
        if !keys.is_empty() {
            let distinct = |input: LogicalPlan| {
                let selected = project(input, all_named(outer.clone(), &keys))?;
                aggregate(selected, values_of(&keys), Vec::new())
            };
            let mut shared = None;
            let mut distinct_keys = distinct(self.input.clone())?;
            if !can_be_copied(&distinct_keys)? {
                let rows = self.shared.clone();
                let rows = shared.insert(rows.unwrap_or_else(|| SharedRows::new(&self.input)));
                distinct_keys = distinct(rows.scan())?;
            }

            let mut domain = Domain::new(self.decorrelator, distinct_keys);
            rows = domain.compute(&rows.plan)?;
            if domain.is_read {
                equals = Operator::IsNotDistinctFrom;
                self.shared = shared.or_else(|| self.shared.take());
            }
        }

        rows.plan = self.decorrelator.rewrite(rows.plan)?.data;
        Ok(Results {
            rows,
            outer,
            equals,
        })
    }
}

impl Results {
    fn conditions(&self, keys: &[Column]) -> Vec<Expr> {
        let pairs = self.outer.iter().cloned().zip(values_of(keys));
        pairs
            .map(|(value, key)| binary_expr(value, self.equals, key))
            .collect()
    }
}

fn has_one_row_at_most(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::EmptyRelation(_) => true,
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        LogicalPlan::Limit(limit)
            if matches!(limit.get_fetch_type(), Ok(FetchType::Literal(Some(0 | 1)))) =>
        {
            true
        }
        LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Window(_)
        | LogicalPlan::Distinct(_) => plan.inputs().into_iter().all(has_one_row_at_most),
        _ => false,
    }
}

/// Takes the value of a scalar subquery and the number of its rows. Returns the value, and fails if there are several.
#[derive(Debug, PartialEq, Eq, Hash)]
struct OnlyRow(Signature);

impl ScalarUDFImpl for OnlyRow {
    fn name(&self) -> &str {
        "only_row"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        take_function_args(self.name(), arguments).map(|[value, _]| value.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value, counts] = take_function_args(self.name(), call.args)?;
        let counts = counts.into_array(call.number_rows)?;
        let mut counts = counts.as_primitive::<Int64Type>().iter().flatten();
        if counts.any(|count| count > 1) {
            return exec_err!("a scalar subquery returned more than one row");
        }
        Ok(value)
    }
}
