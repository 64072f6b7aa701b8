//! The names of selected columns, as Spark derives them.

use std::collections::HashSet;

use datafusion::sql::sqlparser::ast::{
    Expr, Ident, Select, SelectItem, TableFactor, TableWithJoins,
};
use tidegate_change::Result;
use tidegate_change::types::parse_type;
use tidegate_expression::spark::syntax::{as_call, own_name};

use super::rewrite::is_generator;
use crate::syntax::Fragment;

/// `name`, or `name_2` and so on if it is taken.
pub(super) fn unique(name: &str, taken: &mut HashSet<String>) -> String {
    let (mut candidate, mut number) = (name.to_owned(), 1);
    while !taken.insert(candidate.to_ascii_lowercase()) {
        number += 1;
        candidate = format!("{name}_{number}");
    }
    candidate
}

/// The name that Spark gives to a selected expression, if it is not its text.
fn derived_name(expression: &Expr) -> Option<&str> {
    match as_call(expression) {
        Some((name, _)) if name == "window" => Some("window"),
        // A cast such as `int(code)` keeps the name.
        Some((name, arguments)) if parse_type(&name).is_ok() => own_name(arguments.first()?),
        _ => own_name(expression),
    }
}

/// Gives computed and repeated columns an alias, and returns all aliases.
pub(super) fn name_items(select: &mut Select) -> Vec<String> {
    let (mut taken, mut selected, mut aliases) = (HashSet::new(), HashSet::new(), Vec::new());
    let from = &select.from;
    let is_column = |expr: &Expr| match expr {
        Expr::Identifier(_) => true,
        Expr::CompoundIdentifier(names) => is_relation(from, names.iter().nth_back(1)),
        _ => false,
    };
    taken.extend(
        select
            .projection
            .iter()
            .filter_map(|item| match item {
                SelectItem::UnnamedExpr(expr) if is_column(expr) => own_name(expr),
                SelectItem::ExprWithAlias { alias, .. } => Some(alias.value.as_str()),
                _ => None,
            })
            .map(str::to_ascii_lowercase),
    );
    for item in &mut select.projection {
        if let SelectItem::UnnamedExpr(expr) = item
            && !is_generator(expr)
        {
            let text = expr.to_string();
            if !is_column(expr) || !selected.insert(text.to_ascii_lowercase()) {
                let name = unique(derived_name(expr).unwrap_or(&text), &mut taken);
                *item = SelectItem::ExprWithAlias {
                    expr: expr.clone(),
                    alias: Ident::new(name),
                };
            }
        }
        if let SelectItem::ExprWithAlias { alias, .. } = item {
            alias.quote_style = None;

            aliases.push(alias.value.clone());
        }
    }
    aliases.extend(
        select
            .lateral_views
            .iter()
            .flat_map(|view| &view.lateral_col_alias)
            .map(|alias| alias.value.clone()),
    );
    aliases
}

/// Whether a statement contains a name such as `column1`.
pub(super) fn has_long_value_names(sql: &str) -> bool {
    let words = sql.split(|c: char| !c.is_alphanumeric() && c != '_');
    words
        .filter_map(|word| word.split_at_checked(6))
        .any(|(start, number)| {
            start.eq_ignore_ascii_case("column") && number.parse::<u16>().is_ok()
        })
}

pub(super) fn is_relation(from: &[TableWithJoins], name: Option<&Ident>) -> bool {
    let is_name = |own: Option<&Ident>| {
        own.zip(name)
            .is_some_and(|(a, b)| a.value.eq_ignore_ascii_case(&b.value))
    };
    let mut relations = from.iter().flat_map(|table| {
        table
            .joins
            .iter()
            .map(|join| &join.relation)
            .chain([&table.relation])
    });
    relations.any(|relation| match relation {
        TableFactor::Table {
            alias: Some(alias), ..
        }
        | TableFactor::Derived {
            alias: Some(alias), ..
        }
        | TableFactor::Function {
            alias: Some(alias), ..
        }
        | TableFactor::NestedJoin {
            alias: Some(alias), ..
        } => is_name(Some(&alias.name)),
        TableFactor::Table { name, .. } => is_name(name.0.last().and_then(|part| part.as_ident())),
        TableFactor::NestedJoin {
            table_with_joins, ..
        } => is_relation(std::slice::from_ref(table_with_joins), name),
        _ => false,
    })
}

/// The lowercase name of a query's first column, without planning the query; `version` if it has none.
pub(crate) fn first_column(query: &Fragment) -> Result<String> {
    let query = query.query()?;
    let name = match query
        .body
        .as_select()
        .and_then(|select| select.projection.first())
    {
        Some(SelectItem::ExprWithAlias { alias, .. }) => Some(alias.value.as_str()),
        Some(SelectItem::UnnamedExpr(expression)) => own_name(expression),
        _ => None,
    };
    Ok(name.unwrap_or("version").to_ascii_lowercase())
}
