//! Generators such as `explode`, in the select list, in `FROM` and in `LATERAL VIEW`.

use datafusion::sql::sqlparser::ast::{
    ExceptSelectItem, Expr, FunctionArg, FunctionArgExpr, GroupByExpr, Ident, Join, JoinConstraint,
    JoinOperator, ObjectName, Select, SelectItem, TableAlias, TableAliasColumnDef, TableFactor,
    TableWithJoins, Value,
};
use tidegate_change::Result;
use tidegate_expression::spark::syntax::{as_call, call, is_aggregate, visit_own};

use super::alias_of;
use super::select::{Definitions, Probe, define, value_of};
use crate::error::{invalid, unsupported};

const NAMES: [&str; 4] = ["explode", "posexplode", "inline", "json_tuple"];

/// A call of a generator.
struct Generator {
    /// An array with a struct for each generated row.
    rows: Expr,
    /// Whether an input row without generated rows is kept.
    is_outer: bool,
}

fn is_name(name: &str) -> bool {
    NAMES.contains(&name.trim_end_matches("_outer"))
}

pub(in crate::plan) fn is_generator(value: &Expr) -> bool {
    as_call(value).is_some_and(|(name, _)| is_name(&name))
}

impl Generator {
    fn of(value: &Expr) -> Option<Self> {
        let (name, arguments) = as_call(value).filter(|(name, _)| is_name(name))?;
        let rows = call(
            &format!("__{}", name.trim_end_matches("_outer")),
            arguments.into_iter().cloned().collect(),
        );
        Some(Self {
            rows,
            is_outer: name.ends_with("_outer"),
        })
    }

    fn unnest(&self) -> &'static str {
        if self.is_outer {
            "unnest_outer"
        } else {
            "unnest"
        }
    }

    /// The form that `operators` plans.
    fn relation(mut self, alias: Option<TableAlias>, definitions: &Definitions) -> TableFactor {
        define(&mut self.rows, definitions, &[]);
        let name = ObjectName::from(vec![Ident::new(self.unnest())]);
        let args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(self.rows))];
        TableFactor::Function {
            lateral: false,
            name,
            args,
            with_ordinality: false,
            alias,
        }
    }
}

/// Marks `FROM explode(…)` as a generator, so that it is not opened as a table function.
pub(super) fn recognize(relation: &mut TableFactor) {
    if let TableFactor::Table {
        name,
        alias,
        args: Some(arguments),
        with_ordinality,
        ..
    } = relation
        && is_name(&name.to_string().to_ascii_lowercase())
    {
        let (name, args) = (name.clone(), std::mem::take(&mut arguments.args));
        *relation = TableFactor::Function {
            lateral: true,
            name,
            args,
            with_ordinality: *with_ordinality,
            alias: alias.take(),
        };
    }
}

fn lateral(
    relation: &TableFactor,
    is_outer: bool,
    definitions: &Definitions,
) -> Result<Option<TableFactor>> {
    let TableFactor::Function {
        name, args, alias, ..
    } = relation
    else {
        return Ok(None);
    };
    let values = args.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value))
        | FunctionArg::Named {
            arg: FunctionArgExpr::Expr(value),
            ..
        } => Some(value.clone()),
        _ => None,
    });
    let generator = values
        .collect::<Option<_>>()
        .and_then(|values| Generator::of(&call(&name.to_string(), values)));
    let mut generator = generator.ok_or_else(|| unsupported(&format!("LATERAL {name}")))?;
    generator.is_outer |= is_outer;
    Ok(Some(generator.relation(alias.clone(), definitions)))
}

fn alone(relation: TableFactor) -> TableWithJoins {
    TableWithJoins {
        relation,
        joins: Vec::new(),
    }
}

fn nested(table: TableWithJoins) -> TableFactor {
    TableFactor::NestedJoin {
        table_with_joins: Box::new(table),
        alias: None,
    }
}

fn cross(mut left: TableWithJoins, relation: TableFactor) -> TableWithJoins {
    left.joins.push(Join {
        relation,
        global: false,
        join_operator: JoinOperator::CrossJoin(JoinConstraint::None),
    });
    left
}

/// A generator that reads all relations before it.
fn after(earlier: Vec<TableWithJoins>, generator: TableFactor) -> TableWithJoins {
    match earlier
        .into_iter()
        .reduce(|left, right| cross(left, nested(right)))
    {
        Some(input) => alone(nested(cross(input, generator))),
        None => alone(generator),
    }
}

/// Makes each generator in `FROM` and each `LATERAL VIEW` the last relation of a parenthesized join.
pub(super) fn join_laterals(select: &mut Select, definitions: &Definitions) -> Result<()> {
    let mut from = Vec::new();
    for table in std::mem::take(&mut select.from) {
        let mut current = match lateral(&table.relation, false, definitions)? {
            Some(generator) => after(std::mem::take(&mut from), generator),
            None => alone(table.relation),
        };
        for join in table.joins {
            let is_outer = matches!(
                join.join_operator,
                JoinOperator::Left(_) | JoinOperator::LeftOuter(_)
            );
            match lateral(&join.relation, is_outer, definitions)? {
                Some(_) if !keeps_all(&join.join_operator) => {
                    return Err(unsupported("a join condition on a generator")
                        .with_hint("move it to WHERE"));
                }
                Some(generator) => current = after(vec![current], generator),
                None => current.joins.push(join),
            }
        }
        from.push(current);
    }
    for view in std::mem::take(&mut select.lateral_views) {
        let mut generator = Generator::of(&view.lateral_view)
            .ok_or_else(|| invalid(format!("LATERAL VIEW expects one of {}", NAMES.join(", "))))?;
        generator.is_outer |= view.outer;
        let columns = view
            .lateral_col_alias
            .into_iter()
            .map(|name| TableAliasColumnDef {
                name,
                data_type: None,
            });
        let alias = TableAlias {
            explicit: true,
            name: Ident::new(view.lateral_view_name.to_string()),
            columns: columns.collect(),
            at: None,
        };
        from = vec![after(from, generator.relation(Some(alias), definitions))];
    }
    select.from = from;
    Ok(())
}

fn keeps_all(operator: &JoinOperator) -> bool {
    use JoinOperator as J;
    match operator {
        J::Join(own) | J::Inner(own) | J::CrossJoin(own) | J::Left(own) | J::LeftOuter(own) => {
            match own {
                JoinConstraint::On(Expr::Value(condition)) => {
                    condition.value == Value::Boolean(true)
                }
                other => *other == JoinConstraint::None,
            }
        }
        _ => false,
    }
}

/// The generator that an item selects, and the names of its columns.
fn selected(
    item: &SelectItem,
    from: &[TableWithJoins],
    probe: &Probe<'_>,
) -> Result<Option<(Generator, Vec<String>)>> {
    let (value, aliases) = match item {
        SelectItem::UnnamedExpr(expr) => (expr, &[][..]),
        SelectItem::ExprWithAlias { expr, alias } => (expr, std::slice::from_ref(alias)),
        SelectItem::ExprWithAliases { expr, aliases } => (expr, aliases.as_slice()),
        _ => return Ok(None),
    };
    let Some(generator) = Generator::of(value) else {
        return Ok(None);
    };
    let names = if aliases.is_empty() {
        let fields = probe.fields(from, &generator.rows, true)?;
        fields.iter().map(|field| field.name().clone()).collect()
    } else {
        aliases.iter().map(|alias| alias.value.clone()).collect()
    };
    Ok(Some((generator, names)))
}

/// Whether the other items of a select list must see the rows of its generators, which DataFusion computes last.
///
/// That holds for a window function, another generator, or a use of a generated column. With aggregates, Spark also
/// computes a generator last.
pub(super) fn needs_lateral_views(select: &mut Select) -> bool {
    let mut values = select.projection.iter_mut().filter_map(value_of);
    if !values.any(|value| is_generator(value)) {
        return false;
    }

    let mut generators = 0;
    let mut aliases = Vec::new();
    let mut is_needed = false;
    let mut aggregates = select.having.is_some();
    for item in &mut select.projection {
        if let Some(value) = value_of(item) {
            generators += usize::from(is_generator(value));
            visit_own(value, &mut |part, _| match part {
                Expr::Function(call) if call.over.is_some() => is_needed = true,
                Expr::Function(call) => {
                    aggregates |= is_aggregate(&call.name.to_string().to_ascii_lowercase());
                }
                Expr::Identifier(name) => {
                    is_needed |= aliases.contains(&name.value.to_ascii_lowercase());
                }
                _ => {}
            });
        }
        if let SelectItem::ExprWithAliases { aliases: names, .. } = item {
            aliases.extend(names.iter().map(|name| name.value.to_ascii_lowercase()));
        }
    }
    let has_groups = select.group_by != GroupByExpr::Expressions(Vec::new(), Vec::new());
    (is_needed || generators > 1) && !aggregates && !has_groups
}

/// Turns the generators of a select list into lateral views, and returns the names of their columns.
pub(super) fn move_to_lateral_views(select: &mut Select, probe: &Probe<'_>) -> Result<Vec<String>> {
    let mut names = Vec::new();
    let mut hidden = Vec::new();
    // A later generator may use the columns of an earlier one, unless `FROM` has such a column.
    let mut generated = Definitions::new();
    let inputs = probe.columns(&select.from).unwrap_or_default();
    for mut item in std::mem::take(&mut select.projection) {
        if let Some(value) = value_of(&mut item).filter(|value| is_generator(value)) {
            define(value, &generated, &select.from);
        }
        let Some((generator, aliases)) = selected(&item, &select.from, probe)? else {
            select.projection.push(item);
            continue;
        };

        let mut relation = alias_of(Ident::new(format!("__tidegate_generator_{}", hidden.len())));
        for alias in aliases {
            let column = Ident::new(format!("__tidegate_generated_{}", hidden.len()));
            let value = Expr::Identifier(column.clone());
            let name = alias.to_ascii_lowercase();
            if !inputs.iter().any(|input| input.name == name) {
                generated.insert(name, value.clone());
            }
            select
                .projection
                .push(super::select::item(value, &alias, &[]));
            relation
                .columns
                .push(TableAliasColumnDef::from_name(&column.value));
            hidden.push(column);
            names.push(alias);
        }
        let relation = generator.relation(Some(relation), &Definitions::new());
        select.from = vec![after(std::mem::take(&mut select.from), relation)];
    }

    for item in &mut select.projection {
        if let (SelectItem::Wildcard(options), [first, others @ ..]) = (item, hidden.as_slice()) {
            let earlier = options.opt_except.take().into_iter();
            let earlier =
                earlier.flat_map(|except| [vec![except.first_element], except.additional_elements]);
            options.opt_except = Some(ExceptSelectItem {
                first_element: first.clone(),
                additional_elements: others.iter().cloned().chain(earlier.flatten()).collect(),
            });
        }
    }
    Ok(names)
}

/// Replaces a generator in the select list by its columns, and returns their names.
pub(super) fn expand_selected(select: &mut Select, probe: &Probe<'_>) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for item in std::mem::take(&mut select.projection) {
        let Some((generator, aliases)) = selected(&item, &select.from, probe)? else {
            select.projection.push(item);
            continue;
        };
        if !names.is_empty() {
            return Err(
                unsupported("more than one generator in a select list with aggregates")
                    .with_hint("use LATERAL VIEW"),
            );
        }
        let number = |number: usize| Expr::value(Value::Number(number.to_string(), false));
        for (index, alias) in aliases.iter().enumerate() {
            let row = call(generator.unnest(), vec![generator.rows.clone()]);
            let expr = call("__column", vec![row, number(index), number(aliases.len())]);
            select.projection.push(SelectItem::ExprWithAlias {
                expr,
                alias: Ident::new(alias),
            });
        }
        names = aliases;
    }
    Ok(names)
}
