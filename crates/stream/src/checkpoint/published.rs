//! Copies of pipeline state in a local data directory, for commands that cannot open it while a pipeline runs.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use tidegate_change::{Error, Result};
use tidegate_cluster::journal::{self, Journal};
use tidegate_cluster::metadata::{PartChanges, PipelineHistory};

use super::parts::Parts;
use crate::host::Host;

const DIRECTORY: &str = tidegate_engine::data_directory::PIPELINES_DIRECTORY;
/// A journal: the head of a checkpoint, and then its saves.
const CHECKPOINT: &str = "json";
const HISTORY: &str = "history";
const DEFINITION: &str = "spec";
/// The open alerts that a webhook has received. Nodes keep this file too.
const ALERTS: &str = "alerts";
/// A running pipeline holds a shared lock on this file.
const LOCK: &str = "lock";

fn path(data: &Path, name: &str, extension: &str) -> PathBuf {
    data.join(DIRECTORY).join(format!("{name}.{extension}"))
}

fn if_exists<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some).map_err(|e| Error::io(path.display(), e)),
    }
}

/// The content of a file; empty if it does not exist.
fn read(data: &Path, name: &str, extension: &str) -> Result<String> {
    let path = path(data, name, extension);
    Ok(if_exists(&path, fs::read_to_string(&path))?.unwrap_or_default())
}

fn write(host: &Host, name: &str, extension: &str, text: impl AsRef<[u8]>) -> Result<()> {
    let data = host.sink.tables().directory();
    // Alerts are written concurrently with the other files.
    let new = path(data, name, &format!("{extension}-new"));
    let path = path(data, name, extension);
    fs::create_dir_all(data.join(DIRECTORY))
        .and_then(|()| fs::write(&new, text))
        .and_then(|()| fs::rename(&new, &path))
        .map_err(|e| Error::io(path.display(), e))
}

/// In embedded mode, publishes the pipeline's file, and shows it as running for as long as the result is kept.
/// The file must not contain secrets.
pub fn mark_running(host: &Host, name: &str, file: &Value) -> Result<Option<File>> {
    if !host.is_embedded {
        return Ok(None);
    }
    write_definition(host, name, file)?;
    let path = path(host.sink.tables().directory(), name, LOCK);
    File::create(&path)
        .and_then(|file| file.lock_shared().map(|()| Some(file)))
        .map_err(|e| Error::io(path.display(), e))
}

/// Publishes a pipeline's file, which must not contain secrets.
pub fn write_definition(host: &Host, name: &str, file: &Value) -> Result<()> {
    write(host, name, DEFINITION, file.to_string())
}

/// In embedded mode, publishes a pipeline's events.
pub fn publish_history(host: &Host, name: &str) -> Result<()> {
    // A run's source and its views both add events, and the latest state must be written last.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let state = host.sink.local_state();
    let Some(record) = state.pipelines.get(name).filter(|_| host.is_embedded) else {
        return Ok(());
    };
    let json = serde_json::to_vec(&record.history)
        .map_err(|e| Error::internal("failed to serialize a pipeline's events").with_source(e))?;
    write(host, name, HISTORY, json)
}

/// One save in the checkpoint's file.
#[derive(Serialize, Deserialize)]
struct Save {
    head: String,
    parts: PartChanges,
}

/// What a process has published of a pipeline.
#[derive(Debug, Default)]
pub struct StatusFiles {
    journal: Journal,
    parts: Parts,
}

impl StatusFiles {
    /// In embedded mode, publishes the saved checkpoint and, if it has new events, the history.
    pub fn publish(&mut self, host: &Host, name: &str, has_events: bool) -> Result<()> {
        let record = host.sink.local_state().pipelines.get(name).cloned();
        let Some(record) = record.filter(|_| host.is_embedded) else {
            return Ok(());
        };
        let failed = |e| Error::internal("failed to serialize a pipeline's status").with_source(e);
        if has_events {
            publish_history(host, name)?;
        }
        let since = |earlier: &Parts| Save {
            head: record.checkpoint.clone(),
            parts: (earlier.diff(record.parts.saved()))
                .map(|(name, _, text)| (name.clone(), text.cloned().unwrap_or_default()))
                .collect(),
        };
        let path = path(host.sink.tables().directory(), name, CHECKPOINT);
        let appended = self.journal.append(&path, &since(&self.parts));
        if appended
            .map_err(|e| Error::io(path.display(), e))?
            .is_none()
        {
            let mut bytes = record.checkpoint.clone().into_bytes();
            if !record.parts.saved().is_empty() {
                bytes.extend(journal::line(&since(&Parts::new())).map_err(failed)?);
            }
            write(host, name, CHECKPOINT, &bytes)?;
            self.journal.note_replaced(bytes.len());
        }
        self.parts = record.parts.saved().clone();
        Ok(())
    }
}

/// The head and the parts of a pipeline's published checkpoint. The head is empty before the first save.
pub fn read_checkpoint(data: &Path, name: &str) -> Result<(String, Parts)> {
    let path = path(data, name, CHECKPOINT);
    let bytes = if_exists(&path, fs::read(&path))?.unwrap_or_default();
    if bytes.is_empty() {
        return Ok(Default::default());
    }
    let (first, saves): (Box<RawValue>, Vec<Save>) = journal::parse(&bytes)
        .map_err(|e| Error::corrupt("invalid pipeline checkpoint").with_source(e))?;
    let (mut head, mut parts) = (first.get().to_owned(), Parts::new());
    for save in saves {
        head = save.head;
        for (name, text) in save.parts {
            match text.is_empty() {
                true => drop(parts.remove(&name)),
                false => drop(parts.insert(name, text)),
            }
        }
    }
    Ok((head, parts))
}

pub fn is_running(data: &Path, name: &str) -> Result<bool> {
    let lock = path(data, name, LOCK);
    let file = if_exists(&lock, File::open(&lock))?;
    Ok(file.is_some_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock))))
}

pub fn withdraw(data: &Path, name: &str) -> Result<()> {
    let paths = [CHECKPOINT, HISTORY, DEFINITION, ALERTS, LOCK].map(|own| path(data, name, own));
    paths
        .iter()
        .try_for_each(|path| if_exists(path, fs::remove_file(path)).map(drop))
}

/// The pipelines that run or have run in a data directory.
pub fn names(data: &Path) -> Result<Vec<String>> {
    let directory = data.join(DIRECTORY);
    let mut names = Vec::new();
    for entry in if_exists(&directory, fs::read_dir(&directory))?
        .into_iter()
        .flatten()
    {
        let file = entry
            .map_err(|e| Error::io(directory.display(), e))?
            .file_name();
        let name = file.to_str().and_then(|file| file.rsplit_once('.'));
        names.extend(
            name.filter(|(_, end)| *end == LOCK)
                .map(|(name, _)| name.to_owned()),
        );
    }
    names.sort();
    Ok(names)
}

pub fn read_history(data: &Path, name: &str) -> Result<PipelineHistory> {
    match read(data, name, HISTORY)?.as_str() {
        "" => Ok(PipelineHistory::default()),
        json => serde_json::from_str(json)
            .map_err(|e| Error::corrupt(format!("pipeline {name}: invalid events")).with_source(e)),
    }
}

/// The file of a pipeline's last run; empty if none was published.
pub fn read_definition(data: &Path, name: &str) -> Result<String> {
    // The name can come from a request, and no pipeline has such a one.
    if name.contains('/') {
        return Ok(String::new());
    }
    read(data, name, DEFINITION)
}

/// What [`write_alerts`] last stored on this machine; empty if nothing.
pub fn read_alerts(host: &Host, name: &str) -> Result<String> {
    read(host.sink.tables().directory(), name, ALERTS)
}

/// Stores the open alerts that a pipeline's webhook has received.
pub fn write_alerts(host: &Host, name: &str, json: &str) -> Result<()> {
    write(host, name, ALERTS, json)
}
