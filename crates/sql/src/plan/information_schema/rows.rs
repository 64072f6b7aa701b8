//! The columns and rows of each relation. A row is a JSON object, and a column that it lacks is NULL. Pure.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use serde_json::{Value, json};
use tidegate_change::{Error, Result};

use crate::catalog::StoredView;
use crate::catalog::listing::{CatalogEntry, TableType};
use crate::catalog::spec::{column_comment, is_not_null};
use crate::error::from_arrow;
use crate::plan::definitions::EntryDefinition;
use crate::syntax::types::sql_name;

pub(super) const NAME_COLUMNS: [&str; 3] = ["table_catalog", "table_schema", "table_name"];
const CONSTRAINT_COLUMNS: [&str; 3] =
    ["constraint_catalog", "constraint_schema", "constraint_name"];
const SIZE_COLUMNS: [&str; 6] = [
    "character_maximum_length",
    "character_octet_length",
    "numeric_precision",
    "numeric_precision_radix",
    "numeric_scale",
    "datetime_precision",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Catalogs,
    Schemata,
    Tables,
    Views,
    Columns,
    TableConstraints,
    KeyColumnUsage,
}

impl Subject {
    pub(super) fn parse(name: &str) -> Option<Self> {
        Some(match name.to_ascii_lowercase().as_str() {
            "catalogs" => Self::Catalogs,
            "schemata" => Self::Schemata,
            "tables" => Self::Tables,
            "views" => Self::Views,
            "columns" => Self::Columns,
            "table_constraints" => Self::TableConstraints,
            "key_column_usage" => Self::KeyColumnUsage,
            _ => return None,
        })
    }

    pub(super) fn columns(self) -> Vec<&'static str> {
        let groups: &[&[&'static str]] = match self {
            Self::Catalogs => &[&["catalog_name", "catalog_owner", "comment"]],
            Self::Schemata => &[&["catalog_name", "schema_name", "schema_owner", "comment"]],
            Self::Tables => &[
                &NAME_COLUMNS,
                &["table_type", "table_owner", "comment", "data_source_format"],
            ],
            Self::Views => &[&NAME_COLUMNS, &["view_definition", "is_materialized"]],
            Self::Columns => &[
                &NAME_COLUMNS,
                &["column_name", "ordinal_position", "column_default"],
                &["is_nullable", "full_data_type", "data_type"],
                &SIZE_COLUMNS,
                &["comment"],
            ],
            Self::TableConstraints => &[&CONSTRAINT_COLUMNS, &NAME_COLUMNS, &["constraint_type"]],
            Self::KeyColumnUsage => &[
                &CONSTRAINT_COLUMNS,
                &NAME_COLUMNS,
                &["column_name", "ordinal_position"],
            ],
        };
        groups.concat()
    }
}

pub(super) fn schema(columns: &[&'static str]) -> SchemaRef {
    let fields = columns.iter().map(|name| {
        let is_number = *name == "ordinal_position" || SIZE_COLUMNS.contains(name);
        let data_type = if is_number {
            DataType::Int32
        } else {
            DataType::Utf8
        };
        Field::new(*name, data_type, true)
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

pub(super) fn batch(columns: &[&'static str], rows: &[Value]) -> Result<RecordBatch> {
    let (schema, mut arrays) = (schema(columns), Vec::new());
    for field in schema.fields() {
        let values: Vec<_> = rows.iter().map(|row| row.get(field.name())).collect();
        let array = tidegate_change::json::array(field.data_type(), &values);
        arrays.push(array.map_err(|_| Error::internal("invalid value in information_schema"))?);
    }
    RecordBatch::try_new(schema, arrays).map_err(from_arrow)
}

/// Adds the name of its table to a row.
pub(super) fn named(entry: &CatalogEntry, mut row: Value) -> Value {
    row["table_catalog"] = json!(entry.namespace.catalog);
    row["table_schema"] = json!(entry.namespace.schema);
    row["table_name"] = json!(entry.name);
    row
}

fn yes_or_no(is_true: bool) -> &'static str {
    if is_true { "YES" } else { "NO" }
}

pub(super) fn table(entry: &CatalogEntry, table_type: TableType, comment: Option<String>) -> Value {
    let row = json!({
        "table_type": table_type.as_str(),
        "comment": comment,
        "data_source_format": (table_type != TableType::View).then_some("DELTA"),
    });
    named(entry, row)
}

pub(super) fn view(view: &EntryDefinition) -> Result<Vec<Value>> {
    let row = json!({
        "view_definition": StoredView::of(&view.spec)?.map(|stored| stored.view.sql),
        "is_materialized": yes_or_no(!view.entry.is_logical_view()),
    });
    Ok(vec![named(&view.entry, row)])
}

pub(super) fn columns(table: &EntryDefinition) -> Result<Vec<Value>> {
    let mut rows = Vec::new();
    for (position, field) in table.columns.fields().iter().enumerate() {
        let (name, full_type) = (field.name(), sql_name(field.data_type())?);
        let mut row = json!({
            "column_name": name,
            "ordinal_position": position + 1,
            "is_nullable": yes_or_no(field.is_nullable() && !is_not_null(&table.spec, name)),
            "full_data_type": full_type,
            "data_type": full_type.split(['(', '<']).next().map(str::to_ascii_uppercase),
            "comment": table.spec.properties.get(&column_comment(name)),
        });
        match field.data_type() {
            DataType::Decimal128(precision, scale) => {
                row["numeric_precision"] = json!(precision);
                row["numeric_precision_radix"] = json!(10);
                row["numeric_scale"] = json!(scale);
            }
            number if number.is_numeric() => {
                row["numeric_precision"] = json!(number.primitive_width().map(|bytes| bytes * 8));
                row["numeric_precision_radix"] = json!(2);
                row["numeric_scale"] = json!(number.is_integer().then_some(0));
            }
            DataType::Date32 => row["datetime_precision"] = json!(0),
            DataType::Timestamp(..) => row["datetime_precision"] = json!(6),
            _ => {}
        }
        rows.push(named(&table.entry, row));
    }
    Ok(rows)
}

/// One row for each column of the primary key. Each also describes the constraint.
pub(super) fn keys(table: &EntryDefinition) -> Vec<Value> {
    let rows = table
        .primary_key()
        .iter()
        .enumerate()
        .map(|(position, column)| {
            json!({
                "constraint_catalog": table.entry.namespace.catalog,
                "constraint_schema": table.entry.namespace.schema,
                "constraint_name": table.primary_key_name(),
                "constraint_type": "PRIMARY KEY",
                "column_name": column,
                "ordinal_position": position + 1,
            })
        });
    rows.map(|row| named(&table.entry, row)).collect()
}
