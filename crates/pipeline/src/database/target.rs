//! Gives a target table the columns of its source.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_capture::{Layout, json_value};
use tidegate_change::spec::{
    ColumnSpec, OnTruncate, ResolvedSpec, ScdType, SchemaEvolution, SourceFormat, TableMode,
};
use tidegate_change::{Code, Error, Result, TableSpec, Warning, types};
use tidegate_cluster::metadata::PIPELINE_PREFIX;

use crate::session::Session;
use crate::spec::invalid;

/// Marks a column of a history table that the source no longer has. A number may follow.
const RETIRED: &str = "__dropped";

/// Whether a table holds nothing but the source's current rows.
pub(super) fn is_plain(spec: &TableSpec) -> bool {
    spec.stored_as_scd_type == ScdType::One
        && !spec.is_soft_delete()
        && spec.mode != TableMode::InsertOnly
        && spec.truncate_policy() != OnTruncate::Ignore
}

pub(super) fn renamed<'a>(spec: &'a TableSpec, name: &'a str) -> &'a str {
    spec.source.columns.get(name).map_or(name, String::as_str)
}

/// The source's columns under the target's names.
fn columns_of(layout: &Layout, spec: &TableSpec) -> Result<Vec<ColumnSpec>> {
    let fields = layout.fields.iter();
    let columns = fields.map(|field| {
        Ok(ColumnSpec {
            name: renamed(spec, field.name()).to_owned(),
            type_name: types::type_name(field.data_type())?,
            default: None,
            encoding: None,
            scale: None,
            format: None,
        })
    });
    columns.collect()
}

/// Creates or alters a table for a new copy. Returns its spec, and whether it may have rows.
/// `identity_fix` is set if the log lacks the source's updates and deletes.
pub(crate) async fn prepare(
    session: &mut Session,
    table: &str,
    layout: &Layout,
    identity_fix: Option<&str>,
) -> Result<(TableSpec, bool)> {
    let (sink, keys) = (session.host.sink.clone(), layout.keys());
    let mut replaced = None;
    if session.stored(table).is_some() {
        let stored = sink.resolved(table).await?;
        check_writer(session, &stored.spec)?;
        replaced = fixed_change(&stored, layout)?;
        if let Some(change) = &replaced {
            if let Some(fix) =
                identity_fix.filter(|_| !stored.spec.keys.is_empty() && stored.spec.keys != keys)
            {
                let message = "the source no longer has a usable replica identity, so the table is not updated";
                let hint = format!("to mirror only its inserts, drop this table; otherwise {fix}");
                return Err(Error::new(Code::SourceNotReady, message).with_hint(hint));
            }
            if !is_plain(&stored.spec) {
                let message = format!("{change}, and the table's history cannot follow that");
                return Err(Error::new(Code::InvalidAlter, message)
                    .with_hint("give the table another `name` in the pipeline file, or drop it"));
            }
            check_evolution(&stored)?;
            Box::pin(sink.tables().drop_table(table, false)).await?;
            session.forget_table(table);
        }
    }
    let existed = session.stored(table).is_some();
    session.ensure_table(table, &keys).await?;
    let spec = sink.resolved(table).await?.spec;
    if !layout.has_key && !is_plain(&spec) && spec.mode != TableMode::Append {
        return Err(invalid(
            "SCD types 0 and 2, soft deletes, insert_only and on_truncate: ignore need a key, and the source table has none",
        )
        .with_hint("add a primary key to the source table, or set `keys`"));
    }
    reconcile(session, table, columns_of(layout, &spec)?).await?;
    if let Some(change) = replaced {
        let message = format!(
            "{change}, so the table was dropped and created again; readers of its change feed must start over"
        );
        let warning = Warning::new("TABLE_RECREATED", message);
        session.warn(Some(table), warning).await?;
    }
    if existed && spec.stored_as_scd_type == ScdType::Two {
        let message = "the table is copied again, so changes that it had not received yet are merged and dated at the copy";
        session
            .warn(Some(table), Warning::new("HISTORY_GAP", message))
            .await?;
    }
    Ok((spec, existed))
}

/// A copy replaces all columns and rows, so it must not take a table that something else writes.
fn check_writer(session: &Session, spec: &TableSpec) -> Result<()> {
    let state = session.host.sink.local_state();
    let offsets = session.stored(&spec.name).map(|table| &table.offsets);
    let writes = |pipeline: &&String| {
        let prefix = format!("{PIPELINE_PREFIX}{pipeline}:");
        let mut names = offsets.into_iter().flat_map(BTreeMap::keys);
        *pipeline != session.spec.name() && names.any(|name| name.starts_with(&prefix))
    };
    let message = match state.pipelines.keys().find(writes) {
        Some(other) => format!("pipeline {other} writes it"),
        None if spec.source.format == SourceFormat::Postgres => return Ok(()),
        None => format!("it exists, with source format {}", spec.source.format),
    };
    Err(Error::new(Code::TableExists, message)
        .with_hint("give it another `name` in the pipeline file, or drop the existing table"))
}

/// What the source changed that no alter can follow.
fn fixed_change(stored: &ResolvedSpec, layout: &Layout) -> Result<Option<String>> {
    let (spec, keys) = (&stored.spec, layout.keys());
    if spec.mode == TableMode::Append {
        return Ok(Some(
            "a new copy would append the source's rows again".to_owned(),
        ));
    }
    if !keys.iter().map(|key| renamed(spec, key)).eq(&spec.keys) {
        return Ok(Some("the source changed its key".to_owned()));
    }
    for column in columns_of(layout, spec)? {
        let Some(known) = stored.column(&column.name) else {
            continue;
        };
        let (name, from, to) = (&column.name, known.column.data_type()?, column.data_type()?);
        let is_fixed = spec.keys.contains(name) || spec.partition_by.contains(name);
        if (is_fixed && from != to) || (is_excluded(spec, name) && !types::widens_to(&from, &to)) {
            return Ok(Some(format!(
                "the source changed the type of column {name}"
            )));
        }
    }
    Ok(None)
}

/// Dropping such a column would end its exclusion, so it stays declared.
fn is_excluded(spec: &TableSpec, name: &String) -> bool {
    spec.except_column_list
        .iter()
        .flatten()
        .any(|own| own == name)
}

/// Follows a change without a copy. Returns why it needs one after all.
pub(super) async fn alter(
    session: &mut Session,
    table: &str,
    layout: &Layout,
    renames: &[(String, String)],
    fills: &BTreeMap<String, String>,
) -> Result<Option<&'static str>> {
    let sink = session.host.sink.clone();
    session.ensure_table(table, &layout.keys()).await?;
    let spec = sink.resolved(table).await?.spec;
    let mut columns = columns_of(layout, &spec)?;
    for (column, field) in columns.iter_mut().zip(&layout.fields) {
        if let Some(text) = fills.get(field.name()) {
            column.default = json_value(field.data_type(), text);
            if column.default.is_none() {
                return Ok(Some("Delta cannot represent the default of a new column"));
            }
        }
    }
    for (from, to) in renames {
        let stored = sink.resolved(table).await?;
        let (from, to) = (renamed(&spec, from), renamed(&spec, to));
        if from != to {
            check_evolution(&stored)?;
            Box::pin(
                sink.tables()
                    .alter_table(table, stored.changing(from, Some(to))?),
            )
            .await?;
        }
    }
    reconcile(session, table, columns).await.map(|()| None)
}

fn check_evolution(stored: &ResolvedSpec) -> Result<()> {
    if stored.spec.schema_evolution != SchemaEvolution::None || stored.columns.is_empty() {
        return Ok(());
    }
    let message = "the source's columns changed, and schema_evolution is none";
    Err(Error::new(Code::InvalidAlter, message)
        .with_hint("remove `schema_evolution: none` from the pipeline file to follow the change"))
}

/// Removes the columns that the source lacks or has with an incompatible type, then adds and widens the others.
async fn reconcile(session: &mut Session, table: &str, columns: Vec<ColumnSpec>) -> Result<()> {
    check_names(&columns)?;
    let selected = session.host.sink.resolved(table).await?.spec.column_list;
    remove_columns(session, table, &columns).await?;
    for column in declare_columns(session, table, columns, selected).await? {
        let message = format!(
            "it was widened, which enables the Delta reader feature typeWidening; delta-rs and Polars reject that. \
             To copy the table again without it, run `tidegate table drop {table}`"
        );
        let warning = Warning::new("READER_FEATURE", message).in_column(column);
        session.warn(Some(table), warning).await?;
    }
    Ok(())
}

fn check_names(columns: &[ColumnSpec]) -> Result<()> {
    let mut seen = BTreeSet::new();
    match columns
        .iter()
        .find(|own| !seen.insert(own.name.to_lowercase()))
    {
        None => Ok(()),
        Some(ColumnSpec { name, .. }) => Err(invalid(format!(
            "column {name} differs from another only in case"
        ))
        .with_hint("rename it under source.columns in the pipeline file")),
    }
}

async fn remove_columns(session: &Session, table: &str, columns: &[ColumnSpec]) -> Result<()> {
    let sink = &session.host.sink;
    let stored = sink.resolved(table).await?;
    let mut spec = stored.spec.clone();
    for known in stored.columns.iter().map(|own| &own.column) {
        let name = &known.name;
        let is_kept = match columns.iter().find(|own| own.name == *name) {
            Some(own) => types::widens_to(&known.data_type()?, &own.data_type()?),
            None => {
                let mut metadata = spec.source.metadata_columns.values();
                name.contains(RETIRED)
                    || is_excluded(&spec, name)
                    || metadata.any(|own| own == name)
            }
        };
        if !is_kept && is_plain(&spec) {
            spec.drop_column(name);
        } else if !is_kept {
            // History keeps the values, under a name that a new column cannot take.
            let count = stored.column_changes.len();
            let unique = if count > 0 {
                format!("_{count}")
            } else {
                String::new()
            };
            spec.rename_column(name, &format!("{name}{RETIRED}{unique}"));
        }
    }
    if spec != stored.spec {
        check_evolution(&stored)?;
        Box::pin(sink.tables().alter_table(table, spec)).await?;
    }
    Ok(())
}

/// Returns the widened columns. One that comes back with another type returns to `column_list` if it was `selected`.
async fn declare_columns(
    session: &Session,
    table: &str,
    columns: Vec<ColumnSpec>,
    selected: Option<Vec<String>>,
) -> Result<Vec<String>> {
    let (sink, mut widened) = (&session.host.sink, Vec::new());
    let stored = sink.resolved(table).await?;
    let mut declared: Vec<_> = stored
        .columns
        .iter()
        .map(|own| own.column.clone())
        .collect();
    declared.iter_mut().for_each(|own| own.default = None);
    let (before, mut spec) = (declared.clone(), stored.spec.clone());
    for column in columns {
        if let Some((list, selected)) = spec.column_list.as_mut().zip(selected.as_ref())
            && selected.contains(&column.name)
            && !list.contains(&column.name)
        {
            list.push(column.name.clone());
        }
        match declared.iter_mut().find(|own| own.name == column.name) {
            Some(own) => {
                widened.extend((own.type_name != column.type_name).then(|| own.name.clone()));
                *own = column;
            }
            None => declared.push(column),
        }
    }
    if declared != before {
        check_evolution(&stored)?;
    }
    spec.schema = Some(declared);
    if spec != stored.spec {
        Box::pin(sink.tables().alter_table(table, spec)).await?;
    }
    Ok(widened)
}
