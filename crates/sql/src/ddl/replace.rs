//! `CREATE OR REPLACE TABLE` of an existing table. Earlier versions stay readable.

use futures::FutureExt;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::spec::alter::alter;
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_engine::Embedded;
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::VIEW_DEFINITION;

use crate::catalog::spec::APPEND_ONLY;
use crate::context::Context;
use crate::dml::{self, NewTable};
use crate::outcome::Outcome;
use crate::syntax::Fragment;
use crate::syntax::statement::{Dml, DmlKind, InsertColumns};

pub(super) async fn replace(
    context: &Context,
    writer: &Embedded,
    stored: &ResolvedSpec,
    mut spec: TableSpec,
    query: Option<Fragment>,
) -> Result<Outcome> {
    let table = &stored.spec.name;
    spec.location = spec.location.or_else(|| stored.spec.location.clone());
    let mut altered = spec.clone();
    altered.dialect = stored.spec.dialect;
    let kept = alter(stored, altered.clone()).ok();
    let property = |name| stored.spec.properties.get(name);
    let is_same =
        |new: &ResolvedSpec| new.columns == stored.columns && new.spec.has_columns_of(&stored.spec);
    if kept.as_ref().is_some_and(is_same) && property(VIEW_DEFINITION).is_none() {
        return overwrite(context, writer, stored, altered, query)
            .boxed()
            .await;
    }
    if property(APPEND_ONLY).is_some_and(|value| value == "true") {
        let message = format!("table {table} only accepts inserts");
        return Err(Error::new(Code::AppendOnly, message)
            .with_hint(format!("set its property {APPEND_ONLY} to false")));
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
    writer: &Embedded,
    stored: &ResolvedSpec,
    spec: TableSpec,
    query: Option<Fragment>,
) -> Result<Outcome> {
    let table = &stored.spec.name;
    if spec.expectations != stored.spec.expectations {
        writer.alter_table(table, spec.clone()).await?;
    }
    let statement = Dml {
        table: vec![table.clone()],
        alias: None,
        kind: query.map_or(DmlKind::Truncate, |query| DmlKind::Insert {
            overwrite: true,
            replaced: None,
            columns: InsertColumns::ByPosition,
            query,
        }),
    };
    let outcome = dml::edit(context, writer, table, statement).boxed().await?;
    writer.alter_table(table, spec).await?;
    Ok(outcome)
}
