//! Metadata requests: matching topics, their offset ranges, and the mirror of our offsets. All calls block.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use globset::GlobMatcher;
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::{Offset, TopicPartitionList};
use tidegate_change::{Code, Error, Result};

use super::client::{Client, REQUEST_TIMEOUT, Settings};
use super::native;
pub(super) use crate::log::Partition;
use crate::log::{Extent, Offsets};
use crate::spec::{KafkaSpec, pattern};

/// How long the topics' compaction settings are cached.
const SETTINGS_LIFETIME: Duration = Duration::from_secs(60);
/// Kafka's default `delete.retention.ms`, assumed for a topic whose settings cannot be read.
const DELETE_RETENTION_MS: i64 = 86_400_000;

/// By topic: its `delete.retention.ms` if it may be compacted.
type Retentions = BTreeMap<String, Option<i64>>;

/// Has its own connections, so that requests do not queue behind fetches.
pub(super) struct Broker {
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
        let patterns = self.patterns.iter();
        let missing = patterns.filter(|pattern| !names.iter().any(|name| selects(pattern, name)));
        let missing: Vec<_> = missing.map(|p| p.glob().glob().to_owned()).collect();
        if partitions.is_empty() {
            return Err(Error::new(
                Code::NotFound,
                format!("Kafka: no topic matches {}", missing.join(", ")),
            )
            .with_hint("topics are names or glob patterns, and need the Describe permission"));
        }
        let low = self.offsets(&partitions, Offset::Beginning)?;
        let high = self.offsets(&partitions, Offset::End)?;
        let ids = native::topic_ids(client, leader, &names)
            .map_err(|e| client.failed("read topic ids", e))?;
        let range = |partition: Partition| match (low.get(&partition), high.get(&partition)) {
            (Some(low), Some(high)) => Ok((partition, *low..*high)),
            _ => Err(client.failed("list offsets", partition)),
        };
        Ok(Extent {
            ids,
            delete_retention_ms: self.delete_retentions(leader, &names, now),
            missing: missing.into_iter().collect(),
            ranges: partitions.into_iter().map(range).collect::<Result<_>>()?,
        })
    }

    fn delete_retentions(
        &self,
        broker: i32,
        names: &[&str],
        now: Duration,
    ) -> BTreeMap<String, i64> {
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
                let is_compacted = setting("cleanup.policy").is_none_or(|p| p.contains("compact"));
                let ms = setting("delete.retention.ms").and_then(|ms| ms.parse().ok());
                let ms = is_compacted.then_some(ms.unwrap_or(DELETE_RETENTION_MS));
                ((*name).to_owned(), ms)
            };
            *cached = (
                now + SETTINGS_LIFETIME,
                names.iter().map(retention).collect(),
            );
        }
        let retention = |name: &&str| Some(((*name).to_owned(), (*cached.1.get(*name)?)?));
        names.iter().filter_map(retention).collect()
    }

    pub(super) fn matches(&self, topic: &str) -> bool {
        self.patterns.iter().any(|pattern| selects(pattern, topic))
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
