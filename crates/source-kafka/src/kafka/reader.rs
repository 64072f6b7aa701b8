//! Reads assigned partitions into bounded batches, grouped by partition and source table.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rdkafka::consumer::Consumer;
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::{Offset, TopicPartitionList};
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::memory::ReadBuffer;
use tidegate_stream::host::{Host, blocking};
use tidegate_stream::run::Failure;
use tidegate_stream::spec::StreamSpec;

use super::broker::partition_list;
use super::client::{Client, Settings, topic_error};
use super::events::{self, Polled};
use super::records::{Encoder, PartitionBuffer};
use super::spool::{self, PartitionSpool};
use crate::log::{Assignments, Batch, Partition, PartitionBatch, Reader, Reading, RecordTimes};
use crate::progress::Anchor;
use crate::registry::Schemas;
use crate::spec::KafkaSpec;

const POLL_TIMEOUT: Duration = Duration::from_millis(20);
/// A read with a known end fails after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Records between two checks of the clock.
const RECORDS_PER_CHECK: usize = 256;
/// A paced batch ends at this size, as a batch of files does.
const SPOOL_BYTES_MAX: usize = 1 << 30;

struct Assigned {
    next: i64,
    end: i64,
    buffer: PartitionBuffer,
    spool: PartitionSpool,
    times: RecordTimes,
    anchor: Option<Anchor>,
    /// Whether the assigned anchor has yet to be read again.
    is_checking: bool,
    has_diverged: bool,
    hole: Option<i64>,
    failure: Option<Failure>,
}

pub(super) struct KafkaReader {
    client: Client,
    host: Host,
    encoder: Encoder,
    max_events: usize,
    format: SourceFormat,
    /// Whether a full read buffer is spooled, instead of ending the batch.
    is_paced: bool,
    pipeline: String,
    /// The time between two batches while something waits for a commit.
    interval: Duration,
    assigned: BTreeMap<String, BTreeMap<i32, Assigned>>,
    /// Covers what the client has fetched ahead.
    _prefetch: ReadBuffer,
}

impl Assigned {
    /// Compares the first record that arrives with the anchor. Compaction may have removed the anchor itself.
    fn check_anchor(&mut self, offset: i64, epoch: Option<i32>) {
        let is_first = std::mem::take(&mut self.is_checking);
        let Some((anchor, epoch)) = self.anchor.filter(|_| is_first).zip(epoch) else {
            return;
        };
        self.has_diverged = match offset == anchor.offset {
            true => epoch != anchor.epoch,
            false => offset < self.next || epoch < anchor.epoch,
        };
        if self.has_diverged {
            self.end = self.next;
        }
    }

    fn is_finished(&self) -> bool {
        self.next >= self.end && !self.is_checking
    }

    fn stop(&mut self, error: Option<&Error>) {
        (self.end, self.is_checking) = (self.next, false);
        self.failure = self.failure.take().or_else(|| error.map(Failure::from));
    }

    fn take(&mut self) -> PartitionBatch {
        let mut batch = PartitionBatch {
            next: self.next,
            last_ms: self.buffer.last_ms,
            times: std::mem::take(&mut self.times),
            anchor: self.anchor,
            hole: self.hole.take(),
            waiting: self.buffer.waiting.take(),
            has_diverged: self.has_diverged,
            failure: self.failure.clone(),
            sources: BTreeMap::new(),
        };
        for (source, records) in self.buffer.take() {
            batch.sources.insert(source, Box::new(records));
        }
        for (source, records) in std::mem::take(&mut self.spool) {
            batch.sources.insert(source, Box::new(records));
        }
        batch
    }
}

impl Reader for KafkaReader {
    /// Assigning with offsets leaves no gap before a seek.
    fn assign(&mut self, assignments: Assignments) -> Result<()> {
        let mut added = Vec::new();
        for (partition, assignment) in &assignments {
            let (range, anchor) = (&assignment.range, assignment.anchor);
            let first = anchor.map_or(range.start, |anchor| anchor.offset);
            if first >= range.end {
                continue;
            }
            let topic = self.assigned.entry(partition.topic.clone()).or_default();
            topic.entry(partition.number).or_insert_with(|| {
                added.push((partition, Offset::Offset(first)));
                Assigned {
                    next: range.start,
                    end: range.end,
                    buffer: PartitionBuffer::new(partition, assignment.sources.clone()),
                    spool: PartitionSpool::new(),
                    times: RecordTimes::default(),
                    anchor,
                    is_checking: anchor.is_some(),
                    has_diverged: false,
                    hole: None,
                    failure: None,
                }
            });
        }
        if added.is_empty() {
            return Ok(());
        }
        let list = partition_list(added.into_iter())?;
        self.client
            .incremental_assign(&list)
            .map_err(|e| self.client.failed("assign partitions", e))
    }

    fn read(mut self: Box<Self>, deadline: Option<Duration>) -> Reading {
        let awaited = Arc::new(AtomicBool::new(false));
        let signal = Arc::downgrade(&awaited);
        let host = self.host.clone();
        let pipeline = self.pipeline.clone();
        let earliest = host.elapsed() + self.interval;
        let task = blocking(move || {
            let batch = self.fill(deadline.is_none(), |now| {
                let is_due = deadline.is_some_and(|deadline| {
                    now >= deadline
                        || (now >= earliest && host.sink.tables().is_commit_requested(&pipeline))
                });
                signal
                    .upgrade()
                    .is_none_or(|awaited| is_due && awaited.load(Ordering::Relaxed))
            })?;
            let reader: Box<dyn Reader> = self;
            Ok((reader, batch))
        });
        Box::pin(async move {
            awaited.store(true, Ordering::Relaxed);
            task.await
        })
    }
}

impl KafkaReader {
    pub(super) fn connect(
        host: &Host,
        settings: &Settings,
        spec: &StreamSpec,
        kafka: &KafkaSpec,
    ) -> Result<Self> {
        let (prefetch_bytes, prefetch) = host.prefetch();
        Ok(Self {
            client: settings.prefetching(prefetch_bytes).connect()?,
            _prefetch: prefetch,
            host: host.clone(),
            encoder: Encoder::new(spec.format, Schemas::new(kafka)?),
            max_events: spec.trigger.max_events.get(),
            format: spec.format,
            is_paced: spec.trigger.is_paced(),
            pipeline: spec.name().to_owned(),
            interval: spec.trigger.shortest_interval(),
            assigned: BTreeMap::new(),
        })
    }

    fn fill(&mut self, is_bounded: bool, is_over: impl Fn(Duration) -> bool) -> Result<Batch> {
        let (mut events, mut bytes, mut polls) = (0, 0, 0);
        let mut buffer = self.host.read_buffer();
        let mut progress = (0, self.host.elapsed());
        let mut spooled_bytes = 0;
        while events < self.max_events {
            if !buffer.grow_to(bytes) {
                if !self.is_paced {
                    break;
                }
                let remaining = self.spill()?;
                spooled_bytes += bytes - remaining;
                // Records that must stay in memory would make the spills ever smaller.
                if spooled_bytes >= SPOOL_BYTES_MAX || remaining > bytes / 2 {
                    break;
                }
                bytes = remaining;
                buffer.shrink_to(bytes);
            }
            // Only a check of the clock may precede a wait, so a trickle of records cannot postpone the deadline.
            let timeout = if polls == 0 {
                POLL_TIMEOUT
            } else {
                Duration::ZERO
            };
            polls += 1;
            if let Some(size) = self.poll(timeout)? {
                (events, bytes) = (events + 1, bytes + size);
                if polls < RECORDS_PER_CHECK {
                    continue;
                }
            } else if is_bounded && self.update_positions()? {
                break;
            }
            polls = 0;
            let now = self.host.elapsed();
            if is_over(now) {
                break;
            }
            if events > progress.0 {
                progress = (events, now);
            } else if is_bounded && now > progress.1 + STALL_TIMEOUT {
                self.stop_stalled();
            }
        }
        if spooled_bytes > 0 {
            // A source table's records are either all in memory or all on disk.
            buffer.shrink_to(self.spill()?);
        }
        let is_last = self.update_positions()?;
        let mut partitions = BTreeMap::new();
        for (topic, numbers) in &mut self.assigned {
            for (number, assigned) in numbers {
                let partition = Partition {
                    topic: topic.clone(),
                    number: *number,
                };
                partitions.insert(partition, assigned.take());
            }
        }
        Ok(Batch {
            partitions,
            is_last,
            _buffer: buffer,
        })
    }

    /// Moves the buffered changes to disk, and returns the bytes that remain in memory.
    fn spill(&mut self) -> Result<usize> {
        let mut remaining = 0;
        for assigned in self.assigned.values_mut().flat_map(BTreeMap::values_mut) {
            spool::spill(
                &mut assigned.buffer,
                &mut assigned.spool,
                &self.host,
                self.format,
            )?;
            remaining += assigned.buffer.bytes();
        }
        Ok(remaining)
    }

    /// Buffers the next record and returns its size.
    fn poll(&mut self, timeout: Duration) -> Result<Option<usize>> {
        let message = match events::poll(&self.client, timeout) {
            Polled::Record(message) => message,
            Polled::Error(code, partition) => return self.check(code, partition).map(|()| None),
            Polled::Nothing => return Ok(None),
        };
        let topic = self.assigned.get_mut(message.topic());
        let Some(assigned) = topic.and_then(|topic| topic.get_mut(&message.partition())) else {
            return Err(Error::internal(
                "received a record of an unassigned partition",
            ));
        };
        let (offset, epoch) = (message.offset(), message.leader_epoch());
        assigned.check_anchor(offset, epoch);
        if offset < assigned.next {
            return Ok(Some(0));
        }
        if assigned.next < offset.min(assigned.end) {
            assigned.hole = Some(offset.min(assigned.end) - 1);
        }
        if offset >= assigned.end {
            assigned.next = assigned.end;
            let mut finished = TopicPartitionList::new();
            finished.add_partition(message.topic(), message.partition());
            self.client
                .pause(&finished)
                .map_err(|e| self.client.failed("pause a partition", e))?;
            return Ok(None);
        }
        match self.encoder.append(&message, &mut assigned.buffer) {
            Ok(size) => {
                assigned.next = offset + 1;
                assigned.times.note(offset, assigned.buffer.last_ms);
                assigned.anchor = epoch.map(|epoch| Anchor { offset, epoch });
                Ok(Some(size))
            }
            Err(error) => {
                let partition = Partition {
                    topic: message.topic().to_owned(),
                    number: message.partition(),
                };
                drop(message);
                self.stop(&partition, &error).map(|()| None)
            }
        }
    }

    /// An error of one partition stops only its topic.
    fn check(&mut self, code: RDKafkaErrorCode, partition: Option<Partition>) -> Result<()> {
        use RDKafkaErrorCode as Kafka;
        match (code, partition) {
            // librdkafka reconnects by itself.
            (Kafka::BrokerTransportFailure | Kafka::AllBrokersDown | Kafka::Resolve, _) => Ok(()),
            // The next probe finds the topic missing.
            (Kafka::UnknownTopicOrPartition | Kafka::UnknownPartition | Kafka::UnknownTopic, _)
            | (Kafka::TopicAuthorizationFailed, None) => Ok(()),
            // Only the mirror of offsets needs the group.
            (Kafka::GroupAuthorizationFailed, _) => Ok(()),
            (Kafka::AutoOffsetReset | Kafka::OffsetOutOfRange | Kafka::LogTruncation, _) => {
                Err(Error::new(
                    Code::Unavailable,
                    "Kafka: an offset went out of range while it was being read",
                ))
            }
            (_, Some(partition)) => {
                let error = topic_error(&format!("read partition {partition}"), code);
                self.stop(&partition, &error)
            }
            (_, None) => Err(self.client.failed("read records", code)),
        }
    }

    /// Ends the read of a partition's topic, whose other partitions would fail alike.
    fn stop(&mut self, partition: &Partition, error: &Error) -> Result<()> {
        let mut stopped = TopicPartitionList::new();
        for (number, assigned) in self
            .assigned
            .get_mut(&partition.topic)
            .into_iter()
            .flatten()
        {
            assigned.stop((*number == partition.number).then_some(error));
            stopped.add_partition(&partition.topic, *number);
        }
        let paused = self.client.pause(&stopped);
        paused.map_err(|e| self.client.failed("pause a topic", e))
    }

    fn stop_stalled(&mut self) {
        for (topic, numbers) in &mut self.assigned {
            for (number, assigned) in numbers.iter_mut().filter(|(_, own)| !own.is_finished()) {
                let action = format!("read partition {topic}/{number}");
                assigned.stop(Some(
                    &self.client.described(&action, "no progress for 60 s"),
                ));
            }
        }
    }

    /// Returns whether every range has been read.
    fn update_positions(&mut self) -> Result<bool> {
        let positions = self
            .client
            .position()
            .map_err(|e| self.client.failed("read positions", e))?;
        for element in positions.elements() {
            let topic = self.assigned.get_mut(element.topic());
            let assigned = topic.and_then(|topic| topic.get_mut(&element.partition()));
            if let (Some(assigned), Offset::Offset(position)) = (assigned, element.offset()) {
                assigned.is_checking &= position < assigned.next;
                assigned.next = position.clamp(assigned.next, assigned.end);
            }
        }
        Ok(self
            .assigned
            .values()
            .flat_map(BTreeMap::values)
            .all(Assigned::is_finished))
    }
}
