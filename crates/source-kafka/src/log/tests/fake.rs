//! A log in memory, which can expire, compact, truncate and recreate its topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::json;
use tidegate_apply::SourceInput;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::memory::ReadBuffer;
use tidegate_stream::run::Failure;

use crate::log::{
    Assignment, Assignments, Batch, Events, Extent, Log, Offsets, Partition, PartitionBatch,
    Reader, Reading, SelectedLines,
};
use crate::progress::Anchor;
use crate::spec::Start;

#[derive(Clone)]
pub(super) struct Record {
    pub(super) source: String,
    /// The key of the row that it inserts.
    pub(super) id: i64,
    pub(super) epoch: i32,
}

#[derive(Default)]
pub(super) struct Segment {
    pub(super) start: i64,
    pub(super) end: i64,
    pub(super) epoch: i32,
    pub(super) records: BTreeMap<i64, Record>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) partitions: BTreeMap<Partition, Segment>,
    pub(super) ids: BTreeMap<String, i64>,
    pub(super) delete_retention_ms: BTreeMap<String, i64>,
    pub(super) assumed_compacted: BTreeSet<String>,
    pub(super) start: Option<Start>,
    pub(super) acknowledged: Offsets,
    /// Topics whose records cannot be read now.
    pub(super) unreadable: BTreeSet<String>,
    /// Probes that succeed before one fails, which ends the run.
    pub(super) probes_left: Option<u64>,
    pub(super) is_exclusive: bool,
    readers: usize,
    last_id: i64,
}

#[derive(Clone, Default)]
pub(super) struct FakeLog(Arc<Mutex<State>>);

pub(super) fn partition(topic: &str, number: i32) -> Partition {
    let topic = topic.to_owned();
    Partition { topic, number }
}

impl FakeLog {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Appends the insert of a new row, and returns its key.
    pub(super) fn append(&self, partition: &Partition, source: &str) -> i64 {
        let mut state = self.state();
        state.last_id += 1;
        let id = state.last_id;
        // Falling, because a stored position can only rise.
        state
            .ids
            .entry(partition.topic.clone())
            .or_insert(1_000_000 - id);
        let segment = state.partitions.entry(partition.clone()).or_default();
        let (source, epoch) = (source.to_owned(), segment.epoch);
        segment
            .records
            .insert(segment.end, Record { source, id, epoch });
        segment.end += 1;
        id
    }

    pub(super) fn change(&self, partition: &Partition, change: impl FnOnce(&mut Segment)) {
        let mut state = self.state();
        let segment = state.partitions.entry(partition.clone()).or_default();
        change(segment);
        let range = segment.start..segment.end;
        segment.records.retain(|offset, _| range.contains(offset));
    }

    pub(super) fn delete(&self, topic: &str) {
        let mut state = self.state();
        state.ids.remove(topic);
        state.partitions.retain(|known, _| known.topic != topic);
    }
}

impl Log for FakeLog {
    fn name(&self) -> &'static str {
        "fake"
    }

    fn start(&self) -> Option<Start> {
        self.state().start
    }

    fn selects(&self, _: &str) -> bool {
        true
    }

    fn has_concurrent_readers(&self) -> bool {
        !self.state().is_exclusive
    }

    fn probe(&self) -> BoxFuture<'_, Result<Extent>> {
        Box::pin(async move {
            let mut state = self.state();
            if let Some(left) = state.probes_left {
                state.probes_left = left.checked_sub(1);
                if left == 0 {
                    return Err(Error::new(Code::Unavailable, "the log is down"));
                }
            }
            let partitions = state.partitions.iter();
            Ok(Extent {
                ids: state.ids.clone(),
                ranges: partitions
                    .map(|(p, s)| (p.clone(), s.start..s.end))
                    .collect(),
                delete_retention_ms: state.delete_retention_ms.clone(),
                assumed_compacted: state.assumed_compacted.clone(),
                ..Extent::default()
            })
        })
    }

    /// A record's key is also its time.
    fn offsets_at(
        &self,
        partitions: Vec<Partition>,
        time_ms: i64,
    ) -> BoxFuture<'_, Result<Offsets>> {
        Box::pin(async move {
            let state = self.state();
            let first = |partition: Partition| {
                let mut records = state.partitions[&partition].records.iter();
                let (offset, _) = records.find(|(_, record)| record.id >= time_ms)?;
                Some((partition, *offset))
            };
            Ok(partitions.into_iter().filter_map(first).collect())
        })
    }

    fn reader(&self) -> Result<Box<dyn Reader>> {
        let mut state = self.state();
        if state.is_exclusive && state.readers > 0 {
            return Err(Error::internal("a second reader was opened"));
        }
        state.readers += 1;
        Ok(Box::new(FakeReader(self.clone(), Assignments::new())))
    }

    fn acknowledge(&self, offsets: Offsets, _: bool) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.state().acknowledged = offsets;
            Ok(())
        })
    }
}

/// Most records of one partition in a batch.
const BATCH_RECORDS: usize = 4;

struct FakeReader(FakeLog, Assignments);

impl Drop for FakeReader {
    fn drop(&mut self) {
        self.0.state().readers -= 1;
    }
}

impl Reader for FakeReader {
    fn assign(&mut self, assignments: Assignments) -> Result<()> {
        for (partition, assignment) in assignments {
            self.1.entry(partition).or_insert(assignment);
        }
        Ok(())
    }

    fn read(mut self: Box<Self>, _: Option<Duration>) -> Reading {
        let log = self.0.clone();
        let state = log.state();
        let mut partitions = BTreeMap::new();
        for (partition, assignment) in &mut self.1 {
            partitions.insert(partition.clone(), read(&state, partition, assignment));
        }
        drop(state);
        let is_last = self.1.values().all(|assigned| assigned.range.is_empty());
        let batch = Batch {
            partitions,
            is_last,
            _buffer: ReadBuffer::default(),
        };
        let reader: Box<dyn Reader> = self;
        futures::future::ready(Ok((reader, batch))).boxed()
    }
}

fn read(state: &State, partition: &Partition, assigned: &mut Assignment) -> PartitionBatch {
    let segment = &state.partitions[partition];
    let is_replaced = |anchor: Anchor| {
        let record = segment.records.get(&anchor.offset);
        record.is_some_and(|record| record.epoch != anchor.epoch)
    };
    let mut batch = PartitionBatch {
        next: assigned.range.start,
        has_diverged: assigned.anchor.take().is_some_and(is_replaced),
        ..PartitionBatch::default()
    };
    if state.unreadable.contains(&partition.topic) {
        let error = Error::new(Code::Unavailable, "the topic is unreadable");
        batch.failure = Some(Failure::from(&error));
        assigned.range.end = assigned.range.start;
    }
    let mut sources: BTreeMap<String, Lines> = BTreeMap::new();
    let mut records = segment.records.range(assigned.range.clone());
    for (offset, Record { source, id, epoch }) in records.by_ref().take(BATCH_RECORDS) {
        let (offset, epoch) = (*offset, *epoch);
        let origin = json!({"connector": "postgresql", "db": "d", "schema": "s", "table": source, "lsn": id});
        let line = json!({
            "topic": partition.topic, "partition": partition.number, "offset": offset, "key": {"id": id},
            "value": {"op": "c", "after": {"id": id}, "source": origin},
        });
        let lines = sources.entry(format!("d.s.{source}")).or_default();
        lines.0.insert(offset, format!("{line}\n"));
        batch.hole = (offset > batch.next).then_some(offset - 1).or(batch.hole);
        (batch.next, batch.anchor) = (offset + 1, Some(Anchor { offset, epoch }));
    }
    if records.next().is_none() {
        batch.next = assigned.range.end.min(segment.end);
    }
    assigned.range.start = batch.next;
    for (source, lines) in sources {
        batch.sources.insert(source, Box::new(lines));
    }
    batch
}

#[derive(Default)]
struct Lines(BTreeMap<i64, String>);

impl Events for Lines {
    fn first_offset(&self) -> Option<i64> {
        self.0.keys().next().copied()
    }

    fn starting_at(&self, offset: i64) -> BoxFuture<'_, Result<Option<SelectedLines>>> {
        let lines: String = self
            .0
            .range(offset..)
            .map(|(_, line)| line.as_str())
            .collect();
        let selected = self
            .0
            .range(offset..)
            .next()
            .map(|(first, _)| SelectedLines {
                first_offset: *first,
                input: SourceInput::Bytes(Bytes::from(lines)),
                are_null: false,
            });
        futures::future::ready(Ok(selected)).boxed()
    }

    fn count(&self) -> usize {
        self.0.len()
    }

    fn first_ms(&self) -> Option<i64> {
        None
    }

    fn keys(&self, _: SourceFormat) -> Vec<String> {
        vec!["id".to_owned()]
    }

    fn problem(&self) -> Option<String> {
        None
    }
}
