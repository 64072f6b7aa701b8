//! Commits a change of a table's spec.

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Result, TableSpec};
use tidegate_engine::{TableEngine, downgrade_warning};

use crate::context::Context;
use crate::outcome::Outcome;
use crate::syntax::statement::TableDefinition;

/// Warns if a statement has taken a table from Iceberg v3 back to v2.
pub(crate) async fn warn_of_downgrade(
    context: &Context,
    table: &str,
    before: &TableSpec,
) -> Result<()> {
    if before.is_iceberg_v3() {
        let after = context.engine.host.reader().await?.resolved(table).await?;
        if let Some(warning) = downgrade_warning(before, &after.spec) {
            context.warnings.add_once(warning);
        }
    }
    Ok(())
}

pub(crate) async fn alter_table(
    writer: &TableEngine,
    table: &str,
    changes: &TableDefinition,
) -> Result<Outcome> {
    change_spec(writer, table, &|stored| altered_spec(stored, changes)).await
}

pub(crate) fn altered_spec(stored: &ResolvedSpec, changes: &TableDefinition) -> Result<TableSpec> {
    let mut spec = stored.spec.clone();
    if !changes.columns.is_empty() {
        let columns = stored.columns.iter().map(|known| known.column.clone());
        spec.schema = Some(columns.collect());
        if let Some(kept) = &mut spec.column_list {
            kept.extend(changes.columns.iter().map(|column| column.name.clone()));
        }
    }
    for key in changes.inert_in(&stored.spec).keys() {
        spec.properties.remove(key);
    }
    changes
        .apply_to(spec)
        .map(|spec| changes.with_key_rule(spec))
}

pub(crate) async fn change_spec(
    writer: &TableEngine,
    table: &str,
    derive: &(dyn Fn(&ResolvedSpec) -> Result<TableSpec> + Sync),
) -> Result<Outcome> {
    let version = writer.alter_table_with(table, derive).await?;
    Outcome::status(format!("table {table} is at version {version}"))
}
