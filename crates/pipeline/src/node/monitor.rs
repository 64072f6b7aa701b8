//! Pipelines as metrics and the console see them, from this node's copy of the replicated state.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use tidegate_change::{LastingWarning, Result};
use tidegate_cluster::metadata::{PipelineEvent, PipelineRecord, State};
use tidegate_rpc::time::timestamp_ms;
use tidegate_rpc::v1;
use tidegate_rpc::warning::convert_warnings;
use tidegate_server::extension::{
    LagSample, MirrorCheck, MirrorRequest, PipelineEventView, PipelineMonitor, PipelineOperation,
    PipelineTableView, PipelineView, SourceTableView,
};
use tidegate_stream::host::{Host, sleep};
use tidegate_stream::run::Failure;
use tidegate_stream::status::{Status, not_found};

use super::samples::Samples;
use super::{operations, setup};
use crate::commands::{manage, warnings};
use crate::saved;
use crate::saved::retention::RetentionProbe;
use crate::saved::{definition, listed};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// A sample parses all checkpoints, so the interval is added again for each such amount of them.
const INTERVAL_BYTES: usize = 1 << 20;

pub(super) struct Monitor {
    host: Host,
    retention: RetentionProbe,
    /// By pipeline and table.
    samples: Mutex<BTreeMap<String, BTreeMap<String, Samples>>>,
}

impl Monitor {
    pub(super) fn new(host: Host) -> Self {
        Self {
            retention: RetentionProbe::new(host.clone()),
            host,
            samples: Mutex::default(),
        }
    }

    /// Samples the lag of all pipelines, wherever they run, until the future is dropped.
    pub(super) async fn sample(self: Arc<Self>) {
        loop {
            let sizes = |state: Arc<State>| {
                listed(&self.host, &state)
                    .map(|(_, own)| own.parts.bytes())
                    .sum::<usize>()
            };
            let intervals = 1 + sizes(self.host.sink.local_state()) / INTERVAL_BYTES;
            sleep(SAMPLE_INTERVAL * intervals as u32).await;
            self.sample_once();
        }
    }

    fn sample_once(&self) {
        let (state, time_ms) = (self.host.sink.local_state(), self.host.now_ms());
        let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        let mut earlier = std::mem::take(&mut *samples);
        for (name, record) in listed(&self.host, &state) {
            // `pipelines` reports a record that cannot be parsed.
            let Ok(status) = saved::status_of(&self.host, name, record) else {
                continue;
            };
            let mut earlier = earlier.remove(name).unwrap_or_default();
            let sample = |table: v1::PipelineTable| {
                let mut series = earlier.remove(&table.table).unwrap_or_default();
                series.push(LagSample {
                    time_ms,
                    lag_seconds: table.lag_seconds,
                    lag_events: table.lag_events,
                });
                (table.table, series)
            };
            let tables = status.summary(time_ms).tables.into_iter();
            samples.insert(name.clone(), tables.map(sample).collect());
        }
    }

    fn record(&self, name: &str) -> Result<Arc<PipelineRecord>> {
        let record = self.host.sink.local_state().pipelines.get(name).cloned();
        record.ok_or_else(|| not_found(name))
    }
}

fn hint(error: Option<&v1::BatchError>) -> Option<String> {
    error
        .map(|error| error.hint.clone())
        .filter(|hint| !hint.is_empty())
}

fn view(host: &Host, retention: &RetentionProbe, status: &Status<'_>, now_ms: i64) -> PipelineView {
    let text = |error: v1::BatchError| Failure::from(error).to_string();
    let table = |table: v1::PipelineTable| PipelineTableView {
        partitions: status.partitions_of(&table.table),
        copied_rows: status.copied_rows(&table.table),
        differences: (table.verification.as_ref())
            .filter(|own| matches!(own.status.as_str(), "equal" | "different"))
            .map(|own| own.differences_count),
        verify_failed: table
            .verification
            .as_ref()
            .is_some_and(|own| own.status == "failed"),
        verify_reason: table
            .verification
            .as_ref()
            .and_then(|result| result.reason.clone()),
        verify_bytes_per_day: table
            .verification
            .as_ref()
            .and_then(|result| result.bytes_per_day),
        equal_ms: table
            .verification
            .as_ref()
            .and_then(|result| result.equal_at.as_ref().map(timestamp_ms)),
        state: table.state,
        verified_ms: table
            .verification
            .and_then(|own| own.finished_at.as_ref().map(timestamp_ms)),
        table: table.table,
        lag_events: table.lag_events,
        lag_seconds: table.lag_seconds,
        pending: table.pending_count,
        hint: hint(table.error.as_ref()),
        stop: (table.error.clone()).map(|error| Failure::from(error).into_stop(status.name())),
        error: table.error.map(text),
        error_since_ms: table.error_since.as_ref().map(timestamp_ms),
    };
    let mut pipeline = status.summary(now_ms);
    retention.complete_from_cache(&mut pipeline);
    let last_known = retention.last_known(&pipeline.name, status.last_retention());
    PipelineView {
        is_foreground: host.foreground(&pipeline.name).is_some(),
        name: pipeline.name,
        source: pipeline.source,
        state: pipeline.state,
        owner: pipeline.owner_node_id,
        hint: hint(pipeline.error.as_ref()),
        remedy: (pipeline.error.clone()).and_then(|error| Failure::from(error).remedy),
        error: pipeline.error.map(text),
        error_since_ms: pipeline.error_since.as_ref().map(timestamp_ms),
        paused_by: pipeline.paused_by,
        paused_ms: pipeline.paused_at.as_ref().map(timestamp_ms),
        retains_wal: pipeline.retains_log,
        paced_interval_seconds: pipeline.paced_interval_seconds,
        retained_wal_bytes: pipeline.retained_log_bytes,
        safe_wal_bytes: pipeline.safe_log_bytes,
        last_retained_wal_bytes: last_known.map(|log| log.retained_bytes),
        last_safe_wal_bytes: last_known.and_then(|log| log.safe_bytes),
        warnings: convert_warnings(pipeline.warnings),
        tables: pipeline.tables.into_iter().map(table).collect(),
        source_tables: pipeline
            .source_tables
            .into_iter()
            .map(source_view)
            .collect(),
    }
}

fn source_view(source: v1::PipelineSourceTable) -> SourceTableView {
    SourceTableView {
        source: source.source,
        table: source.table,
        state: source.state,
        reason: source.reason,
        remedy: source.remedy,
        is_stale: source.is_stale,
        since_ms: source.since.as_ref().map(timestamp_ms),
    }
}

impl PipelineMonitor for Monitor {
    fn pipelines(&self) -> BoxFuture<'_, Result<Vec<PipelineView>>> {
        Box::pin(async move {
            let (state, now_ms) = (self.host.sink.local_state(), self.host.now_ms());
            listed(&self.host, &state)
                .map(|(name, record)| {
                    Ok(view(
                        &self.host,
                        &self.retention,
                        &saved::status_of(&self.host, name, record)?,
                        now_ms,
                    ))
                })
                .collect()
        })
    }

    fn events<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<PipelineEventView>>> {
        Box::pin(async move {
            let view = |event: PipelineEvent| PipelineEventView {
                time_ms: event.time_ms,
                kind: event.kind.name().to_owned(),
                table: event.table,
                message: event.message,
                code: event.code,
                hint: event.hint,
                by: event.by,
                node: event.node.map(|node| node.to_string()),
            };
            let record = self.record(name)?;
            Ok(record.history.events().iter().cloned().map(view).collect())
        })
    }

    fn definition<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<serde_json::Value>> {
        Box::pin(async move { definition::of_record(&self.host, name, &*self.record(name)?) })
    }

    fn lag_history(&self, name: &str) -> BTreeMap<String, Vec<LagSample>> {
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        let tables = samples.get(name).into_iter().flatten();
        tables
            .map(|(table, series)| (table.clone(), series.to_vec()))
            .collect()
    }

    fn set_paused<'a>(
        &'a self,
        name: &'a str,
        is_paused: bool,
        by: &'a str,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(manage::set_paused(&self.host, name, is_paused, Some(by)))
    }

    fn acknowledge<'a>(
        &'a self,
        name: &'a str,
        codes: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<LastingWarning>>> {
        Box::pin(warnings::acknowledge(&self.host, name, codes))
    }

    fn operate(
        &self,
        name: String,
        operation: PipelineOperation,
        by: String,
    ) -> BoxFuture<'static, Result<serde_json::Value>> {
        let host = self.host.clone();
        Box::pin(async move { operations::operate(&host, name, operation, &by).await })
    }

    fn check_mirror<'a>(
        &'a self,
        request: &'a MirrorRequest,
    ) -> BoxFuture<'a, Result<MirrorCheck>> {
        Box::pin(setup::check(&self.host, request))
    }

    fn start_mirror<'a>(
        &'a self,
        request: &'a MirrorRequest,
        by: &'a str,
    ) -> BoxFuture<'a, Result<String>> {
        Box::pin(setup::start(&self.host, request, by))
    }
}
