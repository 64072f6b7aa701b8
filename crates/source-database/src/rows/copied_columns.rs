//! Finds the result columns of a `transform` that copy a column of its source. Pure.

use std::collections::BTreeMap;

use tidegate_expression::ast::{Expr, Select, SelectItem, SetExpr, Statement, TableFactor};
use tidegate_expression::sqlparser::dialect::GenericDialect;
use tidegate_expression::sqlparser::parser::Parser;
use tidegate_privacy::identity::has_word;

/// Passes facts about the source's columns to their copies. The columns of any other query than one `SELECT` from
/// `source` count as computed.
pub(crate) fn copied_columns<T: Clone>(
    sql: &str,
    source: &BTreeMap<String, T>,
) -> BTreeMap<String, T> {
    let copies = match Parser::parse_sql(&GenericDialect {}, sql).as_deref() {
        Ok([Statement::Query(query)]) if query.with.is_none() => query
            .body
            .as_select()
            .and_then(|select| copies_in(select, source)),
        _ => None,
    };
    copies.unwrap_or_default()
}

/// Whether a query names a column anywhere but as a whole item of its select list.
pub(super) fn computes_with(sql: &str, column: &str) -> bool {
    let mut statements = Parser::parse_sql(&GenericDialect {}, sql).unwrap_or_default();
    let [Statement::Query(query)] = statements.as_mut_slice() else {
        return has_word(sql, column);
    };
    if let SetExpr::Select(select) = &mut *query.body {
        select.projection.retain(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                !matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
            }
            SelectItem::Wildcard(options) => options.opt_replace.is_some(),
            _ => true,
        });
    }
    has_word(&query.to_string(), column)
}

fn copies_in<T: Clone>(
    select: &Select,
    source: &BTreeMap<String, T>,
) -> Option<BTreeMap<String, T>> {
    let qualifier = match &select.from.first()?.relation {
        TableFactor::Table { name, alias, .. }
            if name.to_string().eq_ignore_ascii_case("source") =>
        {
            alias
                .as_ref()
                .map_or("source", |alias| alias.name.value.as_str())
        }
        _ => return None,
    };
    let find = |value: &Expr| {
        let column = match value {
            Expr::Identifier(column) => column,
            Expr::CompoundIdentifier(parts)
                if parts.first()?.value.eq_ignore_ascii_case(qualifier) =>
            {
                parts.get(1)?
            }
            _ => return None,
        };
        let (name, fact) = source
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(&column.value))?;
        Some((name.clone(), fact.clone()))
    };
    let mut copies = BTreeMap::new();
    for item in &select.projection {
        let options = match item {
            SelectItem::Wildcard(options) => options,
            SelectItem::QualifiedWildcard(table, options)
                if table
                    .to_string()
                    .eq_ignore_ascii_case(&format!("{qualifier}.*")) =>
            {
                options
            }
            SelectItem::UnnamedExpr(value) => {
                copies.extend(find(value));
                continue;
            }
            SelectItem::ExprWithAlias { expr, alias } => {
                copies.extend(find(expr).map(|(_, fact)| (alias.value.clone(), fact)));
                continue;
            }
            _ => continue,
        };
        let mut kept = source.clone();
        if let Some(except) = &options.opt_except {
            for column in except
                .additional_elements
                .iter()
                .chain([&except.first_element])
            {
                kept.retain(|name, _| !name.eq_ignore_ascii_case(&column.value));
            }
        }
        copies.extend(kept);
    }
    Some(copies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_computed_column_is_no_copy_even_under_the_same_name() {
        let source = BTreeMap::from([("a".to_owned(), ()), ("b".to_owned(), ())]);
        for (sql, expected) in [
            ("SELECT * EXCEPT (a), lower(a) AS a FROM source", "b"),
            ("SELECT s.a AS c, t.b FROM source s JOIN t USING (id)", "c"),
            ("SELECT s.* FROM source s", "ab"),
            ("SELECT a FROM (SELECT lower(a) AS a FROM source)", ""),
        ] {
            assert_eq!(
                String::from_iter(copied_columns(sql, &source).into_keys()),
                expected,
                "{sql}"
            );
        }
    }
}
