//! Finds what each column of a view reads, from the SQL that the database prints for it. Pure.
//!
//! Conditions, joins and ordering only choose rows, so they do not count. An ambiguous name counts as all its meanings.

use std::ops::ControlFlow;

use tidegate_capture::Dialect;
use tidegate_expression::ast::{
    Expr, Function, FunctionArguments, Ident, ObjectName, Query, Select, SelectItem, SetExpr,
    Statement, TableAlias, TableFactor, TableWithJoins, Visit, visit_expressions,
};
use tidegate_expression::sqlparser::dialect::{MySqlDialect, PostgreSqlDialect};
use tidegate_expression::sqlparser::parser::Parser;
use tidegate_privacy::identity::{BaseColumn, Derivation, is_same_name};

/// A longer definition is not parsed, because its syntax tree could exhaust the stack.
const SQL_BYTES_MAX: usize = 64 << 10;

/// Named columns, in order.
pub(super) type Columns = Vec<(String, Derivation)>;

/// A table, view, subquery or function that a query can refer to.
#[derive(Clone, Debug, Default)]
pub(super) struct Named {
    /// Empty unless it is in the catalog.
    pub(super) schema: String,
    pub(super) name: String,
    pub(super) columns: Columns,
    /// For a function, whose columns are not known: what any of them reads.
    pub(super) arguments: Option<Derivation>,
}

/// PostgreSQL prints `TRIM(BOTH FROM name)`, which the parser rejects.
fn with_plain_trims(sql: &str) -> String {
    sql.replace("TRIM(BOTH FROM ", "btrim(")
        .replace("TRIM(LEADING FROM ", "ltrim(")
        .replace("TRIM(TRAILING FROM ", "rtrim(")
}

/// The columns of a definition that reads the `tables`; None if it has SQL that cannot be followed.
pub(super) fn trace(
    dialect: Dialect,
    sql: &str,
    tables: Vec<Named>,
    functions: &[(String, i32)],
) -> Option<Columns> {
    let parsed = match dialect {
        _ if sql.len() > SQL_BYTES_MAX => return None,
        Dialect::Postgres => Parser::parse_sql(&PostgreSqlDialect {}, &with_plain_trims(sql)),
        Dialect::Mysql => Parser::parse_sql(&MySqlDialect {}, sql),
    };
    let Statement::Query(query) = parsed.ok()?.pop()? else {
        return None;
    };
    let mut functions = functions.to_vec();
    for (name, _) in &mut functions {
        let is_named = ["", "\"", "`"]
            .iter()
            .any(|quote| sql.contains(&format!("{name}{quote}(")));
        if !is_named {
            name.clear();
        }
    }
    Scope {
        tables,
        from: Vec::new(),
        functions,
    }
    .query(&query)
}

#[derive(Clone)]
struct Scope {
    /// What `FROM` can name. A later entry shadows an earlier one.
    tables: Vec<Named>,
    /// What expressions can name.
    from: Vec<Named>,
    /// The name is empty if an operator or a cast calls it.
    functions: Vec<(String, i32)>,
}

fn aliased(mut named: Named, alias: Option<&TableAlias>) -> Named {
    if let Some(alias) = alias {
        named.name.clone_from(&alias.name.value);
        for (column, renamed) in named.columns.iter_mut().zip(&alias.columns) {
            column.0.clone_from(&renamed.name.value);
        }
    }
    named
}

impl Scope {
    fn query(&self, query: &Query) -> Option<Columns> {
        let mut scope = self.clone();
        for common in query.with.iter().flat_map(|with| &with.cte_tables) {
            let named = scope.subquery(&common.query, Some(&common.alias))?;
            scope.tables.push(named);
        }
        scope.body(&query.body)
    }

    fn subquery(&self, query: &Query, alias: Option<&TableAlias>) -> Option<Named> {
        let columns = self.query(query)?;
        Some(aliased(
            Named {
                columns,
                ..Named::default()
            },
            alias,
        ))
    }

    fn body(&self, body: &SetExpr) -> Option<Columns> {
        match body {
            SetExpr::Select(select) => self.clone().select(select),
            SetExpr::Query(query) => self.query(query),
            SetExpr::SetOperation { left, right, .. } => {
                let mut columns = self.body(left)?;
                for (column, other) in columns.iter_mut().zip(self.body(right)?) {
                    column.1.add(&other.1);
                }
                Some(columns)
            }
            _ => None,
        }
    }

    fn select(mut self, select: &Select) -> Option<Columns> {
        for joined in &select.from {
            self.add_joined(joined)?;
        }
        let column = |item: &SelectItem| {
            let name = match item {
                SelectItem::ExprWithAlias { alias, .. }
                | SelectItem::UnnamedExpr(Expr::Identifier(alias)) => alias.value.clone(),
                SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) => {
                    parts.last()?.value.clone()
                }
                SelectItem::UnnamedExpr(_) => String::new(),
                _ => return None,
            };
            Some((name, self.derive(item)?))
        };
        select.projection.iter().map(column).collect()
    }

    fn add_joined(&mut self, joined: &TableWithJoins) -> Option<()> {
        self.add_factor(&joined.relation)?;
        joined
            .joins
            .iter()
            .try_for_each(|join| self.add_factor(&join.relation))
    }

    fn add_factor(&mut self, factor: &TableFactor) -> Option<()> {
        let named = match factor {
            TableFactor::Table {
                name,
                alias,
                args: None,
                ..
            } => {
                let mut parts = name.0.iter().rev().filter_map(|part| part.as_ident());
                let table = parts.next()?;
                let schema = parts.next();
                let is_meant = |known: &&Named| {
                    known.name == table.value
                        && schema.is_none_or(|schema| known.schema == schema.value)
                };
                let mut meant = self.tables.iter().rev().filter(is_meant);
                let known = meant.next()?;
                if !known.schema.is_empty() && meant.next().is_some() {
                    return None;
                }
                aliased(known.clone(), alias.as_ref())
            }
            TableFactor::Derived {
                subquery, alias, ..
            } => self.subquery(subquery, alias.as_ref())?,
            TableFactor::NestedJoin {
                table_with_joins,
                alias: None,
            } => return self.add_joined(table_with_joins),
            TableFactor::Table { alias, .. }
            | TableFactor::Function { alias, .. }
            | TableFactor::UNNEST { alias, .. }
            | TableFactor::JsonTable { alias, .. } => {
                let mut arguments = self.derive(factor)?;
                arguments.add_term(&factor.to_string());
                if let TableFactor::Table { name, .. } | TableFactor::Function { name, .. } = factor
                {
                    self.add_call(&mut arguments, name);
                }
                aliased(
                    Named {
                        arguments: Some(arguments),
                        ..Named::default()
                    },
                    alias.as_ref(),
                )
            }
            _ => return None,
        };
        self.from.push(named);
        Some(())
    }

    fn derive(&self, node: &(impl Visit + ToString)) -> Option<Derivation> {
        let mut derivation = Derivation::default();
        // PostgreSQL prints a whole row as `people.*`.
        if node.to_string().contains(".*") {
            for named in &self.from {
                for (_, column) in &named.columns {
                    derivation.add(column);
                }
                // Its fields are looked up by name, so a rename changes what is read.
                let names = Vec::from_iter(named.columns.iter().map(|column| column.0.as_str()));
                derivation
                    .inputs
                    .insert((String::new(), format!("({})", names.join(", "))));
            }
        }
        let visited = visit_expressions(node, |expression| {
            match expression {
                Expr::Identifier(name) => {
                    self.add_column(&mut derivation, std::slice::from_ref(name));
                }
                Expr::CompoundIdentifier(parts) => self.add_column(&mut derivation, parts),
                Expr::Value(value) => derivation.add_term(&value.to_string()),
                Expr::Function(function) => self.add_call(&mut derivation, &function.name),
                _ => self.add_bodies(&mut derivation, ""),
            }
            match subquery_of(expression).map(|query| self.query(query)) {
                Some(None) => return ControlFlow::Break(()),
                Some(Some(columns)) => {
                    for (_, column) in &columns {
                        derivation.add(column);
                    }
                }
                None => {}
            }
            if let Expr::CompoundFieldAccess { access_chain, .. } = expression {
                for field in access_chain {
                    derivation.add_term(&field.to_string());
                }
            }
            ControlFlow::Continue(())
        });
        visited.is_continue().then_some(derivation)
    }

    /// A user-defined function can read any table, so its body counts as an input.
    fn add_call(&self, derivation: &mut Derivation, function: &ObjectName) {
        derivation.add_term(&function.to_string());
        let Some(name) = function.0.last().and_then(|part| part.as_ident()) else {
            return;
        };
        self.add_bodies(derivation, &name.value);
        // MySQL quotes only the names of stored functions, and does not show their bodies to a reader.
        if name.quote_style == Some('`') {
            derivation.inputs.insert(BaseColumn::default());
        }
    }

    /// Adds the functions with a name, and those that any expression may call without one.
    fn add_bodies(&self, derivation: &mut Derivation, name: &str) {
        for (known, body) in &self.functions {
            if known.is_empty() || known == name {
                derivation
                    .inputs
                    .insert((String::new(), format!("{known}({body})")));
            }
        }
    }

    /// A name that matches nothing is a keyword, or belongs to a subquery.
    fn add_column(&self, derivation: &mut Derivation, parts: &[Ident]) {
        let Some((name, qualifiers)) = parts.split_last() else {
            return;
        };
        let is_meant = |named: &&Named| {
            qualifiers
                .last()
                .is_none_or(|table| is_same_name(&table.value, &named.name))
        };
        for named in self.from.iter().filter(is_meant) {
            for (_, column) in named
                .columns
                .iter()
                .filter(|column| is_same_name(&column.0, &name.value))
            {
                derivation.add(column);
            }
            if let Some(arguments) = &named.arguments {
                derivation.add(arguments);
                derivation.add(&Derivation::opaque(&name.value));
            }
        }
    }
}

/// The query whose values an expression returns.
fn subquery_of(expression: &Expr) -> Option<&Query> {
    match expression {
        Expr::Subquery(query)
        | Expr::Function(Function {
            args: FunctionArguments::Subquery(query),
            ..
        }) => Some(query),
        _ => None,
    }
}
