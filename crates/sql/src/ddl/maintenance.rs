//! `OPTIMIZE`, `VACUUM` and `ALTER TABLE … CLUSTER BY`.

use arrow::datatypes::DataType::Utf8;
use serde_json::json;
use tidegate_apply::CLUSTERING_COLUMNS;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_engine::TableEngine;
use tidegate_engine::access::Permission;

use super::change_spec;
use crate::catalog::spec::find_name;
use crate::context::Context;
use crate::outcome::{Outcome, rows_of};
use crate::session::settings::CHECKS_RETENTION;

const HOUR_MS: u64 = 3_600_000;

/// The spec with these clustering columns, or with none.
fn clustered(stored: &ResolvedSpec, columns: &[String]) -> Result<TableSpec> {
    let known: Vec<_> = stored
        .columns
        .iter()
        .map(|known| known.column.name.clone())
        .collect();
    let names = columns
        .iter()
        .map(|name| find_name(&known, name))
        .collect::<Result<Vec<_>>>()?;
    let mut spec = stored.spec.clone();
    if names.is_empty() {
        spec.properties.remove(CLUSTERING_COLUMNS);
    } else {
        spec.properties
            .insert(CLUSTERING_COLUMNS.to_owned(), names.join(","));
    }
    Ok(spec)
}

/// A warning if the table's key prevents this order.
fn key_order_notes(spec: &TableSpec, clause: &str, columns: &[String]) -> Vec<String> {
    let follows_key = spec
        .keys
        .iter()
        .zip(columns)
        .all(|(key, column)| key.eq_ignore_ascii_case(column));
    if follows_key {
        return Vec::new();
    }
    vec![format!(
        "warning: {clause} has no effect, because the primary key orders the files"
    )]
}

pub(super) async fn cluster_by(
    writer: &TableEngine,
    spec: &TableSpec,
    columns: &[String],
) -> Result<Outcome> {
    let derive = |stored: &ResolvedSpec| clustered(stored, columns);
    let outcome = change_spec(writer, &spec.name, &derive).await?;
    Ok(outcome.with_notes(key_order_notes(spec, "CLUSTER BY", columns)))
}

/// The columns of `ZORDER BY` become the clustering columns, or the next compaction would undo their order.
pub(super) async fn optimize(
    context: &Context,
    stored: &ResolvedSpec,
    full: bool,
    order: &[String],
) -> Result<Outcome> {
    let table = &stored.spec.name;
    let writer = context.writer().await?;
    let is_new_order = clustered(stored, order)?.properties != stored.spec.properties;
    let sorts = is_new_order && !order.is_empty() && stored.spec.keys.is_empty();
    if sorts {
        context.caller.require_on(Permission::Write(table), table)?;
        cluster_by(&writer, &stored.spec, order).await?;
    }
    let done = writer.optimize(table, full || sorts).await?;
    let message = format!(
        "optimized table {table}: {} files removed, {} added",
        done.files_removed, done.files_added
    );
    Ok(Outcome::status(message)?.with_notes(key_order_notes(&stored.spec, "ZORDER BY", order)))
}

pub(super) async fn vacuum(
    context: &Context,
    spec: &TableSpec,
    retain_hours: Option<u64>,
    dry_run: bool,
) -> Result<Outcome> {
    let table = &spec.name;
    let table_ms = spec.deleted_file_retention.ms().unwrap_or(i64::MAX);
    let retain_ms =
        retain_hours.map(|hours| i64::try_from(hours.saturating_mul(HOUR_MS)).unwrap_or(i64::MAX));
    let retain_ms = retain_ms.filter(|retain_ms| *retain_ms != table_ms);
    let mut notes = Vec::new();
    if let Some((hours, retain_ms)) = retain_hours.zip(retain_ms) {
        let alter = format!(
            "ALTER TABLE {table} SET TBLPROPERTIES (delta.deletedFileRetentionDuration = '{hours} hours')"
        );
        if retain_ms > table_ms {
            notes.push(format!("warning: automatic maintenance uses the table's shorter retention; to change that, run {alter}"));
        } else if context.session.flag(CHECKS_RETENTION) == Some(false) {
            // This has the effect of changing the retention, on which readers rely.
            context.caller.require_on(Permission::Write(table), table)?;
        } else {
            let message = format!("RETAIN {hours} HOURS is shorter than the table's retention");
            return Err(
                Error::new(Code::InvalidArgument, message).with_hint(format!(
                    "first run {alter}, or SET {CHECKS_RETENTION} = false"
                )),
            );
        }
    }
    let writer = context.writer().await?;
    let done = writer.vacuum_retaining(table, dry_run, retain_ms).await?;
    if dry_run {
        let paths: Vec<_> = done.paths.iter().map(|path| json!([path])).collect();
        return rows_of(&[("path", Utf8)], &paths).map(Outcome::query);
    }
    let rest = if done.has_more {
        "; more remain for the next run"
    } else {
        ""
    };
    let message = format!("vacuumed table {table}: {} files deleted{rest}", done.files);
    Ok(Outcome::status(message)?.with_notes(notes))
}
