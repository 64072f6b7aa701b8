//! The status of a pipeline, derived from its checkpoint and its history.

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineHistory, PipelineRecord, State};
use tidegate_postgres::Retention;
use tidegate_rpc::time::timestamp;
use tidegate_rpc::v1;
use tidegate_rpc::warning::convert_warnings;
use tidegate_server::extension::PartitionLagView;

use crate::checkpoint::{Checkpoint, TableProgress};
use crate::host::Host;
use crate::report::Failure;
use crate::spec::PipelineSpec;

pub(crate) fn not_found(name: &str) -> Error {
    Error::new(Code::NotFound, format!("pipeline {name}: does not exist"))
}

/// The pipelines that the cluster runs, by name.
pub(crate) fn stored(state: &State) -> impl Iterator<Item = (&String, &PipelineRecord)> {
    let records = state.pipelines.iter();
    records.filter_map(|(name, own)| own.definition.is_some().then_some((name, own.as_ref())))
}

/// The stored pipelines and the one in the foreground, by name.
pub(crate) fn listed<'a>(
    host: &Host,
    state: &'a State,
) -> impl Iterator<Item = (&'a String, &'a PipelineRecord)> {
    let records = state
        .pipelines
        .iter()
        .map(|(name, own)| (name, own.as_ref()));
    records.filter(|(name, own)| own.definition.is_some() || host.foreground(name).is_some())
}

pub(crate) struct Status<'a> {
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
    pub(crate) fn new(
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

    pub(crate) fn of_record(
        host: &Host,
        name: &'a str,
        record: &'a PipelineRecord,
    ) -> Result<Self> {
        let mut checkpoint = Checkpoint::of(record)?;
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
            match PipelineSpec::from_yaml(definition) {
                Ok(spec) => checkpoint.source = spec.source.describe(),
                Err(error) => checkpoint.error = Some((&error).into()),
            }
        }
        let status = Self::new(name, checkpoint, &record.history, idle);
        Ok(Self {
            is_measured: status.is_measured || record.is_measured,
            record: Some(record),
            ..status
        })
    }

    /// What its replication slot retains, as last measured.
    pub(crate) fn retention(&self) -> Option<Retention> {
        self.checkpoint.postgres.log.retention
    }

    /// The progress of a table that is being copied from a database.
    pub(crate) fn copied_rows(&self, table: &str) -> Option<u64> {
        let Checkpoint {
            postgres, mysql, ..
        } = &self.checkpoint;
        postgres
            .copied_rows(table)
            .or_else(|| mysql.copied_rows(table))
    }

    /// The status without partitions.
    pub(crate) fn summary(&self, now_ms: i64) -> v1::Pipeline {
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
        }
    }

    /// The status with partitions.
    pub(crate) fn detailed(&self, now_ms: i64) -> v1::Pipeline {
        let mut pipeline = self.summary(now_ms);
        let tables = self.checkpoint.tables.iter();
        let behind: Vec<_> = tables.filter(|(_, own)| !own.behind.is_empty()).collect();
        for (name, topic) in &self.checkpoint.topics {
            for (number, progress) in &topic.partitions {
                let key = format!("{name}/{number}");
                let mut partition = v1::PipelinePartition {
                    topic: name.clone(),
                    partition: *number,
                    next_offset: progress.next,
                    end_offset: self.is_measured.then(|| progress.known_end()),
                    tables_behind: Vec::new(),
                };
                for (table, own) in &behind {
                    if let Some(next) = own.behind.get(&key) {
                        partition.next_offset = partition.next_offset.min(*next);
                        partition.tables_behind.push((*table).clone());
                    }
                }
                pipeline.partitions.push(partition);
            }
        }
        pipeline
    }

    fn table(&self, name: &str, progress: &TableProgress, now_ms: i64) -> v1::PipelineTable {
        let lag = self.checkpoint.lag(name);
        v1::PipelineTable {
            table: name.to_owned(),
            lag_events: lag.events.filter(|_| self.is_measured),
            lag_seconds: match lag.pending {
                0 => self.is_measured.then_some(0.0),
                _ => lag
                    .since_ms
                    .map(|since| now_ms.saturating_sub(since).max(0) as f64 / 1000.0),
            },
            pending_count: lag.pending,
            source_position: self.checkpoint.source_position(name),
            verification: progress.verification.clone().map(Into::into),
            error: progress.error.clone().map(Into::into),
            error_since: self.history.failing_since_ms(Some(name)).map(timestamp),
            warnings: Vec::new(),
        }
    }

    /// One table's lag in each partition that feeds it, if it is known.
    pub(crate) fn partitions_of(&self, table: &str) -> Vec<PartitionLagView> {
        let mut partitions = Vec::new();
        let Some(table) = self
            .checkpoint
            .tables
            .get(table)
            .filter(|_| self.is_measured)
        else {
            return partitions;
        };
        let topics = self.checkpoint.topics.iter();
        for (name, topic) in topics.filter(|(_, own)| !own.sources.is_disjoint(&table.sources)) {
            for (number, progress) in &topic.partitions {
                let behind = table.behind.get(&format!("{name}/{number}"));
                let (next, end) = (*behind.unwrap_or(&progress.next), progress.known_end());
                partitions.push(PartitionLagView {
                    topic: name.clone(),
                    partition: *number,
                    next_offset: next,
                    end_offset: end,
                    lag: end.max(next).abs_diff(next),
                });
            }
        }
        partitions
    }
}
