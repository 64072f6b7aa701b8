//! Keeps the lag of a paused pipeline current, without reading any records.

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_change::Result;
use tidegate_cluster::metadata::{PartChanges, PipelineChange, PipelineRecord};

use crate::checkpoint::{Checkpoint, Lag};
use crate::host::{Host, sleep};
use crate::kafka::Kafka;
use crate::log::{Log, measure_lag};
use crate::run::RunOptions;
use crate::session::Session;
use crate::spec::{PipelineSpec, Source};
use crate::{database, delta, files};

const INTERVAL_MIN: Duration = Duration::from_secs(5);
/// The wait is at least this many times as long as the measurement, which lists every file of a directory.
const REST_FACTOR: u32 = 30;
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
        let (name, measured) = (self.spec.name(), self.measure(record).await);
        let change = |checkpoint, parts| {
            let basis = record.basis();
            self.host.sink.change(
                name,
                PipelineChange::Measure {
                    basis,
                    checkpoint,
                    parts,
                },
            )
        };
        let (saved, measured) = match measured {
            Ok((saved, measured)) if record.is_measured && saved == measured => return Ok(()),
            Ok(checkpoints) => checkpoints,
            Err(_) if !record.is_measured => return Ok(()),
            Err(error) => {
                tracing::warn!(pipeline = name, %error, "failed to measure the lag of a paused pipeline");
                return change(None, PartChanges::new()).await.map(drop);
            }
        };
        if record.parts.saved().is_empty() {
            return change(Some(measured.whole_json()?), PartChanges::new())
                .await
                .map(drop);
        }
        let mut pieces = measured.pieces(&measured.changed_parts(&saved))?;
        let last = pieces.pop().unwrap_or_default();
        // The head is part of the basis, so it changes last.
        for piece in pieces {
            change(Some(record.checkpoint.clone()), piece).await?;
        }
        change(Some(measured.head_json()?), last).await.map(drop)
    }

    /// The record's checkpoint, and the same with the current lag.
    async fn measure(&mut self, record: &PipelineRecord) -> Result<(Checkpoint, Checkpoint)> {
        let (host, spec) = (self.host, self.spec);
        let mut session = Session::of(host.clone(), spec.clone(), RunOptions::default(), record)?;
        session.is_read_only = true;
        let mut checkpoint = session.saved().clone();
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
        let update = |known: &mut Lag, mut lag: Lag| {
            if lag.pending > 0 {
                // Without reading a record, its age is known only from when it was first seen.
                let earlier = known.since_ms.filter(|_| known.pending > 0);
                lag.since_ms = lag.since_ms.or(earlier).or_else(|| Some(host.now_ms()));
            }
            *known = lag;
        };
        let measured = &session.checkpoint;
        for (name, table) in checkpoint.tables.iter_mut() {
            if let Some(own) = measured.tables.get(name) {
                update(&mut table.lag, own.lag);
            }
        }
        for (known, lag) in [
            (
                &mut checkpoint.postgres.idle_lag,
                measured.postgres.idle_lag,
            ),
            (&mut checkpoint.mysql.idle_lag, measured.mysql.idle_lag),
        ] {
            if let Some((known, lag)) = known.as_mut().zip(lag) {
                update(known, lag);
            }
        }
        Ok((session.saved().clone(), checkpoint))
    }
}
