//! Gives a target table the columns of its source.
//!
//! This file prepares a table for a copy. `columns` alters it, and `hiding` keeps its hidden columns hidden.

mod columns;
pub(crate) mod hiding;

use std::collections::BTreeMap;

use arrow::array::RecordBatch;
use tidegate_apply::load_masks;
use tidegate_capture::Layout;
use tidegate_capture::mirror::Prepared;
use tidegate_change::spec::{
    ColumnSpec, RETIRED, ResolvedSpec, SOURCE_TABLE, ScdType, SchemaEvolution, SourceFormat,
    TableMode, TextComparisons,
};
use tidegate_change::{Code, Error, Result, TableSpec, Warning, WarningCode, types};
use tidegate_cluster::coordinator::Replacement;
use tidegate_cluster::metadata::PIPELINE_PREFIX;
use tidegate_engine::Sink;
use tidegate_privacy::identity::Followed;
use tidegate_stream::host::Host;
use tidegate_stream::session::Session;
use tidegate_stream::spec::{Target, invalid, is_plain};

pub(crate) use self::columns::{
    alter, drop_columns, grow, may_evolve, remove_displaced, unused_columns,
};

use self::columns::{can_become, check_evolution, check_names, reconcile};

pub(crate) use crate::rows::renamed;

/// When a table gets the columns that it lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewColumns {
    Now,
    /// The next batch has all rows and adds the columns itself, so that no version has them without values.
    WithRows,
}

/// Whether a wider type alters a table. That enables a feature that some readers lack, so a table that a copy can
/// replace is replaced instead, unless its settings say otherwise.
fn is_widened(spec: &TableSpec) -> bool {
    !is_plain(spec)
        || spec.mode == TableMode::Append
        || spec.schema_evolution == SchemaEvolution::WidenTypes
}

/// Whether a later event can change a stored row.
pub(crate) fn updates_rows(spec: &TableSpec) -> bool {
    spec.stored_as_scd_type != ScdType::Zero
        && !matches!(spec.mode, TableMode::InsertOnly | TableMode::Append)
}

/// How a table takes a copy that is committed in chunks. `has_rows` if it may have older rows of the source.
pub(crate) fn prepared(spec: &TableSpec, has_rows: bool) -> Prepared {
    Prepared {
        // The other modes never raise the sequence of a stored row, so the copy's truncate would remove it.
        replaces: has_rows && spec.mode == TableMode::Cdc,
        needs_snapshot: spec.stored_as_scd_type != ScdType::One || spec.mode == TableMode::Append,
        is_atomic: false,
        is_joint: false,
    }
}

pub(crate) fn history_gap() -> Warning {
    let message = "the table is copied again, so changes that it had not received yet are merged and dated at the copy";
    Warning::new(WarningCode::HistoryGap, message)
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

/// What a new copy changes in an existing table.
enum Change {
    /// Its rows, and perhaps the widths of columns or which of them remain.
    Rows,
    /// It has columns whose values only the copy has.
    Columns,
    /// Something that no alter can follow, in words.
    Definition(String),
}

/// Fails if the table cannot take the change.
fn change_of(session: &Session, stored: &ResolvedSpec, layout: &Layout) -> Result<Change> {
    check_writer(&session.host, session.spec.name(), &stored.spec)?;
    let doubling = (stored.spec.mode == TableMode::Append)
        .then(|| "a new copy would append the source's rows again".to_owned());
    if let Some(change) = doubling.or(fixed_change(stored, layout)?) {
        if !is_plain(&stored.spec) {
            let message = format!("{change}, and the table's history cannot follow that");
            return Err(Error::new(Code::InvalidAlter, message)
                .with_hint("give the table another `name` in the pipeline file, or drop it"));
        }
        return check_evolution(stored).map(|()| Change::Definition(change));
    }
    change_of_columns(stored, layout)
}

fn change_of_columns(stored: &ResolvedSpec, layout: &Layout) -> Result<Change> {
    for column in columns_of(layout, &stored.spec)? {
        let known = stored
            .column(&column.name)
            .map(|own| own.column.data_type())
            .transpose()?;
        let data_type = column.data_type()?;
        let fits = |known| can_become(&stored.spec, &known, &data_type);
        if !stored.columns.is_empty() && !known.is_some_and(fits) {
            return check_evolution(stored).map(|()| Change::Columns);
        }
    }
    Ok(Change::Rows)
}

/// As [`change_of`]. A stored column whose name has passed to a hidden one is a new column.
fn change_with_hiding(
    session: &Session,
    stored: &ResolvedSpec,
    layout: &Layout,
    followed: &Followed,
) -> Result<Change> {
    match change_of(session, stored, layout)? {
        Change::Rows if !followed.displaced_in(stored).is_empty() => {
            check_evolution(stored).map(|()| Change::Columns)
        }
        change => Ok(change),
    }
}

/// Widens an append table for a copy that only adds the rows which it lacks.
///
/// # Errors
/// `TABLE_DIFFERS` if its columns change in a way that needs new rows.
pub(crate) async fn prepare_addition(
    session: &mut Session,
    table: &str,
    layout: &Layout,
    followed: &Followed,
) -> Result<Prepared> {
    session.ensure_table(table, &layout.keys()).await?;
    let sink = session.host.sink.clone();
    let stored = sink.resolved(table).await?;
    check_writer(&session.host, session.spec.name(), &stored.spec)?;
    if fixed_change(&stored, layout)?.is_some()
        || !matches!(change_of_columns(&stored, layout)?, Change::Rows)
        || !followed.displaced_in(&stored).is_empty()
    {
        return Err(Error::new(
            Code::TableDiffers,
            "the source has a new column, or one of another type",
        ));
    }

    let (columns, excluded) = (
        columns_of(layout, &stored.spec)?,
        hiding::exclusions(session, table)?,
    );
    for warning in reconcile(&sink, table, columns, NewColumns::Now, &excluded).await? {
        session.warn(Some(table), warning).await?;
    }
    Ok(prepared(&stored.spec, true))
}

fn replaced_warning(change: &str) -> Warning {
    let message = format!(
        "{change}, so the table is created again; readers of its change feed must start over"
    );
    Warning::new(WarningCode::TableRecreated, message)
}

/// Whether a table's definition changes together with its rows, so that it must stay as it is until all are read.
pub(crate) async fn needs_replacement(
    session: &Session,
    table: &str,
    layout: &Layout,
) -> Result<bool> {
    if session.stored(table).is_none() {
        return Ok(false);
    }
    let stored = session.host.sink.resolved(table).await?;
    Ok(!matches!(
        change_of(session, &stored, layout)?,
        Change::Rows
    ))
}

/// Returns a table's spec if it must stay as it is until the whole copy has been read.
pub(crate) async fn begin_atomic_copy(
    session: &mut Session,
    table: &str,
    layout: &Layout,
    followed: &Followed,
) -> Result<Option<TableSpec>> {
    if session.stored(table).is_none() {
        return Ok(None);
    }

    let stored = session.host.sink.resolved(table).await?;
    let change = change_with_hiding(session, &stored, layout, followed)?;
    if matches!(change, Change::Rows) {
        return Ok(None);
    }
    session.check_edited_settings(&stored)?;
    let spec = replacement(session, table, layout, followed)?.spec_after(&stored)?;
    if let Change::Definition(change) = change {
        session.warn(Some(table), replaced_warning(&change)).await?;
    }
    Ok(Some(spec))
}

/// Returns the spec that the commit of a whole copy gives its table. A table with history is altered instead, but
/// gets new columns only with that commit, if it has events.
pub(crate) async fn end_atomic_copy(
    session: &mut Session,
    table: &str,
    layout: &Layout,
    followed: &Followed,
    has_events: bool,
) -> Result<Option<Replacement>> {
    let stored = session.host.sink.resolved(table).await?;
    match change_with_hiding(session, &stored, layout, followed)? {
        Change::Rows => Ok(None),
        _ if is_plain(&stored.spec) => {
            let replacement = replacement(session, table, layout, followed)?;
            // An invalid spec fails here, before the table joins a commit with others.
            replacement.spec_after(&stored)?;
            Ok(Some(replacement))
        }
        _ => {
            let new_columns = match has_events {
                true => NewColumns::WithRows,
                false => NewColumns::Now,
            };
            for warning in unfilled_warnings(&stored, layout)? {
                session.warn(Some(table), warning).await?;
            }
            prepare_with(session, table, layout, followed, new_columns).await?;
            Ok(None)
        }
    }
}

/// The columns that a copy cannot fill: the table keeps each row's first values, and the source has only the latest.
fn unfilled_warnings(stored: &ResolvedSpec, layout: &Layout) -> Result<Vec<Warning>> {
    let (spec, mut warnings) = (&stored.spec, Vec::new());
    if spec.stored_as_scd_type != ScdType::Zero && spec.mode != TableMode::InsertOnly {
        return Ok(warnings);
    }
    for column in columns_of(layout, spec)? {
        let name = &column.name;
        let is_stored = !is_excluded(spec, name)
            && spec
                .column_list
                .as_ref()
                .is_none_or(|own| own.contains(name));
        let cause = match stored.column(name) {
            _ if !is_stored => continue,
            Some(known) if types::widens_to(&known.column.data_type()?, &column.data_type()?) => {
                continue;
            }
            Some(_) => format!("its type changed, and its earlier values are in {name}{RETIRED}"),
            None => "it was added with computed values".to_owned(),
        };
        let message = format!(
            "{cause}; this table updates no row, so the column is NULL in the existing rows"
        );
        warnings.push(Warning::new(WarningCode::ColumnNotFilled, message).in_column(name));
    }
    Ok(warnings)
}

fn replacement(
    session: &Session,
    table: &str,
    layout: &Layout,
    followed: &Followed,
) -> Result<Replacement> {
    let target = session.target(table).cloned();
    let target = target.ok_or_else(|| Error::internal("unknown target table"))?;
    let progress = session.checkpoint.tables.get(table);
    let is_same_file = progress.is_some_and(|progress| progress.settings == Some(target.digest()));
    let layout = layout.clone();
    let followed = followed.clone();
    Ok(Replacement::new(move |stored| {
        let mut spec = replacing_spec(stored, &target, &layout, is_same_file)?;
        followed.apply_to(&mut spec);
        spec.validate()?;
        Ok(spec)
    }))
}

/// The settings of a table, with the columns and the key of a source.
fn replacing_spec(
    stored: &ResolvedSpec,
    target: &Target,
    layout: &Layout,
    is_same_file: bool,
) -> Result<TableSpec> {
    let settings = TableSpec {
        schema: None,
        keys: Vec::new(),
        column_list: None,
        ..stored.spec.clone()
    };
    let mut spec = with_columns(target.spec(Some(&settings), &layout.keys())?, layout)?;
    hiding::carry_over(stored, &mut spec, is_same_file);
    hiding::spell_exclusions(&mut spec, layout);
    let columns = spec.schema.get_or_insert_default();
    // Dropping an excluded column would end its exclusion.
    for known in stored
        .columns
        .iter()
        .map(|own| &own.column)
        .filter(|own| is_excluded(&stored.spec, &own.name))
    {
        if columns
            .iter()
            .all(|column| !column.name.eq_ignore_ascii_case(&known.name))
        {
            columns.push(ColumnSpec {
                default: None,
                ..known.clone()
            });
        }
    }
    let is_known = |name: &String| {
        columns.iter().any(|own| own.name == *name)
            || spec.source.metadata_columns.values().any(|own| own == name)
    };
    spec.column_list
        .iter_mut()
        .for_each(|names| names.retain(is_known));
    Ok(spec)
}

/// Declares the columns of a source, so that the table's first version has them.
fn with_columns(mut spec: TableSpec, layout: &Layout) -> Result<TableSpec> {
    if !layout.has_key && !is_plain(&spec) && spec.mode != TableMode::Append {
        return Err(invalid(
            "SCD types 0 and 2, soft deletes, insert_only and on_truncate: ignore need a key, and the source table has none",
        )
        .with_hint("add a primary key to the source table, or set `keys`"));
    }
    let columns = columns_of(layout, &spec)?;
    check_names(&columns)?;
    spec.schema = Some(columns);
    Ok(with_marks(spec, &layout.text_comparisons))
}

/// Fails if a target that does not exist yet could not be created with the columns of its only source.
pub(crate) fn check_new(target: &Target, layout: &Layout) -> Result<()> {
    let mut spec = with_columns(target.spec(None, &layout.keys())?, layout)?;
    hiding::spell_exclusions(&mut spec, layout);
    spec.validate()?;

    let table = ResolvedSpec::declared(spec);
    let no_rows = RecordBatch::new_empty(table.layout()?.table_schema());
    load_masks(&table)?.map_or(Ok(()), |masks| masks.apply(&no_rows).map(drop))
}

fn with_marks(mut spec: TableSpec, fields: &TextComparisons) -> TableSpec {
    let columns: TextComparisons = fields
        .iter()
        .map(|(field, marks)| (renamed(&spec, field).to_owned(), marks.clone()))
        .collect();
    spec.set_text_comparisons(&columns);
    spec
}

/// Replaces the marks of a table's text columns, which are given under the source's names.
pub(crate) async fn mark_columns(sink: &Sink, table: &str, fields: &TextComparisons) -> Result<()> {
    let derive = |stored: &ResolvedSpec| Ok(with_marks(stored.spec.clone(), fields));
    sink.alter(table, &derive).await
}

/// Creates or alters a table for a new copy. Returns its spec, and whether it may have rows.
pub(crate) async fn prepare(
    session: &mut Session,
    table: &str,
    layout: &Layout,
    followed: &Followed,
) -> Result<(TableSpec, bool)> {
    prepare_with(session, table, layout, followed, NewColumns::Now).await
}

async fn prepare_with(
    session: &mut Session,
    table: &str,
    layout: &Layout,
    followed: &Followed,
    new_columns: NewColumns,
) -> Result<(TableSpec, bool)> {
    let (sink, mut replaced) = (session.host.sink.clone(), None);
    let stored = match session.stored(table) {
        Some(_) => Some(sink.resolved(table).await?),
        None => None,
    };
    if let Some(stored) = &stored
        && let Change::Definition(change) = change_of(session, stored, layout)?
    {
        Box::pin(sink.tables().drop_table(table, false)).await?;
        session.forget_table(table);
        replaced = Some(replaced_warning(&change));
    }
    let existed = session.stored(table).is_some();
    session
        .ensure_table_with(table, &layout.keys(), |spec| {
            let mut spec = with_columns(spec, layout)?;
            if let Some(stored) = &stored {
                hiding::carry_over(stored, &mut spec, false);
                spec.inherit_guards(stored);
            }
            hiding::spell_exclusions(&mut spec, layout);
            followed.apply_to(&mut spec);
            Ok(spec)
        })
        .await?;
    let spec = with_columns(sink.resolved(table).await?.spec, layout)?;
    let (columns, excluded) = (
        columns_of(layout, &spec)?,
        hiding::exclusions(session, table)?,
    );
    let mut warnings = reconcile(&sink, table, columns, new_columns, &excluded).await?;
    if existed {
        mark_columns(&sink, table, &layout.text_comparisons).await?;
    }
    warnings.extend(replaced);
    if existed && spec.stored_as_scd_type == ScdType::Two {
        warnings.push(history_gap());
    }
    for warning in warnings {
        session.warn(Some(table), warning).await?;
    }
    Ok((spec, existed))
}

/// A copy replaces all columns and rows, so it must not take a table that something else writes.
pub(crate) fn check_writer(host: &Host, mirror: &str, spec: &TableSpec) -> Result<()> {
    let state = host.sink.local_state();
    let offsets = state
        .table_named(&spec.name)
        .map(|(_, table)| &table.offsets);
    let writes = |pipeline: &&String| {
        let prefix = format!("{PIPELINE_PREFIX}{pipeline}:");
        let mut names = offsets.into_iter().flat_map(BTreeMap::keys);
        *pipeline != mirror && names.any(|name| name.starts_with(&prefix))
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
    if spec.is_merged() != keys.iter().any(|key| key == SOURCE_TABLE) {
        return Ok(Some(format!("the key gains or loses {SOURCE_TABLE}")));
    }
    if spec.mode != TableMode::Append && !keys.iter().map(|key| renamed(spec, key)).eq(&spec.keys) {
        return Ok(Some("the source changed its key".to_owned()));
    }
    for column in columns_of(layout, spec)? {
        let Some(known) = stored.column(&column.name) else {
            continue;
        };
        let (name, from, to) = (&column.name, known.column.data_type()?, column.data_type()?);
        let widens = is_widened(spec)
            && from.is_integer()
            && to.is_integer()
            && types::widens_to(&from, &to);
        let is_fixed = (spec.keys.contains(name) && !widens) || spec.partition_by.contains(name);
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
