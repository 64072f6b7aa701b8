//! Reads assigned partitions into bounded batches, grouped by partition and source table.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::{Message, Offset};
use tidegate_change::{Code, Error, Result};

use super::broker::{Partition, Ranges, partition_list};
use super::client::{Client, Settings};
use super::records::{Encoder, PartitionBuffer, Records};
use crate::host::{Host, blocking};
use crate::spec::{KafkaSpec, PipelineSpec};

const POLL_TIMEOUT: Duration = Duration::from_millis(20);
/// A read with a known end fails after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Records between two checks of the clock.
const RECORDS_PER_CHECK: usize = 256;

/// What was read from one partition.
#[derive(Debug)]
pub(super) struct PartitionBatch {
    /// The consumer's position, which passes transaction markers and aborted records.
    pub(super) next: i64,
    /// When the last record was produced.
    pub(super) last_ms: Option<i64>,
    /// By source table. The empty name holds invalid records, whose table is unknown.
    pub(super) sources: BTreeMap<String, Records>,
}

#[derive(Debug)]
pub(super) struct Batch {
    pub(super) partitions: BTreeMap<Partition, PartitionBatch>,
    /// Whether every partition reached the end of its range.
    pub(super) is_last: bool,
}

struct Assigned {
    next: i64,
    end: i64,
    buffer: PartitionBuffer,
}

pub(super) struct Reader {
    client: Client,
    host: Host,
    encoder: Encoder,
    max_events: usize,
    assigned: BTreeMap<String, BTreeMap<i32, Assigned>>,
}

impl Reader {
    pub(super) fn connect(
        host: &Host,
        settings: &Settings,
        spec: &PipelineSpec,
        kafka: &KafkaSpec,
    ) -> Result<Self> {
        Ok(Self {
            client: settings.connect()?,
            host: host.clone(),
            encoder: Encoder::new(spec.format, kafka)?,
            max_events: spec.trigger.max_events.get(),
            assigned: BTreeMap::new(),
        })
    }

    /// Starts reading the partitions that are not assigned yet. Assigning with offsets leaves no gap before a seek.
    ///
    /// `source_of` gives the source table that takes a topic's leading null records.
    pub(super) fn assign(
        &mut self,
        ranges: &Ranges,
        source_of: impl Fn(&str) -> Option<String>,
    ) -> Result<()> {
        let mut added = Vec::new();
        for (partition, range) in ranges.iter().filter(|(_, range)| !range.is_empty()) {
            let topic = self.assigned.entry(partition.topic.clone()).or_default();
            topic.entry(partition.number).or_insert_with(|| {
                added.push((partition, Offset::Offset(range.start)));
                let buffer = PartitionBuffer::new(partition, source_of(&partition.topic));
                Assigned {
                    next: range.start,
                    end: range.end,
                    buffer,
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

    /// Starts reading a batch in the background. It ends when it is full, when all ranges are read, or once
    /// `deadline` has passed and the future is being awaited. Dropping the future stops it.
    pub(super) fn read(
        mut self,
        deadline: Option<Duration>,
    ) -> impl Future<Output = Result<(Self, Batch)>> + Send {
        let awaited = Arc::new(AtomicBool::new(false));
        let signal = Arc::downgrade(&awaited);
        let task = blocking(move || {
            let batch = self.fill(deadline.is_none(), |now| {
                let is_due = deadline.is_some_and(|deadline| now >= deadline);
                signal
                    .upgrade()
                    .is_none_or(|awaited| is_due && awaited.load(Ordering::Relaxed))
            })?;
            Ok((self, batch))
        });
        async move {
            awaited.store(true, Ordering::Relaxed);
            task.await
        }
    }

    fn fill(&mut self, is_bounded: bool, is_over: impl Fn(Duration) -> bool) -> Result<Batch> {
        let (mut events, mut bytes, mut polls) = (0, 0, 0);
        let max_bytes = self.host.buffer_bytes();
        let mut progress = (0, self.host.elapsed());
        while events < self.max_events && bytes < max_bytes {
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
                return Err(self.client.failed("read records", "no progress for 60 s"));
            }
        }
        let is_last = self.update_positions()?;
        let mut partitions = BTreeMap::new();
        for (topic, numbers) in &mut self.assigned {
            for (number, assigned) in numbers {
                let (next, last_ms) = (assigned.next, assigned.buffer.last_ms);
                let partition = Partition {
                    topic: topic.clone(),
                    number: *number,
                };
                partitions.insert(
                    partition,
                    PartitionBatch {
                        next,
                        last_ms,
                        sources: assigned.buffer.take(),
                    },
                );
            }
        }
        Ok(Batch {
            partitions,
            is_last,
        })
    }

    /// Buffers the next record and returns its size.
    fn poll(&mut self, timeout: Duration) -> Result<Option<usize>> {
        let message = match self.client.poll(timeout) {
            None => return Ok(None),
            Some(Err(error)) => return self.check(error).map(|()| None),
            Some(Ok(message)) => message,
        };
        let topic = self.assigned.get_mut(message.topic());
        let Some(assigned) = topic.and_then(|topic| topic.get_mut(&message.partition())) else {
            return Err(Error::internal(
                "received a record of an unassigned partition",
            ));
        };
        if message.offset() >= assigned.end {
            assigned.next = assigned.end;
            let mut finished = rdkafka::TopicPartitionList::new();
            finished.add_partition(message.topic(), message.partition());
            self.client
                .pause(&finished)
                .map_err(|e| self.client.failed("pause a partition", e))?;
            return Ok(None);
        }
        assigned.next = message.offset() + 1;
        self.encoder
            .append(&message, &mut assigned.buffer)
            .map(Some)
    }

    fn check(&self, error: KafkaError) -> Result<()> {
        use RDKafkaErrorCode as Kafka;
        match error.rdkafka_error_code() {
            // librdkafka reconnects by itself.
            Some(Kafka::BrokerTransportFailure | Kafka::AllBrokersDown | Kafka::Resolve) => Ok(()),
            // Only the mirror of offsets needs the group.
            Some(Kafka::GroupAuthorizationFailed) => Ok(()),
            Some(Kafka::AutoOffsetReset | Kafka::OffsetOutOfRange) => Err(Error::new(
                Code::Unavailable,
                "Kafka: an offset went out of range while it was being read",
            )),
            _ => Err(self.client.failed("read records", error)),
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
                assigned.next = position.clamp(assigned.next, assigned.end);
            }
        }
        Ok(self
            .assigned
            .values()
            .flat_map(BTreeMap::values)
            .all(|assigned| assigned.next >= assigned.end))
    }
}
