//! The wildcards that DataFusion cannot expand: `struct.*`, `*` over merged join keys, and `*` as an argument.

use datafusion::common::Column;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectName, Select,
    SelectItem, SelectItemQualifiedWildcardKind, TableWithJoins, WildcardAdditionalOptions,
};
use tidegate_change::Result;
use tidegate_expression::spark::syntax::visit_own;

use super::joins::Merged;
use super::select::{Definitions, Probe, define, item, reference, value_of};
use crate::error::{unknown_column, unsupported};
use crate::plan::columns::is_relation;

struct Wildcards<'a> {
    from: &'a [TableWithJoins],
    merged: &'a [Merged],
    definitions: &'a Definitions,
    probe: &'a Probe<'a>,
}

fn path_of(name: &ObjectName) -> Vec<Ident> {
    name.0
        .iter()
        .filter_map(|part| part.as_ident().cloned())
        .collect()
}

/// The names after `EXCEPT`, in lowercase as plans have them.
fn exceptions(options: &mut WildcardAdditionalOptions) -> Vec<String> {
    let names = options.opt_except.iter_mut().flat_map(|except| {
        [&mut except.first_element]
            .into_iter()
            .chain(&mut except.additional_elements)
    });
    names
        .map(|name| {
            name.value.make_ascii_lowercase();
            name.value.clone()
        })
        .collect()
}

/// Removes the columns after `EXCEPT`. A name there may be qualified, as in `t.c`.
fn without(mut columns: Vec<(String, Expr)>, excepted: &[String]) -> Result<Vec<(String, Expr)>> {
    let is_named = |own: &String, (name, value): &(String, Expr)| {
        own.eq_ignore_ascii_case(name) || own.eq_ignore_ascii_case(&value.to_string())
    };
    if let Some(unknown) = excepted
        .iter()
        .find(|own| !columns.iter().any(|column| is_named(own, column)))
    {
        let mut parents = unknown.split('.').rev().skip(1);
        if parents.any(|parent| {
            columns
                .iter()
                .any(|(name, _)| name.eq_ignore_ascii_case(parent))
        }) {
            return Err(unsupported("a field of a struct in * EXCEPT")
                .with_hint("leave out the struct, and select its other fields"));
        }
        let known: Vec<_> = columns.into_iter().map(|(name, _)| name).collect();
        return Err(unknown_column(unknown, &known));
    }
    columns.retain(|column| !excepted.iter().any(|own| is_named(own, column)));
    Ok(columns)
}

/// Returns the names of the selected struct fields.
pub(super) fn expand(
    select: &mut Select,
    merged: &[Merged],
    definitions: &Definitions,
    probe: &Probe<'_>,
) -> Result<Vec<String>> {
    let wildcards = Wildcards {
        from: &select.from,
        merged,
        definitions,
        probe,
    };
    let mut names = Vec::new();
    for mut own in std::mem::take(&mut select.projection) {
        let (path, excepted) = match &mut own {
            SelectItem::Wildcard(options) => {
                let excepted = exceptions(options);
                let is_own = !merged.is_empty() || excepted.iter().any(|name| name.contains('.'));
                (is_own.then(Vec::new), excepted)
            }
            SelectItem::QualifiedWildcard(
                SelectItemQualifiedWildcardKind::ObjectName(name),
                options,
            ) => (
                Some(path_of(name)).filter(|path| !is_relation(&select.from, path.last())),
                exceptions(options),
            ),
            _ => (None, Vec::new()),
        };
        let Some(path) = path else {
            value_of(&mut own).map_or(Ok(()), |value| wildcards.expand_arguments(value))?;
            select.projection.push(own);
            continue;
        };
        let columns = without(wildcards.columns(&path)?, &excepted)?;
        for (name, value) in columns {
            select.projection.push(item(value, &name, &select.from));
            names.extend((!path.is_empty()).then_some(name));
        }
    }
    Ok(names)
}

impl Wildcards<'_> {
    /// The names and values that `path.*` stands for.
    fn columns(&self, path: &[Ident]) -> Result<Vec<(String, Expr)>> {
        if !path.is_empty() && !is_relation(self.from, path.last()) {
            if let Some(columns) = self.outer_columns(path) {
                return Ok(columns);
            }
            let mut parent = match path {
                [name] => Expr::Identifier(name.clone()),
                _ => Expr::CompoundIdentifier(path.to_vec()),
            };
            define(&mut parent, self.definitions, self.from);
            let field = |name: &str| Expr::CompoundFieldAccess {
                root: Box::new(Expr::Nested(Box::new(parent.clone()))),
                access_chain: vec![AccessExpr::Dot(Expr::Identifier(Ident::new(name)))],
            };
            let fields = self.probe.fields(self.from, &parent, false)?;
            return Ok(fields
                .iter()
                .map(|own| (own.name().clone(), field(own.name())))
                .collect());
        }
        let mut columns = Vec::new();
        for column in self.probe.columns(self.from)? {
            let table = column.relation.as_ref().map(|relation| relation.table());
            match (
                path.last(),
                self.merged
                    .iter()
                    .find(|join| join.inputs.contains(&column)),
            ) {
                (Some(name), _)
                    if !table.is_some_and(|table| table.eq_ignore_ascii_case(&name.value)) => {}
                (None, Some(join)) if join.inputs.first() == Some(&column) => {
                    columns.extend(join.outputs.iter().cloned());
                }
                (None, Some(_)) => {}
                _ => columns.push((column.name.clone(), reference(&column))),
            }
        }
        Ok(columns)
    }

    /// The columns of the nearest outer relation with this name.
    fn outer_columns(&self, path: &[Ident]) -> Option<Vec<(String, Expr)>> {
        let [name] = path else {
            return None;
        };
        let mut outer = self.probe.outer.iter();
        if !outer.any(|from| is_relation(from, Some(name))) {
            return None;
        }
        let is_named = |column: &Column| {
            let relation = column.relation.as_ref();
            relation.is_some_and(|relation| relation.table().eq_ignore_ascii_case(&name.value))
        };
        let mut relations = self.probe.outer_schemas().into_iter().rev();
        let columns = relations
            .find_map(|rows| Some(rows.columns()).filter(|all| all.iter().all(is_named)))?;
        let named = |column: &Column| (column.name.clone(), reference(column));
        Some(columns.iter().map(named).collect())
    }

    /// `struct(*)`, `hash(t.*)` and the like. `count(*)` counts rows.
    fn expand_arguments(&self, value: &mut Expr) -> Result<()> {
        let mut result = Ok(());
        visit_own(value, &mut |part, _| {
            if result.is_ok() {
                result = self.expand_call(part);
            }
        });
        result
    }

    fn expand_call(&self, call: &mut Expr) -> Result<()> {
        match call {
            Expr::Struct { values, .. } => {
                for value in std::mem::take(values) {
                    let columns = match &value {
                        Expr::Wildcard(_) => self.columns(&[])?,
                        Expr::QualifiedWildcard(name, _) => self.columns(&path_of(name))?,
                        _ => {
                            values.push(value);
                            continue;
                        }
                    };
                    values.extend(columns.into_iter().map(|(name, value)| Expr::Named {
                        expr: Box::new(value),
                        name: Ident::new(self.probe.spellings.get(&name).unwrap_or(&name)),
                    }));
                }
            }
            Expr::Function(function)
                if !function.name.to_string().eq_ignore_ascii_case("count") =>
            {
                let FunctionArguments::List(list) = &mut function.args else {
                    return Ok(());
                };
                for argument in std::mem::take(&mut list.args) {
                    let columns = match &argument {
                        FunctionArg::Unnamed(FunctionArgExpr::Wildcard) => self.columns(&[])?,
                        FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) => {
                            self.columns(&path_of(name))?
                        }
                        _ => {
                            list.args.push(argument);
                            continue;
                        }
                    };
                    list.args.extend(
                        columns
                            .into_iter()
                            .map(|(_, value)| FunctionArg::Unnamed(FunctionArgExpr::Expr(value))),
                    );
                }
            }
            _ => {}
        }
        Ok(())
    }
}
