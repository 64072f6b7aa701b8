//! Kafka as an ordered log.

mod broker;
mod client;
mod events;
mod native;
mod reader;
mod records;
mod registry;
mod spool;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use rdkafka::Offset;
use rdkafka::consumer::CommitMode;
use tidegate_change::Result;
use tidegate_stream::host::{Host, blocking};
use tidegate_stream::source::Inventory;
use tidegate_stream::spec::StreamSpec;

pub(crate) use broker::Broker;

use crate::log::{Assignment, Extent, Log, Offsets, Partition, Reader};
use crate::spec::{KafkaSpec, Start};
use client::Settings;
use reader::KafkaReader;

pub(crate) struct Kafka {
    host: Host,
    pipeline: StreamSpec,
    spec: KafkaSpec,
    settings: Settings,
    broker: Arc<Broker>,
}

/// Reads all retained records, and counts them by source table.
pub(crate) async fn inventory(
    host: &Host,
    spec: &StreamSpec,
    kafka: &KafkaSpec,
) -> Result<Inventory> {
    let mut kafka = Kafka::connect(host, spec, kafka)?;
    // Counting needs no spool.
    kafka.pipeline.trigger.max_interval = None;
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
    pub(crate) fn connect(host: &Host, pipeline: &StreamSpec, spec: &KafkaSpec) -> Result<Self> {
        let settings = Settings::new(pipeline.name(), spec)?;
        Ok(Self {
            host: host.clone(),
            pipeline: pipeline.clone(),
            spec: spec.clone(),
            broker: Arc::new(Broker::connect(&settings, spec)?),
            settings,
        })
    }

    /// The connection for metadata requests.
    pub(crate) fn into_broker(self) -> Arc<Broker> {
        self.broker
    }
}

/// The selected partitions and their current ranges.
pub(crate) async fn probe(host: &Host, broker: &Arc<Broker>) -> Result<Extent> {
    let broker = Arc::clone(broker);
    let now = host.elapsed();
    blocking(move || broker.extent(now)).await
}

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

    fn probe(&self) -> BoxFuture<'_, Result<Extent>> {
        Box::pin(probe(&self.host, &self.broker))
    }

    fn offsets_at(
        &self,
        partitions: Vec<Partition>,
        time_ms: i64,
    ) -> BoxFuture<'_, Result<Offsets>> {
        Box::pin(async move {
            let broker = Arc::clone(&self.broker);
            blocking(move || broker.offsets(&partitions, Offset::Offset(time_ms))).await
        })
    }

    fn reader(&self) -> Result<Box<dyn Reader>> {
        let reader = KafkaReader::connect(&self.host, &self.settings, &self.pipeline, &self.spec)?;
        Ok(Box::new(reader))
    }

    fn acknowledge(&self, offsets: Offsets, is_last: bool) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let broker = Arc::clone(&self.broker);
            let mode = match is_last {
                true => CommitMode::Sync,
                false => CommitMode::Async,
            };
            blocking(move || broker.mirror(&offsets, mode)).await
        })
    }
}
