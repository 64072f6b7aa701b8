//! Follows the types of the source's columns, and reports those that a target cannot have.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::ArrayRef;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Schema};
use futures::TryStreamExt;
use tidegate_change::spec::{ColumnSpec, ResolvedSpec, SchemaEvolution};
use tidegate_change::{Code, Result, Warning, WarningCode, types};
use tidegate_query::Rows;
use tidegate_stream::session::Session;

use crate::progress;

/// The target's column for a source column.
pub(crate) fn target_column<'a>(stored: &'a ResolvedSpec, name: &str) -> Option<&'a ColumnSpec> {
    let name = stored
        .spec
        .source
        .columns
        .get(name)
        .map_or(name, |renamed| renamed);
    Some(&stored.find_column(name)?.column)
}

/// Whether a type, or one that is nested in it, has become wider.
pub(crate) fn is_widened(old: &DataType, new: &DataType) -> bool {
    types::has_leaf_change(old, new, types::widens_to)
}

/// Widens a target's column, now or with the first value that needs it: some readers reject a widened table.
pub(crate) async fn follow_widening(
    session: &mut Session,
    table: &str,
    field: &Field,
) -> Result<()> {
    let stored = session.host.sink.resolved(table).await?;
    let Some(column) = target_column(&stored, field.name()) else {
        return Ok(());
    };
    let only_gains_digits = match (&column.data_type()?, field.data_type()) {
        (DataType::Decimal128(..), DataType::Decimal128(..))
        | (DataType::Float32, DataType::Float64) => true,
        (old, new) => old.is_integer() && new.is_integer(),
    };
    let can_wait = (only_gains_digits || field.data_type().is_nested())
        && !matches!(
            stored.spec.schema_evolution,
            SchemaEvolution::None | SchemaEvolution::WidenTypes
        )
        && !stored.spec.partition_by.contains(&column.name)
        && session.transform_of(table).is_none();
    if !can_wait {
        return widen(session, table, field).await;
    }
    progress::of_table(session, table)
        .widened
        .insert(field.name().clone());
    // ORDER: saved before the table passes the version that widened the column.
    session.save().await
}

/// A column that the source has widened, and the target has not.
pub(crate) struct NarrowColumn {
    source: Field,
    has_overflowed: Arc<AtomicBool>,
}

/// Checks the values of a target's narrow columns as the rows are read.
pub(crate) async fn watch_narrow_columns(
    session: &mut Session,
    table: &str,
    mut rows: Rows,
) -> Result<(Rows, Vec<NarrowColumn>)> {
    let schema = Arc::clone(rows.schema());
    let names = progress::of_table(session, table).widened.clone();
    let mut columns = Vec::new();
    for name in names {
        let stored = session.host.sink.resolved(table).await?;
        let Some(((position, field), column)) = schema
            .column_with_name(&name)
            .zip(target_column(&stored, &name))
        else {
            continue;
        };
        let narrow = column.data_type()?;
        let has_overflowed = Arc::new(AtomicBool::new(false));
        columns.push(NarrowColumn {
            source: field.clone(),
            has_overflowed: Arc::clone(&has_overflowed),
        });
        let watched = rows.into_stream().inspect_ok(move |batch| {
            has_overflowed.fetch_or(!fits(batch.column(position), &narrow), Ordering::Relaxed);
        });
        rows = Rows::new(Arc::clone(&schema), watched);
    }
    Ok((rows, columns))
}

/// Whether a type holds all values exactly.
fn fits(values: &ArrayRef, narrow: &DataType) -> bool {
    // The source's structs may have other fields than the target's.
    let narrow = types::change_leaves(values.data_type(), narrow, |wide, narrow| {
        types::widens_to(narrow, wide)
    });
    let restored = cast(values, &narrow).and_then(|narrowed| cast(&narrowed, values.data_type()));
    restored.is_ok_and(|restored| restored.to_data() == values.to_data())
}

/// Widens the columns that cannot hold the rows that were read.
pub(crate) async fn widen_overflowed(
    session: &mut Session,
    table: &str,
    columns: Vec<NarrowColumn>,
) -> Result<()> {
    for column in columns {
        if column.has_overflowed.load(Ordering::Relaxed) {
            widen(session, table, &column.source).await?;
            progress::of_table(session, table)
                .widened
                .remove(column.source.name());
        }
    }
    Ok(())
}

/// Gives a target the wider type of a source column, or warns that it keeps its own.
async fn widen(session: &mut Session, table: &str, field: &Field) -> Result<()> {
    let sink = session.host.sink.clone();
    let stored = sink.resolved(table).await?;
    let Some(column) = target_column(&stored, field.name()) else {
        return Ok(());
    };
    if !is_widened(&column.data_type()?, field.data_type()) {
        return Ok(());
    }
    let data_type = types::change_leaves(&column.data_type()?, field.data_type(), types::widens_to);
    let wider = ColumnSpec {
        type_name: types::type_name(&data_type)?,
        ..column.clone()
    };
    let not_followed = |advice: String| {
        let message = format!(
            "the source widened this column to {}, and values that do not fit the table's type are invalid; {advice}",
            wider.type_name
        );
        Warning::new(WarningCode::SourceColumnDiverged, message)
    };
    let warning = if session.transform_of(table).is_some()
        || stored.spec.schema_evolution == SchemaEvolution::None
    {
        not_followed(format!(
            "to follow, declare that type with `tidegate table alter {table}`"
        ))
    } else {
        match sink
            .alter(table, &|stored| Ok(stored.declaring(wider.clone())))
            .await
        {
            Ok(()) => Warning::new(
                WarningCode::ReaderFeature,
                "it was widened as in the source, which enables the Delta reader feature typeWidening; delta-rs and \
                 Polars reject that. To reload the table without it and without its history, drop it",
            ),
            Err(error) if error.code() == Code::InvalidAlter => {
                not_followed(format!("{error}; drop the table to reload it"))
            }
            Err(error) => return Err(error),
        }
    };
    session
        .warn(Some(table), warning.in_column(&column.name))
        .await
}

/// Warns of the `void` columns that a target does not get: those among `added`, or all without it.
pub(crate) async fn warn_of_void(
    session: &mut Session,
    table: &str,
    schema: &Schema,
    added: Option<&[String]>,
) -> Result<()> {
    for field in schema.fields() {
        let name = field.name();
        if !types::contains(field.data_type(), &DataType::is_null)
            || added.is_some_and(|added| !added.contains(name))
            || session.transform_of(table).is_some()
        {
            continue;
        }
        let stored = session.host.sink.resolved(table).await?;
        let is_wanted = stored
            .spec
            .column_list
            .as_ref()
            .is_none_or(|kept| kept.contains(name))
            && !stored
                .spec
                .except_column_list
                .iter()
                .flatten()
                .any(|excluded| excluded == name);
        if is_wanted && target_column(&stored, name).is_none() {
            let message = "the source's type is or contains void, which holds only NULL and is left out; to keep it, \
                           declare the column with another type under `schema`";
            let warning = Warning::new(WarningCode::ColumnSkipped, message).in_column(name);
            session.warn(Some(table), warning).await?;
        }
    }
    Ok(())
}
