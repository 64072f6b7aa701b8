//! Defines a materialized view: a table without a key, which stores its query.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::datatypes::Schema;
use futures::FutureExt;
use serde_json::json;
use tidegate_apply::STATISTICS_COLUMNS;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::spec::alter::alter;
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_engine::TableEngine;
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::{VIEW_DEFINITION, VIEW_TEXT};
use tidegate_expression::spark::AnsiMode;

use super::columns::TYPED_COLUMNS;
use super::refresh::{self, RefreshRequest};
use super::{add_text, move_timed_rules};
use crate::catalog::spec::{columns_of, find_column, parse_spec, without_effect};
use crate::catalog::{StoredView, check_no_view, exists};
use crate::context::Context;
use crate::dml::NewTable;
use crate::error::invalid;
use crate::outcome::Outcome;
use crate::plan::Planner;
use crate::session::View;
use crate::session::settings::REPLACES_TABLES;
use crate::syntax::statement::{ColumnDefinition, Name, TableDefinition, ViewDefinition};
use crate::syntax::{Fragment, quote_name};

/// A materialized view as its statement defines it.
pub(crate) struct Materialization {
    pub(crate) spec: TableSpec,
}

impl Materialization {
    pub(crate) async fn plan(
        context: &Context,
        table: &str,
        statement: &ViewDefinition,
        is_streaming: bool,
    ) -> Result<Self> {
        let mut context = context.clone();
        context.reads_streams_whole = is_streaming;
        let (mut definition, query) = (statement.definition.clone(), statement.query.clone());
        let query = move_timed_rules(&mut context.session, table, &mut definition, query, &[])?;
        let mut planner = Planner::open(&context).await?;
        let plan = context.deadline.bound(planner.query(&query)).await?;
        planner.check_no_stream()?;
        if planner.pinned.contains_key(table) {
            return Err(invalid(format!(
                "materialized view {table} cannot read itself"
            )));
        }
        let typed = definition
            .columns
            .iter()
            .filter(|column| !column.type_name.is_empty());
        let typed: Vec<_> = typed.map(|column| column.name.clone()).collect();
        definition
            .properties
            .insert(TYPED_COLUMNS.to_owned(), json!(typed).to_string());
        let query = conform(&mut definition, &query, &*planner.result_schema(&plan)?)?;
        // A refresh finds the rows that it removes by the columns that carry keys, and skips files by their bounds.
        let inputs = planner.lineage(&plan)?.inputs.into_iter();
        let carried: Vec<_> = inputs
            .flat_map(|input| input.key_columns.into_values().flatten())
            .collect();
        let names = definition.columns.iter().map(|column| column.name.clone());
        let bounded: Vec<_> = names
            .filter(|name| carried.contains(name) && !name.contains(','))
            .collect();
        if !bounded.is_empty() {
            definition
                .properties
                .entry(STATISTICS_COLUMNS.to_owned())
                .or_insert_with(|| bounded.join(","));
        }
        let stored = StoredView {
            view: View {
                sql: query.to_sql(),
                namespace: context.session.namespace.clone(),
                expectations: Vec::new(),
                settings: planner.settings,
            },
            uses: planner.used_views.clone(),
            is_streaming,
        };
        let mut inert = BTreeMap::new();
        if exists(&planner.reader, table) {
            let existing = planner.reader.resolved(table).await?;
            keep_spellings(&mut definition, &stored, &existing);
            inert = definition.inert_in(&existing.spec);
        }
        // As in Databricks, a key only documents the view.
        definition.primary_key.clear();
        definition
            .properties
            .insert(VIEW_DEFINITION.to_owned(), stored.to_json());
        let base = parse_spec(
            &json!({"name": table, "mode": "append", "dialect": "spark", "properties": inert}),
        )?;
        Ok(Self {
            spec: definition
                .for_dataset()
                .apply_to(context.session.with_table_defaults(base))?,
        })
    }
}

/// Releases differ in how they spell result columns, which is no reason to replace a streaming table or an
/// unchanged view.
fn keep_spellings(definition: &mut TableDefinition, view: &StoredView, existing: &ResolvedSpec) {
    if !view.is_streaming && existing.spec.properties.get(VIEW_DEFINITION) != Some(&view.to_json())
    {
        return;
    }
    for column in &mut definition.columns {
        if let Some(known) = existing.find_column(&column.name) {
            column.name.clone_from(&known.column.name);
        }
    }
}

/// Completes the declared columns, and returns a query with exactly those. They match by name, or else by position.
fn conform(
    definition: &mut TableDefinition,
    query: &Fragment,
    schema: &Schema,
) -> Result<Fragment> {
    let found = columns_of(schema)?;
    if definition.columns.is_empty() {
        definition.columns = found;
        return Ok(query.clone());
    }
    let is_read = |column: &&mut ColumnDefinition| column.generated.is_none();
    let mut read: Vec<_> = definition.columns.iter_mut().filter(is_read).collect();
    let is_by_name = read
        .iter()
        .all(|own| find_column(schema, &own.name).is_ok());
    if !is_by_name && read.len() != found.len() {
        let (declared, found) = (read.len(), found.len());
        return Err(invalid(format!(
            "expected the {declared} declared columns, but the query has {found}"
        )));
    }
    for (column, same_position) in read
        .iter_mut()
        .zip(&found)
        .filter(|own| own.0.type_name.is_empty())
    {
        let same_name = found
            .iter()
            .find(|own| is_by_name && own.name.eq_ignore_ascii_case(&column.name));
        column
            .type_name
            .clone_from(&same_name.unwrap_or(same_position).type_name);
    }
    let names: Vec<_> = read.iter().map(|own| quote_name(&own.name)).collect();
    let is_declared = |name: &str| {
        definition
            .columns
            .iter()
            .any(|own| own.name.eq_ignore_ascii_case(name))
    };
    let others = found
        .into_iter()
        .filter(|own| is_by_name && !is_declared(&own.name));
    definition.columns.extend(others.collect::<Vec<_>>());
    // The query computes a generated column, so the table stores it like any other.
    let item = |own: &mut ColumnDefinition| match own.generated.take() {
        Some(value) => format!("{value} AS {}", quote_name(&own.name)),
        None => quote_name(&own.name),
    };
    let items: Vec<_> = definition.columns.iter_mut().map(item).collect();
    let end = match is_by_name {
        true => ")".to_owned(),
        false => format!(") AS v({})", names.join(", ")),
    };
    query.between(&format!("SELECT {} FROM (", items.join(", ")), &end)
}

pub(crate) async fn create(
    context: &Context,
    name: Name,
    mut statement: ViewDefinition,
    is_streaming: bool,
) -> Result<Outcome> {
    let (writer, reader) = (
        context.engine.host.writer().await?,
        context.engine.host.reader().await?,
    );
    let table = context.session.namespace.table(&name, &reader);
    context.caller.require(Permission::Write(&table))?;
    if statement.definition.location.is_some() {
        context.caller.require_on(Permission::Admin, &table)?;
    }
    check_no_view(&reader, &table)?;
    if exists(&reader, &table) && statement.if_not_exists {
        return Outcome::status(format!("table {table} already exists"));
    }
    super::schedule::activate(context, &mut statement.definition, is_streaming)?;
    let Materialization { mut spec } =
        Materialization::plan(context, &table, &statement, is_streaming)
            .boxed()
            .await?;
    super::schedule::check_role(context, &spec)?;
    let notes = without_effect(&statement.definition);
    // Rules that read the clock and generated columns become part of the stored query, which the text would omit.
    let definition = &statement.definition;
    let is_whole = spec.expectations.len() == definition.expectations.len()
        && definition
            .columns
            .iter()
            .all(|column| column.generated.is_none());
    let existing = match exists(&reader, &table) {
        true => Some(reader.resolved(&table).await?),
        false => None,
    };
    spec.properties.remove(VIEW_TEXT);
    let properties = existing.as_ref().map(|old| &old.spec.properties);
    add_text(&mut spec, statement.text.filter(|_| is_whole), properties);
    let mut new = NewTable {
        spec,
        replaces: existing.is_some(),
    };
    let downgrade = existing
        .as_ref()
        .and_then(|old| tidegate_engine::downgrade_warning(&old.spec, &new.spec));
    let mut altered = None;
    let new_table = if let Some(old) = existing {
        let is_view = old.spec.properties.contains_key(VIEW_DEFINITION);
        if !is_view && statement.replace && context.session.flag(REPLACES_TABLES) == Some(true) {
            context.caller.require_on(Permission::Admin, &table)?;
        } else if !is_view {
            let message = format!("table {table} already exists, and is not a materialized view");
            return Err(Error::new(Code::TableExists, message)
                .with_hint(format!("run DROP TABLE {table} first")));
        }
        new.spec.location = new.spec.location.or_else(|| old.spec.location.clone());
        if is_view && alter_in_place(&writer, &new.spec).await? {
            altered = Some((old.spec, new.spec));
            None
        } else {
            Some(new)
        }
    } else {
        Some(new)
    };
    let request = RefreshRequest {
        new: new_table,
        ..RefreshRequest::default()
    };
    let outcome = refresh::run(context, &table, request).await;
    if let Some((old, new)) = altered.filter(|_| outcome.is_err()) {
        restore_definition(&writer, &old, &new).boxed().await?;
    }
    let outcome = outcome?;
    if let Some(warning) = downgrade {
        context.warnings.add_once(warning);
    }
    Ok(outcome.with_notes(notes))
}

/// Takes back a definition whose query has failed, unless another statement has replaced it since.
async fn restore_definition(
    writer: &TableEngine,
    old: &TableSpec,
    failed: &TableSpec,
) -> Result<()> {
    let derive = |stored: &ResolvedSpec| {
        let mut spec = stored.spec.clone();
        if spec.properties == failed.properties {
            spec.properties.clone_from(&old.properties);
        }
        Ok(spec)
    };
    writer.alter_table_with(&old.name, &derive).await.map(drop)
}

/// Gives a view's table a new spec. Returns false, and changes nothing, if the table must be replaced instead.
async fn alter_in_place(writer: &TableEngine, spec: &TableSpec) -> Result<bool> {
    let is_altered = AtomicBool::new(false);
    let derive = |stored: &ResolvedSpec| {
        // Rows that stay are not tested, so new rules need a new table too.
        let keeps_rows = stored.spec.has_columns_of(spec)
            && stored.spec.expectations == spec.expectations
            && (spec.expectations.is_empty() || AnsiMode::of(&stored.spec) == AnsiMode::of(spec))
            && alter(stored, spec.clone()).is_ok();
        is_altered.store(keeps_rows, Ordering::Relaxed);
        Ok(if keeps_rows { spec } else { &stored.spec }.clone())
    };
    writer.alter_table_with(&spec.name, &derive).await?;
    Ok(is_altered.into_inner())
}
