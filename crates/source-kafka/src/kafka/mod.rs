//! Kafka as an ordered log.

mod broker;
mod client;
mod events;
mod inventory;
mod native;
mod reader;
mod records;
mod sasl;
mod spool;

use std::sync::Arc;

use futures::future::BoxFuture;
use rdkafka::Offset;
use rdkafka::consumer::CommitMode;
use tidegate_change::Result;
use tidegate_stream::host::{Host, blocking};
use tidegate_stream::spec::StreamSpec;

pub(crate) use broker::Broker;

use crate::log::{Extent, Log, Offsets, Partition, Reader};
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

impl Kafka {
    pub(crate) async fn connect(
        host: &Host,
        pipeline: &StreamSpec,
        spec: &KafkaSpec,
    ) -> Result<Self> {
        let settings = Settings::new(pipeline.name(), spec).await?;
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

    fn start(&self) -> Option<Start> {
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
