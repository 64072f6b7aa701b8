//! Views that outlive their session.
//!
//! Both kinds keep a [`StoredView`] in a property of a table: a `materialized` view in the table of its rows, and a
//! permanent view in an empty table below `_views`.
//!
//! A `refresh` plans the `query` at chosen versions, unless its `fingerprint` shows that nothing has changed. Its
//! `commit` has one `step` for each table that it writes, and `incremental` computes their changes.

mod appended;
mod approximate;
mod columns;
mod commit;
mod compare;
mod explain;
mod fingerprint;
mod incremental;
mod inexact;
mod materialized;
mod operations;
mod outdated;
pub(crate) mod query;
pub(crate) mod refresh;
mod rewrites;
mod schedule;
mod step;
mod timed_rules;

use std::collections::BTreeMap;

use futures::FutureExt;
use serde_json::json;
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::{VIEW_DEFINITION, VIEW_PREFIX, VIEW_TEXT};

use crate::catalog::spec::parse_spec;
use crate::catalog::{StoredView, exists, table_of, warn_of_dependents};
use crate::context::Context;
use crate::outcome::Outcome;
use crate::plan::Planner;
use crate::syntax::statement::{Name, ViewDefinition};
pub(crate) use explain::explain;
pub(crate) use materialized::{Materialization, create as materialize};
pub(crate) use operations::MaterializedViews;
pub use outdated::has_outdated_plan;
pub(crate) use refresh::refresh;
pub(crate) use schedule::check_unscheduled;
pub(crate) use timed_rules::move_timed_rules;

/// Stores a query as it was written. A view without such a text is not altered only to get one.
fn add_text(
    spec: &mut TableSpec,
    text: Option<String>,
    existing: Option<&BTreeMap<String, String>>,
) {
    if existing != Some(&spec.properties) {
        spec.properties
            .extend(text.map(|text| (VIEW_TEXT.to_owned(), text)));
    }
}

pub(crate) async fn create(
    context: &Context,
    name: Name,
    statement: ViewDefinition,
) -> Result<Outcome> {
    let mut planner = Planner::open(context).await?;
    let name = context.session.namespace.table(&name, &planner.reader);
    // Flows read views without a caller, so a view decides what they can see.
    context.caller.require_on(Permission::Admin, &name)?;
    if exists(&planner.reader, &name) {
        return Err(Error::new(
            Code::TableExists,
            format!("table {name} already exists"),
        ));
    }
    let view = context.session.define(&statement);
    context
        .deadline
        .bound(planner.check_view(&name, &view, &statement.query).boxed())
        .await?;
    let stored = StoredView {
        view,
        uses: planner.used_views.clone(),
        is_streaming: false,
    };
    let mut properties = statement.definition.properties;
    properties.insert(VIEW_DEFINITION.to_owned(), stored.to_json());
    properties.remove(VIEW_TEXT);
    let known = table_of(&planner.reader, &name);
    let mut spec = parse_spec(&json!({
        "name": known.clone().unwrap_or_else(|| format!("{VIEW_PREFIX}{name}")),
        "mode": "append",
        "schema": [{"name": "unused", "type": "boolean"}],
        "properties": properties,
    }))?;
    let writer = context.engine.host.writer().await?;
    let Some(table) = known else {
        add_text(&mut spec, statement.text, None);
        writer.create_table(spec).await?;
        return Outcome::status(format!("created view {name}"));
    };
    // A pipeline defines its views again in every run.
    let existing = planner.reader.resolved(&table).await?.spec.properties;
    let text = if statement.replace {
        statement.text
    } else {
        existing.get(VIEW_TEXT).cloned()
    };
    add_text(&mut spec, text, Some(&existing));
    let is_same = existing == spec.properties;
    if is_same || statement.if_not_exists {
        return Outcome::status(format!("view {name} already exists"));
    }
    if !statement.replace {
        // `COMMENT ON` may have changed them since, and earlier releases did not store those of columns.
        let mut keys = existing.keys().chain(spec.properties.keys());
        if keys.all(|key| {
            key.rsplit('.').next() == Some("comment")
                || existing.get(key) == spec.properties.get(key)
        }) {
            return Outcome::status(format!(
                "view {name} already exists\nwarning: it keeps its comments; use CREATE OR REPLACE VIEW to change them"
            ));
        }
        return Err(
            Error::new(Code::TableExists, format!("view {name} already exists"))
                .with_hint("use CREATE OR REPLACE VIEW"),
        );
    }
    writer.alter_table(&table, spec).await?;
    Outcome::status(format!("replaced view {name}"))
}

/// Drops a temporary view, or else a permanent one.
pub(crate) async fn remove(context: &mut Context, name: Name, if_exists: bool) -> Result<Outcome> {
    let written = name.join(".");
    if let Some(key) = context.session.view(&name).map(|(key, _)| key.clone()) {
        context.session.views.remove(&key);
        return Outcome::status(format!("dropped view {written}"));
    }
    let reader = context.engine.host.reader().await?;
    let view = context.session.namespace.table(&name, &reader);
    let missing = format!("view {written} does not exist");
    let known =
        table_of(&reader, &view).filter(|_| context.caller.allows(Permission::Inspect(&view)));
    match known {
        None if if_exists => Outcome::status(missing),
        None => Err(Error::new(Code::TableNotFound, missing)),
        Some(table) => {
            context.caller.require_on(Permission::Admin, &view)?;
            let writer = context.engine.host.writer().await?;
            warn_of_dependents(context, &view).await?;
            writer.drop_table(&table, false).await?;
            Outcome::status(format!("dropped view {written}"))
        }
    }
}
