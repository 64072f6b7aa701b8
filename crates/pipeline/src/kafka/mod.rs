//! Kafka as a source.
//!
//! One reader follows all partitions, and fills the next batch while the previous one commits. A table that fails
//! falls behind without holding it up; a second, temporary reader later fetches what the table missed.

mod broker;
mod client;
mod delivery;
mod positions;
mod reader;
mod records;
mod registry;
mod topic_ids;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use rdkafka::Offset;
use rdkafka::consumer::CommitMode;
use tidegate_change::{Code, Error, Result};

pub(crate) use client::check_property;

use crate::discover::Inventory;
use crate::host::{Host, blocking};
use crate::run::Event;
use crate::session::Session;
use crate::spec::{KafkaSpec, PipelineSpec, Start};
use broker::{Broker, Offsets, Partition, Ranges, Topics};
use client::Settings;
use positions::{check_retained, progress_of};
use reader::{Batch, Reader};

struct KafkaSource<'a> {
    session: &'a mut Session,
    spec: &'a KafkaSpec,
    settings: Settings,
    broker: Arc<Broker>,
    topics: Topics,
    /// The time up to which each partition has been read.
    read_ms: BTreeMap<Partition, i64>,
    mirrored: Offsets,
}

pub(crate) async fn run(session: &mut Session, spec: &KafkaSpec) -> Result<()> {
    let settings = Settings::new(session.spec.name(), spec, session.host.buffer_bytes())?;
    let broker = Arc::new(Broker::connect(&settings, spec)?);
    let mut source = KafkaSource {
        session,
        spec,
        settings,
        broker,
        topics: Topics::default(),
        read_ms: BTreeMap::new(),
        mirrored: Offsets::new(),
    };
    source.follow().await
}

/// Reads all retained records, and counts them by source table.
pub(crate) async fn inventory(
    host: &Host,
    spec: &PipelineSpec,
    kafka: &KafkaSpec,
) -> Result<Inventory> {
    let settings = Settings::new(spec.name(), kafka, host.buffer_bytes())?;
    let broker = Broker::connect(&settings, kafka)?;
    let mut reader = Reader::connect(host, &settings, spec, kafka)?;
    reader.assign(&blocking(move || broker.topics()).await?.ranges, |_| None)?;
    let mut inventory = Inventory::default();
    loop {
        let batch;
        (reader, batch) = reader.read(None).await?;
        for (source, records) in batch.partitions.values().flat_map(|read| &read.sources) {
            inventory.add(
                source,
                records.keys(spec.format),
                Some(records.len() as u64),
            );
        }
        if batch.is_last {
            return Ok(inventory);
        }
    }
}

impl KafkaSource<'_> {
    async fn follow(&mut self) -> Result<()> {
        let once = self.session.options.once;
        self.probe().await?;
        self.refresh().await?;
        for (partition, range) in &self.topics.ranges {
            check_retained(partition, self.next(partition), range)?;
        }
        // The start must be durable before the first record, or `latest` would move with every restart.
        self.session.save().await?;
        let mut reader = self.reader()?;
        self.assign(&mut reader)?;
        let mut reading = self.read(reader);
        loop {
            let (mut reader, batch) = self.session.options.stop.guard(reading).await?;
            if !once {
                self.assign(&mut reader)?;
            }
            reading = self.read(reader);
            // After reading, so that records of a recreated topic are never committed.
            self.probe().await?;
            self.refresh().await?;
            delivery::commit_new(self.session, &batch).await?;
            let is_last = once && batch.is_last;
            self.note_times(batch);
            self.publish().await?;
            let deadline = self.session.host.elapsed() + self.session.spec.trigger.interval;
            while self.catch_up().await? && (once || self.session.host.elapsed() < deadline) {}
            if is_last {
                self.mirror(CommitMode::Sync).await;
                return Ok(());
            }
        }
    }

    fn next(&self, partition: &Partition) -> i64 {
        progress_of(&self.session.checkpoint, partition)
            .unwrap_or_default()
            .next
    }

    fn reader(&self) -> Result<Reader> {
        Reader::connect(
            &self.session.host,
            &self.settings,
            &self.session.spec,
            self.spec,
        )
    }

    fn read(&self, reader: Reader) -> BoxFuture<'static, Result<(Reader, Batch)>> {
        let deadline = self.session.host.elapsed() + self.session.spec.trigger.interval;
        reader
            .read((!self.session.options.once).then_some(deadline))
            .boxed()
    }

    fn assign(&self, reader: &mut Reader) -> Result<()> {
        let mut ranges = self.topics.ranges.clone();
        for (partition, range) in &mut ranges {
            range.start = self.next(partition);
            if !self.session.options.once {
                range.end = i64::MAX;
            }
        }
        reader.assign(&ranges, |topic| {
            self.session
                .checkpoint
                .topics
                .get(topic)?
                .sources
                .first()
                .cloned()
        })
    }

    async fn probe(&mut self) -> Result<()> {
        let broker = Arc::clone(&self.broker);
        self.topics = self
            .session
            .options
            .stop
            .guard(blocking(move || broker.topics()))
            .await?;
        Ok(())
    }

    async fn refresh(&mut self) -> Result<()> {
        let rewound = self.session.refresh().await?;
        let starts = self.starts().await?;
        positions::register(self.session, &self.topics, &starts)?;
        for table in rewound {
            positions::rewind(self.session, &table, &self.topics);
        }
        Ok(())
    }

    /// The offsets that `start` selects. It applies only to the very first run.
    async fn starts(&self) -> Result<Offsets> {
        let is_first =
            self.session.checkpoint.topics.is_empty() && self.session.positions("").is_empty();
        if !is_first || matches!(self.spec.start, Start::Earliest) {
            return Ok(Offsets::new());
        }
        let mut starts: Offsets = self
            .topics
            .ranges
            .iter()
            .map(|(partition, range)| (partition.clone(), range.end))
            .collect();
        if let Start::Time(ms) = self.spec.start {
            let (broker, partitions): (_, Vec<_>) =
                (Arc::clone(&self.broker), starts.keys().cloned().collect());
            for (partition, offset) in
                blocking(move || broker.offsets(&partitions, Offset::Offset(ms))).await?
            {
                starts
                    .entry(partition)
                    .and_modify(|end| *end = offset.min(*end));
            }
        }
        Ok(starts)
    }

    fn note_times(&mut self, batch: Batch) {
        for (partition, read) in batch.partitions {
            let is_current = self
                .topics
                .ranges
                .get(&partition)
                .is_some_and(|range| read.next >= range.end);
            let time = is_current
                .then(|| self.session.host.now_ms())
                .or(read.last_ms);
            if let Some(time) = time.max(self.read_ms.get(&partition).copied()) {
                self.read_ms.insert(partition, time);
            }
        }
    }

    /// The tables that are behind and may be retried now.
    fn due(&self) -> BTreeSet<String> {
        let tables = self.session.checkpoint.tables.iter();
        let due = tables
            .filter(|(table, progress)| !progress.behind.is_empty() && self.session.is_due(table));
        due.map(|(table, _)| table.clone()).collect()
    }

    /// Reads and commits one batch for tables that are behind. Returns false if there are none.
    async fn catch_up(&mut self) -> Result<bool> {
        if self.due().is_empty() {
            return Ok(false);
        }
        self.refresh().await?;
        let (mut tables, mut ranges) = (BTreeSet::new(), Ranges::new());
        for table in self.due() {
            let behind = self.session.progress(&table).behind.clone();
            match self.missed(&behind) {
                Ok(missed) => {
                    for (partition, range) in missed {
                        let start = range.start;
                        ranges
                            .entry(partition)
                            .and_modify(|known| known.start = known.start.min(start))
                            .or_insert(range);
                    }
                    tables.insert(table);
                }
                Err(error) => self.session.fail(&table, &error),
            }
        }
        if !tables.is_empty() {
            let mut reader = self.reader()?;
            reader.assign(&ranges, |_| None)?;
            let (_, batch) = self.session.options.stop.guard(reader.read(None)).await?;
            self.probe().await?;
            positions::register(self.session, &self.topics, &Offsets::new())?;
            delivery::commit_missed(self.session, &batch, &tables).await?;
        }
        self.publish().await?;
        Ok(true)
    }

    fn missed(&self, behind: &BTreeMap<String, i64>) -> Result<Ranges> {
        let mut missed = Ranges::new();
        for (partition, range) in &self.topics.ranges {
            if let Some(from) = behind.get(&partition.to_string()) {
                check_retained(partition, *from, range)?;
                missed.insert(partition.clone(), *from..self.next(partition));
            }
        }
        if missed.len() < behind.len() {
            let message =
                "a topic with unapplied records was deleted, or removed from source.kafka.topics";
            return Err(Error::new(Code::Expired, message));
        }
        Ok(missed)
    }

    async fn publish(&mut self) -> Result<()> {
        positions::measure_lag(&mut self.session.checkpoint, &self.topics, &self.read_ms);
        self.session.save().await?;
        let offsets = positions::committed(&self.session.checkpoint, &self.topics);
        if offsets != self.mirrored {
            self.mirrored = offsets;
            self.mirror(CommitMode::Async).await;
        }
        Ok(())
    }

    async fn mirror(&self, mode: CommitMode) {
        let (broker, offsets) = (Arc::clone(&self.broker), self.mirrored.clone());
        if let Err(error) = blocking(move || broker.mirror(&offsets, mode)).await {
            self.session.notify(Event::Notice(&error.to_string()));
        }
    }
}
