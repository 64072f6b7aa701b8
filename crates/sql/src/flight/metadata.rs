//! Flight SQL's catalog calls. They list only the tables that the caller may inspect.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int32Array, RecordBatch, StringArray};
use arrow::compute::kernels::comparison::like;
use arrow::datatypes::{DataType, Field, Schema};
use arrow_flight::error::FlightError;
use arrow_flight::sql::{Command, CommandGetPrimaryKeys, CommandGetTables};
use futures::TryStreamExt;
use tidegate_change::{Error, Result};
use tidegate_engine::Reader;

use super::{not_offered, server_info};
use crate::catalog::listing::{CatalogEntry, catalogs_of, schemas_of, visible_entries};
use crate::context::Context;
use crate::error::from_arrow;
use crate::plan::definitions::{EntryDefinition, ViewColumns};

/// Includes materialized views, because many tools ask for no other types than these two.
const TABLE: &str = "TABLE";
const VIEW: &str = "VIEW";

fn table_type(entry: &CatalogEntry) -> &'static str {
    if entry.is_logical_view() { VIEW } else { TABLE }
}

fn failed(error: FlightError) -> Error {
    Error::internal("failed to build Flight SQL metadata").with_source(error)
}

pub(super) async fn rows(context: &Context, command: Command) -> Result<RecordBatch> {
    let reader = context.engine.host.reader().await?;
    let visible = visible_entries(&reader, &context.caller);
    match command {
        Command::CommandGetSqlInfo(request) => server_info::sql_info(request.info).map_err(failed),
        Command::CommandGetXdbcTypeInfo(request) => {
            server_info::type_info(request.data_type).map_err(failed)
        }
        Command::CommandGetImportedKeys(_)
        | Command::CommandGetExportedKeys(_)
        | Command::CommandGetCrossReference(_) => Ok(foreign_keys()),
        Command::CommandGetTables(request) => tables(context, &reader, visible, request).await,
        Command::CommandGetPrimaryKeys(request) => {
            primary_keys(context, &reader, visible, request).await
        }
        Command::CommandGetCatalogs(request) => {
            let mut rows = request.into_builder();
            catalogs_of(&visible)
                .into_iter()
                .for_each(|catalog| rows.append(catalog));
            rows.build().map_err(failed)
        }
        Command::CommandGetDbSchemas(request) => {
            let mut rows = request.into_builder();
            for namespace in schemas_of(&visible) {
                rows.append(namespace.catalog, namespace.schema);
            }
            rows.build().map_err(failed)
        }
        Command::CommandGetTableTypes(request) => {
            let mut rows = request.into_builder();
            rows.append(TABLE);
            rows.append(VIEW);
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

fn retain_like(
    entries: &mut Vec<CatalogEntry>,
    pattern: Option<&str>,
    name: fn(&CatalogEntry) -> &String,
) -> Result<()> {
    let names = StringArray::from_iter_values(entries.iter().map(name));
    let matches =
        like(&names, &StringArray::new_scalar(pattern.unwrap_or("%"))).map_err(from_arrow)?;
    let mut matches = matches.iter();
    entries.retain(|_| matches.next() == Some(Some(true)));
    Ok(())
}

async fn tables(
    context: &Context,
    reader: &Reader,
    mut entries: Vec<CatalogEntry>,
    request: CommandGetTables,
) -> Result<RecordBatch> {
    // The builder filters too, but only after every table would have been opened.
    let (types, has_columns) = (&request.table_types, request.include_schema);
    entries.retain(|entry| {
        request
            .catalog
            .iter()
            .all(|wanted| *wanted == entry.namespace.catalog)
            && (types.is_empty() || types.iter().any(|wanted| wanted == table_type(entry)))
    });
    retain_like(
        &mut entries,
        request.db_schema_filter_pattern.as_deref(),
        |entry| &entry.namespace.schema,
    )?;
    retain_like(
        &mut entries,
        request.table_name_filter_pattern.as_deref(),
        |entry| &entry.name,
    )?;
    let mut rows = request.into_builder();
    let mut append = |entry: &CatalogEntry, columns: &Schema| {
        let (catalog, schema) = (&entry.namespace.catalog, &entry.namespace.schema);
        rows.append(catalog, schema, &entry.name, table_type(entry), columns)
            .map_err(failed)
    };
    if has_columns {
        let mut definitions =
            EntryDefinition::load_all(context, reader, entries, ViewColumns::IfUsable);
        while let Some(table) = definitions.try_next().await? {
            append(&table.entry, &table.arrow_columns)?;
        }
    } else {
        for entry in &entries {
            append(entry, &Schema::empty())?;
        }
    }
    rows.build().map_err(failed)
}

async fn primary_keys(
    context: &Context,
    reader: &Reader,
    mut entries: Vec<CatalogEntry>,
    request: CommandGetPrimaryKeys,
) -> Result<RecordBatch> {
    entries.retain(|entry| {
        entry.name == request.table
            && request
                .catalog
                .iter()
                .all(|wanted| *wanted == entry.namespace.catalog)
            && request
                .db_schema
                .iter()
                .all(|wanted| *wanted == entry.namespace.schema)
    });
    let (mut names, mut positions) = (Vec::new(), Vec::new());
    let mut definitions = EntryDefinition::load_all(context, reader, entries, ViewColumns::Skipped);
    while let Some(table) = definitions.try_next().await? {
        for (position, key) in (1..).zip(table.primary_key()) {
            let CatalogEntry {
                namespace, name, ..
            } = table.entry.clone();
            names.push([
                namespace.catalog,
                namespace.schema,
                name,
                key.clone(),
                table.primary_key_name(),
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
