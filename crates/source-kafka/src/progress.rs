//! What the checkpoint holds about an ordered log.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_engine::monitoring::PartitionLagView;
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::{
    Checkpoint, PartitionStatus, Progress, StoredFields, TableProgress,
};

/// How far the topics have been read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LogProgress {
    pub(crate) topics: BTreeMap<String, TopicProgress>,
    /// The topic names and patterns that were reported because they select nothing.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) missing_topics: BTreeSet<String>,
}

/// Where one table differs from that.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LogTableProgress {
    /// Where the table must catch up from, by `topic/partition`.
    pub(crate) behind: BTreeMap<String, i64>,
    /// When a table that is behind was last up to date, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current_ms: Option<i64>,
    /// Why the table's offset in a partition no longer applies. Only a seek removes an entry.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) resets: BTreeMap<String, String>,
    /// Where a seek moved the table before it existed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) floors: BTreeMap<String, i64>,
    /// The end of each partition when a seek or an acceptance ended a noticed stop. Compaction below it does not stop the table again.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) accepted_ends: BTreeMap<String, i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TopicProgress {
    /// 63 bits of the topic id, if the broker has topic ids.
    pub(crate) id: Option<i64>,
    pub(crate) sources: BTreeSet<String>,
    pub(crate) partitions: BTreeMap<i32, PartitionProgress>,
    /// None unless every record since the start was seen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) spans: Option<Spans>,
    /// A time up to which all partitions have been read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current_ms: Option<i64>,
    /// Whether its first records had expired when the pipeline started.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_partial: bool,
    /// Whether it was reported as deleted, or no longer selected.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_gone: bool,
    /// Whether it has been unavailable since the pipeline started, so that it has no start yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unopened: bool,
}

/// By source table and partition: its first offset, and an offset after its last.
pub(crate) type Spans = BTreeMap<String, BTreeMap<i32, (i64, i64)>>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PartitionProgress {
    /// Where the pipeline started.
    pub(crate) start: i64,
    /// Earlier records are committed in every table that is not behind.
    pub(crate) next: i64,
    /// The end of the partition, if it was beyond `next` at the last probe.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) end: Option<i64>,
    /// The last record that was read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) anchor: Option<Anchor>,
    /// The first offset that expired unread, until a seek accepts that for all tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lost: Option<i64>,
    /// The first invalid record, while the topic has no source table to receive it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unrouted: Option<i64>,
}

/// Identifies a record. An offset that is reused has another leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Anchor {
    pub(crate) offset: i64,
    pub(crate) epoch: i32,
}

impl PartitionProgress {
    /// The end of the partition, as far as it is known.
    pub(crate) fn known_end(&self) -> i64 {
        self.end.map_or(self.next, |end| end.max(self.next))
    }
}

/// Finds the [`LogProgress`] in a `Checkpoint`.
pub(crate) trait HasLog {
    fn log(&self) -> &LogProgress;
    fn log_mut(&mut self) -> &mut LogProgress;
}

impl HasLog for Checkpoint {
    fn log(&self) -> &LogProgress {
        self.by_source.get()
    }

    fn log_mut(&mut self) -> &mut LogProgress {
        self.by_source.get_mut()
    }
}

/// Finds the [`LogTableProgress`] in a `TableProgress`.
pub(crate) trait HasLogTable {
    fn log(&self) -> &LogTableProgress;
    fn log_mut(&mut self) -> &mut LogTableProgress;
}

impl HasLogTable for TableProgress {
    fn log(&self) -> &LogTableProgress {
        self.by_source.get()
    }

    fn log_mut(&mut self) -> &mut LogTableProgress {
        self.by_source.get_mut()
    }
}

impl Progress for LogProgress {
    fn new_table(&self) -> Option<Box<dyn StoredFields>> {
        Some(Box::<LogTableProgress>::default())
    }

    fn partition_status(&self) -> Option<&dyn PartitionStatus> {
        Some(self)
    }
}

impl PartitionStatus for LogProgress {
    fn is_behind(&self, table: &TableProgress) -> bool {
        !table.log().behind.is_empty()
    }

    fn partitions(&self, checkpoint: &Checkpoint) -> Vec<v1::PipelinePartition> {
        let tables = checkpoint.tables.iter();
        let behind: Vec<_> = tables.filter(|(_, table)| self.is_behind(table)).collect();
        let mut partitions = Vec::new();
        for (name, topic) in &self.topics {
            for (number, progress) in &topic.partitions {
                let key = format!("{name}/{number}");
                let mut partition = v1::PipelinePartition {
                    topic: name.clone(),
                    partition: *number,
                    next_offset: progress.next,
                    end_offset: Some(progress.known_end()),
                    tables_behind: Vec::new(),
                };
                for (table_name, table) in &behind {
                    if let Some(next) = table.log().behind.get(&key) {
                        partition.next_offset = partition.next_offset.min(*next);
                        partition.tables_behind.push((*table_name).clone());
                    }
                }
                partitions.push(partition);
            }
        }
        partitions
    }

    fn partition_lags(&self, table: &TableProgress) -> Vec<PartitionLagView> {
        let mut partitions = Vec::new();
        let topics = self.topics.iter();
        for (name, topic) in topics.filter(|(_, topic)| !topic.sources.is_disjoint(&table.sources))
        {
            for (number, progress) in &topic.partitions {
                let behind = table.log().behind.get(&format!("{name}/{number}"));
                let next = *behind.unwrap_or(&progress.next);
                let end = progress.known_end();
                partitions.push(PartitionLagView {
                    topic: name.clone(),
                    partition: *number,
                    next_offset: next,
                    end_offset: end,
                    lag: end.max(next).abs_diff(next),
                });
            }
        }
        partitions
    }
}
