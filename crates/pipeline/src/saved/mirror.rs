//! What an erasure asks the mirror of a table.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::future::BoxFuture;
use serde_json::Value;
use tidegate_capture::mirror::MirrorName;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineRecord, State};
use tidegate_engine::embedded::checkpoints::MirrorState;
use tidegate_engine::embedded::origin::SourceAnchor;
use tidegate_engine::runtime::within;
use tidegate_source_database::DatabaseSpec;
use tidegate_stream::checkpoint::{Checkpoint, StateKind};

use super::definition::saved_file;
use super::{parse_head, table_inputs};
use crate::spec;

/// An erasure must not depend on the database, so it waits only briefly.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(5);
/// The fields of a table's checkpoint that hold values of its rows: cursors, ranges, and the watermark of a poll.
const CURSOR_FIELDS: [&str; 4] = ["cursor", "from", "to", "value"];

/// Implements [`tidegate_engine::embedded::checkpoints::MirrorProbe`].
///
/// # Errors
/// `CORRUPT` for an invalid checkpoint.
pub fn probe_mirror<'a>(
    state: &'a State,
    data: &'a Path,
    table: &'a str,
) -> BoxFuture<'a, Result<MirrorState>> {
    Box::pin(async move {
        let mut mirror = MirrorState::default();
        for (name, record) in Vec::from_iter(&state.pipelines) {
            if table_inputs(record, table)?.is_none() {
                continue;
            }
            add_cursors(record, table, &mut mirror.cursors)?;
            let checkpoint = spec::empty_checkpoint().with_record(record)?;
            mirror.reads_log |= DatabaseSpec::reads_log(&checkpoint);
            mirror.lacks_rows |= checkpoint.states.iter().any(|(member, source)| {
                MirrorName::parse(member).table == table
                    && matches!(
                        source.kind,
                        StateKind::Copying | StateKind::NotFollowed | StateKind::Failed
                    )
            });
            let mut anchors = DatabaseSpec::anchors(&checkpoint, table);
            match within(
                DATABASE_TIMEOUT,
                Box::pin(ask_database(data, name, record, &checkpoint)),
            )
            .await
            {
                Some(Ok((time, position))) => {
                    mirror.time_micros = mirror.time_micros.max(Some(time));
                    mirror.position = mirror.position.max(position);
                    let others = other_targets(state, table, &anchors)?;
                    let confirmation =
                        Box::pin(confirm_anchors(data, name, record, &mut anchors, &others));
                    match within(DATABASE_TIMEOUT, confirmation).await {
                        Some(Ok(candidates)) => mirror.rename_candidates.extend(candidates),
                        Some(Err(error)) => {
                            tracing::info!(table, %error, "failed to identify the source tables");
                        }
                        None => tracing::info!(table, "timed out identifying the source tables"),
                    }
                }
                Some(Err(error)) => {
                    tracing::info!(table, %error, "failed to read the database's clock");
                }
                None => tracing::info!(table, "timed out reading the database's clock"),
            }
            mirror.anchors.extend(anchors);
        }
        Ok(mirror)
    })
}

/// The other tables that are filled from the server of a table's anchors, with each of their sources.
fn other_targets(
    state: &State,
    table: &str,
    anchors: &[SourceAnchor],
) -> Result<Vec<(String, SourceAnchor)>> {
    let mut found = Vec::new();
    let Some(first_anchor) = anchors.first() else {
        return Ok(found);
    };
    for record in state.pipelines.values() {
        if record.checkpoint.is_empty()
            || !first_anchor.is_on(&parse_head(&record.checkpoint)?.origin)
        {
            continue;
        }
        let checkpoint = spec::empty_checkpoint().with_record(record)?;
        for (other, _) in checkpoint.created_tables() {
            if other != table {
                let sources = DatabaseSpec::anchors(&checkpoint, &other);
                found.extend(sources.into_iter().map(|anchor| (other.clone(), anchor)));
            }
        }
    }
    Ok(found)
}

fn database_of(data: &Path, name: &str, record: &PipelineRecord) -> Result<DatabaseSpec> {
    let spec = spec::parse(&saved_file(data, name, record)?)?;
    let source = spec.section::<DatabaseSpec>().cloned();
    source.ok_or_else(|| Error::new(Code::Unsupported, "the source is not a database"))
}

async fn ask_database(
    data: &Path,
    name: &str,
    record: &PipelineRecord,
    checkpoint: &Checkpoint,
) -> Result<(i64, Option<i64>)> {
    database_of(data, name, record)?
        .time_and_position(checkpoint)
        .await
}

async fn confirm_anchors(
    data: &Path,
    name: &str,
    record: &PipelineRecord,
    anchors: &mut [SourceAnchor],
    others: &[(String, SourceAnchor)],
) -> Result<BTreeSet<String>> {
    database_of(data, name, record)?
        .confirm_anchors(anchors, others)
        .await
}

fn add_cursors(record: &PipelineRecord, table: &str, cursors: &mut BTreeSet<String>) -> Result<()> {
    for (name, text) in record.parts.saved() {
        if name
            .strip_prefix("table/")
            .is_some_and(|member| MirrorName::parse(member).table == table)
        {
            let part: Value = serde_json::from_str(text).map_err(|e| {
                Error::corrupt(format!("invalid part {name} of a pipeline checkpoint"))
                    .with_source(e)
            })?;
            collect(&part, false, cursors);
        }
    }
    Ok(())
}

fn collect(value: &Value, is_cursor: bool, cursors: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                collect(field, CURSOR_FIELDS.contains(&name.as_str()), cursors);
            }
        }
        Value::Array(items) => items
            .iter()
            .for_each(|item| collect(item, is_cursor, cursors)),
        Value::String(text) if is_cursor => cursors.extend([text.clone()]),
        Value::Number(number) if is_cursor => cursors.extend([number.to_string()]),
        _ => {}
    }
}
