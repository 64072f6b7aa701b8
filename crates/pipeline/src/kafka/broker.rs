//! Metadata requests: matching topics, their offset ranges, and the mirror of our offsets. All calls block.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use globset::GlobMatcher;
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::{Offset, TopicPartitionList};
use tidegate_change::{Code, Error, Result};

use super::client::{Client, REQUEST_TIMEOUT, Settings};
use super::topic_ids;
use crate::spec::{KafkaSpec, pattern};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Partition {
    pub(super) topic: String,
    pub(super) number: i32,
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.number)
    }
}

pub(super) type Offsets = BTreeMap<Partition, i64>;
pub(super) type Ranges = BTreeMap<Partition, Range<i64>>;

/// What the brokers hold.
#[derive(Debug, Default)]
pub(super) struct Topics {
    pub(super) ids: BTreeMap<String, i64>,
    /// From the earliest retained offset to the last stable offset.
    pub(super) ranges: Ranges,
}

/// Has its own connections, so that requests do not queue behind fetches.
pub(super) struct Broker {
    client: Client,
    patterns: Vec<GlobMatcher>,
}

pub(super) fn partition_list<'a>(
    offsets: impl Iterator<Item = (&'a Partition, Offset)>,
) -> Result<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for (partition, offset) in offsets {
        let set = list
            .add_partition(&partition.topic, partition.number)
            .set_offset(offset);
        set.map_err(|e| Error::internal(format!("invalid offset for {partition}")).with_source(e))?;
    }
    Ok(list)
}

impl Broker {
    pub(super) fn connect(settings: &Settings, spec: &KafkaSpec) -> Result<Self> {
        let patterns = spec
            .topics
            .iter()
            .map(|topic| pattern(topic))
            .collect::<Result<_>>()?;
        Ok(Self {
            client: settings.connect()?,
            patterns,
        })
    }

    pub(super) fn topics(&self) -> Result<Topics> {
        let client = &self.client;
        // Serves callbacks. Errors that matter also fail the requests below.
        while client.poll(Duration::from_millis(1)).is_some() {}
        let metadata = client
            .fetch_metadata(None, REQUEST_TIMEOUT)
            .map_err(|e| client.failed("list topics", e))?;
        let (mut names, mut partitions, mut leader) = (Vec::new(), Vec::new(), -1);
        for topic in metadata
            .topics()
            .iter()
            .filter(|topic| self.matches(topic.name()))
        {
            if let Some(code) = topic.error() {
                return Err(client.failed(
                    &format!("describe topic {}", topic.name()),
                    RDKafkaErrorCode::from(code),
                ));
            }
            names.push(topic.name());
            for partition in topic.partitions() {
                leader = leader.max(partition.leader());
                partitions.push(Partition {
                    topic: topic.name().to_owned(),
                    number: partition.id(),
                });
            }
        }
        if partitions.is_empty() {
            let patterns: Vec<_> = self
                .patterns
                .iter()
                .map(|pattern| pattern.glob().glob())
                .collect();
            return Err(Error::new(
                Code::NotFound,
                format!("Kafka: no topic matches {}", patterns.join(", ")),
            )
            .with_hint("topics are names or glob patterns, and need the Describe permission"));
        }
        let low = self.offsets(&partitions, Offset::Beginning)?;
        let high = self.offsets(&partitions, Offset::End)?;
        let ids = topic_ids::fetch(client, leader, &names)
            .map_err(|e| client.failed("read topic ids", e))?;
        let range = |partition: Partition| match (low.get(&partition), high.get(&partition)) {
            (Some(low), Some(high)) => Ok((partition, *low..*high)),
            _ => Err(client.failed("list offsets", partition)),
        };
        Ok(Topics {
            ids,
            ranges: partitions.into_iter().map(range).collect::<Result<_>>()?,
        })
    }

    /// Internal topics match only patterns that begin like them.
    fn matches(&self, topic: &str) -> bool {
        let mut patterns = self.patterns.iter();
        patterns.any(|p| {
            p.is_match(topic) && (!topic.starts_with('_') || p.glob().glob().starts_with('_'))
        })
    }

    /// Offsets at the beginning, the end or a timestamp. Partitions with no record at or after it are left out.
    pub(super) fn offsets(&self, partitions: &[Partition], at: Offset) -> Result<Offsets> {
        let failed = |e| self.client.failed("list offsets", e);
        let list = partition_list(partitions.iter().map(|partition| (partition, at)))?;
        let mut offsets = Offsets::new();
        for element in self
            .client
            .offsets_for_times(list, REQUEST_TIMEOUT)
            .map_err(failed)?
            .elements()
        {
            element.error().map_err(failed)?;
            if let Offset::Offset(offset) = element.offset() {
                offsets.insert(
                    Partition {
                        topic: element.topic().to_owned(),
                        number: element.partition(),
                    },
                    offset,
                );
            }
        }
        Ok(offsets)
    }

    /// Commits offsets to the consumer group. They are for lag monitors, and are never read back.
    pub(super) fn mirror(&self, offsets: &Offsets, mode: CommitMode) -> Result<()> {
        let list = partition_list(
            offsets
                .iter()
                .map(|(partition, next)| (partition, Offset::Offset(*next))),
        )?;
        self.client.commit(&list, mode).map_err(|e| {
            self.client
                .failed("mirror offsets to the consumer group", e)
        })
    }
}
