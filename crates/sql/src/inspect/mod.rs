//! `SHOW` and `DESCRIBE`, with Databricks' column names.

mod create_statement;
mod describe;
mod lists;

use arrow::datatypes::DataType::{Int64, Utf8};
use futures::FutureExt;
use serde_json::json;
use tidegate_change::types::list_of;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::Reader;
use tidegate_engine::access::Permission;
use tidegate_query::Rows;

use crate::catalog::listing::{CatalogEntry, schemas_of, visible_entries};
use crate::catalog::{history, table_of};
use crate::context::Context;
use crate::outcome::{Outcome, rows_of};
use crate::plan::Planner;
use crate::plan::definitions::{EntryDefinition, ViewColumns};
use crate::session::known_settings::canonical_name;
use crate::syntax::statement::{ColumnDetail, Inspection, Name};
use crate::views::explain;
use create_statement::{create_statement, user_properties};

pub(crate) async fn run(context: &Context, what: Inspection) -> Result<Outcome> {
    let reader = context.engine.host.reader().await?;
    let rows = match what {
        Inspection::List {
            what,
            within,
            pattern,
        } => {
            lists::list(context, &reader, what, within, pattern.as_deref())
                .boxed()
                .await
        }
        Inspection::Schema(name) => schema(context, &reader, &name),
        Inspection::CreateStatement(name) => show_create(context, &reader, &name).boxed().await,
        Inspection::Refresh(name, definition) => {
            Box::pin(explain(context, &name, definition.as_deref())).await
        }
        Inspection::Columns(name, detail) => {
            describe::columns(context, &reader, &name, detail)
                .boxed()
                .await
        }
        Inspection::Query(query) => {
            let mut planner = Planner::open(context).await?;
            let plan = planner.describe(&query).await?;
            describe::unstored_columns(&*planner.result_schema(&plan)?, ColumnDetail::Types)
        }
        Inspection::Setting(key) => {
            let value = context.session.settings.get(&canonical_name(&key));
            let row = json!([key, value.map_or("<undefined>", String::as_str)]);
            rows_of(&[("key", Utf8), ("value", Utf8)], &[row])
        }
        Inspection::Detail(name) => detail(&reader, &inspected(context, &reader, &name)?).await,
        Inspection::History { table, limit } => {
            history(&reader, &inspected(context, &reader, &table)?, limit).await
        }
        Inspection::Properties(name) => {
            let table = inspected(context, &reader, &name)?;
            let properties = if let Some(view) = table_of(&reader, &table) {
                user_properties(&reader.resolved(&view).await?.spec)
            } else {
                let mut properties = reader.resolved(&table).await?.spec.properties;
                properties.extend(
                    reader
                        .snapshot(&table, None)
                        .await?
                        .metadata
                        .configuration
                        .clone(),
                );
                properties
            };
            let rows: Vec<_> = properties.iter().map(|property| json!(property)).collect();
            rows_of(&[("key", Utf8), ("value", Utf8)], &rows)
        }
    };
    rows.map(Outcome::query)
}

fn inspected(context: &Context, reader: &Reader, name: &Name) -> Result<String> {
    let table = context.session.namespace.table(name, reader);
    context.caller.require(Permission::Inspect(&table))?;
    Ok(table)
}

fn schema(context: &Context, reader: &Reader, name: &Name) -> Result<Rows> {
    let wanted = context.session.namespace.enter(name);
    let schemas = schemas_of(&visible_entries(reader, &context.caller));
    let Some(found) = schemas.iter().find(|schema| schema.matches(&wanted)) else {
        let message = format!("schema {} has no tables or views", name.join("."));
        return Err(Error::new(Code::NotFound, message));
    };
    rows_of(
        &[
            ("database_description_item", Utf8),
            ("database_description_value", Utf8),
        ],
        &[
            json!(["Catalog Name", found.catalog]),
            json!(["Namespace Name", found.schema]),
        ],
    )
}

async fn show_create(context: &Context, reader: &Reader, name: &Name) -> Result<Rows> {
    if context.session.view(name).is_some() {
        return Err(crate::error::unsupported(
            "SHOW CREATE TABLE of a temporary view",
        ));
    }
    let entry = CatalogEntry::find(reader, &inspected(context, reader, name)?);
    // The spec need not declare the columns that batches have added.
    let columns = reader.resolved(&entry.table).await?.columns;
    let mut table = EntryDefinition::load(context, reader, entry, ViewColumns::IfUsable).await?;
    table.spec.schema = Some(columns.into_iter().map(|known| known.column).collect());
    rows_of(
        &[("createtab_stmt", Utf8)],
        &[json!([create_statement(&table)?])],
    )
}

async fn detail(reader: &Reader, table: &str) -> Result<Rows> {
    let found = reader.describe(table).await?;
    let spec = &found.spec.spec;
    let columns = [
        ("format", Utf8),
        ("id", Utf8),
        ("name", Utf8),
        ("location", Utf8),
        ("partitionColumns", list_of(Utf8)),
        ("primaryKey", list_of(Utf8)),
        ("numFiles", Int64),
        ("sizeInBytes", Int64),
    ];
    rows_of(
        &columns,
        &[json!([
            "delta",
            found.id,
            table,
            found.location,
            spec.partition_by,
            spec.keys,
            found.files,
            found.bytes
        ])],
    )
}
