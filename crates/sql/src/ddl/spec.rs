//! Column definitions and table properties as fields of a table spec. Pure.

use arrow::datatypes::Schema;
use serde_json::{Value, json};
use tidegate_change::spec::ColumnSpec;
use tidegate_change::{Code, Error, Result, TableSpec, types, yaml};

use crate::error::{unknown_column, unsupported};
use crate::syntax::statement::{ColumnDefinition, TableDefinition};

/// Properties that every table has in effect, so that `true` asks for nothing new.
const ALWAYS_ON: [&str; 3] = [
    "delta.enabledeletionvectors",
    "delta.autooptimize.optimizewrite",
    "delta.autooptimize.autocompact",
];

pub(crate) fn column_comment(column: &str) -> String {
    format!("column.{column}.comment")
}

fn not_null(column: &str) -> String {
    format!("column.{column}.notNull")
}

pub(crate) fn is_not_null(spec: &TableSpec, column: &str) -> bool {
    spec.properties
        .get(&not_null(column))
        .is_some_and(|value| value == "true")
}

/// The exact spelling of a column.
pub(crate) fn find_column(schema: &Schema, name: &str) -> Result<String> {
    find_name(
        &schema
            .fields()
            .iter()
            .map(|field| field.name().clone())
            .collect::<Vec<_>>(),
        name,
    )
}

fn find_name(known: &[String], name: &str) -> Result<String> {
    known
        .iter()
        .find(|own| own.eq_ignore_ascii_case(name))
        .cloned()
        .ok_or_else(|| unknown_column(name, known))
}

pub(crate) fn parse_spec(fields: &Value) -> Result<TableSpec> {
    yaml::read(
        "the table definition",
        Code::InvalidSpec,
        &fields.to_string(),
    )
}

pub(crate) fn columns_of(schema: &Schema) -> Result<Vec<ColumnDefinition>> {
    let columns = schema.fields().iter().map(|field| {
        Ok(ColumnDefinition {
            name: field.name().clone(),
            type_name: types::type_name(field.data_type())?,
            ..ColumnDefinition::default()
        })
    });
    columns.collect()
}

impl TableDefinition {
    /// Adds the definition to a spec.
    pub(crate) fn apply_to(&self, mut spec: TableSpec) -> Result<TableSpec> {
        for column in &self.columns {
            let declared = serde_json::from_value::<ColumnSpec>(
                json!({"name": column.name, "type": column.type_name}),
            );
            spec.schema
                .get_or_insert_default()
                .push(declared.map_err(|e| Error::internal("invalid column").with_source(e))?);
            spec.properties.extend(
                column
                    .comment
                    .clone()
                    .map(|comment| (column_comment(&column.name), comment)),
            );
            spec.properties.extend(
                column
                    .not_null
                    .then(|| (not_null(&column.name), "true".to_owned())),
            );
        }
        let known: Vec<_> = spec
            .schema
            .iter()
            .flatten()
            .map(|column| column.name.clone())
            .collect();
        let find = |names: &[String]| {
            names
                .iter()
                .map(|name| find_name(&known, name))
                .collect::<Result<Vec<_>>>()
        };
        if !self.primary_key.is_empty() {
            spec.keys = find(&self.primary_key)?;
        }
        if !self.partition_by.is_empty() {
            spec.partition_by = find(&self.partition_by)?;
        }
        if !self.cluster_by.is_empty() {
            spec.properties.insert(
                "clusteringColumns".to_owned(),
                find(&self.cluster_by)?.join(","),
            );
        }
        spec.location = self.location.clone().or(spec.location);
        self.properties
            .iter()
            .try_fold(spec, |spec, (key, value)| with_property(spec, key, value))
    }
}

fn with_property(mut spec: TableSpec, key: &str, value: &str) -> Result<TableSpec> {
    let (name, word) = (key.to_ascii_lowercase(), value.to_ascii_lowercase());
    let interval = || json!(word.trim_start_matches("interval").trim());
    let (field, value) = match name.as_str() {
        "delta.enablechangedatafeed" => ("change_data_feed", json!(word)),
        "delta.deletedfileretentionduration" => ("deleted_file_retention", interval()),
        "delta.logretentionduration" => ("log_retention", interval()),
        "pipelines.cdc.tombstonegcthresholdinseconds" => {
            ("tombstone_retention", json!(format!("{value}s")))
        }
        name if ALWAYS_ON.contains(&name) && word == "true" => return Ok(spec),
        name => match name.split_once('.') {
            Some(("delta" | "pipelines", _) | ("tidegate", "name" | "location")) => {
                return Err(unsupported(&format!("table property {key} = {value}")));
            }
            Some(("tidegate", field)) => (
                field,
                serde_json::from_str(value).unwrap_or_else(|_| json!(value)),
            ),
            _ => {
                spec.properties.insert(key.to_owned(), value.to_owned());
                return Ok(spec);
            }
        },
    };
    let mut fields = json!(spec);
    fields[field] = value;
    parse_spec(&fields).map_err(|error| error.context(format!("table property {key}")))
}
