//! `SHOW` and `DESCRIBE`, with Databricks' column names.

use std::collections::BTreeMap;

use arrow::datatypes::DataType::{Boolean, Int64, Utf8};
use arrow::datatypes::Schema;
use futures::{FutureExt, StreamExt, stream};
use globset::GlobBuilder;
use serde_json::json;
use tidegate_change::Result;
use tidegate_change::types::list_of;
use tidegate_engine::Reader;
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::VIEW_PREFIX;
use tidegate_query::Rows;

use crate::catalog::spec::column_comment;
use crate::catalog::{history, table_of};
use crate::context::Context;
use crate::error::invalid;
use crate::outcome::{Outcome, rows_of};
use crate::plan::Planner;
use crate::session::{DEFAULT_CATALOG, Namespace};
use crate::syntax::statement::{Inspection, Name, PRIVATE};
use crate::syntax::types::sql_name;
use crate::syntax::{Fragment, quote_name};
use crate::views::explain;

/// Tables whose properties `SHOW TABLES` reads at once.
const CONCURRENT_READS: usize = 16;

pub(crate) async fn run(context: &Context, what: Inspection) -> Result<Outcome> {
    let reader = context.engine.host.reader().await?;
    let rows = match what {
        Inspection::Tables { namespace, pattern } => {
            tables(context, &reader, namespace, pattern.as_deref()).await
        }
        Inspection::Refresh(name, definition) => {
            Box::pin(explain(context, &name, definition.as_deref())).await
        }
        Inspection::Columns(name) => columns(context, &reader, &name).await,
        Inspection::Query(query) => {
            let mut planner = Planner::open(context).await?;
            let plan = planner.describe(&query).await?;
            column_rows(&*planner.result_schema(&plan)?, &BTreeMap::new())
        }
        Inspection::Setting(key) => {
            let value = context.session.settings.get(&key);
            let row = json!([key, value.map_or("<undefined>", String::as_str)]);
            rows_of(&[("key", Utf8), ("value", Utf8)], &[row])
        }
        Inspection::Detail(name) => detail(&reader, &inspected(context, &reader, &name)?).await,
        Inspection::History { table, limit } => {
            history(&reader, &inspected(context, &reader, &table)?, limit).await
        }
        Inspection::Properties(name) => {
            let table = inspected(context, &reader, &name)?;
            let mut properties = reader.resolved(&table).await?.spec.properties;
            properties.extend(
                reader
                    .snapshot(&table, None)
                    .await?
                    .metadata
                    .configuration
                    .clone(),
            );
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

/// Lists one namespace, or all of them until the session selects one.
async fn tables(
    context: &Context,
    reader: &Reader,
    namespace: Option<Name>,
    pattern: Option<&str>,
) -> Result<Rows> {
    let lists_all = namespace.is_none() && context.session.namespace == Namespace::default();
    let wanted = context
        .session
        .namespace
        .enter(&namespace.unwrap_or_default())
        .to_sql();
    let pattern = format!("{{{}}}", pattern.unwrap_or("*").replace('|', ","));
    let pattern = GlobBuilder::new(&pattern).case_insensitive(true).build();
    let pattern = pattern
        .map_err(|e| invalid("invalid LIKE pattern").with_source(e))?
        .compile_matcher();
    let mut rows = Vec::new();
    for table in reader.names_after(None) {
        let shown = table.strip_prefix(VIEW_PREFIX).unwrap_or(table);
        let (namespace, name) = Namespace::of_table(shown);
        if (lists_all || namespace.to_sql().eq_ignore_ascii_case(&wanted))
            && pattern.is_match(name)
            && context.caller.allows(Permission::Inspect(shown))
        {
            let Namespace { catalog, schema } = namespace;
            let database = if catalog == DEFAULT_CATALOG {
                schema
            } else {
                format!("{catalog}.{schema}")
            };
            let row = json!([database, name, false]);
            rows.push(async move { (!is_private(reader, table).await).then_some(row) }.boxed());
        }
    }
    let rows: Vec<_> = stream::iter(rows)
        .buffered(CONCURRENT_READS)
        .collect()
        .await;
    let mut rows: Vec<_> = rows.into_iter().flatten().collect();
    let views = context
        .session
        .views
        .keys()
        .filter(|name| pattern.is_match(name));
    rows.extend(views.map(|name| json!(["", name, true])));
    rows_of(
        &[
            ("database", Utf8),
            ("tableName", Utf8),
            ("isTemporary", Boolean),
        ],
        &rows,
    )
}

/// A table that cannot be read is listed, so that its error can be found.
async fn is_private(reader: &Reader, table: &str) -> bool {
    let resolved = reader.resolved(table).await;
    resolved.is_ok_and(|own| own.spec.properties.contains_key(PRIVATE))
}

async fn columns(context: &Context, reader: &Reader, name: &Name) -> Result<Rows> {
    let is_view = context.session.view(name).is_some()
        || table_of(reader, &context.session.namespace.table(name, reader)).is_some();
    let (schema, properties) = if is_view {
        let mut planner = Planner::open(context).await?;
        let parts: Vec<_> = name.iter().map(|part| quote_name(part)).collect();
        let query = Fragment::of(&format!("SELECT * FROM {}", parts.join(".")))?;
        let plan = planner.describe(&query).await?;
        (planner.result_schema(&plan)?, BTreeMap::new())
    } else {
        let table = inspected(context, reader, name)?;
        let snapshot = reader.snapshot(&table, None).await?;
        let spec = reader.resolved(&table).await?.spec;
        (spec.sql_schema(snapshot.schema().arrow())?, spec.properties)
    };
    column_rows(&schema, &properties)
}

fn column_rows(schema: &Schema, properties: &BTreeMap<String, String>) -> Result<Rows> {
    let mut rows = Vec::new();
    for field in schema.fields() {
        rows.push(json!([
            field.name(),
            sql_name(field.data_type())?,
            properties.get(&column_comment(field.name()))
        ]));
    }
    rows_of(
        &[("col_name", Utf8), ("data_type", Utf8), ("comment", Utf8)],
        &rows,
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
