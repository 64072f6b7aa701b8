//! `ALTER TABLE … ADD PRIMARY KEY`. It rewrites the table in one commit, which checks the key and builds its index.

use tidegate_change::spec::{OnViolation, ResolvedSpec, TableMode};
use tidegate_change::{Code, Error, Result};
use tidegate_engine::TableEngine;
use tidegate_engine::lineage::VIEW_DEFINITION;

use crate::context::Context;
use crate::dml::{self, NewTable};
use crate::outcome::Outcome;
use crate::session::Namespace;
use crate::syntax::statement::TableDefinition;
use crate::syntax::{Fragment, quote_name};

const ALTERNATIVE: &str = "create another table with the key, and insert the rows";

pub(super) async fn add(
    context: &Context,
    writer: &TableEngine,
    table: &str,
    primary_key: Vec<String>,
) -> Result<Outcome> {
    let reader = context.engine.host.reader().await?;
    let stored = &reader.resolved(table).await?;
    let mut spec = stored.spec.clone();
    spec.schema = Some(
        stored
            .columns
            .iter()
            .map(|known| known.column.clone())
            .collect(),
    );
    spec.mode = TableMode::InsertOnly;
    let definition = TableDefinition {
        primary_key,
        ..TableDefinition::default()
    };
    let spec = definition.with_key_rule(definition.apply_to(spec)?);
    if spec.keys == stored.spec.keys {
        return Outcome::status(format!("table {table} already has this primary key"));
    }
    if let Some(reason) = obstacle(stored) {
        let message = format!("table {table}: cannot add a primary key, because {reason}");
        return Err(Error::new(Code::InvalidAlter, message).with_hint(ALTERNATIVE));
    }
    let (namespace, name) = Namespace::of_table(table);
    let rows = Fragment::of(&format!(
        "SELECT * FROM {}.{}",
        namespace.to_sql(),
        quote_name(name)
    ))?;
    dml::define(
        context,
        writer,
        NewTable {
            spec,
            replaces: true,
        },
        Some(rows),
    )
    .await
    .map_err(|error| match error.code() {
        Code::InvalidAlter => error.with_hint(ALTERNATIVE),
        _ => error,
    })
}

fn obstacle(stored: &ResolvedSpec) -> Option<&'static str> {
    let spec = &stored.spec;
    let mut actions = spec.expectations.iter().map(|rule| rule.on_violation);
    if spec.mode != TableMode::Append {
        Some("it has another one")
    } else if spec.properties.contains_key(VIEW_DEFINITION) {
        Some("it is a materialized view")
    } else if spec.source.format.has_envelope() {
        Some("it appends change events")
    } else if !spec.mask.is_empty() {
        Some("its masks would be applied twice")
    } else if actions.any(|action| matches!(action, OnViolation::Drop | OnViolation::Quarantine)) {
        Some("its expectations could drop stored rows")
    } else {
        None
    }
}
