//! The parts of subqueries that DataFusion cannot plan: `IN` with several columns, and the fields of outer columns.

use datafusion::sql::sqlparser::ast::{
    AccessExpr, BinaryOperator, Expr, Ident, Query, Select, SetExpr, TableFactor, TableWithJoins,
    UnaryOperator,
};
use tidegate_change::{Error, Result};

use super::select::binary;
use crate::plan::columns::is_relation;
use crate::syntax::Fragment;

pub(super) fn select_of(query: &mut Query) -> Result<&mut Select> {
    match query.body.as_mut() {
        SetExpr::Select(select) => Ok(select),
        _ => Err(Error::internal("a template is not a SELECT")),
    }
}

/// `SELECT items FROM (source) alias WHERE condition`
pub(super) fn derived(
    items: &str,
    source: Box<Query>,
    alias: &str,
    condition: Option<Expr>,
) -> Result<Box<Query>> {
    let mut query = Fragment::of(&format!("SELECT {items} FROM (SELECT 1) {alias}"))?.query()?;
    let select = select_of(&mut query)?;
    if let Some(TableFactor::Derived { subquery, .. }) =
        select.from.first_mut().map(|table| &mut table.relation)
    {
        *subquery = source;
    }
    select.selection = condition;
    Ok(query)
}

fn column(number: usize) -> Result<Expr> {
    Fragment::of(&format!("__in.__c{number}"))?.expression()
}

/// Rewrites a condition's tests of several columns as `EXISTS`. If `is_negated`, a `NOT` around it needs it to be false.
pub(super) fn expand_tuples(condition: &mut Expr, is_negated: bool) -> Result<()> {
    match condition {
        Expr::Nested(inner) => expand_tuples(inner, is_negated),
        Expr::UnaryOp {
            op: UnaryOperator::Not,
            expr,
        } => expand_tuples(expr, !is_negated),
        Expr::BinaryOp {
            left,
            op: BinaryOperator::And | BinaryOperator::Or,
            right,
        } => expand_tuples(left, is_negated).and_then(|()| expand_tuples(right, is_negated)),
        Expr::InSubquery {
            expr,
            subquery,
            negated,
        } if let Expr::Tuple(values) = &**expr => {
            let mut tests = Vec::new();
            for (number, value) in values.iter().enumerate() {
                let equal = Expr::Nested(Box::new(binary(
                    Expr::Nested(Box::new(value.clone())),
                    BinaryOperator::Eq,
                    column(number)?,
                )));
                // A row with a NULL may be equal, so it keeps `NOT IN` from being true.
                tests.push(if *negated == is_negated {
                    equal
                } else {
                    Expr::IsNotFalse(Box::new(equal))
                });
            }
            let names =
                Vec::from_iter((0..values.len()).map(|number| format!("__c{number}"))).join(", ");
            let all = tests
                .into_iter()
                .reduce(|all, own| binary(all, BinaryOperator::And, own));
            *condition = Expr::Exists {
                subquery: derived("1", subquery.clone(), &format!("__in({names})"), all)?,
                negated: *negated,
            };
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Writes `c.address.town` as `(c.address).town` in a subquery, where DataFusion finds an outer column only by itself.
///
/// `scopes` has the `FROM` clause of each enclosing `SELECT`, the innermost last.
pub(super) fn separate_fields(
    value: &mut Expr,
    scopes: &[Vec<TableWithJoins>],
    is_column: impl Fn(&str) -> bool,
) {
    let (Expr::CompoundIdentifier(names), [outer @ .., own]) = (&*value, scopes) else {
        return;
    };
    let qualifiers = &names[..names.len() - 1];
    if outer.is_empty() || qualifiers.iter().any(|name| is_relation(own, Some(name))) {
        return;
    }

    let is_outer = |name: &Ident| outer.iter().any(|from| is_relation(from, Some(name)));
    let (root, fields) = match qualifiers.iter().position(is_outer) {
        Some(relation) => {
            let (column, fields) = names.split_at(relation + 2);
            (Expr::CompoundIdentifier(column.to_vec()), fields)
        }
        None if is_column(&names[0].value.to_ascii_lowercase()) => {
            (Expr::Identifier(names[0].clone()), &names[1..])
        }
        None => return,
    };
    if !fields.is_empty() {
        let fields = fields.iter().cloned().map(Expr::Identifier);
        *value = Expr::CompoundFieldAccess {
            root: Box::new(Expr::Nested(Box::new(root))),
            access_chain: fields.map(AccessExpr::Dot).collect(),
        };
    }
}
