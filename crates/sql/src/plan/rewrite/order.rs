//! The names in `GROUP BY` and `ORDER BY` that DataFusion resolves differently from Spark.

use datafusion::sql::sqlparser::ast::{
    Distinct, Expr, GroupByExpr, Ident, OrderByExpr, OrderByKind, Query, Select, SelectItem,
    SetExpr,
};
use tidegate_change::Result;
use tidegate_expression::spark::syntax::{substitute, visit_own};

use super::select::{Probe, name_of};
use super::subqueries::derived;
use crate::plan::columns::is_relation;
use crate::syntax::Fragment;

const ALL: &str = "all";

fn reads_column_all(select: &Select, probe: &Probe<'_>) -> bool {
    // The spellings have every name of the statement, so most statements need no probe.
    probe.spellings.contains_key(ALL)
        && probe
            .columns(&select.from)
            .is_ok_and(|columns| columns.iter().any(|column| column.name == ALL))
}

/// `GROUP BY all` means a column of that name, if there is one.
pub(super) fn group_by_column_all(select: &mut Select, probe: &Probe<'_>) {
    if let GroupByExpr::All(modifiers) = &select.group_by
        && reads_column_all(select, probe)
    {
        let column = Expr::Identifier(Ident::new(ALL));
        select.group_by = GroupByExpr::Expressions(vec![column], modifiers.clone());
    }
}

/// The same holds for `ORDER BY all`, which can also mean an alias.
pub(super) fn order_by_column_all(query: &mut Query, probe: &Probe<'_>) {
    let (SetExpr::Select(select), Some(order)) = (&*query.body, &mut query.order_by) else {
        return;
    };
    let mut names = select.projection.iter().filter_map(name_of);
    if let OrderByKind::All(options) = &order.kind
        && (names.any(|name| name.eq_ignore_ascii_case(ALL)) || reads_column_all(select, probe))
    {
        order.kind = OrderByKind::Expressions(vec![OrderByExpr {
            expr: Expr::Identifier(Ident::new(ALL)),
            options: options.clone(),
            with_fill: None,
        }]);
    }
}

/// Selects the sort keys that use a table's column whose name is also an alias, and drops them after the sort.
///
/// In `SELECT CAST(o.id AS STRING) AS id FROM o ORDER BY o.id`, DataFusion would select both `id` and `o.id`, which it
/// then rejects as ambiguous.
pub(super) fn select_hidden_keys(query: &mut Query) -> Result<()> {
    let (SetExpr::Select(select), Some(OrderByKind::Expressions(keys))) = (
        &mut *query.body,
        query.order_by.as_mut().map(|order| &mut order.kind),
    ) else {
        return Ok(());
    };
    if matches!(select.distinct, Some(Distinct::Distinct | Distinct::On(_))) {
        return Ok(());
    }

    let mut names = Vec::new();
    for key in keys {
        if !uses_hidden_column(&mut key.expr, select) {
            continue;
        }
        let name = format!("__tidegate_sorted_{}", names.len());
        let mut value = std::mem::replace(&mut key.expr, Expr::Identifier(Ident::new(&name)));
        substitute(&mut value, &mut |alias, has_fields| {
            let is_qualifier = has_fields && is_relation(&select.from, Some(&Ident::new(alias)));
            let aliased = aliased_value(select, alias).filter(|_| !is_qualifier)?;
            Some(Expr::Nested(Box::new(aliased.clone())))
        });
        select.projection.push(SelectItem::ExprWithAlias {
            expr: value,
            alias: Ident::new(&name),
        });
        names.push(name);
    }
    if names.is_empty() {
        return Ok(());
    }

    let with = query.with.take();
    let sorted = std::mem::replace(query, *Fragment::of("SELECT 1")?.query()?);
    let items = format!("* EXCEPT ({})", names.join(", "));
    *query = *derived(&items, Box::new(sorted), "", None)?;
    query.with = with;
    Ok(())
}

fn aliased_value<'a>(select: &'a Select, name: &str) -> Option<&'a Expr> {
    select.projection.iter().find_map(|item| match item {
        SelectItem::ExprWithAlias { expr, alias } if alias.value.eq_ignore_ascii_case(name) => {
            Some(expr)
        }
        _ => None,
    })
}

fn uses_hidden_column(key: &mut Expr, select: &Select) -> bool {
    // DataFusion finds a key that is selected as a whole.
    let is_key =
        |item: &SelectItem| matches!(item, SelectItem::ExprWithAlias { expr, .. } if expr == key);
    if select.projection.iter().any(is_key) {
        return false;
    }

    let mut is_hidden = false;
    visit_own(key, &mut |part, _| {
        if let Expr::CompoundIdentifier(names) = &*part {
            is_hidden |= names.windows(2).any(|pair| {
                is_relation(&select.from, Some(&pair[0]))
                    && aliased_value(select, &pair[1].value).is_some()
            });
        }
    });
    is_hidden
}
