//! The status of a pipeline, derived from its checkpoint and its history.

pub mod history;

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineChange, PipelineHistory, PipelineRecord, State};
use tidegate_engine::monitoring::PartitionLagView;
use tidegate_rpc::time::timestamp;
use tidegate_rpc::v1;
use tidegate_rpc::warning::convert_warnings;

use crate::checkpoint::{Checkpoint, RetainedLog, StateKind, TableProgress};
use crate::host::Host;
use crate::run::Failure;

pub fn not_found(name: &str) -> Error {
    Error::new(Code::NotFound, format!("pipeline {name}: does not exist"))
}

/// The pipelines that the cluster runs, by name.
pub fn stored(state: &State) -> impl Iterator<Item = (&String, &PipelineRecord)> {
    let records = state.pipelines.iter();
    records.filter_map(|(name, own)| own.definition.is_some().then_some((name, own.as_ref())))
}

#[derive(Debug)]
pub struct Status<'a> {
    name: &'a str,
    checkpoint: Checkpoint,
    history: &'a PipelineHistory,
    /// The state of a pipeline that nothing is running.
    idle: Option<&'static str>,
    /// Whether the lag is current. A source that is not being watched may have grown.
    is_measured: bool,
    /// None in embedded mode.
    record: Option<&'a PipelineRecord>,
}

impl<'a> Status<'a> {
    pub fn new(
        name: &'a str,
        checkpoint: Checkpoint,
        history: &'a PipelineHistory,
        idle: Option<&'static str>,
    ) -> Self {
        Self {
            name,
            is_measured: checkpoint.error.is_none() && matches!(idle, None | Some("stopped")),
            checkpoint,
            history,
            idle,
            record: None,
        }
    }

    /// `checkpoint` is that of the record. `describe_source` is called with the stored file, if nothing is running it.
    pub fn of_record(
        host: &Host,
        name: &'a str,
        record: &'a PipelineRecord,
        mut checkpoint: Checkpoint,
        describe_source: impl FnOnce(&str) -> Result<String>,
    ) -> Self {
        if let Some(event) = &record.failure {
            checkpoint.error = Some(Failure::from(event.as_ref()));
        }
        let idle = match &record.definition {
            None if host.foreground(name).is_some() => {
                record.checkpoint.is_empty().then_some("starting")
            }
            None => Some("stopped"),
            Some(_) if record.is_paused => Some("paused"),
            Some(_) if record.failure.is_some() => Some("failed"),
            Some(_) if record.owner.is_none() || record.checkpoint.is_empty() => Some("starting"),
            Some(_) => None,
        };
        if let Some(definition) = record.definition.as_ref().filter(|_| idle.is_some()) {
            match describe_source(definition) {
                Ok(source) => checkpoint.source = source,
                Err(error) => checkpoint.error = Some((&error).into()),
            }
        }
        let status = Self::new(name, checkpoint, &record.history, idle);
        Self {
            is_measured: status.is_measured || record.is_measured,
            record: Some(record),
            ..status
        }
    }

    pub fn name(&self) -> &str {
        self.name
    }

    /// Corrects the state for the run's own use. Others see a single run as stopped, and any run's earlier checkpoint
    /// as current.
    pub fn set_owner_view(&mut self, has_saved: bool) {
        if matches!(self.idle, None | Some("stopped")) {
            self.idle = (!has_saved).then_some("starting");
            self.is_measured &= has_saved;
        }
    }

    /// What its source's server retains; none unless a run keeps measuring that, because it grows with every write.
    fn retention(&self) -> Option<RetainedLog> {
        let is_current = self.is_measured && self.idle != Some("stopped");
        self.last_retention().filter(|_| is_current)
    }

    /// What the server retained when a run last measured it.
    pub fn last_retention(&self) -> Option<RetainedLog> {
        self.checkpoint.mirror_status()?.retained_log()
    }

    /// The progress of a table that is being copied from a database.
    pub fn copied_rows(&self, table: &str) -> Option<u64> {
        self.checkpoint.table_status(table).copied_rows
    }

    /// The status without partitions.
    pub fn summary(&self, now_ms: i64) -> v1::Pipeline {
        let checkpoint = &self.checkpoint;
        let active = match &checkpoint.error {
            Some(_) => "failed",
            None if checkpoint.tables.values().any(|own| own.error.is_some()) => "degraded",
            None => "running",
        };
        let stored = self.record.filter(|record| record.definition.is_some());
        let pause = stored.and_then(|record| record.pause.as_ref());
        let failure = stored.and_then(|record| record.failure.as_ref());
        let since_ms = self.history.failing_since_ms(None);
        let since_ms = since_ms.or_else(|| failure.map(|event| event.time_ms));
        let tables = checkpoint.tables.iter();
        v1::Pipeline {
            storage: None,
            name: self.name.to_owned(),
            source: checkpoint.source.clone(),
            state: self.idle.unwrap_or(active).to_owned(),
            owner_node_id: stored.and_then(|record| record.owner).map(|node| node.0),
            warnings: convert_warnings(checkpoint.warnings.clone().into_vec()),
            error: checkpoint.error.clone().map(Into::into),
            error_since: since_ms.map(timestamp),
            paused_by: pause.and_then(|event| event.by.clone()),
            paused_at: pause.map(|event| timestamp(event.time_ms)),
            tables: tables
                .map(|(name, own)| self.table(name, own, now_ms))
                .collect(),
            partitions: Vec::new(),
            views: Vec::new(),
            has_unread_views: false,
            source_tables: self.source_tables(since_ms),
            retains_log: self.last_retention().is_some(),
            retained_log_bytes: self.retention().map(|log| log.retained_bytes),
            safe_log_bytes: self.retention().and_then(|log| log.safe_bytes),
            paced_interval_seconds: self.checkpoint.paced_interval_ms.map(|ms| ms as f64 / 1e3),
        }
    }

    /// The status with partitions.
    pub fn detailed(&self, now_ms: i64) -> v1::Pipeline {
        let source = self.checkpoint.partition_status().into_iter();
        let partitions = source.flat_map(|source| source.partitions(&self.checkpoint));
        let partitions = partitions.map(|partition| v1::PipelinePartition {
            end_offset: partition.end_offset.filter(|_| self.is_measured),
            ..partition
        });
        v1::Pipeline {
            partitions: partitions.collect(),
            ..self.summary(now_ms)
        }
    }

    /// Whether the pipeline's error stops a table. Its stored state is the one with which it will resume.
    fn is_interrupted(&self, state: StateKind) -> bool {
        self.checkpoint.error.is_some() && state.is_active()
    }

    fn source_tables(&self, error_since_ms: Option<i64>) -> Vec<v1::PipelineSourceTable> {
        let mut sources = self.checkpoint.state_messages();
        for (source, stored) in sources.iter_mut().zip(self.checkpoint.states.values()) {
            if self.is_interrupted(stored.kind) {
                source.state = StateKind::Failed.name().to_owned();
                source.reason = "the pipeline has an error".to_owned();
                source.since = error_since_ms.map(timestamp).or(source.since);
            }
        }
        sources
    }

    fn table(&self, name: &str, progress: &TableProgress, now_ms: i64) -> v1::PipelineTable {
        let mirrored = self.checkpoint.table_status(name);
        let lag = mirrored.shared_lag.unwrap_or(progress.lag);
        let state = self.checkpoint.state_of(name);
        // A mirror's backlog stays a lower bound, but its absence is known only while the database is watched.
        // Other stopped pipelines show the lag at the end of their last run, which scheduled scripts check.
        let is_mirror = state.is_some() || mirrored.source_position.is_some();
        let is_stopped_mirror = is_mirror && self.idle == Some("stopped");
        let is_watched = !is_stopped_mirror && state.is_none_or(StateKind::is_active);
        let is_known = self.is_measured && (is_watched || lag.pending > 0);
        let shown_state = state.map(|state| {
            if self.is_interrupted(state) {
                StateKind::Failed
            } else {
                state
            }
        });
        v1::PipelineTable {
            table: name.to_owned(),
            state: shown_state.map(|state| state.name().to_owned()),
            lag_events: lag.events.filter(|_| is_known),
            lag_seconds: match lag.pending {
                0 => is_known.then_some(0.0),
                _ => lag
                    .since_ms
                    .map(|since| now_ms.saturating_sub(since).max(0) as f64 / 1000.0),
            },
            pending_count: lag.pending,
            source_position: mirrored.source_position,
            verification: self
                .checkpoint
                .mirror_status()
                .and_then(|mirror| mirror.verification(progress, now_ms)),
            error: progress.failure(self.name).map(Into::into),
            error_since: self.history.failing_since_ms(Some(name)).map(timestamp),
            warnings: Vec::new(),
        }
    }

    /// One table's lag in each partition that feeds it, if it is known.
    pub fn partitions_of(&self, table: &str) -> Vec<PartitionLagView> {
        let progress = self.checkpoint.tables.get(table);
        let Some(progress) = progress.filter(|_| self.is_measured) else {
            return Vec::new();
        };
        self.checkpoint
            .partition_status()
            .map_or_else(Vec::new, |source| source.partition_lags(progress))
    }
}

/// Shows a stored pipeline as failed, for an error that cannot be saved in its checkpoint.
pub async fn report_failure(host: &Host, name: &str, epoch: u64, error: &Error) {
    let failure = Failure::from(error);
    let record = host.sink.local_state().pipelines.get(name).cloned();
    let known = record.and_then(|record| record.failure.as_deref().map(Failure::from));
    if known.is_some_and(|known| history::is_repeat(&known, &failure)) {
        return;
    }
    let event = Box::new(history::error(host.now_ms(), None, &failure));
    let change = PipelineChange::Fail { epoch, event };
    if let Err(error) = host.sink.change(name, change).await {
        tracing::warn!(pipeline = name, %error, "failed to save the pipeline's status");
    }
}
