//! The pipelines of a local data directory, from the status files that they publish.

use std::fs::File;
use std::path::Path;

use serde_json::Value;
use tidegate_change::Result;
use tidegate_change::stop::TableStop;
use tidegate_cluster::metadata::PipelineRecord;
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::published::{
    self, is_running, names, read_checkpoint, read_definition, read_history,
};
use tidegate_stream::host::Host;
use tidegate_stream::spec::StreamSpec;
use tidegate_stream::status::{Status, history, not_found};

use super::{definition, parse_head, stop_in};
use crate::spec;

/// In embedded mode, publishes the pipeline's file, and shows it as running for as long as the result is kept.
pub(crate) fn mark_running(host: &Host, spec: &StreamSpec) -> Result<Option<File>> {
    let file = definition::without_secrets(&spec.json)?;
    if !host.is_embedded && spec.reads_database() {
        // The directory may be used in embedded mode later.
        published::write_definition(host, spec.name(), &file)?;
    }
    published::mark_running(host, spec.name(), &file)
}

pub(crate) fn require_known(data: &Path, name: &str) -> Result<()> {
    let is_known = names(data)?.iter().any(|known| known == name);
    is_known.then_some(()).ok_or_else(|| not_found(name))
}

/// The pipelines that run or have run in a local data directory, by name. Takes no lock on the directory.
///
/// # Errors
/// `IO` or `CORRUPT` if a status file cannot be read.
pub fn local_pipelines(data: &Path, now_ms: i64) -> Result<Vec<v1::Pipeline>> {
    let mut pipelines = Vec::new();
    for name in names(data)? {
        let is_running = is_running(data, &name)?;
        let (json, parts) = read_checkpoint(data, &name)?;
        let idle = match is_running {
            true => json.is_empty().then_some("starting"),
            false => Some("stopped"),
        };
        let history = read_history(data, &name)?;
        let status = Status::new(
            &name,
            parse_head(&json)?.with_parts(&parts)?,
            &history,
            idle,
        );
        pipelines.push(status.detailed(now_ms));
    }
    Ok(pipelines)
}

/// The errors that keep the pipelines of a local data directory from writing the table with this name and id.
///
/// # Errors
/// `IO` or `CORRUPT` if a status file cannot be read.
pub fn local_stops(data: &Path, table: &str, id: &str) -> Result<Vec<TableStop>> {
    let mut stops = Vec::new();
    for name in names(data)? {
        let (_, parts) = read_checkpoint(data, &name)?;
        stops.extend(stop_in(&name, &parts, table, id)?);
    }
    Ok(stops)
}

/// The recent events of a pipeline in a local data directory, oldest first.
///
/// # Errors
/// `NOT_FOUND`, `IO` or `CORRUPT`.
pub fn local_events(data: &Path, name: &str) -> Result<Vec<v1::PipelineEvent>> {
    require_known(data, name)?;
    Ok(history::messages(&read_history(data, name)?))
}

/// A pipeline's stored file, or else that of its last run.
pub(crate) fn spec_of(host: &Host, name: &str, record: &PipelineRecord) -> Result<StreamSpec> {
    if let Some(foreground) = host.foreground(name) {
        return Ok(foreground.spec.clone());
    }
    spec::parse(&definition::saved_file(
        host.sink.tables().directory(),
        name,
        record,
    )?)
}

/// The file of a pipeline's last run in a local data directory, without secrets.
///
/// # Errors
/// `NOT_FOUND`, `IO` or `CORRUPT`.
pub fn local_definition(data: &Path, name: &str) -> Result<Value> {
    match read_definition(data, name)?.as_str() {
        "" => {
            require_known(data, name)?;
            Err(definition::not_stored(name))
        }
        json => definition::without_secrets(json),
    }
}
