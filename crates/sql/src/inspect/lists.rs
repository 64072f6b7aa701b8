//! The `SHOW` statements that list catalogs, schemas, tables and views.

use arrow::datatypes::DataType::{Boolean, Utf8};
use futures::TryStreamExt;
use globset::{GlobBuilder, GlobMatcher};
use serde_json::json;
use tidegate_change::Result;
use tidegate_engine::Reader;
use tidegate_query::Rows;

use super::describe::information;
use crate::catalog::listing::{
    TableType, catalogs_of, schemas_of, summarize_public, visible_entries,
};
use crate::context::Context;
use crate::error::invalid;
use crate::outcome::rows_of;
use crate::plan::definitions::{EntryDefinition, ViewColumns};
use crate::session::{DEFAULT_CATALOG, Namespace};
use crate::syntax::statement::{Listed, Name};

pub(super) async fn list(
    context: &Context,
    reader: &Reader,
    what: Listed,
    within: Option<Name>,
    pattern: Option<&str>,
) -> Result<Rows> {
    let pattern = format!("{{{}}}", pattern.unwrap_or("*").replace('|', ","));
    let pattern = GlobBuilder::new(&pattern).case_insensitive(true).build();
    let pattern = pattern
        .map_err(|e| invalid("invalid LIKE pattern").with_source(e))?
        .compile_matcher();
    let (column, mut names) = match what {
        Listed::Catalogs => (
            "catalog",
            catalogs_of(&visible_entries(reader, &context.caller)),
        ),
        Listed::Schemas => {
            let catalog = within.map_or_else(
                || context.session.namespace.catalog.clone(),
                |name| name.join("."),
            );
            let mut schemas = schemas_of(&visible_entries(reader, &context.caller));
            schemas.retain(|namespace| namespace.catalog.eq_ignore_ascii_case(&catalog));
            (
                "databaseName",
                schemas
                    .into_iter()
                    .map(|namespace| namespace.schema)
                    .collect(),
            )
        }
        Listed::Tables | Listed::ExtendedTables | Listed::Views => {
            return tables(context, reader, what, within, &pattern).await;
        }
    };
    names.retain(|name| pattern.is_match(name));
    let rows: Vec<_> = names.iter().map(|name| json!([name])).collect();
    rows_of(&[(column, Utf8)], &rows)
}

/// Lists one schema, or all of them until the session selects one.
async fn tables(
    context: &Context,
    reader: &Reader,
    what: Listed,
    within: Option<Name>,
    pattern: &GlobMatcher,
) -> Result<Rows> {
    let lists_all = within.is_none() && context.session.namespace == Namespace::default();
    let wanted = context.session.namespace.enter(&within.unwrap_or_default());
    let mut entries = visible_entries(reader, &context.caller);
    entries.retain(|entry| {
        (lists_all || entry.namespace.matches(&wanted)) && pattern.is_match(&entry.name)
    });
    let (mut rows, mut extended) = (Vec::new(), Vec::new());
    for (entry, summary) in summarize_public(reader, entries).await {
        let table_type = entry.table_type(summary);
        if what == Listed::ExtendedTables {
            extended.push(entry);
        } else if what == Listed::Tables || !table_type.is_table() {
            let is_materialized = table_type == TableType::MaterializedView;
            rows.push(json!([
                database(&entry.namespace),
                entry.name,
                false,
                is_materialized
            ]));
        }
    }
    let mut definitions =
        EntryDefinition::load_all(context, reader, extended, ViewColumns::IfUsable);
    while let Some(table) = definitions.try_next().await? {
        let (entry, text) = (&table.entry, information(reader, &table)?);
        rows.push(json!([database(&entry.namespace), entry.name, false, text]));
    }
    for name in context
        .session
        .views
        .keys()
        .filter(|name| pattern.is_match(name))
    {
        rows.push(match what {
            Listed::ExtendedTables => {
                json!(["", name, true, format!("Table: {name}\nType: VIEW\n")])
            }
            _ => json!(["", name, true, false]),
        });
    }
    let (schema, name, last) = match what {
        Listed::Views => ("namespace", "viewName", Some(("isMaterialized", Boolean))),
        Listed::ExtendedTables => ("database", "tableName", Some(("information", Utf8))),
        _ => ("database", "tableName", None),
    };
    let mut columns = vec![(schema, Utf8), (name, Utf8), ("isTemporary", Boolean)];
    columns.extend(last);
    rows_of(&columns, &rows)
}

fn database(Namespace { catalog, schema }: &Namespace) -> String {
    if catalog == DEFAULT_CATALOG {
        schema.clone()
    } else {
        format!("{catalog}.{schema}")
    }
}
