//! Corrects how DataFusion plans a `GROUP BY` with `ROLLUP`, `CUBE` or `GROUPING SETS`.

use datafusion::common::{Column, get_target_functional_dependencies};
use datafusion::sql::sqlparser::ast::{
    Expr, GroupByExpr, GroupByWithModifier, Ident, NamedWindowExpr, Select, SelectItem, Value,
    WindowSpec, WindowType,
};
use tidegate_change::Result;
use tidegate_expression::spark::syntax::{as_call, call, visit_own};

use super::select::{self, Definitions, Probe, define, reference, value_of};
use crate::error::{invalid, unsupported};

/// Hive's name for `grouping_id()`.
const GROUPING_ID: &str = "grouping__id";

pub(super) fn has_grouping_sets(select: &Select) -> bool {
    let is_set =
        |key: &Expr| matches!(key, Expr::Rollup(_) | Expr::Cube(_) | Expr::GroupingSets(_));
    match &select.group_by {
        GroupByExpr::Expressions(keys, modifiers) => {
            !modifiers.is_empty() || keys.iter().any(is_set)
        }
        GroupByExpr::All(modifiers) => !modifiers.is_empty(),
    }
}

/// Returns the definition of `grouping__id`, which `ORDER BY` may use too.
pub(super) fn correct(select: &mut Select, probe: &Probe<'_>) -> Result<Definitions> {
    if !has_grouping_sets(select) {
        return Ok(Definitions::new());
    }
    let definitions = Definitions::from([(
        GROUPING_ID.to_owned(),
        grouping_id(all_keys(select, probe)?),
    )]);
    let values = select.projection.iter_mut().filter_map(value_of);
    for value in values.chain(&mut select.having).chain(&mut select.qualify) {
        lower_grouping_ids(value);
        define(value, &definitions, &[]);
    }
    // The name of a selected column is lost when it is replaced.
    for item in &mut select.projection {
        if matches!(item, SelectItem::UnnamedExpr(value) if *value == definitions[GROUPING_ID]) {
            *item = select::item(definitions[GROUPING_ID].clone(), GROUPING_ID, &[]);
        }
    }

    select.group_by = GroupByExpr::Expressions(explicit_sets(select, probe)?, Vec::new());
    let values = select.projection.iter_mut().filter_map(value_of);
    values
        .chain(&mut select.qualify)
        .for_each(set_default_frames);
    for window in &mut select.named_window {
        if let NamedWindowExpr::WindowSpec(spec) = &mut window.1 {
            set_default_frame(spec);
        }
    }
    Ok(definitions)
}

/// A `BIGINT` with a bit for each key that a row's set leaves out. The first key has the highest.
fn grouping_id(keys: Vec<Expr>) -> Expr {
    call("bigint", vec![call("grouping", keys)])
}

/// Writes `grouping_id()` as `grouping__id`, and `grouping_id(keys)` with DataFusion's function.
pub(super) fn lower_grouping_ids(value: &mut Expr) {
    visit_own(value, &mut |part, _| match as_call(part) {
        Some((name, keys)) if name == "grouping_id" && keys.is_empty() => {
            *part = Expr::Identifier(Ident::new(GROUPING_ID));
        }
        Some((name, keys)) if name == "grouping_id" => {
            *part = grouping_id(keys.into_iter().cloned().collect());
        }
        _ => {}
    });
}

/// The distinct keys of all sets, in the order of their first use.
fn all_keys(select: &Select, probe: &Probe<'_>) -> Result<Vec<Expr>> {
    let mut keys = Vec::new();
    if let GroupByExpr::Expressions(items, _) = &select.group_by {
        for item in items {
            let members = match item {
                Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) => sets.concat(),
                plain => vec![plain.clone()],
            };
            for member in &members {
                let key = resolve_position(member, select, probe)?;
                if !keys.contains(&key) {
                    keys.push(key);
                }
            }
        }
    }
    Ok(keys)
}

/// Lists the sets of a `ROLLUP` or `CUBE` with an element of several keys, which DataFusion rejects.
fn list_sets(key: &mut Expr) {
    let sets = match key {
        Expr::Rollup(elements) if elements.iter().any(|keys| keys.len() > 1) => {
            Vec::from_iter((0..=elements.len()).map(|count| elements[..count].concat()))
        }
        Expr::Cube(elements) if elements.iter().any(|keys| keys.len() > 1) => {
            elements.iter().fold(vec![Vec::new()], |without, element| {
                let with = without.iter().map(|set| [set.as_slice(), element].concat());
                [without.clone(), with.collect()].concat()
            })
        }
        _ => return,
    };
    *key = Expr::GroupingSets(sets);
}

/// Turns each plain key into a set. DataFusion would add the columns that plain keys determine to every set, even
/// those that a set leaves out.
fn explicit_sets(select: &Select, probe: &Probe<'_>) -> Result<Vec<Expr>> {
    let GroupByExpr::Expressions(keys, modifiers) = &select.group_by else {
        return Err(unsupported("GROUP BY ALL with grouping sets"));
    };
    let elements = || keys.iter().map(|key| vec![key.clone()]).collect();
    let mut keys = match modifiers.as_slice() {
        [] => keys.clone(),
        // DataFusion ignores the sets of `GROUP BY a, b GROUPING SETS (…)`.
        [GroupByWithModifier::GroupingSets(sets)] => vec![sets.clone()],
        [GroupByWithModifier::Rollup] => vec![Expr::Rollup(elements())],
        [GroupByWithModifier::Cube] => vec![Expr::Cube(elements())],
        [other, ..] => return Err(unsupported(&other.to_string())),
    };
    keys.iter_mut().for_each(list_sets);
    let set_of = |key: Expr| Expr::GroupingSets(vec![vec![key]]);
    let (mut plain, mut members) = (Vec::new(), Vec::new());
    for key in &mut keys {
        if let Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) = key {
            for member in sets.iter_mut().flatten() {
                *member = resolve_position(member, select, probe)?;
                members.push(member.clone());
            }
        } else {
            let value = resolve_position(key, select, probe)?;
            *key = set_of(value.clone());
            plain.push(value);
        }
    }
    let mut implicit = determined_columns(&plain, select, probe);
    if !implicit.is_empty() {
        let named = plain.iter().chain(&members);
        let named = Vec::from_iter(named.filter_map(|key| column_of(key, select, probe)));
        implicit.retain(|column| !named.contains(column));
    }
    keys.extend(implicit.iter().map(reference).map(set_of));
    Ok(keys)
}

/// Replaces a position with the selected value. DataFusion takes a position inside a set for a constant.
fn resolve_position(key: &Expr, select: &Select, probe: &Probe<'_>) -> Result<Expr> {
    let position = if let Expr::Value(literal) = key
        && let Value::Number(digits, false) = &literal.value
        && let Ok(position) = digits.parse::<usize>()
    {
        position
    } else {
        return Ok(key.clone());
    };
    let mut values = Vec::new();
    for mut item in select.projection.iter().cloned() {
        if let Some(value) = value_of(&mut item) {
            values.push(value.clone());
        } else {
            let columns = probe.schema(&select.from, Some(item))?.columns();
            values.extend(columns.iter().map(reference));
        }
    }
    let value = position.checked_sub(1).and_then(|index| values.get(index));
    value.cloned().ok_or_else(|| {
        let count = values.len();
        invalid(format!(
            "GROUP BY: expected a position from 1 to {count}, found {position}"
        ))
    })
}

/// The columns that may be selected without being grouped. Relations that cannot be planned alone have none.
fn determined_columns(keys: &[Expr], select: &Select, probe: &Probe<'_>) -> Vec<Column> {
    let columns = keys.iter().filter_map(|key| column_of(key, select, probe));
    let columns = Vec::from_iter(columns);
    if !columns.is_empty()
        && let Ok(schema) = probe.schema(&select.from, None)
        && let keys = Vec::from_iter(
            columns
                .iter()
                .map(|column| schema.maybe_index_of_column(column)),
        )
        && let Some(positions) = get_target_functional_dependencies(&schema, &keys)
    {
        let column = |position| Column::from(schema.qualified_field(position));
        return positions.into_iter().map(column).collect();
    }
    Vec::new()
}

/// The column that a key gives. A name that is not in `FROM` may be an alias of the select list.
fn column_of(key: &Expr, select: &Select, probe: &Probe<'_>) -> Option<Column> {
    let plan = |value: &Expr| {
        let item = SelectItem::UnnamedExpr(value.clone());
        probe.schema(&select.from, Some(item)).ok()?.columns().pop()
    };
    if let Expr::Nested(inner) = key {
        return column_of(inner, select, probe);
    }
    plan(key).or_else(|| {
        select.projection.iter().find_map(|item| match (item, key) {
            (SelectItem::ExprWithAlias { expr, alias }, Expr::Identifier(name))
                if alias.value.eq_ignore_ascii_case(&name.value) =>
            {
                plan(expr)
            }
            _ => None,
        })
    })
}

/// DataFusion's own default frame ignores ties if the order is unique in `FROM`, although grouping sets repeat it.
fn set_default_frame(spec: &mut WindowSpec) {
    if !spec.order_by.is_empty() {
        spec.window_frame.get_or_insert_default();
    }
}

pub(super) fn set_default_frames(value: &mut Expr) {
    visit_own(value, &mut |part, _| {
        if let Expr::Function(call) = part
            && let Some(WindowType::WindowSpec(spec)) = &mut call.over
        {
            set_default_frame(spec);
        }
    });
}
