//! Kafka as an ordered log.

mod broker;
mod client;
mod events;
mod native;
mod reader;
mod records;
mod registry;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use rdkafka::Offset;
use rdkafka::consumer::CommitMode;
use tidegate_change::Result;

pub(crate) use client::check_property;

use crate::discover::Inventory;
use crate::host::{Host, blocking};
use crate::log::{self, Assignment, Extent, Log, Offsets, Partition, Reader};
use crate::session::Session;
use crate::spec::{KafkaSpec, PipelineSpec, Start};
use broker::Broker;
use client::Settings;
use reader::KafkaReader;

pub(crate) struct Kafka {
    host: Host,
    pipeline: PipelineSpec,
    spec: KafkaSpec,
    settings: Settings,
    broker: Arc<Broker>,
}

pub(crate) async fn run(session: &mut Session, spec: &KafkaSpec) -> Result<()> {
    let kafka = Kafka::connect(&session.host, &session.spec, spec)?;
    Box::pin(log::run(session, &kafka)).await
}

/// Reads all retained records, and counts them by source table.
pub(crate) async fn inventory(
    host: &Host,
    spec: &PipelineSpec,
    kafka: &KafkaSpec,
) -> Result<Inventory> {
    let kafka = Kafka::connect(host, spec, kafka)?;
    let whole = |(partition, range)| {
        let assignment = Assignment {
            range,
            anchor: None,
            sources: BTreeSet::new(),
        };
        (partition, assignment)
    };
    let Extent {
        ranges,
        unavailable,
        ..
    } = kafka.probe().await?;
    if let Some(failure) = unavailable.values().next() {
        return Err(failure.into());
    }
    let mut reader = kafka.reader()?;
    reader.assign(ranges.into_iter().map(whole).collect())?;
    let mut inventory = Inventory::default();
    loop {
        let batch;
        (reader, batch) = reader.read(None).await?;
        for read in batch.partitions.values() {
            if let Some(failure) = &read.failure {
                return Err(failure.into());
            }
            for (source, events) in &read.sources {
                let count = Some(events.count() as u64);
                inventory.add(source, events.keys(spec.format), count);
            }
        }
        if batch.is_last {
            return Ok(inventory);
        }
    }
}

impl Kafka {
    pub(crate) fn connect(host: &Host, pipeline: &PipelineSpec, spec: &KafkaSpec) -> Result<Self> {
        let settings = Settings::new(pipeline.name(), spec)?;
        Ok(Self {
            host: host.clone(),
            pipeline: pipeline.clone(),
            spec: spec.clone(),
            broker: Arc::new(Broker::connect(&settings, spec)?),
            settings,
        })
    }
}

#[async_trait]
impl Log for Kafka {
    fn name(&self) -> &'static str {
        "Kafka"
    }

    fn start(&self) -> Start {
        self.spec.start
    }

    fn selects(&self, topic: &str) -> bool {
        self.broker.matches(topic)
    }

    fn has_concurrent_readers(&self) -> bool {
        true
    }

    async fn probe(&self) -> Result<Extent> {
        let (broker, now) = (Arc::clone(&self.broker), self.host.elapsed());
        blocking(move || broker.extent(now)).await
    }

    async fn offsets_at(&self, partitions: Vec<Partition>, time_ms: i64) -> Result<Offsets> {
        let broker = Arc::clone(&self.broker);
        blocking(move || broker.offsets(&partitions, Offset::Offset(time_ms))).await
    }

    fn reader(&self) -> Result<Box<dyn Reader>> {
        let reader = KafkaReader::connect(&self.host, &self.settings, &self.pipeline, &self.spec)?;
        Ok(Box::new(reader))
    }

    async fn acknowledge(&self, offsets: Offsets, is_last: bool) -> Result<()> {
        let broker = Arc::clone(&self.broker);
        let mode = match is_last {
            true => CommitMode::Sync,
            false => CommitMode::Async,
        };
        blocking(move || broker.mirror(&offsets, mode)).await
    }
}
