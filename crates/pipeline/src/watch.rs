//! Keeps the lag of a paused pipeline current, without reading any records.

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_change::{Digest, Result};
use tidegate_cluster::metadata::{PipelineChange, PipelineRecord};

use crate::checkpoint::Checkpoint;
use crate::host::{Host, sleep};
use crate::kafka::Kafka;
use crate::log::{Log, measure_lag};
use crate::run::RunOptions;
use crate::session::Session;
use crate::spec::{PipelineSpec, Source};
use crate::{database, delta, files};

const INTERVAL_MIN: Duration = Duration::from_secs(5);
/// The wait is at least this many times as long as the measurement, which lists every file of a directory.
const REST_FACTOR: u32 = 10;
const REST_MAX: Duration = Duration::from_secs(5 * 60);

struct Watcher<'a> {
    host: &'a Host,
    spec: &'a PipelineSpec,
    /// Kept between measurements.
    kafka: Option<Kafka>,
}

/// Measures the lag until the future is dropped, or the pipeline is no longer paused.
pub(crate) async fn watch(host: &Host, spec: &PipelineSpec) {
    let mut watcher = Watcher {
        host,
        spec,
        kafka: None,
    };
    let record = || host.sink.local_state().pipelines.get(spec.name()).cloned();
    while let Some(record) = record().filter(|record| record.is_paused) {
        let start = host.elapsed();
        if let Err(error) = Box::pin(watcher.update(&record)).await {
            tracing::debug!(pipeline = spec.name(), %error, "failed to save the lag of a paused pipeline");
        }
        let rest = host.elapsed().saturating_sub(start) * REST_FACTOR;
        sleep(
            spec.trigger
                .interval
                .max(rest.clamp(INTERVAL_MIN, REST_MAX)),
        )
        .await;
    }
}

impl Watcher<'_> {
    async fn update(&mut self, record: &PipelineRecord) -> Result<()> {
        let name = self.spec.name();
        let checkpoint = match self.measure(record).await {
            Ok(checkpoint) => Some(checkpoint.to_json()?),
            Err(error) => {
                if record.is_measured {
                    tracing::warn!(pipeline = name, %error, "failed to measure the lag of a paused pipeline");
                }
                None
            }
        };
        if checkpoint.as_ref() == record.is_measured.then_some(&record.checkpoint) {
            return Ok(());
        }
        let basis = Digest::of(record.checkpoint.as_bytes());
        let change = PipelineChange::Measure { basis, checkpoint };
        self.host.sink.change(name, change).await.map(drop)
    }

    /// The record's checkpoint, changed only in its lag.
    async fn measure(&mut self, record: &PipelineRecord) -> Result<Checkpoint> {
        let (host, spec) = (self.host, self.spec);
        let mut session = Session::of(host.clone(), spec.clone(), RunOptions::default(), record)?;
        session.is_read_only = true;
        let mut checkpoint = Checkpoint::parse(&record.checkpoint)?;
        match &spec.source {
            Source::Unspecified => return Err(Source::missing()),
            Source::Files(paths) => Box::pin(files::measure(&mut session, paths)).await?,
            Source::Delta(table) => Box::pin(delta::measure(&mut session, table)).await?,
            Source::Database(source) => {
                Box::pin(database::measure(&mut session, source)).await?;
                checkpoint.postgres.log.retention = session.checkpoint.postgres.log.retention;
            }
            Source::Kafka(source) => {
                let kafka = match self.kafka.take() {
                    Some(kafka) => kafka,
                    None => Kafka::connect(host, spec, source)?,
                };
                let extent = kafka.probe().await?;
                self.kafka = Some(kafka);
                measure_lag(&mut session.checkpoint, &extent, &BTreeMap::new());
                checkpoint.topics = std::mem::take(&mut session.checkpoint.topics);
            }
        }
        let measured = &session.checkpoint.tables;
        for (name, table) in &mut checkpoint.tables {
            let Some(mut lag) = measured.get(name).map(|own| own.lag) else {
                continue;
            };
            if lag.pending > 0 {
                // Without reading a record, its age is known only from when it was first seen.
                let earlier = table.lag.since_ms.filter(|_| table.lag.pending > 0);
                lag.since_ms = lag.since_ms.or(earlier).or_else(|| Some(host.now_ms()));
            }
            table.lag = lag;
        }
        Ok(checkpoint)
    }
}
