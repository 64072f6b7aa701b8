//! The walks over a syntax tree. They share one visitor, because each visitor type compiles the whole grammar again.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, Ident, ObjectName, Query, Select, Spanned, Statement, TableAlias,
    TableFactor, TableVersion, Value, ValueWithSpan, VisitMut, VisitorMut, With,
};
use datafusion::sql::sqlparser::tokenizer::Location;
use tidegate_change::{Error, Result};

use super::catalog::Catalog;
use super::{clauses, columns};
use crate::error::{at, invalid, unsupported};
use crate::functions::spark;
use crate::syntax::statement::Name;
use crate::syntax::{Fragment, STREAM};

/// A table, view or table function in a `FROM` clause.
pub(super) struct Relation {
    /// The name by which the rewritten tree refers to it.
    pub(super) key: String,
    pub(super) name: Name,
    pub(super) start: Location,
    pub(super) is_stream: bool,
    pub(super) version: Option<TableVersion>,
    pub(super) arguments: Option<Vec<FunctionArg>>,
    /// The content of `WITH (...)`.
    pub(super) options: Vec<Expr>,
}

#[derive(Default)]
pub(super) struct Found {
    pub(super) relations: Vec<Relation>,
    /// Column aliases, outermost first.
    pub(super) aliases: Vec<String>,
    pub(super) has_struct_wildcards: bool,
}

enum Walk<'a> {
    Collect {
        parameters: usize,
    },
    ExpandStructs(&'a Catalog<'a>),
    /// Replaces `$1`, `$2` and so on in the template of a function.
    Substitute(Vec<Option<Expr>>),
}

/// The CTEs of a query, and how many of them have been visited and are in scope.
struct Scope {
    with: Option<With>,
    visited: usize,
}

pub(super) struct Rewriter<'a> {
    walk: Walk<'a>,
    scopes: Vec<Scope>,
    found: Found,
}

impl<'a> Rewriter<'a> {
    pub(super) fn collect(tree: &mut Expr, parameters: usize) -> Result<Found> {
        Self::run(tree, Walk::Collect { parameters })
    }

    pub(super) fn expand_structs(tree: &mut Expr, catalog: &'a Catalog<'a>) -> Result<Vec<String>> {
        Ok(Self::run(tree, Walk::ExpandStructs(catalog))?.aliases)
    }

    fn run(tree: &mut Expr, walk: Walk<'a>) -> Result<Found> {
        let mut rewriter = Self {
            walk,
            scopes: Vec::new(),
            found: Found::default(),
        };
        match tree.visit(&mut rewriter) {
            ControlFlow::Continue(()) => Ok(rewriter.found),
            ControlFlow::Break(error) => Err(*error),
        }
    }

    fn collects(&self) -> bool {
        matches!(self.walk, Walk::Collect { .. })
    }

    /// The CTEs in scope, as one clause.
    fn visible_ctes(&self) -> Option<With> {
        let clauses = self.scopes.iter().filter_map(|scope| {
            let mut with = scope.with.clone()?;
            with.cte_tables.truncate(scope.visited);
            Some(with)
        });
        clauses.reduce(|mut outer, inner| {
            outer.cte_tables.extend(inner.cte_tables);
            outer
        })
    }

    fn is_cte(&self, name: &[String]) -> bool {
        let mut ctes = self.scopes.iter().flat_map(|scope| {
            scope
                .with
                .iter()
                .flat_map(|with| &with.cte_tables)
                .take(scope.visited)
        });
        matches!(name, [name] if ctes.any(|cte| cte.alias.name.value.eq_ignore_ascii_case(name)))
    }

    fn relation(&mut self, factor: &mut TableFactor) -> Result<()> {
        clauses::check_relation(factor)?;
        if let TableFactor::Derived {
            alias: Some(alias), ..
        }
        | TableFactor::Table {
            alias: Some(alias), ..
        } = factor
        {
            self.found
                .aliases
                .extend(alias.columns.iter().map(|column| column.name.value.clone()));
        }
        let TableFactor::Table {
            name,
            alias,
            args,
            version,
            with_hints,
            ..
        } = factor
        else {
            return Ok(());
        };
        let start = name.span().start;
        let mut parts: Name = name
            .0
            .iter()
            .filter_map(|part| Some(part.as_ident()?.value.clone()))
            .collect();
        let is_stream = parts.len() > 1 && parts[0] == STREAM;
        parts.drain(..usize::from(is_stream));
        let is_plain = !is_stream && args.is_none() && version.is_none() && with_hints.is_empty();
        if args.is_none() && self.is_cte(&parts) {
            return if is_plain {
                Ok(())
            } else {
                Err(at(
                    start,
                    unsupported("STREAM, time travel or an option on a CTE"),
                ))
            };
        }
        // A qualified name stays, so that `schema.table.column` resolves.
        if !(is_plain && alias.is_none() && matches!(parts.len(), 2 | 3)) {
            let own = Ident::new(parts.last().cloned().unwrap_or_default());
            alias.get_or_insert_with(|| TableAlias {
                explicit: true,
                name: own,
                columns: Vec::new(),
                at: None,
            });
            *name = ObjectName::from(vec![Ident::new(format!(
                "__relation_{}",
                self.found.relations.len()
            ))]);
        }
        self.found.relations.push(Relation {
            key: name.to_string().to_ascii_lowercase(),
            name: parts,
            start,
            is_stream,
            version: version.take(),
            arguments: args.take().map(|arguments| arguments.args),
            options: std::mem::take(with_hints),
        });
        Ok(())
    }

    fn expression(&mut self, expression: &mut Expr) -> Result<()> {
        if let Expr::Value(ValueWithSpan {
            value: Value::Placeholder(name),
            span,
        }) = expression
        {
            let index = name
                .strip_prefix('$')
                .and_then(|number| number.parse::<usize>().ok()?.checked_sub(1));
            let value = index.and_then(|index| match &mut self.walk {
                Walk::Substitute(arguments) => arguments.get_mut(index)?.take(),
                Walk::Collect { parameters } if index < *parameters => {
                    Some(spark::parameter(index))
                }
                _ => None,
            });
            *expression = value.ok_or_else(|| {
                at(
                    span.start,
                    invalid(format!("parameter {name} has no value")),
                )
            })?;
            return Ok(());
        }
        spark::rewrite_cast(expression);
        if self.collects()
            && let Some((template, arguments)) = spark::rewrite(expression)?
        {
            *expression = Fragment::of(&template)?.expression()?;
            Self::run(
                expression,
                Walk::Substitute(arguments.into_iter().map(Some).collect()),
            )?;
        }
        Ok(())
    }
}

type Step = ControlFlow<Box<Error>>;

fn step(result: Result<()>) -> Step {
    result.map_or_else(
        |error| ControlFlow::Break(Box::new(error)),
        ControlFlow::Continue,
    )
}

impl VisitorMut for Rewriter<'_> {
    type Break = Box<Error>;

    fn pre_visit_statement(&mut self, _: &mut Statement) -> Step {
        step(Err(unsupported("a statement inside a query or after WITH")
            .with_hint("move the WITH clause into the source query")))
    }

    fn pre_visit_query(&mut self, query: &mut Query) -> Step {
        self.scopes.push(Scope {
            with: query.with.clone(),
            visited: 0,
        });
        step(clauses::check_query(query))
    }

    fn post_visit_query(&mut self, query: &mut Query) -> Step {
        self.scopes.pop();
        // The CTEs are the first subqueries of their query.
        if let Some(Scope {
            with: Some(with),
            visited,
        }) = self.scopes.last_mut()
            && let Some(cte) = with.cte_tables.get_mut(*visited)
        {
            *cte.query = query.clone();
            *visited += 1;
        }
        step(Ok(()))
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> Step {
        if self.collects() {
            self.found.aliases.extend(columns::name_items(select));
            self.found.has_struct_wildcards |= select
                .projection
                .iter()
                .any(|item| columns::struct_path(item, &select.from).is_some());
        }
        step(clauses::check_select(select))
    }

    fn post_visit_select(&mut self, select: &mut Select) -> Step {
        let Walk::ExpandStructs(catalog) = self.walk else {
            return step(Ok(()));
        };
        let names = columns::expand_structs(select, self.visible_ctes().as_ref(), catalog);
        step(names.map(|names| self.found.aliases.extend(names)))
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> Step {
        step(if self.collects() {
            self.relation(factor)
        } else {
            Ok(())
        })
    }

    fn pre_visit_expr(&mut self, expression: &mut Expr) -> Step {
        if let Expr::Struct { values, .. } = expression {
            for (number, value) in (1..)
                .zip(values)
                .filter(|(_, value)| !matches!(value, Expr::Named { .. }))
            {
                let name = columns::own_name(value)
                    .cloned()
                    .unwrap_or_else(|| Ident::new(format!("col{number}")));
                *value = Expr::Named {
                    expr: Box::new(value.clone()),
                    name,
                };
            }
        }
        step(clauses::check_expression(expression))
    }

    fn post_visit_expr(&mut self, expression: &mut Expr) -> Step {
        step(self.expression(expression))
    }
}
