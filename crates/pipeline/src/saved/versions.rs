//! The version of each table after the last batch that all of them completed, and waiting for a later one.

use std::path::Path;
use std::time::Duration;

use tidegate_change::clock::{Clock, SystemClock};
use tidegate_change::{Code, Error, Result};
use tidegate_engine::Reader;
use tidegate_rpc::time::timestamp;
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::parts::Parts;
use tidegate_stream::checkpoint::{Checkpoint, published};
use tidegate_stream::host::sleep;
use tidegate_stream::run::Failure;
use tidegate_stream::spec::StreamSpec;

use super::local;
use super::parse_head;
use crate::spec::{PipelineSpec, source_of};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The wait between two readings of a large status file is at least this many times as long as one.
const REST_FACTOR: u32 = 5;

/// A checkpoint, of which only the head has been parsed.
pub(crate) struct Saved<'a> {
    pub(crate) name: &'a str,
    pub(crate) head: Checkpoint,
    pub(crate) parts: &'a Parts,
    /// Why nothing runs the pipeline, if that is so.
    pub(crate) idle: Option<String>,
}

fn no_log(name: &str) -> Error {
    let message =
        format!("pipeline {name}: only a mirror of a database's log has a position to wait for");
    Error::new(Code::Unsupported, message)
}

impl Saved<'_> {
    /// Its versions, unless they are before `min_position`. `reader` is opened after the checkpoint was read.
    pub(crate) fn versions(
        self,
        reader: impl FnOnce() -> Result<Reader>,
        min_position: Option<i64>,
    ) -> Result<v1::PipelineVersions> {
        let error = self.head.error.as_ref().map(failing);
        let reason = error
            .or_else(|| self.idle.clone())
            .or_else(|| self.head.obstacle.clone());
        let unready = |fallback: &str| v1::PipelineVersions {
            reason: Some(reason.clone().unwrap_or_else(|| fallback.to_owned())),
            ..v1::PipelineVersions::default()
        };
        let Some(completed) = self.head.completed.clone() else {
            return Ok(unready("it has not completed a batch"));
        };
        let (position, position_text) = completed.position.unzip();
        if min_position.is_some() && position.is_none() {
            return Err(no_log(self.name));
        }
        // After an error, the position may belong to a log that the database no longer has.
        if position < min_position || (min_position.is_some() && self.head.error.is_some()) {
            return Ok(unready("it has not read the log that far"));
        }
        let (checkpoint, reader, mut tables) =
            (self.head.with_parts(self.parts)?, reader()?, Vec::new());
        for (table, progress) in &checkpoint.tables {
            let Some(own) = &progress.completed else {
                continue;
            };
            let location = match reader.identify(table) {
                Ok((id, location)) if id == own.id => location,
                Err(error) if error.code() != Code::TableNotFound => return Err(error),
                _ => {
                    return Ok(v1::PipelineVersions {
                        reason: Some(format!(
                            "table {table} was dropped after the last complete batch"
                        )),
                        ..v1::PipelineVersions::default()
                    });
                }
            };
            tables.push(v1::PipelineTableVersion {
                table: table.clone(),
                version: own.version.0.cast_signed(),
                location,
                exact: own.is_exact,
            });
        }
        Ok(v1::PipelineVersions {
            ready: true,
            reason,
            position,
            position_text,
            completed_at: Some(timestamp(completed.time_ms)),
            tables,
        })
    }
}

pub(crate) fn failing(error: &Failure) -> String {
    format!("it is failing with {error}")
}

/// The end of the log in a pipeline's database. `head` is that of its checkpoint.
pub(crate) async fn source_position(spec: &StreamSpec, head: &str) -> Result<i64> {
    let position = source_of(spec).log_end(&parse_head(head)?).await?;
    position.ok_or_else(|| no_log(spec.name()))
}

/// The versions of a pipeline in a local data directory, unless they are before `min_position`. Takes no lock.
///
/// # Errors
/// `NOT_FOUND`, `IO`, `CORRUPT`, or `UNSUPPORTED` for a position in a source that has no log.
pub fn local_versions(
    data: &Path,
    name: &str,
    reader: impl FnOnce() -> Result<Reader>,
    min_position: Option<i64>,
) -> Result<v1::PipelineVersions> {
    local::require_known(data, name)?;
    let is_stopped = min_position.is_some() && !published::is_running(data, name)?;
    let (head, parts) = published::read_checkpoint(data, name)?;
    let saved = Saved {
        name,
        head: parse_head(&head)?,
        parts: &parts,
        idle: is_stopped.then(|| "it is not running".to_owned()),
    };
    saved.versions(reader, min_position)
}

/// Waits until a mirror in a local data directory has every transaction that committed before this call.
///
/// # Errors
/// `TIMED_OUT`, an error of the database, and those of [`local_versions`].
pub async fn wait_for_local(
    data: &Path,
    name: &str,
    reader: impl Fn() -> Result<Reader>,
    timeout: Duration,
) -> Result<v1::PipelineVersions> {
    let spec = PipelineSpec::from_yaml(&local::local_definition(data, name)?.to_string())?;
    let (head, _) = published::read_checkpoint(data, name)?;
    let position = Box::pin(source_position(&spec, &head)).await?;
    let now = || Duration::from_nanos(SystemClock.monotonic_ns());
    let start = now();
    loop {
        let reading = now();
        let versions = local_versions(data, name, &reader, Some(position))?;
        if versions.ready {
            return Ok(versions);
        }
        if reading.saturating_sub(start) >= timeout {
            return Err(versions.error(name, Some(timeout)));
        }
        sleep(POLL_INTERVAL.max(now().saturating_sub(reading) * REST_FACTOR)).await;
    }
}
