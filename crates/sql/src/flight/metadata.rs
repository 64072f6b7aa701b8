//! Flight SQL's catalog calls. They list only the tables that the caller may inspect.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int32Array, RecordBatch, StringArray};
use arrow::compute::kernels::comparison::like;
use arrow::datatypes::{DataType, Field, Schema};
use arrow_flight::error::FlightError;
use arrow_flight::sql::{Command, CommandGetPrimaryKeys, CommandGetTables};
use tidegate_change::{Error, Result};
use tidegate_engine::Reader;
use tidegate_engine::access::Permission;

use super::{not_offered, server_info};
use crate::context::Context;
use crate::error::from_arrow;
use crate::session::{DEFAULT_CATALOG, DEFAULT_SCHEMA, Namespace};

const TABLE_TYPE: &str = "TABLE";

fn failed(error: FlightError) -> Error {
    Error::internal("failed to build Flight SQL metadata").with_source(error)
}

pub(super) async fn rows(context: &Context, command: Command) -> Result<RecordBatch> {
    let reader = context.engine.host.reader().await?;
    let visible: Vec<&str> = reader
        .names_after(None)
        .filter(|table| context.caller.allows(Permission::Inspect(table)))
        .collect();
    let mut schemas: BTreeSet<_> = visible
        .iter()
        .map(|table| Namespace::of_table(table).0)
        .map(|own| (own.catalog, own.schema))
        .collect();
    schemas.insert((DEFAULT_CATALOG.to_owned(), DEFAULT_SCHEMA.to_owned()));
    match command {
        Command::CommandGetSqlInfo(request) => server_info::sql_info(request.info).map_err(failed),
        Command::CommandGetXdbcTypeInfo(request) => {
            server_info::type_info(request.data_type).map_err(failed)
        }
        Command::CommandGetImportedKeys(_)
        | Command::CommandGetExportedKeys(_)
        | Command::CommandGetCrossReference(_) => Ok(foreign_keys()),
        Command::CommandGetTables(request) => tables(&reader, &visible, request).await,
        Command::CommandGetPrimaryKeys(request) => primary_keys(&reader, &visible, request).await,
        Command::CommandGetCatalogs(request) => {
            let mut rows = request.into_builder();
            let catalogs: BTreeSet<_> = schemas.into_iter().map(|(catalog, _)| catalog).collect();
            catalogs
                .into_iter()
                .for_each(|catalog| rows.append(catalog));
            rows.build().map_err(failed)
        }
        Command::CommandGetDbSchemas(request) => {
            let mut rows = request.into_builder();
            schemas
                .into_iter()
                .for_each(|(catalog, schema)| rows.append(catalog, schema));
            rows.build().map_err(failed)
        }
        Command::CommandGetTableTypes(request) => {
            let mut rows = request.into_builder();
            rows.append(TABLE_TYPE);
            rows.build().map_err(failed)
        }
        other => Err(not_offered(&other)),
    }
}

/// Tables have no foreign keys.
fn foreign_keys() -> RecordBatch {
    let text = |name: String, nullable| Field::new(name, DataType::Utf8, nullable);
    let column = |side: &str| {
        [
            ("catalog", true),
            ("db_schema", true),
            ("table", false),
            ("column", false),
        ]
        .map(|(part, nullable)| text(format!("{side}_{part}_name"), nullable))
    };
    let rest = [
        Field::new("key_sequence", DataType::Int32, false),
        text("fk_key_name".to_owned(), true),
        text("pk_key_name".to_owned(), true),
        Field::new("update_rule", DataType::UInt8, false),
        Field::new("delete_rule", DataType::UInt8, false),
    ];
    let fields: Vec<_> = column("pk")
        .into_iter()
        .chain(column("fk"))
        .chain(rest)
        .collect();
    RecordBatch::new_empty(Arc::new(Schema::new(fields)))
}

async fn tables(
    reader: &Reader,
    visible: &[&str],
    request: CommandGetTables,
) -> Result<RecordBatch> {
    let pattern =
        StringArray::new_scalar(request.table_name_filter_pattern.as_deref().unwrap_or("%"));
    let mut rows = request.into_builder();
    for table in visible {
        let (namespace, name) = Namespace::of_table(table);
        // The builder filters too, but only after the log of every table would have been read.
        let is_wanted = like(&StringArray::from(vec![name]), &pattern)
            .map_err(from_arrow)?
            .value(0);
        let columns = match is_wanted && rows.include_schema() {
            true => Arc::clone(reader.snapshot(table, None).await?.schema().arrow()),
            false => Arc::new(Schema::empty()),
        };
        rows.append(
            namespace.catalog,
            namespace.schema,
            name,
            TABLE_TYPE,
            &columns,
        )
        .map_err(failed)?;
    }
    rows.build().map_err(failed)
}

async fn primary_keys(
    reader: &Reader,
    visible: &[&str],
    request: CommandGetPrimaryKeys,
) -> Result<RecordBatch> {
    let (mut names, mut positions) = (Vec::new(), Vec::new());
    for table in visible {
        let (Namespace { catalog, schema }, name) = Namespace::of_table(table);
        let fits = |wanted: &Option<String>, own: &String| {
            wanted.as_ref().is_none_or(|wanted| wanted == own)
        };
        if name != request.table
            || !fits(&request.catalog, &catalog)
            || !fits(&request.db_schema, &schema)
        {
            continue;
        }
        let spec = reader.resolved(table).await?.spec;
        let is_unique = !spec.keeps_history();
        for (position, key) in (1..).zip(spec.keys).filter(|_| is_unique) {
            names.push([
                catalog.clone(),
                schema.clone(),
                name.to_owned(),
                key,
                format!("{name}_pk"),
            ]);
            positions.push(position);
        }
    }
    let text = |part: usize| -> ArrayRef {
        Arc::new(StringArray::from_iter_values(
            names.iter().map(|row| &row[part]),
        ))
    };
    RecordBatch::try_from_iter_with_nullable([
        ("catalog_name", text(0), true),
        ("db_schema_name", text(1), true),
        ("table_name", text(2), false),
        ("column_name", text(3), false),
        ("key_name", text(4), true),
        ("key_sequence", Arc::new(Int32Array::from(positions)), false),
    ])
    .map_err(from_arrow)
}
