//! Makes a plan ignore the trailing spaces of a mirrored `char(n)` wherever it compares, joins or groups it.
//!
//! For a column `c` of the type `char(4)`:
//!
//! | The query has | The plan gets | Because |
//! |---|---|---|
//! | `c = 'abcd'`, `GROUP BY c` | the same | All values have one length, so their bytes compare correctly. |
//! | `c = 'ab'`, if `c` is a key | `c = 'ab  '` | The key index needs the stored value. |
//! | `c = 'ab'` | `unpadded(c) = 'ab' AND c >= 'ab' AND c < 'ab!'` | The bounds skip files. |
//! | `GROUP BY coalesce(c, 'ab')` | groups of the unpadded value, which return its `min` | Results keep their padding. |
//!
//! The rewrite changes nothing if it runs again. What it leaves, such as a comparison of arrays, still warns.

mod functions;

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, DFSchemaRef, Result};
use datafusion::config::ConfigOptions;
use datafusion::functions_aggregate::expr_fn::min;
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{disjunction, grouping_set_to_exprlist};
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Distinct, Expr, JoinConstraint, LogicalPlan, Operator, Projection,
    Subquery, binary_expr, when,
};
use datafusion::optimizer::AnalyzerRule;

use super::facts::{Facts, Padding, may_have_padding};
use super::trace::{RowOrder, Trace};
use crate::corrections::any_node;
pub(crate) use functions::Spaces;

/// A longer `IN` list skips no files, because each of its values would need its own bounds.
const BOUNDED_LIST_MAX: usize = 32;

#[derive(Debug)]
pub(crate) struct IgnoredPadding;

impl AnalyzerRule for IgnoredPadding {
    fn name(&self) -> &str {
        "ignored_padding"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        ignore_padding(plan)
    }
}

pub(super) fn ignore_padding(plan: LogicalPlan) -> Result<LogicalPlan> {
    if !any_node(&plan, may_have_padding)? {
        return Ok(plan);
    }
    Ok(Rewriter::default().plan(plan)?.0)
}

/// Rewrites plans, or the expressions of a statement that joins rows itself.
#[derive(Debug, Default)]
pub(crate) struct Rewriter(Trace);

impl Rewriter {
    /// Lets expressions read rows with these columns, which are those of a plan by position.
    pub(crate) fn add_rows(&mut self, columns: &DFSchemaRef, plan: &LogicalPlan) -> Result<()> {
        if any_node(plan, may_have_padding)? {
            let facts = self.0.plan(plan, RowOrder::Ignored)?;
            self.0.scopes.push((Arc::clone(columns), facts));
        } else {
            self.0.scopes.push((Arc::clone(columns), Vec::new()));
        }
        Ok(())
    }

    /// The rewritten plan, and what is known about its columns.
    fn plan(&mut self, plan: LogicalPlan) -> Result<(LogicalPlan, Vec<Facts>)> {
        let depth = self.0.scopes.len();
        let mut inputs = Vec::new();
        let plan = plan.map_children(|input| {
            let (input, columns) = self.plan(input)?;
            inputs.extend(columns.iter().cloned());
            self.0.scopes.push((Arc::clone(input.schema()), columns));
            Ok(Transformed::yes(input))
        })?;
        let columns = self.0.output(&plan.data, inputs, RowOrder::Ignored)?;

        let names = NamePreserver::new(&plan.data);
        let plan = plan.data.map_expressions(|value| {
            let name = names.save(&value);
            Ok(Transformed::yes(name.restore(self.expression(value)?)))
        })?;
        let plan = self.operator(plan.data)?;
        self.0.scopes.truncate(depth);
        Ok((plan, columns))
    }

    fn operator(&mut self, mut plan: LogicalPlan) -> Result<LogicalPlan> {
        match &mut plan {
            LogicalPlan::Aggregate(node) => return Ok(self.groups(node)?.unwrap_or(plan)),
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let keys = input.schema().columns().into_iter().map(Expr::Column);
                let node = Aggregate::try_new(Arc::clone(input), keys.collect(), Vec::new())?;
                return Ok(self.groups(&node)?.unwrap_or(plan));
            }
            LogicalPlan::Sort(node) => {
                for key in &mut node.expr {
                    self.make_even(&mut key.expr)?;
                }
            }
            LogicalPlan::Join(join) => {
                for (left, right) in &mut join.on {
                    if self.align(vec![left, right])?.is_some() {
                        join.join_constraint = JoinConstraint::On;
                    }
                }
            }
            _ => {}
        }
        Ok(plan)
    }

    /// An aggregate that replaces one whose keys have uneven padding.
    fn groups(&mut self, node: &Aggregate) -> Result<Option<LogicalPlan>> {
        let keys = grouping_set_to_exprlist(&node.group_expr)?;
        let mut uneven = Vec::new();
        for (position, key) in keys.iter().copied().enumerate() {
            if self.is_uneven(key)? {
                uneven.push((position, key));
            }
        }
        if uneven.is_empty() {
            return Ok(None);
        }

        let replace = |key: Expr| match uneven.iter().find(|(_, own)| **own == key) {
            Some((position, _)) => {
                let unpadded = Spaces::Removed.of(key.unalias());
                Transformed::yes(unpadded.alias(format!("__group_{position}")))
            }
            None => Transformed::no(key),
        };
        let groups = node.group_expr.iter().cloned().map(|group| match group {
            Expr::GroupingSet(_) => Ok(group.map_children(|key| Ok(replace(key)))?.data),
            key => Ok(replace(key).data),
        });
        let stored = uneven.iter().map(|(position, key)| {
            min((*key).clone().unalias()).alias(format!("__stored_{position}"))
        });
        let values = node.aggr_expr.iter().cloned().chain(stored).collect();
        let groups = groups.collect::<Result<_>>()?;
        let grouped = Aggregate::try_new(Arc::clone(&node.input), groups, values)?;

        let mut outputs = Vec::from_iter(node.schema.columns().into_iter().map(Expr::Column));
        for (position, _) in uneven {
            let column =
                |kind: &str| Expr::Column(Column::from_name(format!("__{kind}_{position}")));
            let (qualifier, field) = node.schema.qualified_field(position);
            // A grouping set that omits the key gives NULL.
            let value = when(column("group").is_not_null(), column("stored")).end()?;
            outputs[position] = value.alias_qualified(qualifier.cloned(), field.name());
        }
        let outputs = Projection::try_new(outputs, Arc::new(LogicalPlan::Aggregate(grouped)))?;
        Ok(Some(LogicalPlan::Projection(outputs)))
    }

    pub(crate) fn expression(&mut self, value: Expr) -> Result<Expr> {
        let rewritten = value.transform_up(|term| self.term(term).map(Transformed::yes))?;
        Ok(rewritten.data)
    }

    fn term(&mut self, mut term: Expr) -> Result<Expr> {
        match &mut term {
            Expr::BinaryExpr(test) if is_comparison(test.op) => {
                return self.comparison(test.clone());
            }
            Expr::InList(test) => return self.list(test.clone()),
            Expr::Case(case) => {
                if let Some(operand) = case.expr.as_deref_mut() {
                    let keys = case.when_then_expr.iter_mut().map(|(key, _)| &mut **key);
                    self.align([operand].into_iter().chain(keys).collect())?;
                }
            }
            Expr::ScalarSubquery(query) => self.subquery(query, None)?,
            Expr::Exists(test) => self.subquery(&mut test.subquery, None)?,
            Expr::InSubquery(test) => self.subquery(&mut test.subquery, Some(&mut test.expr))?,
            Expr::SetComparison(test) => self.subquery(&mut test.subquery, Some(&mut test.expr))?,
            Expr::AggregateFunction(call)
                if call.params.distinct && call.func.name() == "count" =>
            {
                for argument in &mut call.params.args {
                    self.make_even(argument)?;
                }
            }
            Expr::WindowFunction(call) => {
                let order = call.params.order_by.iter_mut().map(|key| &mut key.expr);
                for key in call.params.partition_by.iter_mut().chain(order) {
                    self.make_even(key)?;
                }
            }
            _ => {}
        }
        Ok(term)
    }

    fn comparison(&mut self, mut test: BinaryExpr) -> Result<Expr> {
        let bounds = bounds(&test);
        let spaces = self.align(vec![&mut test.left, &mut test.right])?;
        let bounds = bounds
            .into_iter()
            .filter(|_| spaces == Some(Spaces::Removed));
        Ok(bounds.fold(Expr::BinaryExpr(test), Expr::and))
    }

    fn list(&mut self, mut test: InList) -> Result<Expr> {
        let original = test.clone();
        let spaces = self.align(
            [&mut *test.expr]
                .into_iter()
                .chain(&mut test.list)
                .collect(),
        )?;
        if spaces != Some(Spaces::Removed)
            || test.negated
            || test.list.len() > BOUNDED_LIST_MAX
            || !matches!(*original.expr, Expr::Column(_))
        {
            return Ok(Expr::InList(test));
        }
        let equalities = original.list.into_iter().map(|value| {
            self.comparison(BinaryExpr::new(
                original.expr.clone(),
                Operator::Eq,
                Box::new(value),
            ))
        });
        Ok(disjunction(equalities.collect::<Result<Vec<_>>>()?).unwrap_or(Expr::InList(test)))
    }

    /// Rewrites a subquery, whose only column may be compared with an operand.
    fn subquery(&mut self, query: &mut Subquery, operand: Option<&mut Expr>) -> Result<()> {
        let (mut rows, facts) = self.plan(query.subquery.as_ref().clone())?;
        if let (Some(operand), [column], [facts]) = (operand, &*rows.schema().columns(), &*facts) {
            let mut column = Expr::Column(column.clone());
            let compared = [self.0.value(operand)?, facts.clone()];
            let is_text = self.0.is_text(operand) && is_text_column(&rows);
            if let Some(spaces) = adjustment(&compared).filter(|_| is_text) {
                adjust(spaces, operand, &compared[0]);
                adjust(spaces, &mut column, &compared[1]);
                let values = vec![column.alias("__value")];
                rows = LogicalPlan::Projection(Projection::try_new(values, Arc::new(rows))?);
            }
        }
        query.subquery = Arc::new(rows);
        Ok(())
    }

    /// Gives values that are compared with each other the same padding. Returns which, unless they had it.
    fn align(&mut self, mut operands: Vec<&mut Expr>) -> Result<Option<Spaces>> {
        let rows = operands.iter_mut().map(|operand| row_fields(operand));
        if let Some(rows) = rows.collect::<Option<Vec<_>>>() {
            self.align_rows(rows)?;
            return Ok(None);
        }
        let facts = self.0.values(operands.iter().map(|operand| &**operand))?;
        let are_text = || operands.iter().all(|operand| self.0.is_text(operand));
        let Some(spaces) = adjustment(&facts).filter(|_| are_text()) else {
            return Ok(None);
        };
        for (operand, facts) in operands.into_iter().zip(&facts) {
            adjust(spaces, operand, facts);
        }
        Ok(Some(spaces))
    }

    /// Removes the padding from the fields of rows such as `(a, b)` that are compared with each other.
    fn align_rows(&mut self, rows: Vec<&mut Vec<Expr>>) -> Result<()> {
        let mut rows = Vec::from_iter(rows.into_iter().map(|fields| fields.iter_mut()));
        while let Some(fields) = rows
            .iter_mut()
            .map(Iterator::next)
            .collect::<Option<Vec<_>>>()
        {
            let facts = self.0.values(fields.iter().map(|field| &**field))?;
            if Padding::common(&facts).is_some() && fields.iter().all(|field| self.0.is_text(field))
            {
                for field in fields {
                    *field = Spaces::Removed.of(std::mem::take(field));
                }
            }
        }
        Ok(())
    }

    /// The warnings about rewritten expressions.
    pub(crate) fn messages<'a>(
        &mut self,
        values: impl IntoIterator<Item = &'a Expr>,
    ) -> Result<Vec<String>> {
        self.0.differences.clear();
        self.0.values(values)?;
        Ok(self.0.messages())
    }

    fn is_uneven(&mut self, value: &Expr) -> Result<bool> {
        Ok(self.0.value(value)?.padding() == Some(Padding::Uneven) && self.0.is_text(value))
    }

    fn make_even(&mut self, value: &mut Expr) -> Result<()> {
        if self.is_uneven(value)? {
            *value = Spaces::Removed.of(std::mem::take(value));
        }
        Ok(())
    }
}

/// The fields of a row that an expression builds.
fn row_fields(value: &mut Expr) -> Option<&mut Vec<Expr>> {
    match value {
        Expr::ScalarFunction(call) => {
            if call.name().starts_with("struct<") {
                return Some(&mut call.args);
            }
            let is_cast = call.name().starts_with("cast<Struct");
            row_fields(call.args.first_mut().filter(|_| is_cast)?)
        }
        Expr::Cast(cast) => row_fields(&mut cast.expr),
        _ => None,
    }
}

/// What values need before they are compared with each other.
fn adjustment(operands: &[Facts]) -> Option<Spaces> {
    if Padding::common(operands)? != Padding::Uneven {
        return None;
    }
    let key_length = operands.iter().find_map(|operand| match operand.padding() {
        Some(Padding::Even(length)) if operand.is_key => Some(length),
        _ => None,
    });
    Some(key_length.map_or(Spaces::Removed, Spaces::Padded))
}

fn adjust(spaces: Spaces, operand: &mut Expr, facts: &Facts) {
    if !matches!(spaces, Spaces::Padded(length) if facts.has_length(length)) {
        *operand = spaces.of(std::mem::take(operand));
    }
}

/// The conditions on the stored value that follow from the comparison of a column with a constant.
fn bounds(test: &BinaryExpr) -> Vec<Expr> {
    let (column, operator, constant) = match (&*test.left, &*test.right) {
        (column @ Expr::Column(_), other) if is_constant(other) => (column, Some(test.op), other),
        (other, column @ Expr::Column(_)) if is_constant(other) => (column, test.op.swap(), other),
        _ => return Vec::new(),
    };
    let bound = |operator, spaces: Spaces| {
        binary_expr(column.clone(), operator, spaces.of(constant.clone()))
    };
    let lower = bound(Operator::GtEq, Spaces::LowerBound);
    let upper = bound(Operator::Lt, Spaces::UpperBound);
    match operator {
        Some(Operator::Eq) => vec![lower, upper],
        Some(Operator::Gt | Operator::GtEq) => vec![lower],
        Some(Operator::Lt | Operator::LtEq) => vec![upper],
        _ => Vec::new(),
    }
}

fn is_constant(value: &Expr) -> bool {
    let reads_rows = |term: &Expr| {
        Ok(matches!(
            term,
            Expr::Column(_)
                | Expr::OuterReferenceColumn(..)
                | Expr::ScalarSubquery(_)
                | Expr::InSubquery(_)
                | Expr::Exists(_)
                | Expr::SetComparison(_)
        ))
    };
    !value.is_volatile() && matches!(value.exists(reads_rows), Ok(false))
}

fn is_comparison(operator: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(
        operator,
        Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom
    )
}

fn is_text_column(rows: &LogicalPlan) -> bool {
    rows.schema().field(0).data_type().is_string()
}
