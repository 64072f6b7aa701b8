//! Measures the log that a database retains for a mirror which is stopped or has failed.
//!
//! Only a healthy run saves that size, but it grows fastest without one. The database is asked on demand, so a stopped
//! mirror that is not monitored opens no connection.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::PipelineRecord;
use tidegate_engine::runtime::within;
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::{RetainedLog, published};
use tidegate_stream::host::Host;
use tidegate_stream::spec::StreamSpec;

use super::{local, parse_head};
use crate::spec::{self, source_of};

/// A status must also appear while the database is down.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(3);
/// About as often as a failed mirror reconnects anyway.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);
/// A measurement is shown as current for this long, which covers the next refresh.
const CURRENT_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
struct Measurement {
    at: Duration,
    /// None if the slot is lost.
    log: Option<RetainedLog>,
}

struct ProbedMirror {
    /// Another epoch means that a run may have advanced the slot.
    epoch: u64,
    attempted_at: Option<Duration>,
    latest: Option<Measurement>,
}

/// Measures mirrors, and keeps the results by pipeline. Clones share them.
#[derive(Clone)]
pub(crate) struct RetentionProbe {
    host: Host,
    mirrors: Arc<Mutex<BTreeMap<String, ProbedMirror>>>,
}

impl RetentionProbe {
    pub(crate) fn new(host: Host) -> Self {
        Self {
            host,
            mirrors: Arc::default(),
        }
    }

    /// Adds the retained log to a status that lacks it, if the database responds.
    pub(crate) async fn complete(&self, status: &mut v1::Pipeline) {
        if let Some(refresh) = self.due_refresh(status) {
            refresh.await;
        }
        self.add_current(status);
    }

    /// Asks the database, also for a mirror that is starting or was measured a moment ago.
    pub(crate) async fn measure_now(&self, status: &mut v1::Pipeline) {
        let record = self
            .host
            .sink
            .local_state()
            .pipelines
            .get(&status.name)
            .cloned();
        let is_unknown = status.retains_log && status.retained_log_bytes.is_none();
        let Some(record) = record.filter(|_| is_unknown) else {
            return;
        };
        let measured = async {
            let spec = local::spec_of(&self.host, &status.name, &record)?;
            measure(&spec, &record.checkpoint).await
        };
        match measured.await {
            Ok(log) => set_retention(status, log),
            Err(error) => {
                tracing::info!(pipeline = status.name, %error, "failed to measure the retained WAL");
            }
        }
    }

    /// Like [`Self::complete`] without waiting: a later call has the result.
    pub(crate) fn complete_from_cache(&self, status: &mut v1::Pipeline) {
        if let Some(refresh) = self.due_refresh(status) {
            tokio::spawn(refresh);
        }
        self.add_current(status);
    }

    /// The last measurement of any age, or else the `saved` one of the last run.
    pub(crate) fn last_known(&self, name: &str, saved: Option<RetainedLog>) -> Option<RetainedLog> {
        self.latest(name).map_or(saved, |latest| latest.log)
    }

    fn mirrors(&self) -> MutexGuard<'_, BTreeMap<String, ProbedMirror>> {
        self.mirrors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn latest(&self, name: &str) -> Option<Measurement> {
        self.mirrors().get(name)?.latest
    }

    fn add_current(&self, status: &mut v1::Pipeline) {
        if let Some(latest) = self.latest(&status.name)
            && self.host.elapsed() < latest.at + CURRENT_MAX
        {
            set_retention(status, latest.log);
        }
    }

    fn due_refresh(&self, status: &v1::Pipeline) -> Option<BoxFuture<'static, ()>> {
        let state = self.host.sink.local_state();
        let mut mirrors = self.mirrors();
        if !needs_measurement(status) {
            mirrors.remove(&status.name);
            return None;
        }
        mirrors.retain(|name, mirror| {
            state.pipelines.get(name).map(|record| record.epoch) == Some(mirror.epoch)
        });
        let name = status.name.clone();
        let record = Arc::clone(state.pipelines.get(&name)?);
        let mirror = mirrors.entry(name.clone()).or_insert(ProbedMirror {
            epoch: record.epoch,
            attempted_at: None,
            latest: None,
        });
        let now = self.host.elapsed();
        if mirror
            .attempted_at
            .is_some_and(|at| now < at + REFRESH_INTERVAL)
        {
            return None;
        }
        mirror.attempted_at = Some(now);
        let probe = self.clone();
        Some(Box::pin(async move {
            if let Err(error) = probe.refresh(&name, &record).await {
                tracing::info!(pipeline = name, %error, "failed to measure the retained WAL");
            }
        }))
    }

    async fn refresh(&self, name: &str, record: &PipelineRecord) -> Result<()> {
        let spec = local::spec_of(&self.host, name, record)?;
        let log = measure(&spec, &record.checkpoint).await?;
        let at = self.host.elapsed();
        if let Some(mirror) = self.mirrors().get_mut(name)
            && mirror.epoch == record.epoch
        {
            mirror.latest = Some(Measurement { at, log });
        }
        Ok(())
    }
}

/// Adds the retained log to the status of a mirror in a local data directory, if it lacks it.
///
/// # Errors
/// Those of the secrets and the connection.
pub async fn measure_local_retention(data: &Path, status: &mut v1::Pipeline) -> Result<()> {
    if needs_measurement(status) {
        let spec = spec::parse(&local::local_definition(data, &status.name)?.to_string())?;
        let (head, _) = published::read_checkpoint(data, &status.name)?;
        set_retention(status, measure(&spec, &head).await?);
    }
    Ok(())
}

/// A mirror that is starting measures its slot itself.
fn needs_measurement(status: &v1::Pipeline) -> bool {
    let is_starting = status.state == "starting" && status.error.is_none();
    status.retains_log && status.retained_log_bytes.is_none() && !is_starting
}

fn set_retention(status: &mut v1::Pipeline, log: Option<RetainedLog>) {
    status.retained_log_bytes = log.map(|log| log.retained_bytes);
    status.safe_log_bytes = log.and_then(|log| log.safe_bytes);
}

async fn measure(spec: &StreamSpec, head: &str) -> Result<Option<RetainedLog>> {
    let head = parse_head(head)?;
    let measuring = source_of(spec).retained_log(&head);
    within(DATABASE_TIMEOUT, measuring)
        .await
        .ok_or_else(|| Error::new(Code::TimedOut, "the database did not respond in time"))?
}
