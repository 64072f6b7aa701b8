//! The loop that follows a log: read, check, commit, save, catch up.

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_change::{Result, Warning};
use tidegate_stream::run::{Event, Failure};
use tidegate_stream::session::Session;

use super::{Assignment, Assignments, Extent, Log, Offsets, Partition, Reader, Reading, lag};
use crate::progress::{HasLog, PartitionProgress, TopicProgress};

pub(super) struct Driver<'a> {
    pub(super) session: &'a mut Session,
    pub(super) log: &'a dyn Log,
    /// As of the last probe.
    pub(super) extent: Extent,
    /// Warnings to store before the next save, each with its table.
    pub(super) warnings: Vec<(Option<String>, Warning)>,
    /// As `warnings`, for those that can also stop their table.
    pub(super) damages: Vec<(String, Warning)>,
    /// Tables whose order is broken if they are sequenced by offset, each with the cause.
    pub(super) reordered: Vec<(String, String)>,
    /// Why the first record of a partition names no table.
    pub(super) unrouted: BTreeMap<Partition, Failure>,
    /// The time up to which each partition has been read.
    pub(super) read_ms: BTreeMap<Partition, i64>,
    /// Whether the log changed under the main reader while tables were catching up.
    pub(super) is_reader_stale: bool,
    /// Source errors. Each is reported until its partition has been read beyond the offset, or to its end.
    pub(super) held: BTreeMap<Partition, (i64, Failure)>,
    /// The source error of an earlier run, and the offsets that must be passed before it is cleared.
    pub(super) earlier: Option<Failure>,
    pub(super) inherited: Offsets,
    /// The tables whose error is that of a topic.
    pub(super) stopped: BTreeMap<String, Failure>,
    pub(super) has_read: bool,
    /// Topics with tombstones that wait for their table, each with the place of the first.
    pub(super) waiting: Vec<(String, String)>,
    /// Consecutive readers that failed on a partition, and when to open the next one.
    pub(super) reopening: (u32, Option<Duration>),
    /// The offsets that the consumer group was last told. None in a copy of a lake, which leaves the group alone.
    acknowledged: Option<Offsets>,
}

/// Follows a log until the run is stopped or, in a single run, has caught up.
pub(crate) async fn run(session: &mut Session, log: &dyn Log) -> Result<()> {
    let mut driver = Driver::start(session, log).await?;
    let owner = Box::pin(driver.session.host.owner_file().claim()).await?;
    match owner.require_own() {
        Ok(copy) => driver.acknowledged = copy.is_none().then(Offsets::new),
        Err(error) => {
            let notice = format!("{error}; {}", error.hint().unwrap_or_default());
            driver.session.notify(Event::Notice(&notice));
        }
    }
    driver.inherit_failures();
    while !Box::pin(driver.follow()).await? {
        driver.refresh().await?;
        driver.recover_sources();
        driver.pass_expired();
        driver.verify_all();
    }
    driver.acknowledge(true).await;
    Ok(())
}

impl<'a> Driver<'a> {
    /// Brings the checkpoint in line with the log and the tables, without saving it.
    pub(super) async fn start(session: &'a mut Session, log: &'a dyn Log) -> Result<Self> {
        let mut driver = Self {
            session,
            log,
            extent: Extent::default(),
            warnings: Vec::new(),
            damages: Vec::new(),
            reordered: Vec::new(),
            unrouted: BTreeMap::new(),
            read_ms: BTreeMap::new(),
            is_reader_stale: false,
            held: BTreeMap::new(),
            earlier: None,
            inherited: Offsets::new(),
            stopped: BTreeMap::new(),
            has_read: false,
            waiting: Vec::new(),
            reopening: (0, None),
            acknowledged: None,
        };
        driver.probe().await?;
        let rewound = driver.session.refresh().await?;
        driver.register().await?;
        driver.recover_sources();
        driver.pass_expired();
        driver.retry_unrouted();
        for table in rewound {
            driver.rewind(&table);
        }
        driver.verify_all();
        Ok(driver)
    }

    fn verify_all(&mut self) {
        for table in self.session.tables() {
            self.verify(&table);
        }
    }

    /// Reads with one reader. Returns true when the run is complete, and false if it needs a new reader.
    async fn follow(&mut self) -> Result<bool> {
        let once = self.session.options.once;
        // The start must be durable before the first record, or `latest` would move with every restart.
        self.save().await?;
        self.session.answer_requests().await?;
        (self.reopening.1, self.is_reader_stale) = (None, false);
        let mut reader = self.log.reader()?;
        reader.assign(self.assignments())?;
        let mut reading = self.read(reader);
        loop {
            let (mut reader, batch) = self.session.options.stop.guard(reading).await?;
            if !once {
                reader.assign(self.assignments())?;
            }
            reading = self.read(reader);
            // After reading, so that records of a recreated topic are never committed.
            let is_valid = self.refresh().await?;
            if !is_valid || self.check_divergence(&batch) {
                return Ok(false);
            }
            self.commit_new(&batch).await?;
            self.has_read = true;
            self.note_failures(&batch);
            self.note_times(&batch);
            self.publish().await?;
            let is_last = once && batch.is_last;
            drop(batch);
            self.session.answer_requests().await?;
            if !self.log.has_concurrent_readers() && !self.due().is_empty() {
                drop(reading);
                self.catch_up().await?;
                return Ok(is_last && !self.is_reader_stale);
            }
            self.catch_up().await?;
            let now = self.session.host.elapsed();
            let is_retry_due = !once && self.reopening.1.is_some_and(|at| at <= now);
            if is_last || is_retry_due || self.is_reader_stale {
                return Ok(is_last && !self.is_reader_stale);
            }
        }
    }

    /// Reads the log's extent and the tables' positions. Returns false if what has been read is no longer valid.
    pub(super) async fn refresh(&mut self) -> Result<bool> {
        let is_same = self.probe().await?;
        let rewound = self.session.refresh().await?;
        let is_valid = self.register().await?;
        for table in rewound {
            self.rewind(&table);
            self.verify(&table);
        }
        Ok(is_valid && is_same)
    }

    pub(super) fn next(&self, partition: &Partition) -> i64 {
        self.progress(partition).unwrap_or_default().next
    }

    pub(super) fn progress(&self, partition: &Partition) -> Option<PartitionProgress> {
        let topic = self.session.checkpoint.log().topics.get(&partition.topic)?;
        topic.partitions.get(&partition.number).copied()
    }

    pub(super) fn progress_mut(&mut self, partition: &Partition) -> &mut PartitionProgress {
        let topic = self.topic_mut(&partition.topic);
        topic.partitions.entry(partition.number).or_default()
    }

    pub(super) fn topic_mut(&mut self, topic: &str) -> &mut TopicProgress {
        let topics = &mut self.session.checkpoint.log_mut().topics;
        topics.entry(topic.to_owned()).or_default()
    }

    /// The source tables in a topic that feed a table.
    pub(super) fn sources_of(&self, table: &str, topic: &str) -> Vec<String> {
        let checkpoint = &self.session.checkpoint;
        let both = checkpoint
            .log()
            .topics
            .get(topic)
            .zip(checkpoint.tables.get(table));
        both.into_iter()
            .flat_map(|(topic, table)| table.sources.intersection(&topic.sources))
            .cloned()
            .collect()
    }

    /// The tables that a topic feeds.
    pub(super) fn tables_of(&self, topic: &str) -> Vec<String> {
        let tables = self.session.checkpoint.tables.keys();
        tables
            .filter(|table| !self.sources_of(table, topic).is_empty())
            .cloned()
            .collect()
    }

    /// Reads a partition from an offset up to another.
    pub(super) fn assignment(&self, partition: &Partition, from: i64, to: i64) -> Assignment {
        let topic = self.session.checkpoint.log().topics.get(&partition.topic);
        Assignment {
            range: from..to,
            anchor: None,
            sources: topic.map(|topic| topic.sources.clone()).unwrap_or_default(),
        }
    }

    fn assignments(&self) -> Assignments {
        let mut assignments = Assignments::new();
        let is_available = |own: &Partition| !self.extent.unavailable.contains_key(&own.topic);
        for (partition, range) in self.extent.ranges.iter().filter(|(p, _)| is_available(p)) {
            let progress = self.progress(partition).unwrap_or_default();
            let end = match self.session.options.once {
                true => range.end,
                false => i64::MAX,
            };
            let assignment = Assignment {
                anchor: progress.anchor.filter(|last| range.contains(&last.offset)),
                ..self.assignment(partition, progress.next, end)
            };
            assignments.insert(partition.clone(), assignment);
        }
        assignments
    }

    fn read(&self, reader: Box<dyn Reader>) -> Reading {
        let deadline = self.session.host.elapsed() + self.session.interval();
        reader.read((!self.session.options.once).then_some(deadline))
    }

    /// Stores the pending warnings, then the checkpoint.
    pub(super) async fn save(&mut self) -> Result<()> {
        self.store_warnings().await?;
        let unassigned = self.stop_tables();
        self.session.checkpoint.error = unassigned.or_else(|| self.unrouted_failure());
        self.session.save().await
    }

    pub(super) async fn publish(&mut self) -> Result<()> {
        lag::measure(&mut self.session.checkpoint, &self.extent, &self.read_ms);
        self.save().await?;
        let offsets = lag::committed(&self.session.checkpoint, &self.extent);
        if let Some(acknowledged) = self.acknowledged.as_mut().filter(|own| **own != offsets) {
            *acknowledged = offsets;
            self.acknowledge(false).await;
        }
        Ok(())
    }

    async fn acknowledge(&self, is_last: bool) {
        if let Some(offsets) = self.acknowledged.clone()
            && let Err(error) = self.log.acknowledge(offsets, is_last).await
        {
            self.session.notify(Event::Notice(&error.to_string()));
        }
    }
}
