//! The two walks over a syntax tree. The first collects its relations. Once they are open, the second reshapes each
//! `select` for DataFusion. They share one visitor, because each visitor type compiles the whole grammar again.

mod generators;
mod grouping_sets;
mod joins;
mod order;
mod pivots;
mod select;
mod subqueries;
mod wildcards;

use std::collections::HashMap;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, Ident, ObjectName, Query, Select, Spanned, Statement, TableAlias,
    TableFactor, TableVersion, TableWithJoins, Value, ValueWithSpan, VisitMut, VisitorMut, With,
};
use datafusion::sql::sqlparser::tokenizer::Location;
use tidegate_change::{Error, Result};

use super::catalog::Catalog;
use super::size::Expansion;
use super::{clauses, columns, external, operators};
use crate::error::{at, invalid, unsupported};
use crate::functions::parameter;
use crate::syntax::statement::Name;
use crate::syntax::{Fragment, STREAM};
pub(super) use generators::is_generator;
use select::{Definitions, Probe};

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
    pub(super) size: Expansion,
}

enum Walk<'a> {
    Collect {
        parameters: usize,
    },
    Reshape {
        catalog: &'a Catalog<'a>,
        spellings: &'a HashMap<String, String>,
    },
}

/// The CTEs of a query, and how many of them have been visited and are in scope.
struct Scope {
    with: Option<With>,
    /// Their names in the statement. One that hides an outer CTE has another name in `with`.
    names: Vec<String>,
    visited: usize,
    /// What the names in its `ORDER BY` may stand for.
    definitions: Definitions,
}

pub(super) struct Rewriter<'a> {
    walk: Walk<'a>,
    scopes: Vec<Scope>,
    /// The `FROM` clause of each open `SELECT`, while they are reshaped.
    from_clauses: Vec<Vec<TableWithJoins>>,
    found: Found,
    /// Whether the statement calls a column of `VALUES` `column1`, as DataFusion does, instead of `col1`.
    has_long_names: bool,
}

impl<'a> Rewriter<'a> {
    pub(super) fn collect(tree: &mut Expr, parameters: usize) -> Result<Found> {
        Self::run(tree, Walk::Collect { parameters })
    }

    /// Returns the names of the columns that it adds.
    pub(super) fn reshape(
        tree: &mut Expr,
        catalog: &'a Catalog<'a>,
        spellings: &'a HashMap<String, String>,
    ) -> Result<Vec<String>> {
        Ok(Self::run(tree, Walk::Reshape { catalog, spellings })?.aliases)
    }

    fn run(tree: &mut Expr, walk: Walk<'a>) -> Result<Found> {
        let has_long_names = matches!(walk, Walk::Reshape { .. })
            && columns::has_long_value_names(&tree.to_string());
        let mut rewriter = Self {
            walk,
            scopes: Vec::new(),
            from_clauses: Vec::new(),
            found: Found::default(),
            has_long_names,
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

    /// The name under which DataFusion knows the innermost CTE with a name.
    fn cte(&self, name: &[String]) -> Option<&Ident> {
        let [name] = name else {
            return None;
        };
        self.scopes.iter().rev().find_map(|scope| {
            let ctes = scope.names.iter().zip(&scope.with.as_ref()?.cte_tables);
            let mut visible = ctes.take(scope.visited);
            let (_, cte) = visible.find(|(written, _)| written.eq_ignore_ascii_case(name))?;
            Some(&cte.alias.name)
        })
    }

    /// Opens the scope of a query. DataFusion rejects a CTE that hides an outer one, so such a CTE is renamed.
    fn enter(&mut self, query: &mut Query) {
        let mut names = Vec::new();
        for cte in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            let name = cte.alias.name.value.clone();
            if self.cte(std::slice::from_ref(&name)).is_some() {
                cte.alias.name.value = format!("{name} ({})", self.scopes.len());
            }
            names.push(name);
        }

        self.found.size.enter(query);
        self.scopes.push(Scope {
            with: query.with.clone(),
            names,
            visited: 0,
            definitions: Definitions::new(),
        });
    }

    fn note_column_aliases(&mut self, factor: &TableFactor) {
        if let TableFactor::Function {
            alias: Some(alias), ..
        }
        | TableFactor::Derived {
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
    }

    fn relation(&mut self, factor: &mut TableFactor) -> Result<()> {
        generators::recognize(factor);
        clauses::check_relation(factor)?;
        self.note_column_aliases(factor);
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
        if let Some(cte) = self.cte(&parts).filter(|_| args.is_none()).cloned() {
            self.found.size.cte(&cte.value);
            if !cte.value.eq_ignore_ascii_case(&parts[0]) {
                alias.get_or_insert_with(|| alias_of(Ident::new(&parts[0])));
                *name = ObjectName::from(vec![cte]);
            }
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
        let is_qualified = matches!(parts.len(), 2 | 3) && external::location(&parts).is_none();
        if !(is_plain && alias.is_none() && is_qualified) {
            let own = Ident::new(parts.last().cloned().unwrap_or_default());
            alias.get_or_insert_with(|| alias_of(own));
            *name = ObjectName::from(vec![Ident::new(format!(
                "__relation_{}",
                self.found.relations.len()
            ))]);
        } else if name
            .0
            .iter()
            .filter_map(|part| part.as_ident())
            .any(|part| part.quote_style == Some('\''))
        {
            let hint = format!(
                "quote names with backticks, or SET {} = true",
                crate::names::DOUBLE_QUOTES
            );
            return Err(at(
                start,
                invalid("expected a table name, found a string").with_hint(hint),
            ));
        }
        let key = name.to_string().to_ascii_lowercase();
        self.found.size.relation(key.clone());
        self.found.relations.push(Relation {
            key,
            name: parts,
            start,
            is_stream,
            version: version.take(),
            arguments: args.take().map(|arguments| arguments.args),
            options: std::mem::take(with_hints),
        });
        Ok(())
    }

    fn bind(&self, expression: &mut Expr) -> Result<()> {
        let (
            Expr::Value(ValueWithSpan {
                value: Value::Placeholder(name),
                span,
            }),
            Walk::Collect { parameters },
        ) = (&*expression, &self.walk)
        else {
            return Ok(());
        };
        let index = name
            .strip_prefix('$')
            .and_then(|number| number.parse::<usize>().ok()?.checked_sub(1));
        let index = index.filter(|index| index < parameters);
        *expression = parameter(index.ok_or_else(|| {
            at(
                span.start,
                invalid(format!("parameter {name} has no value")),
            )
        })?);
        Ok(())
    }

    /// Moves a set operation or `VALUES` into the subquery that `operators` plans.
    fn delegate(&self, query: &mut Query) -> Result<()> {
        if self.collects() || !operators::plans(&query.body) {
            return Ok(());
        }
        let prefix = if self.has_long_names { "column" } else { "col" };
        let mut rows = Fragment::of("SELECT 1")?.query()?;
        std::mem::swap(&mut rows.body, &mut query.body);
        let outer = subqueries::derived("*", rows, &format!("{}{prefix}", operators::ROWS), None)?;
        query.body = outer.body;
        Ok(())
    }
}

fn alias_of(name: Ident) -> TableAlias {
    TableAlias {
        explicit: true,
        name,
        columns: Vec::new(),
        at: None,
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
        self.enter(query);
        step(clauses::check_query(query))
    }

    fn post_visit_query(&mut self, query: &mut Query) -> Step {
        self.found.size.leave();
        if let Walk::Reshape { catalog, spellings } = self.walk {
            let probe = Probe {
                catalog,
                with: &|| self.visible_ctes(),
                spellings,
                outer: &self.from_clauses,
            };
            order::order_by_column_all(query, &probe);
        }
        if let Some(scope) = self.scopes.pop() {
            select::define_order(query, scope.definitions);
        }
        if !self.collects() {
            step(order::select_hidden_keys(query))?;
        }
        step(self.delegate(query))?;
        // The CTEs are the first subqueries of their query.
        if let Some(Scope {
            with: Some(with),
            visited,
            ..
        }) = self.scopes.last_mut()
            && let Some(cte) = with.cte_tables.get_mut(*visited)
        {
            *cte.query = query.clone();
            *visited += 1;
        }
        step(Ok(()))
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> Step {
        self.found.size.select();
        joins::chain_commas(&mut select.from);
        if self.collects() {
            self.found.aliases.extend(columns::name_items(select));
        } else {
            self.from_clauses.push(select.from.clone());
        }
        step(clauses::check_select(select))
    }

    fn post_visit_select(&mut self, select: &mut Select) -> Step {
        self.from_clauses.pop();
        let Walk::Reshape { catalog, spellings } = self.walk else {
            return step(Ok(()));
        };
        let reshaped = select::reshape(
            select,
            &Probe {
                catalog,
                with: &|| self.visible_ctes(),
                spellings,
                outer: &self.from_clauses,
            },
        );
        step(reshaped.map(|(names, definitions)| {
            self.found.aliases.extend(names);
            if let Some(scope) = self.scopes.last_mut() {
                scope.definitions = definitions;
            }
        }))
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> Step {
        step(if self.collects() {
            self.relation(factor)
        } else {
            Ok(())
        })
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> Step {
        let Walk::Reshape { catalog, spellings } = self.walk else {
            return step(Ok(()));
        };
        let names = pivots::expand(
            factor,
            &Probe {
                catalog,
                with: &|| self.visible_ctes(),
                spellings,
                outer: &self.from_clauses,
            },
        );
        step(names.map(|names| self.found.aliases.extend(names)))
    }

    fn pre_visit_expr(&mut self, expression: &mut Expr) -> Step {
        step(clauses::check_expression(expression))?;
        if self.collects() {
            return step(Ok(()));
        }
        step(subqueries::expand_tuples(expression, false))
    }

    fn post_visit_expr(&mut self, expression: &mut Expr) -> Step {
        if let Walk::Reshape { spellings, .. } = self.walk {
            let is_column = |name: &str| spellings.contains_key(name);
            subqueries::separate_fields(expression, &self.from_clauses, is_column);
        }
        step(self.bind(expression))
    }
}
