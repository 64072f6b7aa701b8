//! Kafka behind the interface of a source.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_change::spec::SourceFormat;
use tidegate_engine::embedded::origin::SourceOrigin;
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::{Checkpoint, Progress};
use tidegate_stream::host::Host;
use tidegate_stream::session::Session;
use tidegate_stream::source::{Inventory, Source};
use tidegate_stream::spec::{Content, Section, StreamSpec, check_event_format};
use tidegate_stream::status::history;
use tokio::sync::Mutex;

use crate::kafka::{self, Broker, Kafka};
use crate::log;
use crate::progress::{HasLog, LogProgress};
use crate::spec::KafkaSpec;

/// The topics of one Kafka cluster.
pub struct KafkaSource {
    spec: KafkaSpec,
    /// The connection that measures the lag of a paused pipeline, which is kept until it fails.
    lag_broker: Mutex<Option<Arc<Broker>>>,
}

impl fmt::Debug for KafkaSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaSource")
            .field("spec", &self.spec)
            .finish_non_exhaustive()
    }
}

impl KafkaSource {
    /// The source of a `source.kafka` section. It connects when it is used.
    #[must_use]
    pub fn new(spec: KafkaSpec) -> Self {
        Self {
            spec,
            lag_broker: Mutex::default(),
        }
    }

    fn connect<'a>(&'a self, host: &'a Host, spec: &'a StreamSpec) -> BoxFuture<'a, Result<Kafka>> {
        Box::pin(Kafka::connect(host, spec, &self.spec))
    }

    /// Two connectors can give their tables the same names, so only the same topic is the same source.
    fn origin(&self) -> SourceOrigin {
        let mut origin = SourceOrigin::default();
        for broker in &self.spec.brokers {
            origin.add_shared(&format!("kafka broker {broker}"));
            for topic in &self.spec.topics {
                origin.add_shared(&format!("kafka topic {topic}"));
                origin.add_unique(&format!("kafka {broker} {topic}"));
            }
        }
        origin
    }

    async fn follow(&self, session: &mut Session) -> Result<()> {
        session.set_origin(self.origin());
        let kafka = self.connect(&session.host, &session.spec).await?;
        Box::pin(log::run(session, &kafka)).await
    }

    async fn measure_lag(&self, session: &mut Session, updated: &mut Checkpoint) -> Result<()> {
        let mut kept = self.lag_broker.lock().await;
        let broker = match kept.take() {
            Some(broker) => broker,
            None => self
                .connect(&session.host, &session.spec)
                .await?
                .into_broker(),
        };
        let extent = kafka::probe(&session.host, &broker).await?;
        *kept = Some(broker);
        log::measure_lag(&mut session.checkpoint, &extent, &BTreeMap::new());
        updated.log_mut().topics = std::mem::take(&mut session.checkpoint.log_mut().topics);
        Ok(())
    }

    async fn move_positions(
        &self,
        session: &mut Session,
        request: &v1::SeekPipelineRequest,
        by: Option<&str>,
    ) -> Result<Vec<v1::PipelineMove>> {
        let kafka = self.connect(&session.host, &session.spec).await?;
        let moves = Box::pin(log::seek(session, &kafka, request)).await?;
        session.note(history::seek(session.host.now_ms(), request, &moves, by));
        session.save_events().await?;
        Ok(moves)
    }
}

impl Section for KafkaSource {
    fn content(&self) -> Content {
        Content::Messages
    }

    fn describe(&self) -> String {
        format!("kafka {}", self.spec.topics.join(", "))
    }

    fn validate(&self, format: SourceFormat) -> Result<()> {
        check_event_format(format)?;
        self.spec.validate()
    }

    fn uses_tokens(&self) -> bool {
        self.spec.uses_tokens()
    }
}

impl Source for KafkaSource {
    fn progress() -> Option<Box<dyn Progress>> {
        Some(Box::<LogProgress>::default())
    }

    fn run(&self, mut session: Session) -> BoxFuture<'_, (Session, Result<()>)> {
        Box::pin(async move {
            let outcome = self.follow(&mut session).await;
            (session, outcome)
        })
    }

    fn discover<'a>(
        &'a self,
        host: &'a Host,
        spec: &'a StreamSpec,
    ) -> BoxFuture<'a, Result<Inventory>> {
        Box::pin(async move { self.connect(host, spec).await?.inventory().await })
    }

    fn sample<'a>(
        &'a self,
        host: &'a Host,
        spec: &'a StreamSpec,
    ) -> BoxFuture<'a, Result<Inventory>> {
        Box::pin(async move { self.connect(host, spec).await?.sample().await })
    }

    fn reach<'a>(&'a self, host: &'a Host, spec: &'a StreamSpec) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let broker = self.connect(host, spec).await?.into_broker();
            kafka::probe(host, &broker).await.map(drop)
        })
    }

    fn measure<'a>(
        &'a self,
        session: &'a mut Session,
        updated: &'a mut Checkpoint,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.measure_lag(session, updated))
    }

    fn seek<'a>(
        &'a self,
        session: &'a mut Session,
        request: &'a v1::SeekPipelineRequest,
        by: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<v1::PipelineMove>>> {
        Box::pin(self.move_positions(session, request, by))
    }
}
