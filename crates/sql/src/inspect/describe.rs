//! The columns and details of one table or view, in the layout that tools expect from Spark.

use std::collections::BTreeMap;

use arrow::datatypes::DataType::Utf8;
use arrow::datatypes::Schema;
use futures::FutureExt;
use serde_json::{Value, json};
use tidegate_change::{Result, types};
use tidegate_engine::Reader;
use tidegate_query::Rows;

use super::create_statement::user_properties;
use super::inspected;
use crate::catalog::StoredView;
use crate::catalog::listing::CatalogEntry;
use crate::catalog::spec::{column_comment, is_not_null};
use crate::context::Context;
use crate::outcome::rows_of;
use crate::plan::InformationSchema;
use crate::plan::definitions::{EntryDefinition, ViewColumns, relation_columns};
use crate::syntax::statement::{ColumnDetail, Name};
use crate::syntax::types::sql_name;

pub(super) async fn columns(
    context: &Context,
    reader: &Reader,
    name: &Name,
    detail: ColumnDetail,
) -> Result<Rows> {
    let full_name = context.session.namespace.table(name, reader);
    if context.session.view(name).is_some()
        || InformationSchema::find(context, reader, &full_name).is_some()
    {
        return unstored_columns(&*relation_columns(context, name).boxed().await?, detail);
    }
    let entry = CatalogEntry::find(reader, &inspected(context, reader, name)?);
    let table = EntryDefinition::load(context, reader, entry, ViewColumns::Required).await?;
    let mut rows = column_rows(&table.columns, &table.spec.properties)?;
    if detail == ColumnDetail::Extended {
        rows.extend(["", "# Detailed Table Information"].map(|heading| json!([heading, "", ""])));
        rows.extend(
            details(reader, &table)?
                .iter()
                .map(|(key, value)| json!([key, value, ""])),
        );
    }
    result(&rows, detail)
}

pub(super) fn unstored_columns(schema: &Schema, detail: ColumnDetail) -> Result<Rows> {
    result(&column_rows(schema, &BTreeMap::new())?, detail)
}

fn column_rows(schema: &Schema, properties: &BTreeMap<String, String>) -> Result<Vec<Value>> {
    let rows = schema.fields().iter().map(|field| {
        let comment = properties.get(&column_comment(field.name()));
        Ok(json!([field.name(), sql_name(field.data_type())?, comment]))
    });
    rows.collect()
}

fn result(rows: &[Value], detail: ColumnDetail) -> Result<Rows> {
    let columns = [("col_name", Utf8), ("data_type", Utf8), ("comment", Utf8)];
    match detail {
        ColumnDetail::Names => rows_of(&columns[..1], rows),
        ColumnDetail::Types | ColumnDetail::Extended => rows_of(&columns, rows),
    }
}

fn details(reader: &Reader, table: &EntryDefinition) -> Result<Vec<(&'static str, String)>> {
    let (entry, spec) = (&table.entry, &table.spec);
    let mut details = vec![
        ("Catalog", entry.namespace.catalog.clone()),
        ("Database", entry.namespace.schema.clone()),
        ("Table", entry.name.clone()),
        ("Type", table.table_type().as_str().to_owned()),
    ];
    details.extend(table.comment().map(|comment| ("Comment", comment.clone())));
    details.extend(StoredView::of(spec)?.map(|stored| ("View Text", stored.view.sql)));
    if !entry.is_logical_view() {
        details.push(("Provider", "delta".to_owned()));
        details.push(("Location", reader.identify(&entry.table)?.1));
    }
    if !spec.partition_by.is_empty() {
        details.push((
            "Partition Columns",
            format!("[{}]", spec.partition_by.join(", ")),
        ));
    }
    let properties: Vec<_> = user_properties(spec)
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    details.push(("Table Properties", format!("[{}]", properties.join(","))));
    Ok(details)
}

/// The text of `SHOW TABLE EXTENDED`. Tools parse its lines, so each value has only one.
pub(super) fn information(reader: &Reader, table: &EntryDefinition) -> Result<String> {
    let mut lines = Vec::new();
    for (key, value) in details(reader, table)? {
        lines.push(format!("{key}: {}\n", value.replace('\n', " ")));
    }
    lines.push("Schema: root\n".to_owned());
    for field in table.columns.fields() {
        let (name, type_name) = (field.name(), types::sql_type_name(field.data_type())?);
        let is_nullable = field.is_nullable() && !is_not_null(&table.spec, name);
        lines.push(format!(
            " |-- {name}: {type_name} (nullable = {is_nullable})\n"
        ));
    }
    Ok(lines.concat())
}
