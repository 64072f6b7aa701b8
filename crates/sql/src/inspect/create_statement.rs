//! `SHOW CREATE TABLE`: SQL that creates a table or view with the same definition. Pure.

use std::collections::BTreeMap;

use arrow::datatypes::Schema;
use serde_json::{Value, json};
use tidegate_apply::{ENFORCED_KEY, enforces_key};
use tidegate_change::spec::TableMode;
use tidegate_change::{Result, TableSpec};
use tidegate_cluster::metadata::SpecSummary;
use tidegate_engine::lineage::{TRIGGER, VIEW_DEFINITION, VIEW_TEXT};
use tidegate_engine::views::{SCHEDULE, schedule};

use crate::catalog::StoredView;
use crate::catalog::constraints::MODE_PROPERTY;
use crate::catalog::spec::{column_comment, declared_columns, is_not_null, parse_spec};
use crate::ddl::implied_mode;
use crate::plan::definitions::EntryDefinition;
use crate::session::Namespace;
use crate::settings::Settings;
use crate::syntax::types::type_sql;
use crate::syntax::{quote_name, quote_text};

/// The properties that do not store a query, a comment or the definition of a column.
pub(super) fn user_properties(spec: &TableSpec) -> BTreeMap<String, String> {
    let mut properties = spec.properties.clone();
    properties.retain(|key, _| match key.strip_prefix("column.") {
        Some(rest) => !matches!(
            rest.rsplit('.').next(),
            Some("comment" | "generated" | "notNull" | "sqlType")
        ),
        None => ![
            VIEW_DEFINITION,
            VIEW_TEXT,
            SpecSummary::COMMENT,
            "view.typedColumns",
            ENFORCED_KEY,
        ]
        .contains(&key.as_str()),
    });
    properties
}

pub(super) fn create_statement(table: &EntryDefinition) -> Result<String> {
    let (entry, spec) = (&table.entry, &*table.spec);
    let stored = StoredView::of(spec)?;
    let kind = match &stored {
        None => "TABLE",
        Some(_) if entry.is_logical_view() => "VIEW",
        Some(stored) if stored.is_streaming => "STREAMING TABLE",
        Some(_) => "MATERIALIZED VIEW",
    };
    let mut properties = user_properties(spec);
    let mut elements = if entry.is_logical_view() {
        columns(table, &table.columns)?
    } else {
        properties.extend(spec_properties(spec)?);
        if stored.is_none() && spec.mode == TableMode::InsertOnly && !enforces_key(spec) {
            properties.insert(MODE_PROPERTY.to_owned(), "insert_only".to_owned());
        }
        columns(table, &*declared_columns(spec)?)?
    };
    if !spec.keys.is_empty() {
        elements.push(format!("PRIMARY KEY ({})", name_list(&spec.keys)));
    }
    elements.extend(stored.iter().flat_map(|stored| stored.view.constraints()));
    let mut lines = stored.as_ref().map(session_statements).unwrap_or_default();
    let name = format!("{}.{}", entry.namespace.to_sql(), quote_name(&entry.name));
    lines.push(format!("CREATE {kind} {name}{}", block(&elements)));
    lines.extend(stored.is_none().then(|| "USING delta".to_owned()));
    if !spec.partition_by.is_empty() {
        lines.push(format!(
            "PARTITIONED BY ({})",
            name_list(&spec.partition_by)
        ));
    }
    lines.extend(
        table
            .comment()
            .map(|text| format!("COMMENT {}", quote_text(text))),
    );
    lines.extend(
        spec.location
            .iter()
            .map(|path| format!("LOCATION {}", quote_text(path))),
    );
    if let Some(period) = schedule(spec).filter(|_| kind == "MATERIALIZED VIEW") {
        lines.push(format!("SCHEDULE EVERY {} SECONDS", period.as_secs()));
        // A schedule implies a trigger with its period.
        if properties.remove(SCHEDULE).as_ref() == properties.get(TRIGGER) {
            properties.remove(TRIGGER);
        }
    }
    if kind == "MATERIALIZED VIEW"
        && let Some(seconds) = properties.remove(TRIGGER)
    {
        lines.push(match seconds.as_str() {
            "0" => "TRIGGER ON UPDATE".to_owned(),
            _ => format!(
                "TRIGGER ON UPDATE AT MOST EVERY INTERVAL {} SECONDS",
                quote_text(&seconds)
            ),
        });
    }
    if !properties.is_empty() {
        let pairs = properties
            .iter()
            .map(|(key, value)| format!("{} = {}", quote_text(key), quote_text(value)));
        lines.push(format!(
            "TBLPROPERTIES{}",
            block(&pairs.collect::<Vec<_>>())
        ));
    }
    let text = spec.properties.get(VIEW_TEXT);
    lines.extend(stored.map(|stored| format!("AS {}", text.unwrap_or(&stored.view.sql))));
    Ok(lines.join("\n"))
}

fn columns(table: &EntryDefinition, schema: &Schema) -> Result<Vec<String>> {
    let columns = schema.fields().iter().map(|field| {
        let mut words = vec![quote_name(field.name())];
        if !table.entry.is_logical_view() {
            words.push(type_sql(field.data_type())?);
        }
        words.extend(is_not_null(&table.spec, field.name()).then(|| "NOT NULL".to_owned()));
        let generation = table.spec.generation(field.name());
        words.extend(generation.map(|sql| format!("GENERATED ALWAYS AS ({sql})")));
        let comment = table.spec.properties.get(&column_comment(field.name()));
        words.extend(comment.map(|text| format!("COMMENT {}", quote_text(text))));
        Ok(words.join(" "))
    });
    columns.collect()
}

/// A property `tidegate.FIELD` for each field of the spec that the clauses alone would not reproduce.
fn spec_properties(spec: &TableSpec) -> Result<Vec<(String, String)>> {
    let columns = spec.schema.iter().flatten();
    let implied = json!(parse_spec(&json!({
        "name": spec.name,
        "location": spec.location,
        "schema": Vec::from_iter(columns.map(|column| json!({"name": column.name, "type": column.type_name}))),
        "keys": spec.keys,
        "partition_by": spec.partition_by,
        "properties": spec.properties,
        "mode": implied_mode(&spec.keys, spec.sequence_by.is_some()),
        "dialect": "spark",
    }))?);
    let fields = json!(spec);
    let fields = fields.as_object().into_iter().flatten();
    let properties = fields
        .filter(|(field, value)| implied[field.as_str()] != **value)
        .map(|(field, value)| {
            let text = match value {
                Value::String(text) if serde_json::from_str::<Value>(text).is_err() => text.clone(),
                other => other.to_string(),
            };
            (format!("tidegate.{field}"), text)
        });
    Ok(properties.collect())
}

/// The statements that restore the temporary views, settings and schema in which a view was defined.
fn session_statements(stored: &StoredView) -> Vec<String> {
    let (mut statements, mut settings) = (Vec::new(), Settings::default());
    for (name, view) in &stored.uses {
        statements.extend(view.settings.statements_after(settings));
        statements.push(view.to_sql(name));
        settings = view.settings;
    }
    statements.extend(stored.view.settings.statements_after(settings));
    if !stored.uses.is_empty() || stored.view.namespace != Namespace::default() {
        statements.push(format!("USE {};", stored.view.namespace.to_sql()));
    }
    statements
}

fn name_list(names: &[String]) -> String {
    Vec::from_iter(names.iter().map(|name| quote_name(name))).join(", ")
}

fn block(items: &[String]) -> String {
    if items.is_empty() {
        String::new()
    } else {
        format!(" (\n  {})", items.join(",\n  "))
    }
}
