//! The status of pipelines: from the Raft state on a node, and from files in a local directory, which a running
//! pipeline keeps locked.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidegate_change::{Error, Result};
use tidegate_cluster::metadata::PipelineRecord;
use tidegate_rpc::v1;
use tidegate_rpc::warning::convert_warnings;

use crate::checkpoint::{Checkpoint, TableProgress};
use crate::spec::PipelineSpec;

const DIRECTORY: &str = "pipelines";

/// `idle` is the state of a pipeline that nothing is running.
fn describe(name: &str, checkpoint: Checkpoint, idle: Option<&str>, now_ms: i64) -> v1::Pipeline {
    let active = match (
        &checkpoint.error,
        checkpoint
            .tables
            .values()
            .any(|table| table.error.is_some()),
    ) {
        (Some(_), _) => "failed",
        (None, true) => "degraded",
        (None, false) => "running",
    };
    // A source that is not being watched may have grown.
    let is_measured = checkpoint.error.is_none() && matches!(idle, None | Some("stopped"));
    let table = |(table, TableProgress { lag, error, .. })| v1::PipelineTable {
        table,
        lag_events: lag.events.filter(|_| is_measured),
        lag_seconds: match lag.pending {
            0 => is_measured.then_some(0.0),
            _ => lag
                .since_ms
                .map(|since| now_ms.saturating_sub(since).max(0) as f64 / 1000.0),
        },
        pending_count: lag.pending,
        error: error.map(Into::into),
        warnings: Vec::new(),
    };
    v1::Pipeline {
        name: name.to_owned(),
        source: checkpoint.source,
        state: idle.unwrap_or(active).to_owned(),
        owner_node_id: None,
        warnings: convert_warnings(checkpoint.warnings.into_vec()),
        error: checkpoint.error.map(Into::into),
        tables: checkpoint.tables.into_iter().map(table).collect(),
    }
}

pub(crate) fn of_record(name: &str, record: &PipelineRecord, now_ms: i64) -> Result<v1::Pipeline> {
    let mut checkpoint = Checkpoint::parse(&record.checkpoint)?;
    let idle = match &record.definition {
        None => Some("stopped"),
        Some(_) if record.is_paused => Some("paused"),
        Some(_) if record.owner.is_none() || record.checkpoint.is_empty() => Some("starting"),
        Some(_) => None,
    };
    if let Some(definition) = record.definition.as_ref().filter(|_| idle.is_some()) {
        match PipelineSpec::from_yaml(definition) {
            Ok(spec) => checkpoint.source = spec.source.describe(),
            Err(error) => checkpoint.error = Some((&error).into()),
        }
    }
    let owner_node_id = record
        .owner
        .filter(|_| record.definition.is_some())
        .map(|node| node.0);
    Ok(v1::Pipeline {
        owner_node_id,
        ..describe(name, checkpoint, idle, now_ms)
    })
}

fn path(data: &Path, name: &str, extension: &str) -> PathBuf {
    data.join(DIRECTORY).join(format!("{name}.{extension}"))
}

fn if_exists<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some).map_err(|e| Error::io(path.display(), e)),
    }
}

/// Shows the pipeline as running for as long as the file is open.
pub(crate) fn mark_running(data: &Path, name: &str) -> Result<File> {
    let path = path(data, name, "lock");
    let file = fs::create_dir_all(data.join(DIRECTORY)).and_then(|()| File::create(&path));
    file.and_then(|file| file.lock_shared().map(|()| file))
        .map_err(|e| Error::io(path.display(), e))
}

pub(crate) fn publish(data: &Path, name: &str, checkpoint: &str) -> Result<()> {
    let (new, path) = (path(data, name, "new"), path(data, name, "json"));
    fs::write(&new, checkpoint)
        .and_then(|()| fs::rename(&new, &path))
        .map_err(|e| Error::io(path.display(), e))
}

pub(crate) fn withdraw(data: &Path, name: &str) -> Result<()> {
    let paths = ["json", "lock"].map(|extension| path(data, name, extension));
    paths
        .iter()
        .try_for_each(|path| if_exists(path, fs::remove_file(path)).map(drop))
}

/// The pipelines that run or have run in a local data directory, by name. Takes no lock on the directory.
///
/// # Errors
/// `IO` or `CORRUPT` if a status file cannot be read.
pub fn local_pipelines(data: &Path, now_ms: i64) -> Result<Vec<v1::Pipeline>> {
    let directory = data.join(DIRECTORY);
    let mut pipelines = Vec::new();
    for entry in if_exists(&directory, fs::read_dir(&directory))?
        .into_iter()
        .flatten()
    {
        let lock = entry.map_err(|e| Error::io(directory.display(), e))?.path();
        let Some(name) = lock
            .file_name()
            .and_then(|name| name.to_str()?.strip_suffix(".lock"))
        else {
            continue;
        };
        let file = if_exists(&lock, File::open(&lock))?;
        let is_running =
            file.is_some_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)));
        let status = path(data, name, "json");
        let json = if_exists(&status, fs::read_to_string(&status))?.unwrap_or_default();
        let idle = if is_running {
            json.is_empty().then_some("starting")
        } else {
            Some("stopped")
        };
        pipelines.push(describe(name, Checkpoint::parse(&json)?, idle, now_ms));
    }
    pipelines.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(pipelines)
}
