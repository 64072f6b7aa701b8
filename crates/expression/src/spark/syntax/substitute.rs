//! Walks over the parts of an expression that are not inside a subquery.

use std::ops::ControlFlow;

use datafusion_sql::sqlparser::ast::{AccessExpr, Expr, Ident, Query, VisitMut, VisitorMut};

/// Calls `visit` for each part, inner parts first, with the names of the lambda parameters in scope. Field names
/// are not visited.
pub fn visit_own(expression: &mut Expr, visit: &mut dyn FnMut(&mut Expr, &[Ident])) {
    let mut walk = Walk {
        visit,
        subqueries: 0,
        parameters: Vec::new(),
    };
    let ControlFlow::Continue(()) = expression.visit(&mut walk);
}

/// Replaces the names for which `value_of` returns a value. It receives the lowercase name, and whether fields follow.
pub fn substitute(expression: &mut Expr, value_of: &mut dyn FnMut(&str, bool) -> Option<Expr>) {
    visit_own(expression, &mut |part, parameters| {
        let (first, fields) = match &*part {
            Expr::Identifier(name) => (name, &[][..]),
            Expr::CompoundIdentifier(names) if !names.is_empty() => (&names[0], &names[1..]),
            _ => return,
        };
        if parameters
            .iter()
            .any(|parameter| parameter.value.eq_ignore_ascii_case(&first.value))
        {
            return;
        }
        let Some(value) = value_of(&first.value.to_ascii_lowercase(), !fields.is_empty()) else {
            return;
        };
        let access_chain: Vec<_> = fields
            .iter()
            .map(|field| AccessExpr::Dot(Expr::Identifier(field.clone())))
            .collect();
        *part = match access_chain.is_empty() {
            true => value,
            false => Expr::CompoundFieldAccess {
                root: Box::new(Expr::Nested(Box::new(value))),
                access_chain,
            },
        };
    });
}

struct Walk<'a> {
    visit: &'a mut dyn FnMut(&mut Expr, &[Ident]),
    subqueries: usize,
    parameters: Vec<Ident>,
}

type Step = ControlFlow<std::convert::Infallible>;

/// The parser stores the field of `(a).b` as an identifier. While it is visited, it is a string instead.
fn hide_fields(expression: &mut Expr, hides: bool) {
    let Expr::CompoundFieldAccess { access_chain, .. } = expression else {
        return;
    };
    for access in access_chain {
        let AccessExpr::Dot(field) = access else {
            continue;
        };
        match field {
            Expr::Identifier(name) if hides => *field = super::text(&name.value),
            Expr::Value(name) if !hides => {
                if let Some(name) = name.clone().into_string() {
                    *field = Expr::Identifier(Ident::new(name));
                }
            }
            _ => {}
        }
    }
}

impl VisitorMut for Walk<'_> {
    type Break = std::convert::Infallible;

    fn pre_visit_query(&mut self, _: &mut Query) -> Step {
        self.subqueries += 1;
        Step::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> Step {
        self.subqueries -= 1;
        Step::Continue(())
    }

    fn pre_visit_expr(&mut self, expression: &mut Expr) -> Step {
        hide_fields(expression, true);
        if let Expr::Lambda(lambda) = expression {
            self.parameters
                .extend(lambda.params.iter().map(|parameter| parameter.name.clone()));
        }
        Step::Continue(())
    }

    fn post_visit_expr(&mut self, expression: &mut Expr) -> Step {
        hide_fields(expression, false);
        if let Expr::Lambda(lambda) = expression {
            self.parameters
                .truncate(self.parameters.len() - lambda.params.len());
        }
        if self.subqueries == 0 {
            (self.visit)(expression, &self.parameters);
        }
        Step::Continue(())
    }
}
