//! The names of selected columns, as Spark derives them, and `struct.*`.

use std::collections::HashSet;

use arrow::datatypes::DataType;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, Expr, Ident, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr,
    TableFactor, TableWithJoins, With,
};
use tidegate_change::Result;

use super::catalog::Catalog;
use crate::error::{invalid, unsupported};
use crate::syntax::Fragment;

/// The name of the column or struct field that an expression reads.
pub(super) fn own_name(expression: &Expr) -> Option<&Ident> {
    match expression {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(names) => names.last(),
        Expr::CompoundFieldAccess { access_chain, .. } => match access_chain.last()? {
            AccessExpr::Dot(Expr::Identifier(name)) => Some(name),
            _ => None,
        },
        Expr::Cast { expr, .. } | Expr::Nested(expr) => own_name(expr),
        _ => None,
    }
}

/// `name`, or `name_2` and so on if it is taken.
pub(super) fn unique(name: &str, taken: &mut HashSet<String>) -> String {
    let (mut candidate, mut number) = (name.to_owned(), 1);
    while !taken.insert(candidate.to_ascii_lowercase()) {
        number += 1;
        candidate = format!("{name}_{number}");
    }
    candidate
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
                SelectItem::ExprWithAlias { alias, .. } => Some(alias),
                _ => None,
            })
            .map(|name| name.value.to_ascii_lowercase()),
    );
    for item in &mut select.projection {
        if let SelectItem::UnnamedExpr(expr) = item {
            let text = expr.to_string();
            if !is_column(expr) || !selected.insert(text.to_ascii_lowercase()) {
                let name = unique(own_name(expr).map_or(&text, |name| &name.value), &mut taken);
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
    aliases
}

fn is_relation(from: &[TableWithJoins], name: Option<&Ident>) -> bool {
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

/// The path before `.*`, unless it names a relation.
pub(super) fn struct_path(item: &SelectItem, from: &[TableWithJoins]) -> Option<Vec<Ident>> {
    let SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) = item
    else {
        return None;
    };
    let path: Vec<_> = name
        .0
        .iter()
        .filter_map(|part| part.as_ident().cloned())
        .collect();
    (!is_relation(from, path.last())).then_some(path)
}

/// Replaces each `struct.*` by the struct's fields, and returns their names.
pub(super) fn expand_structs(
    select: &mut Select,
    with: Option<&With>,
    catalog: &Catalog<'_>,
) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for item in std::mem::take(&mut select.projection) {
        let Some(path) = struct_path(&item, &select.from) else {
            select.projection.push(item);
            continue;
        };
        if !item.to_string().ends_with('*') {
            return Err(unsupported("EXCEPT on the fields of a struct"));
        }
        let mut probe = Fragment::of("SELECT 1")?.query()?;
        probe.with = with.cloned();
        if let SetExpr::Select(own) = probe.body.as_mut() {
            own.from.clone_from(&select.from);
            own.projection = vec![SelectItem::UnnamedExpr(match path.as_slice() {
                [name] => Expr::Identifier(name.clone()),
                _ => Expr::CompoundIdentifier(path.clone()),
            })];
        }
        let plan = catalog.subquery(Expr::Subquery(probe))?;
        let DataType::Struct(fields) = plan.schema().field(0).data_type() else {
            return Err(invalid(format!("{item}: expected a table or a struct")));
        };
        for field in fields {
            let alias = Ident::new(field.name());
            let expr = Expr::CompoundIdentifier(path.iter().chain([&alias]).cloned().collect());
            select
                .projection
                .push(SelectItem::ExprWithAlias { expr, alias });
            names.push(field.name().clone());
        }
    }
    Ok(names)
}

/// The lowercase name of a query's first column, without planning the query; `version` if it has none.
pub(crate) fn first_column(query: &Fragment) -> Result<String> {
    let query = query.query()?;
    let name = match query
        .body
        .as_select()
        .and_then(|select| select.projection.first())
    {
        Some(SelectItem::ExprWithAlias { alias, .. }) => Some(alias),
        Some(SelectItem::UnnamedExpr(expression)) => own_name(expression),
        _ => None,
    };
    Ok(name
        .map_or("version", |name| &name.value)
        .to_ascii_lowercase())
}
