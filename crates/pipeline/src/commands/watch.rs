//! Keeps the lag of a paused pipeline current, without reading any records.

use std::time::Duration;

use tidegate_change::Result;
use tidegate_cluster::metadata::{PartChanges, PipelineChange, PipelineRecord};
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::host::{Host, sleep};
use tidegate_stream::run::{Deliveries, DeliveryOutcome, RunOptions};
use tidegate_stream::session::Session;
use tidegate_stream::source::update_lag;
use tidegate_stream::spec::StreamSpec;

use crate::spec::{empty_checkpoint, source_of};

const INTERVAL_MIN: Duration = Duration::from_secs(5);
/// The wait is at least this many times as long as the measurement, which lists every file of a directory.
const REST_FACTOR: u32 = 30;
const REST_MAX: Duration = Duration::from_secs(5 * 60);

struct Watcher<'a> {
    host: &'a Host,
    spec: &'a StreamSpec,
}

/// Measures the lag until the future is dropped, or the pipeline is no longer paused.
pub(crate) async fn watch(host: &Host, spec: &StreamSpec, deliveries: &Deliveries) {
    let watcher = Watcher { host, spec };
    let record = || host.sink.local_state().pipelines.get(spec.name()).cloned();
    while let Some(record) = record().filter(|record| record.is_paused) {
        let start = host.elapsed();
        let delivery = deliveries.unsaved();
        match Box::pin(watcher.update(&record, delivery.as_ref())).await {
            Ok(()) => deliveries.note_saved(delivery.as_ref()),
            Err(error) => {
                tracing::debug!(pipeline = spec.name(), %error, "failed to save the lag of a paused pipeline");
            }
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
    async fn update(
        &self,
        record: &PipelineRecord,
        delivery: Option<&DeliveryOutcome>,
    ) -> Result<()> {
        let name = self.spec.name();
        let mut measured = self.measure(record).await;
        if let (Ok((_, checkpoint)), Some(outcome)) = (&mut measured, delivery) {
            outcome.apply(&mut checkpoint.warnings, self.host.now_ms());
        }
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
            Err(error) if !record.is_measured => return Err(error),
            Err(error) => {
                tracing::warn!(pipeline = name, %error, "failed to measure the lag of a paused pipeline");
                change(None, PartChanges::new()).await?;
                return Err(error);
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
    async fn measure(&self, record: &PipelineRecord) -> Result<(Checkpoint, Checkpoint)> {
        let (host, spec) = (self.host, self.spec);
        let mut session = Session::of(
            host.clone(),
            spec.clone(),
            RunOptions::default(),
            empty_checkpoint(),
            record,
        )?;
        session.is_read_only = true;
        let mut checkpoint = session.saved().clone();
        source_of(spec)
            .measure(&mut session, &mut checkpoint)
            .await?;
        for (name, table) in checkpoint.tables.iter_mut() {
            if let Some(measured) = session.checkpoint.tables.get(name) {
                update_lag(&mut table.lag, measured.lag, host.now_ms());
            }
        }
        Ok((session.saved().clone(), checkpoint))
    }
}
