//! Adds, renames, widens and removes the columns of a target table.

use std::collections::BTreeSet;

use arrow::datatypes::DataType;
use tidegate_apply::{Masks, load_masks};
use tidegate_capture::mirror::{Alteration, Altered};
use tidegate_capture::{Layout, json_value};
use tidegate_change::spec::{
    ColumnSpec, Hiding, RETIRED, ResolvedSpec, SchemaEvolution, TableMode,
};
use tidegate_change::{Code, Error, Result, TableSpec, Warning, WarningCode, types};
use tidegate_decode::is_added_by_batch;
use tidegate_engine::Sink;
use tidegate_stream::session::Session;
use tidegate_stream::spec::invalid;

use super::{
    NewColumns, check_writer, columns_of, fixed_change, is_excluded, is_plain, is_widened, renamed,
};

/// Follows a change without a copy. `excluded` is the pipeline file's `except_column_list`.
pub(crate) async fn alter(
    sink: &Sink,
    table: &str,
    alteration: &Alteration,
    excluded: &[String],
) -> Result<Altered> {
    let Alteration {
        layout,
        renames,
        fills,
        ..
    } = alteration;
    let before = sink.resolved(table).await?;
    let spec = before.spec.clone();
    if renames.iter().any(|(from, to)| {
        changes_hiding(&before, excluded, renamed(&spec, from), renamed(&spec, to))
    }) {
        return Ok(Altered {
            recopy: Some("a column took the name of a hidden one"),
            ..Altered::default()
        });
    }
    let mut columns = columns_of(layout, &spec)?;
    for (column, field) in columns.iter_mut().zip(&layout.fields) {
        let earlier = renames.iter().find(|(_, to)| to == field.name());
        let known = before.column(renamed(
            &spec,
            earlier.map_or(field.name(), |(from, _)| from),
        ));
        let known = known.map(|own| own.column.data_type()).transpose()?;
        if !is_widened(&spec) && known.is_some_and(|known| known != *field.data_type()) {
            let recopy = Some("a column has a wider type");
            return Ok(Altered {
                recopy,
                ..Altered::default()
            });
        }
        if let Some(text) = fills.get(field.name()) {
            let Some(default) = json_value(field.data_type(), text) else {
                let recopy = Some("Delta cannot represent the default of a new column");
                return Ok(Altered {
                    recopy,
                    ..Altered::default()
                });
            };
            let is_listed = excluded
                .iter()
                .any(|name| name.eq_ignore_ascii_case(&column.name));
            let hiding = is_listed
                .then_some(Hiding::Excluded)
                .or_else(|| before.hidden().get(&column.name));
            column.default = Masks::stored_default(load_masks(&before)?.as_ref(), hiding, &default);
        }
    }
    for (from, to) in renames {
        rename(sink, table, renamed(&spec, from), renamed(&spec, to)).await?;
    }
    let warnings = reconcile(sink, table, columns, NewColumns::Now, excluded).await?;
    Ok(Altered {
        recopy: None,
        warnings,
    })
}

/// Whether a rename would hide a stored column in a way that the rename itself does not apply to its values.
fn changes_hiding(stored: &ResolvedSpec, excluded: &[String], from: &str, to: &str) -> bool {
    let masks = stored.masks();
    let [old, new] = [from, to].map(|name| masks.get(&name.to_lowercase()));
    let mut exclusions = stored
        .spec
        .except_column_list
        .iter()
        .flatten()
        .chain(excluded);
    let is_name_excluded =
        stored.spec.was_excluded(to) || exclusions.any(|name| name.eq_ignore_ascii_case(to));
    !stored.spec.excludes(from)
        && (is_name_excluded || old.zip(new).is_some_and(|(old, new)| old != new))
}

async fn rename(sink: &Sink, table: &str, from: &str, to: &str) -> Result<()> {
    if from == to {
        return Ok(());
    }
    let before = sink.resolved(table).await?;
    let derive = |stored: &ResolvedSpec| {
        let has_lost_name = before.column(from).is_some() && stored.column(from).is_none();
        if has_lost_name && stored.column(to).is_some() {
            // An earlier try, or a writer ahead of this one, has renamed it.
            return Ok(stored.spec.clone());
        }
        check_evolution(stored)?;
        let mut next = stored.changing(from, Some(to))?;
        // The source's field of that name, if it returns, is another column.
        next.source.columns.clone_from(&stored.spec.source.columns);
        Ok(next)
    };
    sink.alter(table, &derive).await
}

/// Whether a table's settings let its columns change.
pub(crate) fn may_evolve(stored: &ResolvedSpec) -> bool {
    stored.spec.schema_evolution != SchemaEvolution::None || stored.columns.is_empty()
}

pub(super) fn check_evolution(stored: &ResolvedSpec) -> Result<()> {
    if may_evolve(stored) {
        return Ok(());
    }
    let message = "the source's columns changed, and schema_evolution is none";
    Err(Error::new(Code::InvalidAlter, message)
        .with_hint("remove `schema_evolution: none` from the pipeline file to follow the change"))
}

/// Removes the columns that the source lacks or has with an incompatible type, then adds and widens the others.
pub(super) async fn reconcile(
    sink: &Sink,
    table: &str,
    mut columns: Vec<ColumnSpec>,
    new_columns: NewColumns,
    excluded: &[String],
) -> Result<Vec<Warning>> {
    check_names(&columns)?;
    let selected = sink.resolved(table).await?.spec.column_list;
    remove_columns(sink, table, &columns).await?;
    exclude_new_columns(sink, table, &columns, excluded).await?;
    if new_columns == NewColumns::WithRows {
        release_names(sink, table, &columns).await?;
        let stored = sink.resolved(table).await?;
        columns.retain(|own| !is_added_by_batch(&stored, &own.name));
    }
    let widened = declare_columns(sink, table, columns, selected).await?;
    Ok(widened
        .into_iter()
        .map(|own| widened_warning(table, own))
        .collect())
}

/// A rename takes a name out of the table's list, but the pipeline file also excludes a later column of that name.
async fn exclude_new_columns(
    sink: &Sink,
    table: &str,
    columns: &[ColumnSpec],
    excluded: &[String],
) -> Result<()> {
    if excluded.is_empty() {
        return Ok(());
    }
    let derive = |stored: &ResolvedSpec| {
        let mut spec = stored.spec.clone();
        for ColumnSpec { name, .. } in columns {
            let is_named = excluded.iter().any(|own| own.eq_ignore_ascii_case(name));
            if is_named && stored.find_column(name).is_none() && !is_excluded(&spec, name) {
                spec.except_column_list
                    .get_or_insert_default()
                    .push(name.clone());
            }
        }
        Ok(spec)
    };
    sink.alter(table, &derive).await
}

fn widened_warning(table: &str, column: String) -> Warning {
    let message = format!(
        "it was widened, which enables the Delta reader feature typeWidening; delta-rs and Polars reject that. \
         To copy the table again without it and without its history, run `tidegate table drop {table}`"
    );
    Warning::new(WarningCode::ReaderFeature, message).in_column(column)
}

/// Adds and widens columns, and removes none. Returns false, and changes only the case of names, if that does not give
/// the table all columns of a layout.
pub(crate) async fn grow(
    session: &mut Session,
    table: &str,
    layout: &Layout,
    warnings: &mut Vec<Warning>,
) -> Result<bool> {
    let sink = session.host.sink.clone();
    let stored = sink.resolved(table).await?;
    check_writer(&session.host, session.spec.name(), &stored.spec)?;
    let columns = columns_of(layout, &stored.spec)?;
    check_names(&columns)?;
    for column in &columns {
        if let Some(known) = stored.find_column(&column.name) {
            rename(&sink, table, &known.column.name, &column.name).await?;
        }
    }
    let stored = sink.resolved(table).await?;
    let mut fits = fixed_change(&stored, layout)?.is_none();
    for column in &columns {
        if let Some(known) = stored.column(&column.name) {
            fits &= can_become(
                &stored.spec,
                &known.column.data_type()?,
                &column.data_type()?,
            );
        }
    }
    if fits {
        session.ensure_table(table, &layout.keys()).await?;
        let widened = declare_columns(&sink, table, columns, stored.spec.column_list).await?;
        warnings.extend(widened.into_iter().map(|own| widened_warning(table, own)));
    }
    Ok(fits)
}

/// Whether a column can have a type without a new copy.
pub(super) fn can_become(spec: &TableSpec, known: &DataType, wanted: &DataType) -> bool {
    known == wanted || (is_widened(spec) && types::widens_to(known, wanted))
}

/// Maps each field that has a renamed column's former name to itself, so that the next batch adds it as a new column.
async fn release_names(sink: &Sink, table: &str, columns: &[ColumnSpec]) -> Result<()> {
    let derive = |stored: &ResolvedSpec| {
        let mut spec = stored.spec.clone();
        for ColumnSpec { name, .. } in columns {
            if stored.find_column(name).is_none() && !is_added_by_batch(stored, name) {
                spec.source.columns.insert(name.clone(), name.clone());
            }
        }
        Ok(spec)
    };
    sink.alter(table, &derive).await
}

pub(super) fn check_names(columns: &[ColumnSpec]) -> Result<()> {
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

/// Whether a column stays although the source lacks it.
fn outlives_source(spec: &TableSpec, name: &String) -> bool {
    let mut metadata = spec.source.metadata_columns.values();
    name.contains(RETIRED) || is_excluded(spec, name) || metadata.any(|own| own == name)
}

/// The columns of a table that came from its source, and that a layout lacks.
pub(crate) fn unused_columns(stored: &ResolvedSpec, layout: &Layout) -> Vec<String> {
    let spec = &stored.spec;
    let used = BTreeSet::from_iter(layout.fields.iter().map(|own| renamed(spec, own.name())));
    let names = stored.columns.iter().map(|own| &own.column.name);
    let unused = names.filter(|name| !used.contains(name.as_str()) && !outlives_source(spec, name));
    unused
        .filter(|name| !spec.keys.contains(name))
        .cloned()
        .collect()
}

async fn remove_columns(sink: &Sink, table: &str, columns: &[ColumnSpec]) -> Result<()> {
    let (stored, mut removed) = (sink.resolved(table).await?, Vec::new());
    for known in stored.columns.iter().map(|own| &own.column) {
        let is_kept = match columns.iter().find(|own| own.name == known.name) {
            Some(own) => types::widens_to(&known.data_type()?, &own.data_type()?),
            None => outlives_source(&stored.spec, &known.name),
        };
        removed.extend((!is_kept).then(|| known.name.clone()));
    }
    drop_columns(sink, &stored, &removed).await
}

pub(crate) async fn drop_columns(
    sink: &Sink,
    stored: &ResolvedSpec,
    names: &[String],
) -> Result<()> {
    let derive = |current: &ResolvedSpec| without_columns(current, names, false);
    sink.alter(&stored.spec.name, &derive).await
}

/// Frees the names of some columns for others, which stay in `column_list`. `keeps_values` if no copy restores all rows.
pub(crate) async fn remove_displaced(
    sink: &Sink,
    table: &str,
    names: &[String],
    keeps_values: bool,
) -> Result<()> {
    let before = sink.resolved(table).await?.spec;
    sink.alter(table, &|stored| {
        without_columns(stored, names, keeps_values)
    })
    .await?;
    let select_again = |stored: &ResolvedSpec| {
        let mut spec = stored.spec.clone();
        let lost = names
            .iter()
            .filter(|name| !before.excludes(name) && stored.spec.excludes(name));
        if let Some(selected) = &mut spec.column_list {
            selected.extend(lost.cloned());
        }
        Ok(spec)
    };
    sink.alter(table, &select_again).await
}

fn without_columns(
    stored: &ResolvedSpec,
    names: &[String],
    keeps_values: bool,
) -> Result<TableSpec> {
    let mut spec = stored.spec.clone();
    // No copy moves the values of a renamed column there.
    let is_merged_log = spec.mode == TableMode::Append && spec.is_merged();
    for name in names.iter().filter(|name| stored.column(name).is_some()) {
        if is_plain(&spec) && !is_merged_log && !keeps_values {
            spec.drop_column(name);
        } else {
            // History keeps the values, under a name that a new column cannot take.
            let count = stored.column_changes.len();
            let unique = if count > 0 {
                format!("_{count}")
            } else {
                String::new()
            };
            spec.rename_column(name, &format!("{name}{RETIRED}{unique}"));
            // The source's field must not follow them.
            spec.source.columns.clone_from(&stored.spec.source.columns);
        }
    }
    if spec != stored.spec {
        check_evolution(stored)?;
    }
    Ok(spec)
}

/// Returns the widened columns. One that comes back with another type returns to `column_list` if it was `selected`.
async fn declare_columns(
    sink: &Sink,
    table: &str,
    columns: Vec<ColumnSpec>,
    selected: Option<Vec<String>>,
) -> Result<Vec<String>> {
    let before = sink.resolved(table).await?;
    let derive = |stored: &ResolvedSpec| with_declared(stored, &columns, selected.as_deref());
    sink.alter(table, &derive).await?;
    let widened = columns.into_iter().filter(|column| {
        let known = before.column(&column.name);
        known.is_some_and(|known| known.column.type_name != column.type_name)
    });
    Ok(widened.map(|column| column.name).collect())
}

fn with_declared(
    stored: &ResolvedSpec,
    columns: &[ColumnSpec],
    selected: Option<&[String]>,
) -> Result<TableSpec> {
    let mut declared: Vec<_> = stored
        .columns
        .iter()
        .map(|own| own.column.clone())
        .collect();
    declared.iter_mut().for_each(|own| own.default = None);
    let (before, mut spec) = (declared.clone(), stored.spec.clone());
    for column in columns {
        if let Some((list, selected)) = spec.column_list.as_mut().zip(selected)
            && selected.contains(&column.name)
            && !list.contains(&column.name)
        {
            list.push(column.name.clone());
        }
        match declared.iter_mut().find(|own| own.name == column.name) {
            Some(known) => known.clone_from(column),
            None => declared.push(column.clone()),
        }
    }
    if declared != before {
        check_evolution(stored)?;
    }
    spec.schema = Some(declared);
    Ok(spec)
}
