//! Schema evolution: adds the columns and struct fields that a `MERGE` or an `INSERT` assigns, in a commit before it.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};
use serde_json::json;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Result, TableSpec, types};
use tidegate_engine::TableEngine;

use crate::catalog::spec::{parse_spec, widens_types};
use crate::context::Context;
use crate::functions::{FieldMatch, check_fields, is_unnamed, position_of};
use crate::plan::Planner;
use crate::syntax::statement::{
    Action, Dml, DmlKind, InsertColumns, Merge, PartitionClause, Values, When,
};

pub(super) async fn evolve(
    context: &Context,
    writer: &TableEngine,
    table: &str,
    statement: &Dml,
) -> Result<()> {
    let mut planner = Planner::open(context).await?;
    let source = context
        .deadline
        .bound(Box::pin(source_columns(&mut planner, &statement.kind)))
        .await?;
    let stored = planner.reader.resolved(table).await?;
    let derive = |stored: &ResolvedSpec| {
        let fields = match &statement.kind {
            DmlKind::Merge(merge) => merged_fields(statement, merge, stored, &source),
            DmlKind::Insert {
                columns,
                partitions,
                ..
            } => inserted_fields(columns, partitions, stored, &source)?,
            _ => Vec::new(),
        };
        evolved(stored, &fields)
    };
    if derive(&stored)? != stored.spec {
        writer.alter_table_with(table, &derive).await?;
    }
    Ok(())
}

async fn source_columns(planner: &mut Planner<'_>, kind: &DmlKind) -> Result<Fields> {
    let plan = match kind {
        DmlKind::Merge(merge) => planner.query(&merge.source_query("*")?).await?,
        DmlKind::Insert { query, .. } => planner.query(query).await?,
        _ => return Ok(Fields::empty()),
    };
    Ok(planner.result_schema(&plan)?.fields().clone())
}

/// The source's columns, with only those of their fields that a clause writes to the target's field of the same name.
fn merged_fields(
    statement: &Dml,
    merge: &Merge,
    target: &ResolvedSpec,
    source: &Fields,
) -> Vec<Field> {
    let table = statement.alias.as_ref().or_else(|| statement.table.last());
    let is_table = |name: &String| {
        table.is_some_and(|table| table.eq_ignore_ascii_case(name))
            && target.find_column(name).is_none()
    };

    let mut paths: Vec<&[String]> = Vec::new();
    for clause in merge
        .clauses
        .iter()
        .filter(|clause| clause.when != When::NotMatchedBySource)
    {
        match &clause.action {
            Action::Insert(Values::Star(except)) | Action::Update(Values::Star(except)) => {
                let names = source.iter().map(|field| field.name());
                let names = names
                    .filter(|name| !except.iter().any(|other| other.eq_ignore_ascii_case(name)));
                paths.extend(names.map(std::slice::from_ref));
            }
            Action::Insert(Values::Assigned(values)) | Action::Update(Values::Assigned(values)) => {
                paths.extend(values.iter().map(|(name, _)| {
                    let qualifier = name[..name.len() - 1].iter().position(is_table);
                    &name[qualifier.map_or(0, |at| at + 1)..]
                }));
            }
            Action::Delete => {}
        }
    }
    assigned_parts(source, &paths)
}

/// The fields at which a path ends, and the structs that lead to them.
fn assigned_parts(fields: &Fields, paths: &[&[String]]) -> Vec<Field> {
    let part = |field: &FieldRef| {
        let below = paths
            .iter()
            .filter(|path| path[0].eq_ignore_ascii_case(field.name()));
        let below = Vec::from_iter(below.map(|path| &path[1..]));
        if below.iter().any(|path| path.is_empty()) {
            return Some(field.as_ref().clone());
        }
        let DataType::Struct(members) = field.data_type() else {
            return None;
        };
        let members = assigned_parts(members, &below);
        (!members.is_empty()).then(|| Field::new_struct(field.name(), members, true))
    };
    fields.iter().filter_map(part).collect()
}

/// The query's columns and fields, under the names of those that they go to. It fails if they would still not fit.
fn inserted_fields(
    columns: &InsertColumns,
    partitions: &PartitionClause,
    target: &ResolvedSpec,
    source: &Fields,
) -> Result<Vec<Field>> {
    let is_static = |field: &FieldRef| {
        let mut clause = partitions.columns.iter();
        clause.any(|(name, value)| value.is_some() && name.eq_ignore_ascii_case(field.name()))
    };
    let visible = target.spec.sql_schema(&target.layout()?.table_schema())?;
    let table: Fields = visible
        .fields()
        .iter()
        .filter(|field| !is_static(field))
        .cloned()
        .collect();
    let rule = FieldMatch::of_insert(matches!(columns, InsertColumns::ByName));

    let mut fields = Vec::new();
    for (at, field) in source.iter().enumerate() {
        let position = match columns {
            InsertColumns::ByPosition => (at < table.len()).then_some(at),
            InsertColumns::ByName => position_of(&table, field.name()),
            InsertColumns::Listed(names) => {
                names.get(at).and_then(|name| position_of(&table, name))
            }
        };
        match position.map(|position| &table[position]) {
            Some(column) => {
                let data_type =
                    with_fields(&target.spec, column.data_type(), field.data_type(), rule);
                check_fields(field.data_type(), column.name(), &data_type, rule)?;
                fields.push(Field::new(column.name(), data_type, true));
            }
            // The statement itself reports a listed column that is unknown, or a name that it would assign twice.
            None if matches!(columns, InsertColumns::Listed(_))
                || target.find_column(field.name()).is_some() =>
            {
                return Ok(Vec::new());
            }
            None => fields.push(field.as_ref().clone()),
        }
    }
    Ok(fields)
}

/// A stored type with the further struct fields of the source appended, at any depth. Stored fields keep their types,
/// unless the table widens them.
fn with_fields(
    spec: &TableSpec,
    stored: &DataType,
    source: &DataType,
    rule: FieldMatch,
) -> DataType {
    let extended = |stored: &FieldRef, source: &FieldRef| {
        let data_type = with_fields(spec, stored.data_type(), source.data_type(), rule);
        Arc::new(stored.as_ref().clone().with_data_type(data_type))
    };
    match (stored, source) {
        (DataType::List(stored), DataType::List(source)) => {
            DataType::List(extended(stored, source))
        }
        (DataType::Map(stored, is_sorted), DataType::Map(source, _)) => {
            DataType::Map(extended(stored, source), *is_sorted)
        }
        (DataType::Struct(stored), DataType::Struct(source)) => {
            let mut fields = stored.to_vec();
            for (at, field) in source.iter().enumerate() {
                match rule.destination(at, field, stored) {
                    Some(position) => fields[position] = extended(&stored[position], field),
                    // The values of `struct(1, 2)` are meant for the stored fields, so the statement fails instead.
                    None if rule == FieldMatch::Name && is_unnamed(at, field) => {}
                    None if position_of(stored, field.name()).is_none() => {
                        fields.push(Arc::clone(field));
                    }
                    None => {}
                }
            }
            DataType::Struct(fields.into())
        }
        _ if widens_types(spec) && types::widens_to(stored, source) => source.clone(),
        _ => stored.clone(),
    }
}

/// The table's spec with these columns, and with their fields.
fn evolved(stored: &ResolvedSpec, fields: &[Field]) -> Result<TableSpec> {
    let known = Vec::from_iter(stored.columns.iter().map(|known| known.column.clone()));
    let (mut columns, mut added) = (known.clone(), Vec::new());
    let mut spec = stored.spec.clone();
    for field in fields {
        let Some(column) = columns
            .iter_mut()
            .find(|column| column.name.eq_ignore_ascii_case(field.name()))
        else {
            added.push((
                field.name(),
                spec.declare_sql_type(field.name(), field.data_type())?,
            ));
            continue;
        };
        let old = Schema::new(vec![Field::new(&column.name, column.data_type()?, true)]);
        let old = stored.spec.sql_schema(&old)?;
        let new = with_fields(
            &stored.spec,
            old.field(0).data_type(),
            field.data_type(),
            FieldMatch::Name,
        );
        if new != *old.field(0).data_type() {
            column.type_name = spec.declare_sql_type(&column.name, &new)?;
        }
    }
    if columns == known && added.is_empty() {
        return Ok(stored.spec.clone());
    }

    if let Some(kept) = &mut spec.column_list {
        kept.extend(added.iter().map(|own| own.0.clone()));
    }
    let added = added
        .iter()
        .map(|(name, kind)| json!({"name": name, "type": kind}));
    let mut fields = json!(spec);
    fields["schema"] = columns.iter().map(|own| json!(own)).chain(added).collect();
    parse_spec(&fields)
}
