//! Rewrites of a `SELECT` that need to know the columns of its relations.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::datatypes::{DataType, Fields};
use datafusion::common::{Column, DFSchemaRef};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, GroupByExpr, Ident, NamedWindowExpr, OrderByKind, Query, Select,
    SelectItem, SetExpr, TableWithJoins, With,
};
use tidegate_change::Result;
use tidegate_expression::spark::syntax::{as_call, own_name, substitute, visit_own};

use super::grouping_sets::{self, has_grouping_sets, set_default_frames};
use super::{generators, joins, order, wildcards};
use crate::error::{invalid, unsupported};
use crate::plan::catalog::Catalog;
use crate::plan::columns::{is_relation, unique};
use crate::syntax::Fragment;

/// Most terms that the references to earlier aliases in one `SELECT` may expand to.
const EXPANDED_TERMS_MAX: usize = 20_000;

/// Names that stand for expressions, in lowercase: the keys of `USING`, and `window`.
pub(super) type Definitions = HashMap<String, Expr>;

/// Finds columns and types by planning parts of a query.
pub(super) struct Probe<'a> {
    pub(super) catalog: &'a Catalog<'a>,
    /// The CTEs in scope.
    pub(super) with: &'a dyn Fn() -> Option<With>,
    /// The original spelling of columns, by lowercase name.
    pub(super) spellings: &'a HashMap<String, String>,
    /// The `FROM` clauses of the queries around it, the nearest last. They are not reshaped yet.
    pub(super) outer: &'a [Vec<TableWithJoins>],
}

impl Probe<'_> {
    /// The schema of `SELECT item FROM from`, or of `SELECT *`.
    pub(super) fn schema(
        &self,
        from: &[TableWithJoins],
        item: Option<SelectItem>,
    ) -> Result<DFSchemaRef> {
        // The outer relations are planned only if the query needs them.
        self.schema_within(from, item.clone(), &[])
            .or_else(|error| {
                let outer = self.outer_schemas();
                if outer.is_empty() {
                    return Err(error);
                }
                self.schema_within(from, item, &outer)
            })
    }

    /// The columns of each outer relation that can be planned. The one that contains this query may not be.
    pub(super) fn outer_schemas(&self) -> Vec<DFSchemaRef> {
        let mut schemas = Vec::new();
        for table in self.outer.iter().flatten() {
            let joined = table.joins.iter().map(|join| &join.relation);
            for relation in [&table.relation].into_iter().chain(joined) {
                let alone = TableWithJoins {
                    relation: relation.clone(),
                    joins: Vec::new(),
                };
                schemas.extend(self.schema_within(&[alone], None, &schemas).ok());
            }
        }
        schemas
    }

    fn schema_within(
        &self,
        from: &[TableWithJoins],
        item: Option<SelectItem>,
        outer: &[DFSchemaRef],
    ) -> Result<DFSchemaRef> {
        let mut probe = Fragment::of("SELECT *")?.query()?;
        probe.with = (self.with)();
        if let SetExpr::Select(own) = probe.body.as_mut() {
            own.from = from.to_vec();
            own.projection.splice(..usize::from(item.is_some()), item);
        }
        Ok(Arc::clone(
            self.catalog
                .correlated_subquery(Expr::Subquery(probe), outer)?
                .schema(),
        ))
    }

    pub(super) fn columns(&self, from: &[TableWithJoins]) -> Result<Vec<Column>> {
        Ok(self.schema(from, None)?.columns())
    }

    /// The fields of a struct, or of the structs in an array if `is_array` is set.
    pub(super) fn fields(
        &self,
        from: &[TableWithJoins],
        value: &Expr,
        is_array: bool,
    ) -> Result<Fields> {
        let schema = self.schema(from, Some(SelectItem::UnnamedExpr(value.clone())))?;
        let data_type = match schema.field(0).data_type() {
            DataType::List(item) if is_array => item.data_type(),
            other => other,
        };
        match data_type {
            DataType::Struct(fields) => Ok(fields.clone()),
            _ => Err(invalid(format!("{value}.*: expected a table or a struct"))),
        }
    }
}

/// A reference to a column.
pub(super) fn reference(column: &Column) -> Expr {
    let qualifier = column
        .relation
        .iter()
        .flat_map(|relation| relation.to_vec());
    match column.relation {
        Some(_) => Expr::CompoundIdentifier(
            qualifier
                .chain([column.name.clone()])
                .map(Ident::new)
                .collect(),
        ),
        None => Expr::Identifier(Ident::new(&column.name)),
    }
}

pub(super) fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp {
        left: Box::new(left),
        op,
        right: Box::new(right),
    }
}

pub(super) fn value_of(item: &mut SelectItem) -> Option<&mut Expr> {
    match item {
        SelectItem::UnnamedExpr(expr)
        | SelectItem::ExprWithAlias { expr, .. }
        | SelectItem::ExprWithAliases { expr, .. } => Some(expr),
        _ => None,
    }
}

pub(super) fn name_of(item: &SelectItem) -> Option<&str> {
    match item {
        SelectItem::UnnamedExpr(expr) => own_name(expr),
        SelectItem::ExprWithAlias { alias, .. } => Some(&alias.value),
        _ => None,
    }
}

/// Selects a value under a name. A column that has this name keeps its qualifier.
pub(super) fn item(value: Expr, name: &str, from: &[TableWithJoins]) -> SelectItem {
    match &value {
        Expr::CompoundIdentifier(names)
            if is_relation(from, names.iter().nth_back(1))
                && own_name(&value).is_some_and(|own| own.eq_ignore_ascii_case(name)) =>
        {
            SelectItem::UnnamedExpr(value)
        }
        _ => SelectItem::ExprWithAlias {
            expr: value,
            alias: Ident::new(name),
        },
    }
}

/// The expressions outside of the select list and of `FROM`.
fn clauses(select: &mut Select) -> Vec<&mut Expr> {
    let mut all: Vec<_> = [
        &mut select.selection,
        &mut select.having,
        &mut select.qualify,
    ]
    .into_iter()
    .flatten()
    .collect();
    if let GroupByExpr::Expressions(keys, _) = &mut select.group_by {
        all.extend(keys);
    }
    for window in &mut select.named_window {
        if let NamedWindowExpr::WindowSpec(spec) = &mut window.1 {
            all.extend(
                spec.partition_by
                    .iter_mut()
                    .chain(spec.order_by.iter_mut().map(|key| &mut key.expr)),
            );
        }
    }
    all
}

pub(super) fn define(expression: &mut Expr, definitions: &Definitions, from: &[TableWithJoins]) {
    if !definitions.is_empty() {
        substitute(expression, &mut |name, has_fields| {
            let is_qualifier = has_fields && is_relation(from, Some(&Ident::new(name)));
            definitions.get(name).filter(|_| !is_qualifier).cloned()
        });
    }
}

/// Returns the new names of columns, and the definitions that `ORDER BY` still needs.
pub(super) fn reshape(
    select: &mut Select,
    probe: &Probe<'_>,
) -> Result<(Vec<String>, Definitions)> {
    joins::name_subqueries(&mut select.from, probe);
    order::group_by_column_all(select, probe);
    let merged = joins::expand_using(&mut select.from, probe)?;
    let mut definitions: Definitions = merged.iter().flat_map(|join| join.keys.clone()).collect();
    generators::join_laterals(select, &definitions)?;
    definitions.extend(time_window(select)?);
    let from = select.from.clone();
    for own in &mut select.projection {
        match own {
            SelectItem::UnnamedExpr(Expr::Identifier(name))
                if let Some(value) = definitions.get(&name.value.to_ascii_lowercase()) =>
            {
                *own = item(value.clone(), &name.value, &from);
            }
            _ => value_of(own)
                .into_iter()
                .for_each(|value| define(value, &definitions, &from)),
        }
    }
    clauses(select)
        .into_iter()
        .for_each(|clause| define(clause, &definitions, &from));
    let mut names = wildcards::expand(select, &merged, &definitions, probe)?;
    replace_column(select, probe)?;
    if generators::needs_lateral_views(select) {
        expand_aliases(select, probe, generators::is_generator)?;
        names.extend(generators::move_to_lateral_views(select, probe)?);
    }
    expand_aliases(select, probe, |_| false)?;
    let grouping_id = grouping_sets::correct(select, probe)?;
    names.extend(generators::expand_selected(select, probe)?);
    if !definitions.is_empty() {
        rename_repeated(&mut select.projection);
    }
    definitions.extend(grouping_id);
    Ok((names, definitions))
}

/// Puts the value of the pipe operator `SET` in the place of its column.
fn replace_column(select: &mut Select, probe: &Probe<'_>) -> Result<()> {
    let Some(SelectItem::ExprWithAlias { expr, alias }) = select.projection.last() else {
        return Ok(());
    };
    let Some(name) = alias.value.strip_prefix(crate::syntax::REPLACEMENT) else {
        return Ok(());
    };
    let columns = probe.columns(&select.from)?;
    let position = columns
        .iter()
        .position(|own| own.name.eq_ignore_ascii_case(name));
    let position = position.ok_or_else(|| invalid(format!("SET: column {name} does not exist")))?;
    let mut items = Vec::from_iter(
        columns
            .iter()
            .map(|own| SelectItem::UnnamedExpr(reference(own))),
    );
    items[position] = SelectItem::ExprWithAlias {
        expr: expr.clone(),
        alias: Ident::new(&columns[position].name),
    };
    select.projection = items;
    Ok(())
}

/// DataFusion cannot return `a.id` beside a computed `id`.
fn rename_repeated(items: &mut [SelectItem]) {
    let computed = items
        .iter()
        .filter(|item| matches!(item, SelectItem::ExprWithAlias { .. }));
    let mut taken: HashSet<_> = computed
        .filter_map(name_of)
        .map(str::to_ascii_lowercase)
        .collect();
    let mut selected = HashSet::new();
    for item in items {
        if let SelectItem::UnnamedExpr(expr) = item
            && let Some(name) = own_name(expr).map(str::to_ascii_lowercase)
            && (taken.contains(&name) || !selected.insert(expr.to_string().to_ascii_lowercase()))
        {
            taken.insert(name.clone());
            let alias = Ident::new(unique(&name, &mut taken));
            *item = SelectItem::ExprWithAlias {
                expr: expr.clone(),
                alias,
            };
        }
    }
}

/// Applies a `SELECT`'s definitions to `ORDER BY`, where a selected column of the same name wins.
pub(super) fn define_order(query: &mut Query, mut definitions: Definitions) {
    if let (SetExpr::Select(select), Some(OrderByKind::Expressions(keys))) = (
        &*query.body,
        query.order_by.as_mut().map(|order| &mut order.kind),
    ) {
        for item in &select.projection {
            let name = name_of(item).unwrap_or_default().to_ascii_lowercase();
            if definitions.remove(&name).is_some()
                && let SelectItem::UnnamedExpr(column) = item
            {
                definitions.insert(name, column.clone());
            }
        }
        for key in keys {
            if has_grouping_sets(select) {
                set_default_frames(&mut key.expr);
                grouping_sets::lower_grouping_ids(&mut key.expr);
            }
            define(&mut key.expr, &definitions, &select.from);
        }
    }
}

/// `GROUP BY window(time, …)` defines the column `window`, and drops the rows without a time.
fn time_window(select: &mut Select) -> Result<Option<(String, Expr)>> {
    let is_window = |value: &Expr| as_call(value).is_some_and(|(name, _)| name == "window");
    let mut windows: Vec<_> = select
        .projection
        .iter_mut()
        .filter_map(value_of)
        .filter(|value| is_window(value))
        .map(|value| value.clone())
        .collect();
    let mut definition = None;
    if let GroupByExpr::Expressions(keys, _) = &select.group_by {
        definition = keys.iter().find(|key| is_window(key)).cloned();
        windows.extend(keys.iter().filter(|key| is_window(key)).cloned());
    }
    let Some(window) = windows.pop() else {
        return Ok(None);
    };
    if windows
        .iter()
        .any(|other| !other.to_string().eq_ignore_ascii_case(&window.to_string()))
    {
        return Err(unsupported("more than one time window in a SELECT"));
    }
    let conditions = select.selection.take().into_iter();
    select.selection = Some(
        conditions.fold(Expr::IsNotNull(Box::new(window)), |has_time, own| {
            binary(own, BinaryOperator::And, has_time)
        }),
    );
    Ok(definition.map(|window| ("window".to_owned(), window)))
}

/// Replaces references to an earlier alias of the select list. A column of the same name wins.
fn expand_aliases(
    select: &mut Select,
    probe: &Probe<'_>,
    is_skipped: fn(&Expr) -> bool,
) -> Result<()> {
    let (mut aliases, mut columns, mut terms) =
        (HashMap::<String, (Expr, usize, bool)>::new(), None, 0);
    let (from, mut repeats_random) = (&select.from, false);
    for item in &mut select.projection {
        let Some(value) = value_of(item) else {
            continue;
        };
        substitute(value, &mut |name, has_fields| {
            let (value, size, is_random) = aliases
                .get(name)
                .filter(|_| !has_fields || !is_relation(from, Some(&Ident::new(name))))?;
            // If the relations cannot be planned alone, the name stays, and planning reports what is wrong.
            let columns = columns.get_or_insert_with(|| {
                if from.is_empty() {
                    Some(Vec::new())
                } else {
                    probe.columns(from).ok()
                }
            });
            if columns.as_ref()?.iter().any(|column| column.name == name) {
                return None;
            }
            (terms, repeats_random) = (terms + size, repeats_random || *is_random);
            (terms <= EXPANDED_TERMS_MAX).then(|| Expr::Nested(Box::new(value.clone())))
        });
        if terms > EXPANDED_TERMS_MAX || repeats_random {
            return Err(unsupported(
                "a reference to the alias of a random or very large expression",
            )
            .with_hint("compute it in a subquery"));
        }
        if let SelectItem::ExprWithAlias { expr, alias } = item
            && !is_skipped(expr)
        {
            let (mut size, mut is_random) = (0, false);
            visit_own(expr, &mut |part, _| {
                size += if matches!(
                    part,
                    Expr::Subquery(_) | Expr::InSubquery { .. } | Expr::Exists { .. }
                ) {
                    EXPANDED_TERMS_MAX / 8
                } else {
                    1
                };
                is_random |= as_call(part).is_some_and(|(name, _)| {
                    ["monotonically_increasing_id", "rand", "random", "uuid"]
                        .contains(&name.as_str())
                });
            });
            aliases.insert(
                alias.value.to_ascii_lowercase(),
                (expr.clone(), size, is_random),
            );
        }
    }
    Ok(())
}
