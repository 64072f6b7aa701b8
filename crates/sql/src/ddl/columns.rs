//! `COMMENT ON` and `ALTER COLUMN`. All changes of a statement are one commit.

use arrow::datatypes::Schema;
use futures::FutureExt;
use tidegate_change::spec::{ResolvedSpec, SourceFormat};
use tidegate_change::variant::has_variant;
use tidegate_change::{Result, TableSpec, types};
use tidegate_cluster::metadata::SpecSummary;
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::VIEW_DEFINITION;
use tidegate_engine::{Reader, TableEngine};

use crate::catalog::constraints::drop_not_null;
use crate::catalog::listing::CatalogEntry;
use crate::catalog::spec::{column_comment, find_column};
use crate::context::Context;
use crate::error::{from_arrow, unsupported};
use crate::outcome::Outcome;
use crate::plan::definitions::{EntryDefinition, ViewColumns};
use crate::syntax::statement::DefinitionEdit;

pub(super) async fn edit(
    context: &Context,
    writer: &TableEngine,
    reader: &Reader,
    name: &str,
    edits: &[DefinitionEdit],
) -> Result<Outcome> {
    let entry = CatalogEntry::find(reader, name);
    if entry.is_logical_view() {
        context.caller.require_on(Permission::Admin, name)?;
    }
    let wanted = match edits {
        [DefinitionEdit::Comment { column: None, .. }] => ViewColumns::Skipped,
        _ => ViewColumns::Required,
    };
    let table = EntryDefinition::load(context, reader, entry, wanted)
        .boxed()
        .await?;
    let derive = |stored: &ResolvedSpec| edited(stored, &table.columns, edits);
    let version = writer.alter_table_with(&table.entry.table, &derive).await?;
    Outcome::status(match table.entry.is_logical_view() {
        true => format!("altered view {name}"),
        false => format!("table {name} is at version {version}"),
    })
}

fn edited(stored: &ResolvedSpec, columns: &Schema, edits: &[DefinitionEdit]) -> Result<TableSpec> {
    let mut spec = stored.spec.clone();
    let mut declared: Vec<_> = stored
        .columns
        .iter()
        .map(|known| known.column.clone())
        .collect();
    for edit in edits {
        match edit {
            DefinitionEdit::Comment { column, text } => {
                let key = match column {
                    Some(column) => column_comment(&find_column(columns, column)?),
                    None => SpecSummary::COMMENT.to_owned(),
                };
                spec.properties.remove(&key);
                spec.properties.extend(text.clone().map(|text| (key, text)));
            }
            DefinitionEdit::DropNotNull { .. } if spec.properties.contains_key(VIEW_DEFINITION) => {
                return Err(unsupported("DROP NOT NULL on a view's column")
                    .with_hint("define the view again without NOT NULL"));
            }
            DefinitionEdit::DropNotNull { column } => {
                let name = find_column(columns, column)?;
                if spec.keys.contains(&name) {
                    return Err(unsupported(&format!("NULL in the key column {name}"))
                        .with_hint("create a table with another key, and insert the rows"));
                }
                drop_not_null(&mut spec, &name);
            }
            DefinitionEdit::Type { .. } if spec.properties.contains_key(VIEW_DEFINITION) => {
                return Err(unsupported("changing the type of a view's column")
                    .with_hint("cast it in the view's query"));
            }
            // MySQL mirrors have this format too.
            DefinitionEdit::Type { .. } if spec.source.format == SourceFormat::Postgres => {
                return Err(unsupported("changing the type of a mirrored column")
                    .with_hint("change it in the source database, or cast it in a view"));
            }
            DefinitionEdit::Type { column, data_type } => {
                let name = find_column(columns, &stored.require_column(column)?.name)?;
                let old = columns
                    .field_with_name(&name)
                    .map_err(from_arrow)?
                    .data_type();
                if old == data_type {
                    continue;
                }
                // The spec accepts a struct with fewer fields, but keeps them all.
                if has_variant(old) || has_variant(data_type) || types::gains_fields(data_type, old)
                {
                    return Err(unsupported(&format!("this conversion of column {name}"))
                        .with_hint("use CREATE OR REPLACE TABLE ... AS SELECT with a cast"));
                }
                for column in declared.iter_mut().filter(|column| column.name == name) {
                    column.type_name = types::type_name(data_type)?;
                }
                spec.schema = Some(declared.clone());
            }
        }
    }
    Ok(spec)
}
