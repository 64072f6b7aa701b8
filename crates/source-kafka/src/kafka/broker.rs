//! Metadata requests: matching topics, their offset ranges, and the mirror of our offsets. All calls block.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use globset::GlobMatcher;
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::RDKafkaErrorCode::{AllBrokersDown, BrokerTransportFailure, OperationTimedOut};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::metadata::{Metadata, MetadataPartition, MetadataTopic};
use rdkafka::{Offset, TopicPartitionList};
use tidegate_change::{Code, Error, Result};
use tidegate_stream::spec::pattern;

pub(super) use crate::log::Partition;

use super::client::{Client, Settings, topic_error};
use super::native;
use crate::log::{Extent, Offsets, Ranges};
use crate::login::http::REQUEST_TIMEOUT;
use crate::spec::KafkaSpec;

/// How long the topics' compaction settings are cached.
const SETTINGS_LIFETIME: Duration = Duration::from_secs(60);
/// Kafka's default `delete.retention.ms`, assumed for a topic whose settings cannot be read.
const DELETE_RETENTION_MS: i64 = 86_400_000;

#[derive(Clone, Copy)]
enum CleanupPolicy {
    Delete,
    /// With the topic's `delete.retention.ms`.
    Compact(i64),
    /// The topic's settings cannot be read.
    Unknown,
}

/// By topic.
type Retentions = BTreeMap<String, CleanupPolicy>;

/// Has its own connections, so that requests do not queue behind fetches.
pub(crate) struct Broker {
    client: Client,
    patterns: Vec<GlobMatcher>,
    /// With the time at which they expire.
    retentions: Mutex<(Duration, Retentions)>,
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

/// Internal topics match only patterns that begin like them.
fn selects(pattern: &GlobMatcher, topic: &str) -> bool {
    pattern.is_match(topic) && (!topic.starts_with('_') || pattern.glob().glob().starts_with('_'))
}

/// A topic's partitions, if each has a leader among the live brokers.
fn led_partitions(topic: &MetadataTopic, metadata: &Metadata) -> Result<Vec<Partition>> {
    if let Some(code) = topic.error() {
        return Err(topic_error(
            &format!("describe topic {}", topic.name()),
            code.into(),
        ));
    }
    let led = |own: &MetadataPartition| {
        let partition = Partition {
            topic: topic.name().to_owned(),
            number: own.id(),
        };
        if metadata
            .brokers()
            .iter()
            .any(|broker| broker.id() == own.leader())
        {
            return Ok(partition);
        }
        let action = format!("read partition {partition}");
        Err(topic_error(&action, RDKafkaErrorCode::LeaderNotAvailable))
    };
    topic.partitions().iter().map(led).collect()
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
            retentions: Mutex::default(),
        })
    }

    pub(super) fn extent(&self, now: Duration) -> Result<Extent> {
        let client = &self.client;
        // Serves callbacks. Errors that matter also fail the requests below.
        while client.poll(Duration::from_millis(1)).is_some() {}
        let metadata = client
            .fetch_metadata(None, REQUEST_TIMEOUT)
            .map_err(|e| client.failed("list topics", e))?;
        let topics = metadata.topics().iter();
        let topics: Vec<_> = topics.filter(|topic| self.matches(topic.name())).collect();
        let is_missing =
            |pattern: &&GlobMatcher| !topics.iter().any(|own| selects(pattern, own.name()));
        let missing = self.patterns.iter().filter(is_missing);
        let missing: Vec<_> = missing.map(|p| p.glob().glob().to_owned()).collect();
        if topics.is_empty() {
            return Err(Error::new(
                Code::NotFound,
                format!("Kafka: no topic matches {}", missing.join(", ")),
            )
            .with_hint("topics are names or glob patterns, and need the Describe permission"));
        }
        let mut extent = Extent {
            missing: missing.into_iter().collect(),
            ..Extent::default()
        };
        let (mut available, mut leader) = (BTreeMap::new(), -1);
        for topic in topics {
            match led_partitions(topic, &metadata) {
                Ok(partitions) => {
                    let leaders = topic.partitions().iter().map(MetadataPartition::leader);
                    leader = leaders.fold(leader, i32::max);
                    available.insert(topic.name(), partitions);
                }
                Err(error) => drop(
                    extent
                        .unavailable
                        .insert(topic.name().to_owned(), (&error).into()),
                ),
            }
        }
        self.add_ranges(&mut available, &mut extent)?;
        let names: Vec<_> = available.into_keys().collect();
        if !names.is_empty() {
            extent.ids = native::topic_ids(client, leader, &names)
                .map_err(|e| client.failed("read topic ids", e))?;
            self.add_retentions(leader, &names, now, &mut extent);
        }
        Ok(extent)
    }

    /// Asks for all topics at once and, if a broker rejects that, for each. Removes the topics that it rejects.
    fn add_ranges(
        &self,
        topics: &mut BTreeMap<&str, Vec<Partition>>,
        extent: &mut Extent,
    ) -> Result<()> {
        let is_outage = |code| {
            matches!(
                code,
                OperationTimedOut | BrokerTransportFailure | AllBrokersDown
            )
        };
        let all: Vec<_> = topics.values().flatten().cloned().collect();
        match self.ranges(&all) {
            Ok(ranges) => {
                extent.ranges = ranges;
                return Ok(());
            }
            Err(code) if is_outage(code) => return Err(self.client.failed("list offsets", code)),
            Err(_) => {}
        }
        for (topic, partitions) in &*topics {
            match self.ranges(partitions) {
                Ok(ranges) => extent.ranges.extend(ranges),
                Err(code) if is_outage(code) => {
                    return Err(self.client.failed("list offsets", code));
                }
                Err(code) => {
                    let error = topic_error(&format!("list the offsets of topic {topic}"), code);
                    extent
                        .unavailable
                        .insert((*topic).to_owned(), (&error).into());
                }
            }
        }
        topics.retain(|topic, _| !extent.unavailable.contains_key(*topic));
        Ok(())
    }

    fn ranges(&self, partitions: &[Partition]) -> Result<Ranges, RDKafkaErrorCode> {
        let low = self.list_offsets(partitions, Offset::Beginning)?;
        let high = self.list_offsets(partitions, Offset::End)?;
        let range = |own: &Partition| Some((own.clone(), *low.get(own)?..*high.get(own)?));
        let ranges: Option<Ranges> = partitions.iter().map(range).collect();
        ranges.ok_or(RDKafkaErrorCode::OffsetNotAvailable)
    }

    fn add_retentions(&self, broker: i32, names: &[&str], now: Duration, extent: &mut Extent) {
        let mut cached = self
            .retentions
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if cached.0 <= now || names.iter().any(|name| !cached.1.contains_key(*name)) {
            let settings =
                native::topic_settings(&self.client, broker, names).unwrap_or_else(|error| {
                    tracing::debug!(%error, "failed to read topic settings; assuming compaction");
                    BTreeMap::new()
                });
            let retention = |name: &&str| {
                let setting = |key: &str| settings.get(*name)?.get(key);
                let ms = setting("delete.retention.ms").and_then(|ms| ms.parse().ok());
                let policy = match setting("cleanup.policy") {
                    Some(policy) if policy.contains("compact") => {
                        CleanupPolicy::Compact(ms.unwrap_or(DELETE_RETENTION_MS))
                    }
                    Some(_) => CleanupPolicy::Delete,
                    None => CleanupPolicy::Unknown,
                };
                ((*name).to_owned(), policy)
            };
            *cached = (
                now + SETTINGS_LIFETIME,
                names.iter().map(retention).collect(),
            );
        }
        for name in names {
            let ms = match cached.1.get(*name) {
                Some(CleanupPolicy::Delete) => continue,
                Some(CleanupPolicy::Compact(ms)) => *ms,
                Some(CleanupPolicy::Unknown) | None => {
                    extent.assumed_compacted.insert((*name).to_owned());
                    DELETE_RETENTION_MS
                }
            };
            extent.delete_retention_ms.insert((*name).to_owned(), ms);
        }
    }

    pub(super) fn matches(&self, topic: &str) -> bool {
        self.patterns.iter().any(|pattern| selects(pattern, topic))
    }

    /// Offsets at the beginning, the end or a timestamp. Partitions with no record at or after it are left out.
    pub(super) fn offsets(&self, partitions: &[Partition], at: Offset) -> Result<Offsets> {
        let offsets = self.list_offsets(partitions, at);
        offsets.map_err(|code| self.client.failed("list offsets", code))
    }

    fn list_offsets(
        &self,
        partitions: &[Partition],
        at: Offset,
    ) -> Result<Offsets, RDKafkaErrorCode> {
        let mut offsets = Offsets::new();
        if partitions.is_empty() {
            return Ok(offsets);
        }
        let failed = |e: KafkaError| e.rdkafka_error_code().unwrap_or(RDKafkaErrorCode::Fail);
        let list = partition_list(partitions.iter().map(|partition| (partition, at)));
        let list = list.map_err(|_| RDKafkaErrorCode::InvalidArgument)?;
        let found = self.client.offsets_for_times(list, REQUEST_TIMEOUT);
        for element in found.map_err(failed)?.elements() {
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
