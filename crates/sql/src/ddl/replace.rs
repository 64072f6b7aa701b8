//! `CREATE OR REPLACE TABLE` of an existing table. Earlier versions stay readable.

use futures::FutureExt;
use tidegate_apply::not_null_property;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::spec::alter::alter;
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_engine::TableEngine;
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::VIEW_DEFINITION;

use crate::catalog::spec::APPEND_ONLY;
use crate::context::Context;
use crate::dml::{self, NewTable};
use crate::outcome::Outcome;
use crate::syntax::Fragment;
use crate::syntax::statement::{Dml, DmlKind};

pub(super) async fn replace(
    context: &Context,
    writer: &TableEngine,
    stored: &ResolvedSpec,
    mut spec: TableSpec,
    query: Option<Fragment>,
) -> Result<Outcome> {
    let table = &stored.spec.name;
    writer.require_sole_writer(table).await?;
    spec.location = spec.location.or_else(|| stored.spec.location.clone());
    let mut altered = spec.clone();
    altered.dialect = stored.spec.dialect;
    let kept = alter(stored, altered.clone()).ok();
    let property = |name| stored.spec.properties.get(name);
    if property(APPEND_ONLY).is_some_and(|value| value == "true") {
        let message = format!("table {table} only accepts inserts");
        return Err(Error::new(Code::AppendOnly, message)
            .with_hint(format!("set its property {APPEND_ONLY} to false")));
    }
    let is_same =
        |new: &ResolvedSpec| new.columns == stored.columns && new.spec.has_columns_of(&stored.spec);
    if kept.as_ref().is_some_and(is_same) && property(VIEW_DEFINITION).is_none() {
        return overwrite(context, writer, stored, altered, query)
            .boxed()
            .await;
    }
    if kept.is_none() {
        context.caller.require_on(Permission::Admin, table)?;
    }
    let replaces = true;
    dml::define(context, writer, NewTable { spec, replaces }, query).await
}

/// With the same columns, the table keeps its source positions, and its change feed continues.
async fn overwrite(
    context: &Context,
    writer: &TableEngine,
    stored: &ResolvedSpec,
    spec: TableSpec,
    query: Option<Fragment>,
) -> Result<Outcome> {
    let table = &stored.spec.name;
    // The new rows are checked against the stored constraints, so those change first.
    let changes_constraints = with_constraints_of(&spec, stored) != stored.spec;
    if changes_constraints {
        adopt_constraints(writer, table, &spec).await?;
    }
    let statement = Dml {
        table: vec![table.clone()],
        alias: None,
        kind: query.map_or(DmlKind::Truncate, |query| DmlKind::Define { query }),
    };
    match dml::edit(context, writer, table, statement).boxed().await {
        Ok(outcome) => {
            writer.alter_table(table, spec).await?;
            Ok(outcome)
        }
        Err(error) => {
            if changes_constraints
                && let Err(cause) = adopt_constraints(writer, table, &stored.spec).await
            {
                return Err(error.with_hint(format!(
                    "table {table} keeps the new constraints, because restoring its earlier ones failed: {cause}"
                )));
            }
            Err(error)
        }
    }
}

async fn adopt_constraints(writer: &TableEngine, table: &str, source: &TableSpec) -> Result<()> {
    let derive = |stored: &ResolvedSpec| Ok(with_constraints_of(source, stored));
    writer.alter_table_with(table, &derive).await?;
    Ok(())
}

/// The stored spec, with the expectations and the `NOT NULL` columns of `source`.
fn with_constraints_of(source: &TableSpec, stored: &ResolvedSpec) -> TableSpec {
    let mut spec = stored.spec.clone();
    spec.expectations.clone_from(&source.expectations);
    for known in &stored.columns {
        let key = not_null_property(&known.column.name);
        match source.properties.get(&key) {
            Some(value) => spec.properties.insert(key, value.clone()),
            None => spec.properties.remove(&key),
        };
    }
    spec
}
