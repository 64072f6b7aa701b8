//! `SHOW` and `DESCRIBE`, with Databricks' column names.

use std::collections::BTreeMap;

use arrow::datatypes::DataType::{Boolean, Int64, Utf8};
use arrow::temporal_conversions::timestamp_ms_to_datetime;
use globset::GlobBuilder;
use serde_json::json;
use tidegate_change::Result;
use tidegate_change::types::{list_of, map_of, timestamp_utc};
use tidegate_query::Rows;
use tidegate_server::access::Permission;
use tidegate_server::{HistoryLine, Reader};

use crate::ddl::column_comment;
use crate::engine::Context;
use crate::error::invalid;
use crate::outcome::{Outcome, rows_of};
use crate::plan::Planner;
use crate::session::{DEFAULT_CATALOG, Namespace};
use crate::syntax::statement::{Inspection, Name};
use crate::syntax::types::sql_name;

pub(crate) async fn run(context: &Context, what: Inspection) -> Result<Outcome> {
    let reader = context.engine.host.reader().await?;
    let rows = match what {
        Inspection::Tables { namespace, pattern } => {
            tables(context, &reader, namespace, pattern.as_deref())
        }
        Inspection::Columns(name) => columns(context, &reader, &name).await,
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
fn tables(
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
    for table in reader
        .names_after(None)
        .filter(|table| context.caller.allows(Permission::Inspect(table)))
    {
        let (namespace, name) = Namespace::of_table(table);
        if (lists_all || namespace.to_sql().eq_ignore_ascii_case(&wanted)) && pattern.is_match(name)
        {
            let Namespace { catalog, schema } = namespace;
            let database = if catalog == DEFAULT_CATALOG {
                schema
            } else {
                format!("{catalog}.{schema}")
            };
            rows.push(json!([database, name, false]));
        }
    }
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

async fn columns(context: &Context, reader: &Reader, name: &Name) -> Result<Rows> {
    let (schema, properties) = if let Some((name, view)) = context.session.view(name) {
        let mut planner = Planner::open(context).await?;
        let plan = planner.view(name, view).await?;
        (planner.result_schema(&plan)?, BTreeMap::new())
    } else {
        let table = inspected(context, reader, name)?;
        let snapshot = reader.snapshot(&table, None).await?;
        (
            snapshot.schema().arrow().to_owned(),
            reader.resolved(&table).await?.spec.properties,
        )
    };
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

pub(crate) async fn history(reader: &Reader, table: &str, limit: Option<u64>) -> Result<Rows> {
    reader.check(table).await?;
    let limit = limit.and_then(|limit| usize::try_from(limit).ok());
    let mut rows = Vec::new();
    for entry in reader.log(table)?.history(limit).await? {
        let metrics = json!(entry.info.operation_metrics);
        let line = HistoryLine::of(entry)?;
        let time =
            timestamp_ms_to_datetime(line.timestamp_ms).map(|time| time.and_utc().to_rfc3339());
        rows.push(json!([
            line.version,
            time,
            line.operation,
            line.batch_id,
            metrics
        ]));
    }
    let columns = [
        ("version", Int64),
        ("timestamp", timestamp_utc()),
        ("operation", Utf8),
        ("batchId", Utf8),
        ("operationMetrics", map_of(Utf8, Utf8)),
    ];
    rows_of(&columns, &rows)
}
