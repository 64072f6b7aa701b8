//! Follows a version that changes values without feed rows, by reading all rows again.
//!
//! A restore brings columns back with files that its feed does not mention. Renaming or dropping a nested field changes
//! only the schema.

use std::sync::Arc;

use arrow::array::{RecordBatch, new_null_array};
use arrow::compute::{cast, filter_record_batch};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use futures::TryStreamExt;
use tidegate_apply::erasure::Erasures;
use tidegate_change::spec::{ScdType, SchemaEvolution, SourceFormat, TableMode};
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_query::Rows;
use tidegate_stream::session::Session;
use tidegate_stream::staging::failed;

use crate::columns::ColumnChanges;
use crate::events::{REMOVALS, has_type};
use crate::origin::{KeyScan, Origin};

/// The remedy for values that the source has changed without feed rows.
pub(crate) const RELOAD: &str = "drop the table to reload it, which discards its history and the rows that the source no longer has";

/// Reports one change of several columns as one stop, so that one acknowledgement accepts it.
pub(crate) async fn stop_or_warn(
    session: &mut Session,
    table: &str,
    warnings: Vec<Warning>,
) -> Result<()> {
    if warnings.is_empty() {
        return Ok(());
    }
    session.stops().check(table, &warnings).await?;
    for warning in warnings {
        session.warn(Some(table), warning).await?;
    }
    Ok(())
}

/// Whether a table must read all rows again for these changes. If it cannot, it stops.
pub(crate) async fn needs_reread(
    session: &mut Session,
    table: &str,
    changes: &ColumnChanges,
) -> Result<bool> {
    if changes.restored.is_empty() && changes.stale.is_empty() {
        return Ok(false);
    }
    let (_, spec) = session.host.sink.latest(table).await?;
    let has_transform = session.transform_of(table).is_some();
    let is_stored = |name: &&String| {
        has_transform || !spec.omits_column(spec.source.columns.get(*name).unwrap_or(name))
    };
    // A renamed nested field needs a new one in the table.
    let is_frozen = spec.schema_evolution == SchemaEvolution::None
        && changes.stale.iter().any(|name| is_stored(&name));
    if !is_frozen && can_reread(session, table).await? {
        return Ok(true);
    }
    // An append table is a record of past events, which keep their values.
    let code = match spec.mode {
        TableMode::Append => WarningCode::SourceColumnDiverged,
        _ => WarningCode::StaleValues,
    };
    let message = "the source renamed or dropped a nested field, exchanged names or restored a version, which changes \
                   values without feed rows";
    let names = changes.restored.iter().chain(&changes.stale);
    let warning = Warning::new(code, message).with_remedy(RELOAD);
    let warnings = names
        .filter(is_stored)
        .map(|name| warning.clone().in_column(name));
    stop_or_warn(session, table, warnings.collect()).await?;
    Ok(false)
}

/// Whether all rows of the source can be applied to a table again, as updates.
///
/// They would also add the rows that the pipeline has skipped, and those of erased keys.
async fn can_reread(session: &mut Session, table: &str) -> Result<bool> {
    let (snapshot, spec) = session.host.sink.latest(table).await?;
    let reading = &session.spec.reading;
    Ok(spec.mode == TableMode::Cdc
        && spec.source.format == SourceFormat::Delta
        && spec.stored_as_scd_type != ScdType::Zero
        && spec.sequence_by.is_none()
        && spec.apply_as_truncates.is_none()
        && session.transform_of(table).is_none()
        && !reading.skip_change_commits
        && reading.starting_version.is_none_or(|version| version == 0)
        && Erasures::of(&snapshot)?.last_start().is_none())
}

/// The rows that a version removed, and all that it has as its inserts.
pub(crate) async fn reread(origin: &Origin, version: u64) -> Result<Rows> {
    let (changes, _) = origin.changes(version..=version).await?;
    let schema = Arc::clone(changes.schema());
    let removals = changes.into_stream().and_then(|batch| async move {
        filter_record_batch(&batch, &has_type(&batch, &REMOVALS)?).map_err(failed)
    });
    let removals = Rows::new(Arc::clone(&schema), removals);
    let whole = KeyScan {
        keys: Vec::new(),
        is_keys_only: false,
        bounds: None,
    };
    let inserts = origin.rows_at(version, whole).await?.into_stream();
    let inserts =
        inserts.and_then(move |batch| std::future::ready(conform(&batch, &schema).map_err(failed)));
    let inserts = Rows::new(Arc::clone(removals.schema()), inserts);
    Ok(removals.then(inserts))
}

/// A feed may have the columns of a later version.
fn conform(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
    let columns = schema
        .fields()
        .iter()
        .map(|field| match batch.column_by_name(field.name()) {
            Some(column) => cast(column, field.data_type()),
            None => Ok(new_null_array(field.data_type(), batch.num_rows())),
        });
    RecordBatch::try_new(Arc::clone(schema), columns.collect::<Result<_, _>>()?)
}
