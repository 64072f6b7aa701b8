//! Column definitions and table properties as fields of a table spec. Pure.

use std::collections::BTreeMap;

use arrow::datatypes::{Field, Schema, SchemaRef};
use serde_json::{Value, json};
use tidegate_apply::CLUSTERING_COLUMNS;
pub(crate) use tidegate_apply::is_not_null;
use tidegate_apply::not_null_property;
use tidegate_change::spec::{ColumnSpec, FeedMode, TableMode};
use tidegate_change::variant::{UNORDERED, has_variant};
use tidegate_change::{Code, Error, Result, TableSpec, types, yaml};
use tidegate_delta::properties::{INDEXED_COLUMNS, STATS_COLUMNS};

use crate::error::{invalid, unknown_column, unsupported};
pub(crate) use crate::syntax::statement::column_comment;
use crate::syntax::statement::{ColumnDefinition, TableDefinition};

const ICEBERG_V2: &str = "delta.enableicebergcompatv2";
const ICEBERG_V3: &str = "delta.enableicebergcompatv3";
/// Properties that every table has in effect, so that `true` asks for nothing new.
const ALWAYS_ON: [&str; 3] = [
    "delta.enabledeletionvectors",
    "delta.autooptimize.optimizewrite",
    "delta.autooptimize.autocompact",
];

/// Delta properties for file sizes, statistics and table features, which Tidegate chooses by itself.
const TUNING: [&str; 14] = [
    "delta.autooptimize",
    "delta.checkpoint",
    "delta.dataskipping",
    "delta.enabledeletionvectors",
    "delta.enableincommittimestamps",
    "delta.feature.",
    "delta.isolationlevel",
    "delta.minreaderversion",
    "delta.minwriterversion",
    "delta.parquet.compression.codec",
    "delta.randomizefileprefixes",
    "delta.randomprefixlength",
    "delta.targetfilesize",
    "delta.tunefilesizesforrewrites",
];

const CHANGE_FEED: &str = "delta.enablechangedatafeed";
const COLUMN_MAPPING: &str = "delta.columnmapping.mode";
const FORMAT_VERSION: &str = "format-version";
const TYPE_WIDENING: &str = "delta.enabletypewidening";
const OVERWRITE_MODE: &str = "partitionoverwritemode";
const ROW_TRACKING: &str = "delta.enablerowtracking";
const TOMBSTONE_RETENTION: &str = "pipelines.cdc.tombstonegcthresholdinseconds";
/// Makes statements that update or delete rows fail.
pub(crate) const APPEND_ONLY: &str = "delta.appendOnly";

fn is_always_on(name: &str, value: &str) -> bool {
    ALWAYS_ON.contains(&name) && value.eq_ignore_ascii_case("true")
}

/// Whether a lowercase property is stored as it is, and sets no field of the spec.
fn is_inert(name: &str) -> bool {
    (name.starts_with("pipelines.") && name != TOMBSTONE_RETENTION)
        || TUNING.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether an earlier release stored this property in a table, instead of applying or rejecting it.
fn is_stored_inert(spec: &TableSpec, key: &str, value: &str) -> bool {
    [COLUMN_MAPPING, FORMAT_VERSION, OVERWRITE_MODE].contains(&key.to_ascii_lowercase().as_str())
        && spec
            .properties
            .get(key)
            .is_some_and(|stored| stored == value)
}

/// Whether a property validly selects the columns that have statistics in the log.
fn selects_statistics(name: &str, value: &str) -> bool {
    let is_count = value.trim().parse::<i64>().is_ok_and(|count| count >= -1);
    name.eq_ignore_ascii_case(STATS_COLUMNS)
        || (name.eq_ignore_ascii_case(INDEXED_COLUMNS) && is_count)
}

/// A warning if some properties have no effect.
pub(crate) fn without_effect(definition: &TableDefinition) -> Vec<String> {
    let properties = definition.properties.iter().filter(|(key, value)| {
        let name = key.to_ascii_lowercase();
        is_inert(&name) && !is_always_on(&name, value) && !selects_statistics(&name, value)
    });
    let keys: Vec<_> = properties.map(|(key, _)| key.as_str()).collect();
    match keys.is_empty() {
        true => Vec::new(),
        false => vec![format!(
            "warning: stored without effect: {}",
            keys.join(", ")
        )],
    }
}

/// Whether schema evolution gives a column the wider type of its source.
pub(crate) fn widens_types(spec: &TableSpec) -> bool {
    spec.properties.iter().any(|(key, value)| {
        key.eq_ignore_ascii_case(TYPE_WIDENING) && value.eq_ignore_ascii_case("true")
    })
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

pub(crate) fn find_name(known: &[String], name: &str) -> Result<String> {
    known
        .iter()
        .find(|own| own.eq_ignore_ascii_case(name))
        .cloned()
        .ok_or_else(|| unknown_column(name, known))
}

pub(crate) fn parse_spec(fields: &Value) -> Result<TableSpec> {
    yaml::read_value("the table definition", Code::InvalidSpec, fields)
}

pub(crate) fn columns_of(schema: &Schema) -> Result<Vec<ColumnDefinition>> {
    let columns = schema.fields().iter().map(|field| {
        Ok(ColumnDefinition {
            name: field.name().clone(),
            type_name: types::sql_type_name(field.data_type())?,
            ..ColumnDefinition::default()
        })
    });
    columns.collect()
}

impl TableDefinition {
    /// Databricks can stream from a table whose feed is off, so a pipeline's tables keep the inferred one.
    pub(crate) fn for_dataset(mut self) -> Self {
        let is_off = |key: &str, value: &str| {
            key.eq_ignore_ascii_case(CHANGE_FEED) && value.eq_ignore_ascii_case("false")
        };
        self.properties.retain(|key, value| !is_off(key, value));
        self
    }

    /// The properties of the definition that a table has stored without effect. Running a pipeline again keeps them so,
    /// because their effect would change who can read the table.
    pub(crate) fn inert_in(&self, stored: &TableSpec) -> BTreeMap<String, String> {
        let mut properties = self.properties.clone();
        properties.retain(|key, value| is_stored_inert(stored, key, value));
        properties
    }

    /// Adds the definition to a spec.
    pub(crate) fn apply_to(&self, mut spec: TableSpec) -> Result<TableSpec> {
        for column in &self.columns {
            let stored =
                spec.declare_sql_type(&column.name, &types::parse_sql_type(&column.type_name)?)?;
            let declared =
                serde_json::from_value::<ColumnSpec>(json!({"name": column.name, "type": stored}));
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
                    .generated
                    .clone()
                    .map(|expression| (TableSpec::generated_property(&column.name), expression)),
            );
            spec.properties.extend(
                column
                    .not_null
                    .then(|| (not_null_property(&column.name), "true".to_owned())),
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
                CLUSTERING_COLUMNS.to_owned(),
                find(&self.cluster_by)?.join(","),
            );
        }
        spec.expectations.extend(self.expectations.iter().cloned());
        spec.location = self.location.clone().or(spec.location);
        self.properties
            .iter()
            .try_fold(spec, |spec, (key, value)| with_property(spec, key, value))
            .and_then(with_ordered_keys)
    }
}

/// The columns of a spec, with their variants.
pub(crate) fn declared_columns(spec: &TableSpec) -> Result<SchemaRef> {
    let fields = spec
        .schema
        .iter()
        .flatten()
        .map(|own| Ok(Field::new(&own.name, own.data_type()?, true)));
    spec.sql_schema(&Schema::new(fields.collect::<Result<Vec<_>>>()?))
}

/// Rejects a variant in the key or the sequence.
fn with_ordered_keys(spec: TableSpec) -> Result<TableSpec> {
    for field in declared_columns(&spec)?.fields() {
        let (name, mut sequence) = (
            field.name(),
            spec.sequence_by.iter().flat_map(|by| by.names()),
        );
        if has_variant(field.data_type())
            && (spec.keys.contains(name) || sequence.any(|own| *own == *name))
        {
            return Err(invalid(format!("column {name}: {UNORDERED}")));
        }
    }
    Ok(spec)
}

/// The columns in a property's value: a JSON list, or names with commas between them. An empty value names none.
fn property_columns(spec: &TableSpec, value: &str) -> Vec<String> {
    let names: Vec<String> = serde_json::from_str(value).unwrap_or_else(|_| {
        let names = value.trim().trim_matches(['[', ']']).split(',');
        let names = names.map(|name| name.trim().trim_matches('`').to_owned());
        names.filter(|name| !name.is_empty()).collect()
    });
    let declared = spec.schema.iter().flatten();
    let known: Vec<String> = declared.map(|column| column.name.clone()).collect();
    // A table may have more columns than it declares, so an unknown name is left to its definition.
    let found = |name: String| find_name(&known, &name).unwrap_or(name);
    names.into_iter().map(found).collect()
}

/// Delta's properties each switch one version. Databricks changes versions by setting both, in any order.
fn with_iceberg(mut spec: TableSpec, property: &str, is_on: bool) -> TableSpec {
    let is_v3 = spec.iceberg_version == Some(3);
    (spec.iceberg, spec.iceberg_version) = match (property, is_on) {
        (ICEBERG_V3, true) => (true, Some(3)),
        (ICEBERG_V2, true) => (true, None),
        (_, true) => (true, spec.iceberg_version),
        (ICEBERG_V3, false) if !is_v3 => return spec,
        (ICEBERG_V2, false) if is_v3 => return spec,
        (_, false) => (false, None),
    };
    spec
}

/// The field of the spec that a property of the file format sets, and its value; or else what the user can do.
fn format_field(
    spec: &TableSpec,
    name: &str,
    word: &str,
) -> Result<(&'static str, Value), &'static str> {
    match (name, word) {
        (FORMAT_VERSION, "2") => Ok(("iceberg_version", Value::Null)),
        (FORMAT_VERSION, "3") => Ok(("iceberg_version", json!(3))),
        (FORMAT_VERSION, _) => Err("use 2 or 3"),
        (_, "name" | "id") if !spec.partition_by.is_empty() => {
            Err("remove it; a partitioned table renames and drops columns without column mapping")
        }
        (_, "name" | "none") => Ok(("column_mapping", json!(word))),
        _ => Err("use name or none"),
    }
}

fn with_property(mut spec: TableSpec, key: &str, value: &str) -> Result<TableSpec> {
    let (name, word) = (key.to_ascii_lowercase(), value.to_ascii_lowercase());
    let interval = || json!(word.trim_start_matches("interval").trim());
    let (field, value) = match name.as_str() {
        _ if is_stored_inert(&spec, key, value) => return Ok(spec),
        COLUMN_MAPPING | FORMAT_VERSION => {
            spec.properties.remove(key);
            format_field(&spec, &name, &word).map_err(|hint| {
                unsupported(&format!("table property {key} = {value}")).with_hint(hint)
            })?
        }
        // Delta for Spark ignores this property, and an overwrite then deletes every partition.
        OVERWRITE_MODE if word != "static" => {
            return Err(unsupported(&format!("table property {key} = {value}")).with_hint(
                "remove it, and run SET spark.sql.sources.partitionOverwriteMode = dynamic before INSERT OVERWRITE",
            ));
        }
        CHANGE_FEED => ("change_data_feed", json!(word)),
        "iceberg" | "tidegate.iceberg" | ICEBERG_V2 | ICEBERG_V3 => match word.parse() {
            Ok(is_on) => return Ok(with_iceberg(spec, &name, is_on)),
            Err(_) if name == ICEBERG_V3 => {
                return Err(invalid(format!(
                    "table property {key}: expected true or false, found {value}"
                )));
            }
            Err(_) => ("iceberg", json!(value)),
        },
        "delta.universalformat.enabledformats" if word == "iceberg" => ("iceberg", json!(true)),
        "delta.deletedfileretentionduration" => ("deleted_file_retention", interval()),
        "delta.logretentionduration" => ("log_retention", interval()),
        // A table without a key has no tombstones, so it only stores the property.
        TOMBSTONE_RETENTION if spec.mode != TableMode::Append => {
            ("tombstone_retention", json!(format!("{value}s")))
        }
        // With a key, the inferred feed already pairs the images of an update. A table that had the property while it
        // had no effect keeps its feed.
        ROW_TRACKING if word.parse::<bool>().is_ok() => {
            let is_new = spec
                .properties
                .insert(key.to_owned(), value.to_owned())
                .as_deref()
                != Some(value);
            if is_new
                && word == "true"
                && spec.keys.is_empty()
                && spec.change_data_feed == FeedMode::Inferred
            {
                spec.change_data_feed = FeedMode::True;
            }
            return Ok(spec);
        }
        "tidegate.cluster_by" => ("cluster_by", json!(property_columns(&spec, value))),
        name if is_always_on(name, value) => return Ok(spec),
        "delta.appendonly"
            if word == "false"
                || (word == "true"
                    && matches!(spec.mode, TableMode::Append | TableMode::InsertOnly)) =>
        {
            spec.properties.insert(APPEND_ONLY.to_owned(), word);
            return Ok(spec);
        }
        TYPE_WIDENING if word.parse::<bool>().is_ok() => {
            let properties = &mut spec.properties;
            properties.retain(|stored, _| !stored.eq_ignore_ascii_case(key));
            properties.insert(key.to_owned(), word);
            return Ok(spec);
        }
        name if is_inert(name) => {
            spec.properties.insert(key.to_owned(), value.to_owned());
            return Ok(spec);
        }
        name => match name.split_once('.') {
            Some(("delta", _) | ("tidegate", "name" | "location")) => {
                return Err(
                    unsupported(&format!("table property {key} = {value}")).with_hint("remove it")
                );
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
