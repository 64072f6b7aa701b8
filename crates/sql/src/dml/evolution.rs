//! `MERGE WITH SCHEMA EVOLUTION`: adds the source columns that the statement assigns, in a commit before the merge.

use arrow::datatypes::{Field, Schema};
use serde_json::json;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::variant::stored_type;
use tidegate_change::{Result, TableSpec, types};
use tidegate_engine::Embedded;

use crate::catalog::spec::parse_spec;
use crate::context::Context;
use crate::plan::Planner;
use crate::syntax::statement::{Action, Merge, Values};

/// Whether a clause writes this source column to the target column of the same name.
fn is_assigned(merge: &Merge, column: &Field, target: &ResolvedSpec) -> bool {
    let is_column = |name: &String| name.eq_ignore_ascii_case(column.name());
    merge.clauses.iter().any(|clause| match &clause.action {
        Action::Insert(values) | Action::Update(values) => match values {
            Values::Star(except) => !except.iter().any(is_column),
            Values::Assigned(values) => values.iter().any(|(name, _)| match name.as_slice() {
                [table, name, ..] if target.find_column(table).is_none() => is_column(name),
                path => path.first().is_some_and(is_column),
            }),
        },
        Action::Delete => false,
    })
}

pub(super) async fn evolve(
    context: &Context,
    writer: &Embedded,
    table: &str,
    merge: &Merge,
) -> Result<()> {
    let mut planner = Planner::open(context).await?;
    let plan = context
        .deadline
        .bound(planner.query(&merge.source_query("*")?))
        .await?;
    let source = planner.result_schema(&plan)?;
    let stored = planner.reader.resolved(table).await?;
    let derive = |stored: &ResolvedSpec| evolved(stored, merge, &source);
    if derive(&stored)? != stored.spec {
        writer.alter_table_with(table, &derive).await?;
    }
    Ok(())
}

/// The table's spec with the columns and fields of the source that the statement assigns.
fn evolved(stored: &ResolvedSpec, merge: &Merge, source: &Schema) -> Result<TableSpec> {
    let known: Vec<_> = stored
        .columns
        .iter()
        .map(|own| own.column.clone())
        .collect();
    let (mut columns, mut added) = (known.clone(), Vec::new());
    let mut spec = stored.spec.clone();
    for field in source
        .fields()
        .iter()
        .filter(|field| is_assigned(merge, field, stored))
    {
        let data_type = stored_type(field.data_type());
        match columns
            .iter_mut()
            .find(|own| own.name.eq_ignore_ascii_case(field.name()))
        {
            Some(column)
                if column.data_type()? != data_type
                    && types::gains_fields(&column.data_type()?, &data_type) =>
            {
                column.type_name = spec.declare_sql_type(&column.name, field.data_type())?;
            }
            Some(_) => {}
            None => added.push((
                field.name(),
                spec.declare_sql_type(field.name(), field.data_type())?,
            )),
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
