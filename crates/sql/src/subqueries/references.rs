//! Finds and replaces the references of a plan to the queries around it.
//!
//! A reference has only a column's name, and means the nearest query that has such a column. It is *free* in a plan if
//! that query is outside of the plan.

use std::sync::Arc;

use arrow::datatypes::FieldRef;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeContainer};
use datafusion::common::{Column, DFSchema, DFSchemaRef, Result, Spans};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Distinct, Expr, LogicalPlan, Subquery, SubqueryAlias};

use super::operators::{columns_of, project};
use crate::corrections::any_node;

type Rewrite<'a> = dyn FnMut(Expr) -> Result<Transformed<Expr>> + 'a;
/// Returns what takes the place of a reference, if anything.
pub(super) type Replace<'a> = dyn FnMut(&FieldRef, &Column) -> Result<Option<Expr>> + 'a;

/// Whether a node is the root of a subquery, or marks a lateral relation.
pub(crate) fn is_subquery(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Subquery(_))
}

pub(crate) fn subquery_of(term: &Expr) -> Option<&Subquery> {
    match term {
        Expr::ScalarSubquery(subquery) => Some(subquery),
        Expr::Exists(test) => Some(&test.subquery),
        Expr::InSubquery(test) => Some(&test.subquery),
        Expr::SetComparison(test) => Some(&test.subquery),
        _ => None,
    }
}

pub(super) fn subquery_of_mut(term: &mut Expr) -> Option<&mut Subquery> {
    match term {
        Expr::ScalarSubquery(subquery) => Some(subquery),
        Expr::Exists(test) => Some(&mut test.subquery),
        Expr::InSubquery(test) => Some(&mut test.subquery),
        Expr::SetComparison(test) => Some(&mut test.subquery),
        _ => None,
    }
}

pub(super) fn new_subquery(plan: LogicalPlan) -> Subquery {
    Subquery {
        outer_ref_columns: plan.all_out_ref_exprs(),
        subquery: Arc::new(plan),
        spans: Spans::new(),
    }
}

/// Whether an expression has such a term outside of its subqueries.
pub(crate) fn has_term(value: &Expr, is_wanted: impl Fn(&Expr) -> bool) -> bool {
    matches!(value.exists(|term| Ok(is_wanted(term))), Ok(true))
}

/// Whether a schema has this very column. DataFusion's own test ignores a qualifier that the column lacks.
pub(crate) fn has_column(schema: &DFSchema, column: &Column) -> bool {
    schema.iter().any(|(qualifier, field)| {
        qualifier == column.relation.as_ref() && *field.name() == column.name
    })
}

/// Rewrites the expressions of an operator, and keeps the names of its columns.
pub(super) fn map_expressions(
    node: LogicalPlan,
    rewrite: &mut Rewrite<'_>,
) -> Result<Transformed<LogicalPlan>> {
    let names_columns = matches!(
        node,
        LogicalPlan::Projection(_)
            | LogicalPlan::Aggregate(_)
            | LogicalPlan::Window(_)
            | LogicalPlan::Distinct(Distinct::On(_))
    );
    let mut keeping_name = |value: Expr| {
        if !names_columns {
            return rewrite(value);
        }
        let name = NamePreserver::new_for_projection().save(&value);
        Ok(rewrite(value)?.update_data(|value| name.restore(value)))
    };

    // DataFusion would derive a projection's schema at once, from an input that may not have been replaced yet.
    if let LogicalPlan::Projection(mut select) = node {
        let values = std::mem::take(&mut select.expr).map_elements(keeping_name)?;
        return Ok(values.update_data(|values| {
            select.expr = values;
            LogicalPlan::Projection(select)
        }));
    }
    node.map_expressions(|value| match value {
        Expr::GroupingSet(_) => value.map_children(&mut keeping_name),
        other => keeping_name(other),
    })
}

/// The columns of other queries that a plan uses.
pub(super) fn free_references(plan: &LogicalPlan) -> Result<Vec<Column>> {
    let mut columns = Vec::new();
    if any_node(plan, LogicalPlan::contains_outer_reference)? {
        replace_free_references(plan.clone(), &mut |_, column| {
            if !columns.contains(column) {
                columns.push(column.clone());
            }
            Ok(None)
        })?;
    }
    Ok(columns)
}

pub(super) fn is_correlated(plan: &LogicalPlan) -> Result<bool> {
    Ok(!free_references(plan)?.is_empty())
}

pub(super) fn replace_free_references(
    plan: LogicalPlan,
    replace: &mut Replace<'_>,
) -> Result<Transformed<LogicalPlan>> {
    Scope::default().replace_in(plan, replace)
}

/// The queries between a node and the root of the plan that is searched.
#[derive(Clone, Default)]
struct Scope {
    /// The rows to which the node can refer.
    visible: Vec<DFSchemaRef>,
    /// The relations to its left in `FROM`, which only a lateral relation sees.
    preceding: Vec<DFSchemaRef>,
}

impl Scope {
    fn replace_in(
        &self,
        node: LogicalPlan,
        replace: &mut Replace<'_>,
    ) -> Result<Transformed<LogicalPlan>> {
        let inputs = node.inputs().into_iter();
        let inputs = Vec::from_iter(inputs.map(|input| Arc::clone(input.schema())));

        let mut below = self.clone();
        if is_subquery(&node) {
            below.visible.append(&mut below.preceding);
        }
        let is_join = matches!(node, LogicalPlan::Join(_));
        let node = node.map_children(|input| {
            let schema = is_join.then(|| Arc::clone(input.schema()));
            let replaced = below.replace_in(input, replace);
            below.preceding.extend(schema);
            replaced
        })?;

        let nested = Self {
            visible: [self.visible.clone(), inputs].concat(),
            preceding: Vec::new(),
        };
        let mut replace_term = |mut term: Expr| {
            if let Expr::OuterReferenceColumn(field, column) = &term
                && !self.visible.iter().any(|rows| has_column(rows, column))
                && let Some(replacement) = replace(field, column)?
            {
                return Ok(Transformed::yes(replacement));
            }
            let Some(subquery) = subquery_of_mut(&mut term) else {
                return Ok(Transformed::no(term));
            };
            let plan = nested.replace_in(subquery.subquery.as_ref().clone(), replace)?;
            if !plan.transformed {
                return Ok(Transformed::no(term));
            }
            *subquery = new_subquery(plan.data);
            Ok(Transformed::yes(term))
        };
        node.transform_data(|node| {
            map_expressions(node, &mut |value| value.transform_up(&mut replace_term))
        })
    }
}

/// Finishes a relation in `FROM` that may use outer columns.
///
/// DataFusion calls a selected outer column `outer_ref(c.id)` instead of `id`. It also fails to mark a lateral relation
/// whose references are all in its subqueries.
pub(crate) fn with_outer_names(plan: LogicalPlan, is_lateral: bool) -> Result<LogicalPlan> {
    if let LogicalPlan::SubqueryAlias(named) = &plan
        && any_node(&plan, LogicalPlan::contains_outer_reference)?
    {
        let input = with_outer_names(named.input.as_ref().clone(), is_lateral)?;
        return SubqueryAlias::try_new(Arc::new(input), named.alias.clone())
            .map(LogicalPlan::SubqueryAlias);
    }

    let references = plan.all_out_ref_exprs();
    if references.is_empty() {
        if is_lateral && is_correlated(&plan)? {
            return Ok(LogicalPlan::Subquery(new_subquery(plan)));
        }
        return Ok(plan);
    }

    let mut is_renamed = false;
    let mut values = Vec::new();
    for column in columns_of(&plan) {
        let selected = references
            .iter()
            .find(|reference| reference.schema_name().to_string() == column.name);
        values.push(match selected {
            Some(Expr::OuterReferenceColumn(_, outer))
                if !plan.schema().has_column_with_unqualified_name(&outer.name) =>
            {
                is_renamed = true;
                Expr::Column(column).alias(&outer.name)
            }
            _ => Expr::Column(column),
        });
    }
    if is_renamed {
        return project(plan, values);
    }
    Ok(plan)
}
